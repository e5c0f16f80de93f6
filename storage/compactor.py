"""The process that plans one compaction: `python -m penstock.storage.compactor`, with the request on stdin.

It is a process and not a thread, because it parses every record and would block the node meanwhile. It reads the node's
LMDB environment in short transactions, and returns finished rows on stdout. The node writes them. The process has a low
priority, and ends with the node that started it.
"""

import contextlib
import ctypes
import os
import signal
import struct
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO

import lmdb

from penstock.internal.v1 import compaction_pb2 as pb
from penstock.storage import layout
from penstock.storage.compaction import Step
from penstock.storage.compaction_run import End, Run, Task
from penstock.storage.env import format_of
from penstock.storage.errors import DamagedStoreError, LogDroppedError, StaleCompactionError, StorageError
from penstock.storage.log import Log
from penstock.storage.rows import Rows

LENGTH = struct.Struct(">I")
NICENESS = 10
_PR_SET_PDEATHSIG = 1


class ReadOnlyEnvironment:
    """The store of a running node, opened for its logs to read."""

    is_open = True

    def __init__(self, path: Path, map_bytes: int) -> None:
        spaces = layout.DATABASES + layout.TRANSACTION_DATABASES
        self._lmdb = lmdb.open(
            str(path), map_size=map_bytes, max_dbs=len(spaces), readonly=True, create=False, readahead=True
        )
        self.db = self._open_spaces()

    def _open_spaces(self) -> dict[str, Any]:
        found = {}
        for name in layout.DATABASES + layout.TRANSACTION_DATABASES:
            with contextlib.suppress(lmdb.NotFoundError):  # a store without transactions has fewer
                found[name] = self._lmdb.open_db(name.encode(), create=False)
        return found

    def begin(self) -> Any:
        """Begin a read transaction. Reads return memoryviews that are valid until it ends.

        Replaces `db` if the store got its first transactional batch since it was opened.
        """
        txn = self._lmdb.begin(buffers=True)
        if "aborted" not in self.db and format_of(txn, self.db["store"]) != layout.FIRST_FORMAT:
            txn.abort()
            self.db = self._open_spaces()
            txn = self._lmdb.begin(buffers=True)
        return txn

    def report_damage(self, error: DamagedStoreError) -> None:
        """Nothing to do: the last frame of the compaction reports the damage."""

    def log(self, local: int) -> Log:
        """Return the log with a local id. Raises LogDroppedError, DamagedStoreError."""
        with self.begin() as txn:
            body = Rows(txn, self.db).get("partitions", layout.LOCAL.pack(local))
        if body is None:
            raise LogDroppedError("the log was deleted")
        row = layout.unpack_log(body)
        return Log(self, row.key, local, row.state)


def frames(request: pb.CompactionRequest) -> Iterator[pb.CompactionFrame]:
    """Yield the answer to a request."""
    try:
        log = ReadOnlyEnvironment(Path(request.store_path), request.map_bytes).log(request.local_id)
        run = Run(log, task_of(request))
        for item in run.steps():
            yield frame_of(item, run.content)
    except (StaleCompactionError, LogDroppedError) as error:
        yield pb.CompactionFrame(failure=pb.CompactionFailure(stale=True, message=str(error)))
    except DamagedStoreError as error:
        yield pb.CompactionFrame(failure=pb.CompactionFailure(damaged=True, message=str(error)))
    except (StorageError, lmdb.Error, MemoryError) as error:
        yield pb.CompactionFrame(failure=pb.CompactionFailure(message=f"{type(error).__name__}: {error}"))


def task_of(request: pb.CompactionRequest) -> Task:
    """Read the parameters of a compaction."""
    return Task(
        request.now_ms,
        request.delete_retention_ms,
        request.min_lag_ms,
        request.passed_offset,
        request.max_key_bytes,
    )


def frame_of(item: Step | End, content: tuple[int, int]) -> pb.CompactionFrame:
    """Encode a step, or the end."""
    data, cuts = content
    if isinstance(item, End):
        end = pb.CompactionEnd(
            data_id=data,
            cuts=cuts,
            cleaned_offset=item.cleaned_offset,
            records_read=item.records,
            keys=item.keys,
            due_ms=item.due_ms,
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
    """Serve one request."""
    (length,) = LENGTH.unpack(source.read(LENGTH.size))
    request = pb.CompactionRequest.FromString(source.read(length))
    for frame in frames(request):
        data = frame.SerializeToString()
        target.write(LENGTH.pack(len(data)) + data)
        target.flush()


def _end_with_parent() -> None:
    """End this process with its parent, where the system supports it (Linux). Elsewhere the broken pipe ends it."""
    with contextlib.suppress(OSError, AttributeError):
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


if __name__ == "__main__":
    _end_with_parent()
    with contextlib.suppress(OSError):
        os.nice(NICENESS)
    with contextlib.suppress(BrokenPipeError):
        main(sys.stdin.buffer, sys.stdout.buffer)
