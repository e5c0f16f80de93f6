"""How tests wait for a condition: `until` on an event loop, real or simulated, and `wait_until` in a thread.

Both call `look` again and again until `holds` accepts its result, and return this result. By default any true result
is accepted. `what` names the condition in the message of a timeout, which also shows the last result.
"""

import asyncio
import inspect
import time
from collections.abc import Callable
from functools import partial
from typing import Any

PATIENCE_S = 60.0
"""On a busy machine, any process may stand still for seconds."""
LOOK_EVERY_S = 0.001
"""The pause between two looks at the memory of this process."""
ASK_EVERY_S = 0.02
"""The pause between two questions to another process."""


async def until(
    look: Callable[[], Any],
    holds: Callable[[Any], object] = bool,
    *,
    what: str = "the condition",
    timeout_s: float | None = PATIENCE_S,
    every_s: float | None = None,
) -> Any:
    """Wait on the event loop. Raises TimeoutError.

    If `look` returns an awaitable, this is awaited, and the default pause is ASK_EVERY_S instead of LOOK_EVERY_S.
    """
    found = None
    try:
        async with asyncio.timeout(timeout_s) as limit:
            while True:
                result = look()
                asks = inspect.isawaitable(result)
                if holds(found := await result if asks else result):
                    return found
                usual_s = ASK_EVERY_S if asks else LOOK_EVERY_S
                await asyncio.sleep(usual_s if every_s is None else every_s)
    except TimeoutError as error:
        if limit.expired():
            raise TimeoutError(_in_vain(what, timeout_s, found)) from error
        raise


spin_until = partial(until, every_s=0)
"""Looks at each turn of the event loop, so that the test goes on before much else has happened."""
poll_until = partial(until, every_s=ASK_EVERY_S, timeout_s=None)
"""Waits for slow work of real nodes. Only the timeout of the test limits it."""


def wait_until(
    look: Callable[[], Any],
    holds: Callable[[Any], object] = bool,
    *,
    what: str = "the condition",
    timeout_s: float = PATIENCE_S,
    every_s: float = ASK_EVERY_S,
) -> Any:
    """Wait in this thread. Raises AssertionError, since code around it may take a TimeoutError for one of a socket."""
    deadline = time.monotonic() + timeout_s
    while not holds(found := look()):
        if time.monotonic() >= deadline:
            raise AssertionError(_in_vain(what, timeout_s, found))
        time.sleep(every_s)
    return found


def _in_vain(what: str, timeout_s: float | None, found: object) -> str:
    return f"waited {timeout_s} s in vain for this: {what}. The last result was {found!r}"
