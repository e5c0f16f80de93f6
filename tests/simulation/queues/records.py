"""What the topics of a world have committed, as a queue must see it: without markers and aborted transactions."""

from typing import NamedTuple

from penstock.protocol.limits import NOT_BEFORE_HEADER
from penstock.protocol.markers import is_commit
from tests.simulation.cluster.checks import records_of

INVALID_DELAY = b"4000000000"
"""A time in seconds."""


class Record(NamedTuple):
    """A record that is a job."""

    key: bytes | None
    value: bytes | None
    due_ms: int | None
    """None if its header is invalid."""


class Records:
    """Of one partition: all that were ever committed, also those that were deleted since."""

    def __init__(self):
        self.jobs = {}
        self.end = self.purged_below = 0
        self._undecided = {}

    @property
    def stable_end(self):
        return min((batches[0].base_offset for batches in self._undecided.values()), default=self.end)

    def append(self, batch):
        self.end, header = batch.last_offset + 1, batch.header
        if header.control:
            decided = self._undecided.pop(header.producer_id, ())
            for one in decided if is_commit(header) else ():
                self._show(one)
        elif header.transactional:
            self._undecided.setdefault(header.producer_id, []).append(batch)
        else:
            self._show(batch)

    def _show(self, batch):
        for known in records_of(batch):
            delay = dict(known.headers).get(NOT_BEFORE_HEADER, 0)
            self.jobs[known.offset] = Record(known.key, known.value, None if delay == INVALID_DELAY else int(delay))

    def cut(self, end):
        """An unclean election has taken the records from this offset on."""
        self.jobs, self.end = {offset: job for offset, job in self.jobs.items() if offset < end}, end
