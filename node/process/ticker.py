"""Calls a node's regular steps. A step that fails stops neither the other steps nor its own next turn."""

import asyncio
from collections.abc import Callable, Mapping


class Ticker:
    """Has the steps, by what they do: "cannot " and that is the message when one fails."""

    def __init__(self, steps: Mapping[str, Callable[[int], object]]) -> None:
        self._steps = steps
        self._told: set[tuple[str, type[Exception]]] = set()

    async def run(self, every_ms: int, now_ms: Callable[[], int]) -> None:
        """Tick until cancelled."""
        while True:
            await asyncio.sleep(every_ms / 1000)
            self.tick(now_ms())

    def tick(self, now_ms: int) -> None:
        """Call each step with the time. Each kind of error is told once, because it may come at every tick."""
        for what, step in self._steps.items():
            try:
                step(now_ms)
            except Exception as error:  # noqa: BLE001  the node's other work goes on
                if (what, type(error)) not in self._told:
                    self._told.add((what, type(error)))
                    context = {"message": f"cannot {what}, trying again", "exception": error}
                    asyncio.get_running_loop().call_exception_handler(context)
