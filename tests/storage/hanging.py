"""Makes the reads of a real segment hang."""

import contextlib
import fcntl
from collections.abc import Iterator

from penstock.storage import Log, Store
from tests.storage.support import append, batch, new_log, settle

VALUE = bytes(1_000)
BATCHES = 10


def log_in_a_segment(store: Store, partition: int = 0) -> Log:
    """Return a new log whose batches are all in one segment. Needs `use_small_limits`."""
    log = new_log(store, 1, partition)
    append(store, log, *(batch(at, value=VALUE) for at in range(BATCHES)))
    settle(store)
    return log


def segment_at(log: Log, offset: int) -> int:
    return log.look(lambda snapshot: next(snapshot.batches.blocks(offset, offset + 1))).segment


@contextlib.contextmanager
def reads_hanging(store: Store, log: Log) -> Iterator[None]:
    """Meanwhile each read of the log's first segment waits in a system call, for a lock on the file."""
    with store.environment.segments.file(segment_at(log, log.state.first_offset)).open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield
