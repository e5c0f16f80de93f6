"""The journal, a node's durable Raft state: log entries, term, vote, commit index, snapshot, identity, cluster UUID.

Owns the copy of the log in memory, and knows which part of it is not on disk yet. `RaftJournal` implements pysyncobj's
journal interface (hence the names in camel case) on a `JournalDisk`. `raft.journal_disk` implements that in LMDB; the
simulator has its own.

Invariants: changes are buffered. `sync` makes all of them durable in one transaction. The caller must call it before it
sends a message that depends on them. A snapshot and the truncation that it allows are one transaction. The commit index
always lies within the log. If `may_vote` is false (the journal was formatted to join), it stays false until `admit` is
called (rule 27). A failed commit is never retried: the error is raised, and the node stops.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from pathlib import Path
from typing import overload

from penstock.raft.cluster_uuid import UNKNOWN, UPGRADED, is_complete
from penstock.raft.errors import InvariantViolation, damaged
from penstock.raft.journal_disk import LmdbJournalDisk
from penstock.raft.journal_records import (
    FIRST_INDEX,
    NO_OP,
    JournalContents,
    JournalDisk,
    JournalIdentity,
    JournalWriteBatch,
    RaftHardState,
    RaftLogEntry,
    StoredSnapshot,
)


def _known_uuid(contents: JournalContents) -> str:
    if contents.cluster_uuid is not None:
        return contents.cluster_uuid
    # No UUID is stored. A journal with real entries was then written by a version without UUIDs (`raft.cluster_uuid`).
    return UPGRADED if contents.entries and contents.entries[-1].index > FIRST_INDEX else UNKNOWN


class RaftJournal:
    """pysyncobj's journal on a disk: a copy in memory, and what differs from the durable state."""

    def __init__(self, disk: JournalDisk) -> None:
        self._disk = disk
        contents = disk.load()
        self.identity = contents.identity
        self.membership = contents.membership
        """The serialized voters with which the log began, or None before `found`."""
        self.snapshot = contents.snapshot
        self._entries = contents.entries
        self.cluster_uuid = _known_uuid(contents)
        """The cluster's UUID. It is here as well as in the metadata, because the handshake with a peer needs it."""
        self._state = self._clamped(contents.state)
        self._check_continuity()
        self._clean_to = self.last_index  # entries up to here are the same on disk
        self._dirty = self._soft = self._urgent = False
        # `_soft`: the commit index has changed, which alone needs no sync. See also `dirty` and `urgent`.
        self._new_snapshot: StoredSnapshot | None = None
        if not self._entries:
            self.add(NO_OP, FIRST_INDEX, 0)

    @staticmethod
    def format(path: Path, cluster_id: str, node_id: int, founding: bool) -> JournalIdentity:
        """Create an empty journal in LMDB.

        With `founding` it may vote at once, otherwise once the cluster admits it.
        """
        return LmdbJournalDisk.format(path, cluster_id, node_id, founding=founding)

    @staticmethod
    def open(path: Path, node_id: int | None = None, cluster_id: str | None = None) -> RaftJournal:
        """Open the journal in LMDB at `path`. Raises a JournalError that says what is wrong and what to do."""
        disk = LmdbJournalDisk.open(path, node_id, cluster_id)
        try:
            return RaftJournal(disk)
        except BaseException:
            disk.close()
            raise

    def _clamped(self, state: RaftHardState) -> RaftHardState:
        """Return the state with its commit index moved between the snapshot and the end of the log."""
        low = self.snapshot.index if self.snapshot else FIRST_INDEX
        commit_index = max(low, min(state.commit_index, self.last_index))
        return state if commit_index == state.commit_index else state._replace(commit_index=commit_index)

    def _check_continuity(self) -> None:
        entries, snapshot = self._entries, self.snapshot
        if any(entry.index != entries[0].index + position for position, entry in enumerate(entries)):
            raise damaged("its entries are not consecutive")
        if not entries:
            if snapshot:
                raise damaged(f"it has a snapshot of entry {snapshot.index}, but no entries")
            return
        first, last = entries[0].index, entries[-1].index
        if snapshot is None:
            if first != FIRST_INDEX:
                raise damaged(f"it begins at entry {first}, but has no snapshot")
        elif not first <= snapshot.index <= last or entries[snapshot.index - first].term != snapshot.term:
            last_entry = f"entry {snapshot.index} of term {snapshot.term}"
            raise damaged(f"its entries {first} to {last} do not contain the snapshot's {last_entry}")

    # --- pysyncobj's interface -------------------------------------------------------------------------------------

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append an entry."""
        if self._entries and idx != self._entries[-1].index + 1:
            raise InvariantViolation(f"entry {idx} does not follow the log's last entry, {self._entries[-1].index}")
        self._entries.append(RaftLogEntry(command, idx, term))
        self._dirty = True

    def clear(self) -> None:
        """Drop all entries. The log must not stay empty; call `add` next."""
        self._entries = []
        self._clean_to = 0
        self._dirty = True

    def deleteEntriesFrom(self, position: int) -> None:
        """Drop the entries from this position on. Positions count from the first entry in memory."""
        del self._entries[position:]
        self._clean_to = min(self._clean_to, self.last_index)
        self._dirty = True

    def deleteEntriesTo(self, position: int) -> None:
        """Drop the entries before this position."""
        del self._entries[:position]
        self._dirty = True

    @overload
    def __getitem__(self, item: int) -> RaftLogEntry: ...
    @overload
    def __getitem__(self, item: slice) -> list[RaftLogEntry]: ...
    def __getitem__(self, item: int | slice) -> RaftLogEntry | list[RaftLogEntry]:
        return self._entries[item]

    def __len__(self) -> int:
        return len(self._entries)

    def setRaftCommitIndex(self, index: int) -> None:
        """Store the commit index. It becomes durable with the next change."""
        term, voted_for, commit_index, may_vote = self._state
        if index != commit_index:
            self._state = RaftHardState(term, voted_for, index, may_vote)
            self._soft = True

    def getRaftCommitIndex(self) -> int:
        """Return the commit index, which lies within the log."""
        return self._clamped(self._state).commit_index

    def setCurrentTerm(self, term: int, voted_for: int | None) -> None:
        """Enter a term, with or without a vote. No message may be sent before this is durable."""
        if term < self._state.term:
            raise InvariantViolation(f"the term cannot go back from {self._state.term} to {term}")
        self._state = self._state._replace(term=term, voted_for=voted_for)
        self._dirty = self._urgent = True

    def getCurrentTerm(self) -> int:
        """Return the current term."""
        return self._state.term

    def getVotedForNodeId(self) -> int | None:
        """Return the node that this node voted for in the current term."""
        return self._state.voted_for

    def onOneSecondTimer(self) -> None:
        """Do nothing. The journal does not depend on time."""

    def _destroy(self) -> None:
        """Do nothing. The journal's owner closes it after the last sync."""

    # --- not in pysyncobj's interface --------------------------------------------------------------------------------

    @property
    def last_index(self) -> int:
        """The index of the last entry, or 0 if there is none yet, during the first start."""
        return self._entries[-1].index if self._entries else 0

    @property
    def dirty(self) -> bool:
        """Whether something that messages may depend on is not durable yet."""
        return self._dirty

    @property
    def urgent(self) -> bool:
        """Whether term or vote are not durable yet. Then even messages that do not depend on entries must wait."""
        return self._urgent

    @property
    def may_vote(self) -> bool:
        """Whether this node may vote and be a candidate (rule 27)."""
        return self._state.may_vote

    def admit(self) -> None:
        """Allow this node to vote from now on, durably, because a committed command named this journal."""
        if not self._state.may_vote:
            self._state = self._state._replace(may_vote=True)
            self._dirty = self._urgent = True
            self.sync()

    def learn_uuid(self, applied: str) -> None:
        """Durably store the cluster's UUID from the applied metadata, unless the journal already knows as much."""
        if self.cluster_uuid.startswith(applied):  # a node that knows less of the UUID knows a prefix of it
            return
        if is_complete(self.cluster_uuid) and is_complete(applied):
            raise InvariantViolation(f"the journal is of cluster {self.cluster_uuid!r}, its metadata of {applied!r}")
        self.cluster_uuid = applied
        self._dirty = True
        self.sync()

    def found(self, membership: bytes) -> None:
        """Store the founding configuration: the voters with which the log begins."""
        self.membership = membership
        self._dirty = self._urgent = True

    def store_snapshot(self, snapshot: StoredSnapshot, keep_from: int) -> None:
        """Store a snapshot of the applied state, and drop the entries before `keep_from`."""
        self.snapshot = self._new_snapshot = snapshot
        self.deleteEntriesTo(max(0, min(keep_from, snapshot.index) - self._entries[0].index))

    def install_snapshot(self, snapshot: StoredSnapshot) -> None:
        """Store a received snapshot.

        If the log contains its last entry, later entries are kept. Else the log is replaced.
        """
        position = snapshot.index - self._entries[0].index
        matches = 0 <= position < len(self._entries) and self._entries[position].term == snapshot.term
        self.snapshot = self._new_snapshot = snapshot
        if not matches:
            self.clear()
            self.add(NO_OP, snapshot.index, snapshot.term)
        self._dirty = True

    def begin_anew(self, snapshot: StoredSnapshot, cluster_uuid: str) -> None:
        """For a forced recovery: atomically replace the log with a later snapshot, as a voter of a new cluster."""
        self.install_snapshot(snapshot)
        self._state, self.cluster_uuid = RaftHardState(snapshot.term), cluster_uuid
        self.sync()

    def sync(self) -> None:
        """Make all changes durable in one transaction, if there are any."""
        if not self._dirty:
            return
        first = self._entries[0].index
        start = max(self._clean_to + 1, first)
        new_entries = self._entries[start - first :]
        state = self._clamped(self._state)
        self._disk.commit(
            JournalWriteBatch(state, first, start, new_entries, self._new_snapshot, self.membership, self.cluster_uuid)
        )
        self._clean_to = self.last_index
        self._dirty = self._soft = self._urgent = False
        self._new_snapshot = None

    def close(self) -> None:
        """Make everything durable and close the disk."""
        try:
            self._dirty = self._dirty or self._soft
            self.sync()
        finally:
            self._disk.close()

    def abandon(self) -> None:
        """Close the disk after an error, without making pending changes durable."""
        self._disk.close()
