"""A step that fails does not end a node's ticking."""

import asyncio

from penstock.node.process.scheduling import PeriodicTaskRunner


async def test_a_failing_step_stops_nothing_and_is_told_once_for_each_kind_of_error():
    told, calls = [], []
    loop = asyncio.get_running_loop()
    handler = loop.get_exception_handler()
    loop.set_exception_handler(lambda _, context: told.append((context["message"], type(context["exception"]))))

    def failing(now_ms):
        calls.append(("failing", now_ms))
        raise KeyError if now_ms < 3 else ValueError

    ticker = PeriodicTaskRunner({"expire sessions": failing, "count": lambda now_ms: calls.append(("sound", now_ms))})
    try:
        for now_ms in (1, 2, 3):
            ticker.tick(now_ms)
    finally:
        loop.set_exception_handler(handler)
    assert calls == [(step, now_ms) for now_ms in (1, 2, 3) for step in ("failing", "sound")]
    assert told == [("cannot expire sessions, trying again", kind) for kind in (KeyError, ValueError)]
