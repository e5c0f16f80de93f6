"""The immutable values in the journal (a node's Raft log, term, vote and snapshot), and the interface of its disk.

`raft.journal_disk` stores the journal in LMDB. The simulator has a disk of its own.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

NO_OP = b"\x01"  # pysyncobj's command type for an entry without effect
FIRST_INDEX = 1  # every log begins with the same entry: a no-op of term 0


class RaftLogEntry(NamedTuple):
    """A log entry. The fields are in pysyncobj's order."""

    command: bytes
    index: int  # type: ignore[assignment]  # tuple.index is not used with entries
    term: int


class JournalIdentity(NamedTuple):
    """The journal's owner. Set when the journal is formatted, and never changed."""

    cluster_id: str
    node_id: int
    journal_id: bytes


class RaftHardState(NamedTuple):
    """Term, vote and commit index: the part of the journal that is always replaced as a whole."""

    term: int = 0
    voted_for: int | None = None
    commit_index: int = FIRST_INDEX  # only a hint: the cluster decides what is committed
    may_vote: bool = True


@dataclass(frozen=True, slots=True)
class StoredSnapshot:
    """A snapshot's position in the log, and its frame as encoded by `raft.snapshot`."""

    index: int
    term: int
    frame: bytes


class JournalContents(NamedTuple):
    """The durable content, as read at the start."""

    identity: JournalIdentity
    state: RaftHardState
    membership: bytes | None  # the founding configuration, which is needed until the first snapshot
    snapshot: StoredSnapshot | None
    entries: list[RaftLogEntry]
    cluster_uuid: str | None  # None if only versions without UUIDs have written to the journal


class JournalWriteBatch(NamedTuple):
    """The changes of one transaction. Deletions are performed first."""

    state: RaftHardState
    delete_below: int  # entries with a lower index are deleted
    delete_from: int  # entries with this or a higher index are deleted
    entries: Sequence[RaftLogEntry]
    snapshot: StoredSnapshot | None
    membership: bytes | None
    cluster_uuid: str


class JournalDisk(Protocol):
    """Durable storage for a journal."""

    def load(self) -> JournalContents:
        """Read everything. Raises DamagedJournalError if it is not what was written."""
        ...

    def commit(self, batch: JournalWriteBatch) -> None:
        """Make the whole batch durable, or nothing of it. Any error is final."""
        ...

    def close(self) -> None:
        """Close the disk, so that others can use it."""
        ...
