"""Starts the process that plans compactions (storage.compactor), and reads its answers."""

import asyncio
import contextlib
import logging
import os
import subprocess
import sys
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import NamedTuple, Protocol

from penstock.internal.v1 import compaction_pb2 as pb
from penstock.storage import Compact, DamagedStoreError, Log, StaleCompactionError, StorageError
from penstock.storage.compaction_run import Task
from penstock.storage.compactor import LENGTH

LOG = logging.getLogger(__name__)
MAX_FRAME_BYTES = 1 << 30
AHEAD_BYTES = 4 * 1024 * 1024
"""The process plans this far ahead while the node writes."""


class PlannedWrite(NamedTuple):
    """One write of a compaction, in order. The other fields are set with the last one: see compaction_run.End."""

    write: Compact
    last: bool = False
    records: int = 0
    keys: int = 0
    due_ms: int | None = None
    is_partial: bool = False


class Planner(Protocol):
    """Plans compactions, one at a time."""

    def plan(self, log: Log, task: Task) -> AsyncGenerator[PlannedWrite, None]:
        """Yield the writes in order. Raises StaleCompactionError, DamagedStoreError, StorageError."""
        ...

    async def close(self) -> None:
        """Release what was kept for further compactions. It may be used again."""
        ...


class CompactionProcess:
    """A planner with a process, which begins with the first compaction, and ends with one that is not completed."""

    def __init__(self, store_path: Path) -> None:
        self._store_path = store_path
        self._process: subprocess.Popen[bytes] | None = None
        self._frames: _Frames | None = None

    async def plan(self, log: Log, task: Task) -> AsyncGenerator[PlannedWrite, None]:
        """See Planner."""
        is_answered = False
        try:
            stream = await self._ask(_request(self._store_path, log, task))
            while not is_answered:
                planned = _planned(log, await _frame(stream))
                is_answered = planned.last
                yield planned
        finally:
            if not is_answered:
                await self.close()

    async def _ask(self, request: bytes) -> asyncio.StreamReader:
        if self._process is None or self._frames is None:
            self._process = _started()
            self._frames = await _reader(self._process)
        if self._process.stdin is not None:
            with contextlib.suppress(BrokenPipeError):  # it has ended; reading its answer will fail
                # Much smaller than a pipe's buffer, so this does not block.
                os.write(self._process.stdin.fileno(), LENGTH.pack(len(request)) + request)
        return self._frames.stream

    async def close(self) -> None:
        """End the process, if there is one."""
        process, frames, self._process, self._frames = self._process, self._frames, None, None
        if frames is not None:
            frames.transport.close()
        if process is not None:
            process.kill()
            if process.stdin is not None:
                process.stdin.close()
            await asyncio.to_thread(process.wait)


def _request(store_path: Path, log: Log, task: Task) -> bytes:
    return pb.CompactionRequest(
        store_path=str(store_path),
        local_id=log.local,
        now_ms=task.now_ms,
        delete_retention_ms=task.delete_retention_ms,
        min_lag_ms=task.min_lag_ms,
        passed_offset=task.passed_offset,
        max_key_bytes=task.max_key_bytes,
        retention_ms=task.retention_ms,
    ).SerializeToString()


def _started() -> subprocess.Popen[bytes]:
    """Start the process with the subprocess module, on the loop's thread.

    The event loop's own function (uvloop) forks. With gRPC's threads and fork handlers that fails now and then: a
    signal ends the child before it has become another program. The subprocess module uses vfork where the system
    supports it. It must be called on a thread that lives as long as the node, because the child ends with that thread.
    """
    command = [sys.executable, "-P", "-m", "penstock.storage.compactor"]
    try:
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)  # noqa: S603  ours
    except OSError as error:
        raise StorageError(f"cannot start the compaction process: {error}") from error


class _Frames(NamedTuple):
    stream: asyncio.StreamReader
    transport: asyncio.ReadTransport


async def _reader(process: subprocess.Popen[bytes]) -> _Frames:
    loop = asyncio.get_running_loop()
    stream = asyncio.StreamReader(AHEAD_BYTES // 2)  # it stops reading at twice its limit
    transport, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(stream), process.stdout)
    return _Frames(stream, transport)


async def _frame(stream: asyncio.StreamReader) -> pb.CompactionFrame:
    try:
        (length,) = LENGTH.unpack(await stream.readexactly(LENGTH.size))
        if length > MAX_FRAME_BYTES:
            raise StorageError(f"the compaction process sent a frame of {length} bytes, more than {MAX_FRAME_BYTES}")
        return pb.CompactionFrame.FromString(await stream.readexactly(length))
    except asyncio.IncompleteReadError as error:
        raise StorageError("the compaction process ended early; its errors are in this node's log") from error


def _planned(log: Log, frame: pb.CompactionFrame) -> PlannedWrite:
    kind = frame.WhichOneof("kind")
    if kind == "step":
        return PlannedWrite(_write_of(log, frame.step))
    if kind == "end":
        end = frame.end
        # This write replaces no batch. It is placed at its own offset, which is in the log whatever was trimmed since.
        at = end.cleaned_offset
        write = Compact(log, (end.data_id, end.cuts), at, at, (), (), cleaned_offset=at)
        due_ms = end.due_ms if end.HasField("due_ms") else None
        return PlannedWrite(write, True, end.records_read, end.keys, due_ms, end.partial)  # noqa: FBT003  a NamedTuple
    failure = frame.failure
    if failure.damaged:
        raise DamagedStoreError(failure.message)
    if failure.stale:
        raise StaleCompactionError(failure.message)
    raise StorageError(f"a compaction failed: {failure.message or 'for an unknown reason'}")


def _write_of(log: Log, step: pb.CompactionStep) -> Compact:
    return Compact(
        log,
        (step.data_id, step.cuts),
        step.start_offset,
        step.end_offset,
        tuple((batch.base_offset, batch.payload_crc) for batch in step.replaced),
        tuple((row.base_offset, row.row) for row in step.rows),
        step.tombstones_below,
    )
