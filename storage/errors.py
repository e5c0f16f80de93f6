"""The exceptions of the store, which holds a node's partition logs. Those that prevent a start say what to do."""

lazy from penstock.storage.types import PartitionKey


class StorageError(Exception):
    """Base class of all errors of the store."""


class NotFormattedError(StorageError):
    """The directory does not contain a store."""


class ForeignStoreError(StorageError):
    """The store belongs to another cluster or node."""


class NewerFormatError(StorageError):
    """The store was written by a newer version."""


class OlderFormatError(StorageError):
    """The store was written by an older version, in a format that is no longer supported."""


class SegmentGoneError(StorageError):
    """A segment file is missing, or another process has locked it. That is damage only if the index still lists it."""

    def __init__(self, segment: int) -> None:
        super().__init__(f"segment {segment} is gone")
        self.segment = segment
        self.block: DamagedBlockError | None = None
        """The batches that cannot be read, if this is damage."""


class SnapshotRevokedError(StorageError):
    """A reader has lost its transaction while it read a segment (locks.StateReaders). It must begin again."""


class SegmentRefusedError(StorageError):
    """A segment cannot be written now, for lack of space, descriptors or memory."""


class StoreLockedError(StorageError):
    """Another process has the store open."""


class DamagedStoreError(StorageError):
    """The store's content contradicts itself or its checksums."""

    what = ""
    """A description of the damage, without advice."""
    offsets: tuple[int, int] | None = None
    """The batch's offsets, [start, end), if only its payload is damaged."""


class DamagedBlockError(DamagedStoreError):
    """The batches of [start, end) of one log cannot be read. The rest of the store goes on, and a `Repair` mends them.

    `segment` is the segment that has them, or INLINE or UNREADABLE. With an empty range, any block of that segment may
    be damaged.
    """

    def __init__(self, key: PartitionKey, start: int, end: int, segment: int, what: str) -> None:
        super().__init__(f"partition {key} is damaged at offset {start}: {what}")
        self.key, self.start, self.end, self.segment, self.what = key, start, end, segment, what


class OffsetBelowStartError(StorageError):
    """The offset is below the log start."""


class OffsetAboveEndError(StorageError):
    """The offset is above the log end."""


class StaleEpochError(StorageError):
    """The write belongs to an earlier leader epoch than the last one in which the log acted."""


class StaleCompactionError(StorageError):
    """The log has changed since the compaction read it."""


class AppendFailedError(StorageError):
    """The batches do not continue the log, or an earlier write failed."""


class LogDroppedError(StorageError):
    """The log was deleted."""


class CommitFailedError(StorageError):
    """The disk failed during a commit. It is unknown what is durable, so the process must end."""


class StoreFullError(StorageError):
    """The store has reached its capacity. Appends are refused until there is space."""
