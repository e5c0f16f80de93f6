"""Passes on the outcomes of commits in order, and in portions where many replicas get a log or a role at once.

To those who get them, a portion is like a smaller commit, and an outcome that waits is like a slower disk. Roles do not
end by outcomes, so none lasts longer because of this. Runs in the loop thread only.
"""

import asyncio
from collections.abc import Callable, Sequence
from itertools import islice

from penstock.storage import ActIn, CreateLog, Outcome

BEGUN_AT_ONCE = 50
"""So many outcomes that make a replica read its log are in a portion. Others cost much less, and are not counted."""
_COSTLY = (ActIn, CreateLog)


class Outcomes:
    """`receive` gets at most one portion in a turn of the loop while others wait."""

    def __init__(self, receive: Callable[[Sequence[Outcome]], None]) -> None:
        self._receive = receive
        self._waiting: list[Outcome] = []
        """Unless it is empty, a call of `_pass_on` is scheduled."""

    def on_commit(self, outcomes: Sequence[Outcome]) -> None:
        """Take the outcomes of one commit."""
        if self._waiting:
            self._waiting += outcomes
        elif len(outcomes) <= BEGUN_AT_ONCE:  # nearly always
            self._receive(outcomes)
        else:
            self._waiting += outcomes
            self._pass_on()

    def _pass_on(self) -> None:
        outcomes = self._waiting
        costly = (at for at, outcome in enumerate(outcomes) if type(outcome.write) in _COSTLY)
        end = next(islice(costly, BEGUN_AT_ONCE, None), len(outcomes))
        self._waiting = outcomes[end:]
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._pass_on)
        self._receive(outcomes[:end])
