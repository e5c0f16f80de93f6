"""How a plain handler is called."""

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait

from penstock.client.consumer.processing.calls import HandlerInvoker


async def test_what_a_handler_has_asked_of_the_loop_comes_before_its_end(monkeypatch):
    """Otherwise the next job begins after a handler's `stop`. The thread ends before anybody waits for it."""
    submit = ThreadPoolExecutor.submit
    monkeypatch.setattr(ThreadPoolExecutor, "submit", lambda *arguments: wait([submit(*arguments)]).done.pop())
    loop, asked = asyncio.get_running_loop(), []
    invoker = HandlerInvoker(lambda job: loop.call_soon_threadsafe(asked.append, job), None, 1)
    await invoker.call("job")
    invoker.close()
    assert asked == ["job"]
