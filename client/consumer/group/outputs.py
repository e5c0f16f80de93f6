"""The outputs for which a group's commits wait: which are pending, and which failure stops a commit.

A commit covers the outputs up to a number. A failure among them stops it. If the program has seen the failure and goes
on, by a poll, a commit or its own close, it is *forgiven*. So an error that `flush` raises, and that ends the
program, still keeps the last commit from passing its input.
"""

import asyncio
from collections import deque
from operator import attrgetter

from penstock.client.producer.output_watcher import is_awaited
from penstock.client.producer.outputs import OutputFailure, Outputs, seal, unseen_failures


class GroupOutputs:
    """The Reader of a member of a group. Senders add from any thread, and all else runs on the member's event loop."""

    is_group = True

    def __init__(self) -> None:
        self.failed: dict[Outputs, None] = {}
        """The outputs with failures that are not forgiven."""
        self.asked = 0
        """The outputs up to this number had begun when the program last asked for records."""
        self.is_closed = False
        self._begun: deque[Outputs] = deque()
        self._loop = asyncio.get_running_loop()

    @property
    def is_open(self) -> bool:
        """See Reader."""
        return not (self.is_closed or self._loop.is_closed())

    def add_outputs(self, outputs: Outputs) -> None:
        """See Reader."""
        self._begun.append(outputs)

    def first_awaited(self, number: int) -> Outputs | None:
        """Return the first outputs up to this number that have no result yet. They must be sealed."""
        begun, passed = self._begun, list[Outputs]()
        try:
            while begun and begun[0].number <= number:
                if is_awaited(begun[0]):
                    return begun[0]
                if (outputs := begun.popleft()).pending > 0:
                    passed.append(outputs)  # its event loop is blocked for now
            return None
        finally:
            begun.extendleft(reversed(passed))

    def forgive(self, after: int = 0) -> None:
        """Let the failures that the program has seen stop no commit, if their outputs have a number above `after`."""
        failed = [outputs for outputs in list(self.failed) if outputs.number > after]
        for outputs in failed:  # first, since a producer's thread may add to them meanwhile
            self.failed.pop(outputs, None)
        self.failed.update(dict.fromkeys(one.outputs for one in unseen_failures(failed)))

    def failure(self, number: int) -> OutputFailure | None:
        """Return why a commit of the outputs up to this number fails. One that the program has seen counts as kept."""
        failed = [outputs for outputs in list(self.failed) if outputs.number <= number]
        unseen = sorted(unseen_failures(failed), key=attrgetter("is_kept"))
        own = (one for one in failed if self in one.sender.readers)  # other senders cannot go on, and need not
        seen = (OutputFailure(one, one.failure, is_kept=True) for one in own if one.failure is not None)
        return next(iter(unseen), None) or next(seen, None)

    def discard(self) -> None:
        """Forget all outputs so far, because their inputs come again."""
        seal()
        for outputs in (*(self._begun.popleft() for _ in range(len(self._begun))), *self.failed.copy()):
            outputs.report()
            outputs.readers = tuple(one for one in outputs.readers if one is not self)
            self.failed.pop(outputs, None)
