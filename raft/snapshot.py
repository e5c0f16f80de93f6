"""Raft snapshots: their encoded form, called a frame, and its transfer to a follower in chunks. Pure.

Invariants: a frame names its position in the log, and the configuration at that position. Each chunk has a CRC, and so
has the whole frame. At most one chunk at a time is sent to a follower. The next one is triggered by the first answer
to that chunk, or to a question that was sent behind it.
"""

import itertools
import zlib
from collections.abc import Iterator
from dataclasses import dataclass

from penstock.internal.v1 import raft_pb2
from penstock.raft.errors import DamagedJournalError
from penstock.raft.journal_records import StoredSnapshot
from penstock.raft.membership import VoterSet

FORMAT = 1
CHUNK_BYTES = 512 * 1024


@dataclass(frozen=True, slots=True)
class SnapshotFrame:
    """The content of a snapshot."""

    index: int
    term: int
    membership: VoterSet
    state: bytes

    def encode(self) -> StoredSnapshot:
        """Encode the frame for the journal and for followers."""
        record = raft_pb2.SnapshotFrame(
            format=FORMAT, index=self.index, term=self.term, membership=self.membership.encode(), state=self.state
        )
        return StoredSnapshot(self.index, self.term, record.SerializeToString(deterministic=True))

    @classmethod
    def decode(cls, stored: StoredSnapshot) -> SnapshotFrame:
        """Decode a snapshot. Raises DamagedJournalError if this version did not write it and cannot read it."""
        record = raft_pb2.SnapshotFrame()
        try:
            record.ParseFromString(stored.frame)
        except Exception as error:
            raise DamagedJournalError(f"the snapshot up to entry {stored.index} cannot be read") from error
        if record.format != FORMAT:
            raise DamagedJournalError(f"the snapshot has format {record.format}; this version reads {FORMAT}")
        if (record.index, record.term) != (stored.index, stored.term):
            text = f"the snapshot of entry {stored.index} contains the state at entry {record.index}"
            raise DamagedJournalError(text)
        return cls(record.index, record.term, VoterSet.decode(record.membership), record.state)


@dataclass(frozen=True, slots=True)
class SnapshotChunk:
    """A part of a frame. Without data, it asks the receiver how much it has."""

    index: int
    term: int
    size: int
    crc: int
    position: int
    data: bytes
    data_crc: int
    sequence: int


class SnapshotSender:
    """The transfer of a frame to one follower.

    `sequences` numbers the messages of all transfers of a leader. So an answer to an earlier transfer on the same
    stream is not mistaken for an answer to this one.
    """

    def __init__(
        self, snapshot: StoredSnapshot, chunk_bytes: int = CHUNK_BYTES, sequences: Iterator[int] | None = None
    ) -> None:
        self.snapshot = snapshot
        self._chunk_bytes = chunk_bytes
        self._crc = zlib.crc32(snapshot.frame)
        self._sequences = sequences or itertools.count(1)
        self._awaited: int | None = None  # the first message whose answer counts; None while none is awaited
        self._asked_at = 0.0

    def next(self, position: int | None, now: float) -> SnapshotChunk:
        """Return the chunk at this position. For None, return a message that asks the follower for its position."""
        sequence, self._asked_at = next(self._sequences), now
        if position is not None or self._awaited is None:
            self._awaited = sequence
        frame = self.snapshot.frame
        data = b"" if position is None else frame[position : position + self._chunk_bytes]
        frame_fields = (self.snapshot.index, self.snapshot.term, len(frame), self._crc)
        return SnapshotChunk(*frame_fields, position or 0, data, zlib.crc32(data), sequence)

    def is_due(self, now: float, patience: float) -> bool:
        """Whether to ask the follower for its position: nothing was sent yet, or the answer is late."""
        return self._awaited is None or now - self._asked_at >= patience

    def is_answer(self, index: int, sequence: int) -> bool:
        """Whether this answer triggers the next chunk. It may come after further questions, as on a slow link."""
        if self._awaited is None or index != self.snapshot.index or sequence < self._awaited:
            return False
        self._awaited = None
        return True


class SnapshotReceiver:
    """The follower's side of a transfer, which collects the chunks of one frame.

    Chunks that do not follow the last one are dropped; the answer says what is next.
    """

    def __init__(self, sender: int, first: SnapshotChunk) -> None:
        self._key = (sender, first.index, first.term, first.size, first.crc)
        self._data = bytearray()

    def is_of(self, sender: int, chunk: SnapshotChunk) -> bool:
        """Whether the chunk belongs to this frame."""
        return self._key == (sender, chunk.index, chunk.term, chunk.size, chunk.crc)

    def add_chunk(self, chunk: SnapshotChunk) -> int:
        """Add the chunk if it is the next one and intact. Return how many bytes have been received."""
        if chunk.position == len(self._data) and zlib.crc32(chunk.data) == chunk.data_crc:
            self._data += chunk.data
        return len(self._data)

    def complete(self) -> StoredSnapshot | None:
        """Return the snapshot once it is complete. Raises DamagedJournalError if it is not what the sender stored."""
        _, index, term, size, crc = self._key
        if len(self._data) < size:
            return None
        frame = bytes(self._data)
        if len(frame) != size or zlib.crc32(frame) != crc:
            raise DamagedJournalError(f"the received snapshot of entry {index} does not match its CRC")
        return StoredSnapshot(index, term, frame)
