"""The process that plans compactions, one after the other: `python -m penstock.storage.compactor`, requests on stdin.

It is a process and not a thread, because it parses every record and would block the node meanwhile. It reads the node's
state store (an LMDB database) in short transactions, and its segment files. It returns the compacted batches on stdout,
and the node writes them. The process has a low priority, and ends with the node that started it, whose pid is its
argument. Each message on the pipes is a protobuf after its length; those to the node are called frames.
"""

import contextlib
import os
import secrets
import signal
import struct
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, BinaryIO

import lmdb

from penstock import _system
from penstock.internal.v1 import compaction_pb2 as pb
from penstock.storage import layout
from penstock.storage.compaction import (
    SALT_BYTES,
    CompactionParameters,
    CompactionRun,
    CompactionStep,
    CompactionSummary,
)
from penstock.storage.directory import DATA_FILE, SEGMENTS
from penstock.storage.env import MAP_BYTES
from penstock.storage.errors import (
    DamagedBlockError,
    DamagedStoreError,
    LogDroppedError,
    StaleCompactionError,
    StorageError,
)
from penstock.storage.log import Log
from penstock.storage.segment_files import SegmentFiles
from penstock.storage.snapshots import BlockParts, LogSnapshotSource

LENGTH = struct.Struct(">I")
NICENESS = 10
READ_LIMIT_S = 60
"""How long the read of one block may take."""


class ReadOnlyEnvironment:
    """A running node's store, opened read-only. Its logs lack the batches that are only in the write-ahead journal."""

    is_open = True

    def __init__(self, path: Path) -> None:
        self.segments = SegmentFiles(path / SEGMENTS)
        # The map allows for growth, because the node goes on writing.
        map_bytes = 2 * (path / DATA_FILE).stat().st_size + _system.address_space_share(MAP_BYTES)
        self._lmdb = lmdb.open(
            str(path), map_size=map_bytes, max_dbs=len(layout.DATABASES), readonly=True, create=False, readahead=False
        )
        self.db = {name: self._lmdb.open_db(name.encode(), create=False) for name in layout.DATABASES}

    def close(self) -> None:
        """Close the store."""
        self._lmdb.close()

    def begin(self) -> Any:
        """Begin a read transaction. Reads return memoryviews that are valid until it ends."""
        return self._lmdb.begin(buffers=True)

    def reading(self) -> contextlib.AbstractContextManager[None]:
        """Return a context that does nothing: this process never resizes LMDB's map, so readers need no lock."""
        return contextlib.nullcontext()

    def away(self, txn: Any, read: Callable[[], BlockParts]) -> BlockParts:
        """Read a segment. If that hangs, SIGALRM ends the process, so that the node goes on with other logs."""
        del txn
        signal.alarm(READ_LIMIT_S)
        try:
            return read()
        finally:
            signal.alarm(0)

    def report_damage(self, error: DamagedStoreError) -> None:
        """Nothing to do: the last frame of the compaction reports the damage."""

    def log(self, local: int) -> Log:
        """Return the log with a local id. Raises LogDroppedError, DamagedStoreError."""
        snapshots = LogSnapshotSource(self)
        with snapshots.of(local) as snapshot:
            if snapshot is None:
                raise LogDroppedError("the log was deleted")
            return Log(snapshots, snapshot.row.key, local, snapshot.state)


def frames(request: pb.CompactionRequest) -> Iterator[pb.CompactionFrame]:
    """Run one compaction, and yield the messages for the node: the steps, and then the summary or a failure."""
    try:
        with contextlib.closing(ReadOnlyEnvironment(Path(request.store_path))) as environment:
            run = CompactionRun(environment.log(request.local_id), task_of(request))
            for item in _joined(run.steps()):
                yield frame_of(item, run.content)
    except (StaleCompactionError, LogDroppedError) as error:
        yield pb.CompactionFrame(failure=pb.CompactionFailure(stale=True, message=str(error)))
    except DamagedBlockError as error:
        block = pb.DamagedBlock(start_offset=error.start, end_offset=error.end, segment=error.segment)
        yield pb.CompactionFrame(failure=pb.CompactionFailure(block=block, message=error.what))
    except DamagedStoreError as error:
        yield pb.CompactionFrame(failure=pb.CompactionFailure(damaged=True, message=str(error)))
    except (StorageError, lmdb.Error, MemoryError, OSError) as error:
        yield pb.CompactionFrame(failure=pb.CompactionFailure(message=f"{type(error).__name__}: {error}"))


def _joined(items: Iterable[CompactionStep | CompactionSummary]) -> Iterator[CompactionStep | CompactionSummary]:
    """Combine adjacent steps into larger ones, for which the store writes less."""
    pending: CompactionStep | CompactionSummary | None = None
    for item in items:
        joined_step = (
            pending.joined(item) if isinstance(pending, CompactionStep) and isinstance(item, CompactionStep) else None
        )
        if pending is not None and joined_step is None:
            yield pending
        pending = joined_step or item
    if pending is not None:
        yield pending


def task_of(request: pb.CompactionRequest) -> CompactionParameters:
    """Read the parameters of a compaction."""
    return CompactionParameters(
        request.now_ms,
        request.delete_retention_ms,
        request.min_lag_ms,
        request.passed_offset,
        request.max_key_bytes,
        secrets.token_bytes(SALT_BYTES),
        request.retention_ms,
        request.end_offset if request.HasField("end_offset") else None,
        request.unread_offset if request.HasField("unread_offset") else None,
    )


def frame_of(item: CompactionStep | CompactionSummary, content: tuple[int, int]) -> pb.CompactionFrame:
    """Encode a step, or the end. `content` (data id, truncations) lets the node detect that the log has changed."""
    data, cuts = content
    if isinstance(item, CompactionSummary):
        end = pb.CompactionEnd(
            data_id=data,
            cuts=cuts,
            cleaned_offset=item.cleaned_offset,
            records_read=item.records,
            keys=item.keys,
            due_ms=item.due_ms,
            partial=item.is_partial,
            held_offset=item.held_offset,
        )
        return pb.CompactionFrame(end=end)
    step = pb.CompactionStep(
        data_id=data,
        cuts=cuts,
        start_offset=item.start,
        end_offset=item.end,
        replaced=[pb.ReplacedBatch(base_offset=base, payload_crc=crc) for base, crc in item.replaced],
        rows=[pb.CompactedRow(base_offset=base, row=row) for base, row in item.rows],
        tombstones_below=item.tombstones_below,
    )
    return pb.CompactionFrame(step=step)


def main(source: BinaryIO, target: BinaryIO) -> None:
    """Serve requests until there are no more."""
    while prefix := source.read(LENGTH.size):
        request = pb.CompactionRequest.FromString(source.read(*LENGTH.unpack(prefix)))
        for frame in frames(request):
            data = frame.SerializeToString()
            target.write(LENGTH.pack(len(data)) + data)
            target.flush()


if __name__ == "__main__":
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # like the node: it may be sent to all processes of the service
    _system.end_with_parent(*map(int, sys.argv[1:]))
    with contextlib.suppress(OSError):
        os.nice(NICENESS)
    with contextlib.suppress(BrokenPipeError):
        main(sys.stdin.buffer, sys.stdout.buffer)
