"""`penstockd` with a watch on its event loop, for `loop_steps`. It takes the same arguments.

A timer is due every millisecond, so it runs once in each turn of a busy loop. What the thread has computed between two
runs is a step: all callbacks of that turn together. Steps go to the node's log, one a line. So do garbage collections
of any thread, because they hold the interpreter's lock.
"""

import asyncio
import gc
import json
import os
import signal
import sys
import time
from typing import Any, NamedTuple

from penstock.node import main
from penstock.node.process import event_loop

MARK = "step of the loop: "
COLLECT = signal.SIGUSR1
"""Makes the node collect all garbage, which it does by itself only rarely."""
EVERY_S = 0.001
SHORTEST_S = 0.003
"""Shorter steps are not written."""


class Step(NamedTuple):
    """A turn of the loop, or a garbage collection."""

    ended_s: float
    """This is monotonic time, whose clock is the same in all processes."""
    cpu_s: float
    wall_s: float
    is_collection: bool


class _Stopwatch:
    def __init__(self, *, is_collection: bool) -> None:
        self._is_collection = is_collection
        self.start()

    def start(self) -> None:
        self._cpu_s, self._wall_s = time.thread_time(), time.monotonic()

    def stop(self) -> None:
        now_s = time.monotonic()
        step = Step(now_s, time.thread_time() - self._cpu_s, now_s - self._wall_s, self._is_collection)
        if step.wall_s >= SHORTEST_S:
            os.write(sys.stderr.fileno(), f"{MARK}{json.dumps(step)}\n".encode())


class WatchedLoop(event_loop.NodeEventLoop):
    """An event loop that logs its long turns and garbage collections."""

    def __init__(self) -> None:
        super().__init__()
        self.turn, self.collection = _Stopwatch(is_collection=False), _Stopwatch(is_collection=True)
        gc.callbacks.append(self._on_collection)
        self.call_soon(self._on_turn)
        self.call_soon(self.add_signal_handler, COLLECT, gc.collect)

    def _on_turn(self) -> None:
        self.turn.stop()
        self.turn.start()
        asyncio.get_running_loop().call_later(EVERY_S, self._on_turn)

    def _on_collection(self, phase: str, _: dict[str, Any]) -> None:
        (self.collection.start if phase == "start" else self.collection.stop)()


def steps_in(log: str) -> list[Step]:
    """Return the steps in a node's log."""
    lines = (line.partition(MARK)[2] for line in log.splitlines(keepends=True))
    return [Step(*json.loads(line)) for line in lines if line.endswith("\n")]


if __name__ == "__main__":
    event_loop.NodeEventLoop = WatchedLoop  # type: ignore[misc]  # `start` imports it when it is called
    main.main()
