"""Compacts the logs of this node, one at a time. Chooses logs, lets a process plan the writes, and submits them.

A round looks at all logs once and compacts those that are due. One process serves all rounds that follow each other.

Every replica compacts its own log, whether it leads or follows. Replicas may differ in how far they are compacted, but
never in the content of a record. A tombstone is removed only when every replica has *passed* it, that is, copied it
(rule 19). By default it is also *held* for the groups and queues that have yet to read it (rule 133). The plan consists
of *steps*, each of which rewrites one range of offsets.

Steps are written in small groups with pauses between them, so that appends are hardly delayed. Runs in the loop thread
only. A compaction may be interrupted at any time (the node stops, the log is reset); the next one starts from the
beginning. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
import logging
import os
import subprocess
import sys
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol

from penstock.internal.v1 import compaction_pb2 as pb
from penstock.node.partitions import Partition
from penstock.node.partitions.awaited_writes import AwaitedWrites
from penstock.node.partitions.cleanup.cleaner import RetentionClock, retention_of
from penstock.node.partitions.cleanup.policy import EARLY_SHARE, CompactionCandidate, due_logs
from penstock.node.partitions.cleanup.tombstone_holds import NO_HOLD, FindHolds, TombstoneHold, TombstoneHoldCache
from penstock.node.process.clock import monotonic_ms
from penstock.node.process.threads import Work, in_thread, in_thread_for_each, wait_for_exit
from penstock.protocol.prefix_quotas import QuotaKey
from penstock.protocol.tombstones import GROUP_WAIT_MS, waits_for_groups
from penstock.raft.metadata.image import MetadataImage, TopicConfig, TopicInfo
from penstock.raft.metadata.prefix_usage import usage_of
from penstock.storage import (
    Compact,
    DamagedBlockError,
    DamagedStoreError,
    Flush,
    Log,
    Outcome,
    PartitionKey,
    StaleCompactionError,
    StorageError,
    Write,
)
from penstock.storage.changes.rewriting import remaining_steps
from penstock.storage.compaction import CompactionParameters
from penstock.storage.compactor import LENGTH

LOG = logging.getLogger("penstock.node.partitions.cleanup.log_compactor")

MAX_FRAME_BYTES = 1 << 30
AHEAD_BYTES = 4 * 1024 * 1024
"""The process plans this far ahead while the node writes."""
GROUP_BYTES = 512 * 1024
GROUP_WRITES = 16
GROUP_OFFSETS = 1024
"""Limits of the steps in one write. The store rewrites the batches between them too, so their distance counts."""
MAX_REST_S = 1.0


class PlannedCompactionWrite(NamedTuple):
    """One write of a compaction, in order. The fields after `last` sum up the compaction, and are set only with it."""

    write: Compact
    last: bool = False
    records: int = 0  # how many records were read
    keys: int = 0  # how many keys they had
    due_ms: int | None = None  # the wall time at which the next tombstone may be removed
    is_partial: bool = False  # it ended early, because the memory for keys was used up
    held_offset: int | None = None  # of the first tombstone that only waits for groups


class CompactionPlanner(Protocol):
    """The interface of what plans compactions, one at a time."""

    def plan(self, log: Log, task: CompactionParameters) -> AsyncGenerator[PlannedCompactionWrite]:
        """Yield the writes in order. Raises StaleCompactionError, DamagedStoreError, StorageError."""
        ...

    async def close(self) -> None:
        """Release what was kept for further compactions. It may be used again."""
        ...


class CompactionProcess:
    """A planner that uses a child process. It starts the process on demand, and kills it if a plan is abandoned."""

    def __init__(self, store_path: Path) -> None:
        self._store_path = store_path
        self._process: subprocess.Popen[bytes] | None = None
        self._frames: _CompactorOutputPipe | None = None

    async def plan(self, log: Log, task: CompactionParameters) -> AsyncGenerator[PlannedCompactionWrite]:
        """See CompactionPlanner."""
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
            await wait_for_exit(process)


def _request(store_path: Path, log: Log, task: CompactionParameters) -> bytes:
    return pb.CompactionRequest(
        store_path=str(store_path),
        local_id=log.local,
        now_ms=task.now_ms,
        delete_retention_ms=task.delete_retention_ms,
        min_lag_ms=task.min_lag_ms,
        passed_offset=task.passed_offset,
        max_key_bytes=task.max_key_bytes,
        retention_ms=task.retention_ms,
        end_offset=task.end_offset,
        unread_offset=task.unread_offset,
    ).SerializeToString()


def _started() -> subprocess.Popen[bytes]:
    """Start the process with the subprocess module, on the loop's thread.

    The event loop's own function (uvloop) forks. With gRPC's threads and fork handlers that fails now and then: a
    signal ends the child before it has become another program. The subprocess module uses vfork where the system
    supports it. It must be called on a thread that lives as long as the node, because the child ends with that thread.
    """
    command = [sys.executable, "-P", "-m", "penstock.storage.compactor", str(os.getpid())]
    try:
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)  # noqa: S603  ours
    except OSError as error:
        raise StorageError(f"cannot start the compaction process: {error}") from error


class _CompactorOutputPipe(NamedTuple):
    """The pipe from which the answers of the process are read."""

    stream: asyncio.StreamReader
    transport: asyncio.ReadTransport


async def _reader(process: subprocess.Popen[bytes]) -> _CompactorOutputPipe:
    loop = asyncio.get_running_loop()
    stream = asyncio.StreamReader(AHEAD_BYTES // 2)  # it stops reading at twice its limit
    transport, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(stream), process.stdout)
    return _CompactorOutputPipe(stream, transport)


async def _frame(stream: asyncio.StreamReader) -> pb.CompactionFrame:
    try:
        (length,) = LENGTH.unpack(await stream.readexactly(LENGTH.size))
        if length > MAX_FRAME_BYTES:
            raise StorageError(f"the compaction process sent a frame of {length} bytes, more than {MAX_FRAME_BYTES}")
        return pb.CompactionFrame.FromString(await stream.readexactly(length))
    except asyncio.IncompleteReadError as error:
        raise StorageError("the compaction process ended early; its errors are in this node's log") from error


def _planned(log: Log, frame: pb.CompactionFrame) -> PlannedCompactionWrite:
    kind = frame.WhichOneof("kind")
    if kind == "step":
        return PlannedCompactionWrite(_write_of(log, frame.step))
    if kind == "end":
        end = frame.end
        # This write replaces no batch. It is placed at its own offset, which is in the log whatever was trimmed since.
        at = end.cleaned_offset
        # `data_id` and `cuts` show the store whether the log was reset or truncated since the plan was made.
        write = Compact(log, (end.data_id, end.cuts), at, at, (), (), cleaned_offset=at)
        due_ms = end.due_ms if end.HasField("due_ms") else None
        held = end.held_offset if end.HasField("held_offset") else None
        return PlannedCompactionWrite(write, True, end.records_read, end.keys, due_ms, end.partial, held)  # noqa: FBT003  a NamedTuple
    failure = frame.failure
    if failure.HasField("block"):
        block = failure.block
        raise DamagedBlockError(log.key, block.start_offset, block.end_offset, block.segment, failure.message)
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


@dataclass(frozen=True, slots=True)
class CompactionLimits:
    """The limits of time and memory for compactions."""

    interval_ms: int
    """Time between two checks of the logs."""
    key_bytes: int
    """Memory for the keys of one compaction."""
    internal_bytes: int = 0
    """With fewer uncompacted bytes than this, a log of an internal topic is compacted only to remove tombstones."""
    is_reserve_low: Callable[[], bool] = lambda: False
    """Whether the store is full and short of its reserve. Then internal topics are compacted early, and wholly."""


@dataclass(slots=True)
class _LastCompaction:
    """The result of a log's last compaction."""

    ended_s: float
    was_vain: bool
    """Whether it changed nothing."""
    tombstones_due_ms: int | None
    passed_offset: int
    """The offset that every replica had passed at that time (rule 19)."""
    was_partial: bool
    began_ms: int
    """The wall time by which it has judged tombstones."""
    held_offset: int | None
    """The offset of the first tombstone that has stayed only for groups (rule 133)."""


class _CompactionResult(NamedTuple):
    """The part of a CompactionSummary that says when the log is due again."""

    due_ms: int | None = None
    is_partial: bool = False
    held_offset: int | None = None


type _Candidates = dict[CompactionCandidate, tuple[Partition, TopicConfig]]


class LogCompactor:
    """The task that compacts this node's logs, one at a time. Created and run by the broker."""

    def __init__(  # noqa: PLR0913  what it needs from its node
        self,
        partitions: Callable[[], Iterable[Partition]],
        image: Callable[[], MetadataImage],
        submit: Callable[[Write], None],
        planner: CompactionPlanner,
        wall: RetentionClock,
        limits: CompactionLimits,
        *,
        on_damage: Callable[[DamagedStoreError], None],
        find_holds: FindHolds,
    ) -> None:
        self._partitions = partitions
        self._image = image
        self._writes = AwaitedWrites(submit)
        self._planner = planner
        self._wall = wall
        self._limits = limits
        self._holds = TombstoneHoldCache(find_holds)
        self._past: dict[PartitionKey, _LastCompaction] = {}
        self._waiting_since: dict[PartitionKey, int | None] = {}
        """Since when tombstones wait, in logs that were not compacted since the node started."""
        self.on_damage = on_damage
        """Called when the planning process finds damage."""
        self.wanted: set[PartitionKey] = set()
        """Logs that the next round compacts, due or not: another replica waits to repair itself from them."""
        self._replaced = 0
        """Number of batches replaced by all compactions."""

    async def run(self) -> None:
        """Compact logs that are due, until cancelled."""
        while True:
            await asyncio.sleep(self._limits.interval_ms / 1000)
            try:
                while await self.compact_due():
                    pass
            except DamagedStoreError as error:
                self.on_damage(error)
            except Exception:  # never stop compacting silently
                LOG.exception("cannot compact logs, will retry")
            finally:
                await self._planner.close()

    def on_outcomes(self, outcomes: Sequence[Outcome]) -> None:
        """Receive the outcomes of one commit."""
        self._writes.on_outcomes(outcomes)

    async def compact_due(self) -> bool:
        """Do a round. Return whether it has compacted a log. Raises DamagedStoreError."""
        candidates: _Candidates = {}
        for partition, config, internal in self._compacted():
            if (candidate := await self._candidate(partition, config, internal=internal)) is not None:
                candidates[candidate] = (partition, config)
        candidates = await self._with_holds(candidates)
        has_compacted = False
        wanted = [candidate for candidate in candidates if candidate.key in self.wanted]
        self.wanted.clear()
        for chosen in dict.fromkeys([*wanted, *due_logs(candidates, self._wall.now_ms())]):
            partition, config = candidates[chosen]
            log, now_ms = partition.shell.log, self._wall.trusted_ms()
            if now_ms is None:  # rule 30: the time says which records are young, and is stored with tombstones
                break
            if log is not None and self._is_unchanged(partition, config) and not _is_at_safepoint(partition, log):
                await self._compact_and_record(partition, log, config, now_ms)
                has_compacted = True
        return has_compacted

    async def _with_holds(self, candidates: _Candidates) -> _Candidates:
        """Ask how far the groups have read where tombstones are due or held. Those that they have read are due now."""
        now_ms = self._wall.now_ms()
        held = {key: last.held_offset for key, last in self._past.items() if last.held_offset is not None}
        due = {one.key for one in candidates if one.tombstones_due_ms is not None and one.tombstones_due_ms <= now_ms}
        topic_ids = {key.topic_id for key in due | held.keys() if self._waits_for_groups(key)}
        await self._holds.refresh(topic_ids, monotonic_ms())
        read = {key for key, offset in held.items() if offset < (self._hold(key) or NO_HOLD).offset}
        return {
            one._replace(tombstones_due_ms=now_ms) if one.key in read else one: at for one, at in candidates.items()
        }

    def _waits_for_groups(self, key: PartitionKey) -> bool:
        topic = self._image().topics.get(key.topic_id)
        if topic is None or topic.internal:
            return False
        return waits_for_groups(topic.config.delete_retention_ms, topic.config.explicit)

    def _hold(self, key: PartitionKey) -> TombstoneHold | None:
        """Return the hold on a log, or None if its tombstones wait for no group."""
        return self._holds.hold(key) if self._waits_for_groups(key) else None

    def _is_unchanged(self, partition: Partition, config: TopicConfig) -> bool:
        """Whether the replica is still here, and its topic has the same settings: a round can take hours."""
        topic = self._image().topics.get(partition.key.topic_id)
        return topic is not None and self._config_of(topic) == config and not partition.shell.failed

    async def _compact_and_record(self, partition: Partition, log: Log, config: TopicConfig, now_ms: int) -> None:
        """Compact one log, and note the result."""
        cleaned_before, replaced_before = log.state.cleaned_offset, self._replaced
        result = _CompactionResult()
        passed = _removable_below(partition)
        try:
            result = await self._compact(partition, log, config, now_ms, passed)
        except DamagedBlockError as error:
            self.on_damage(error)
        except DamagedStoreError:
            raise
        except StorageError as error:
            LOG.warning("partition %s: compaction stopped early: %s", partition.name, error)
        finally:
            has_progressed = (cleaned_before, replaced_before) != (log.state.cleaned_offset, self._replaced)
            passed = min(passed, _removable_below(partition))  # it falls if a replica or a safepoint has appeared
            now_s = asyncio.get_running_loop().time()
            self._past[partition.key] = _LastCompaction(
                now_s, not has_progressed, result.due_ms, passed, result.is_partial, now_ms, result.held_offset
            )

    def _compacted(self) -> list[tuple[Partition, TopicConfig, bool]]:
        """Return the partitions of this node whose topic is compacted now, and whether it is internal."""
        topics = self._image().topics
        compacted = []
        for partition in self._partitions():
            topic = topics.get(partition.key.topic_id)
            if topic is not None and topic.config.compacts and not topic.config.restoring:
                compacted.append((partition, self._config_of(topic), topic.internal))
        present = {partition.key for partition, *_ in compacted}
        for key in self._past.keys() - present:
            del self._past[key]
        for key in self._waiting_since.keys() - (present - self._past.keys()):
            del self._waiting_since[key]
        return compacted

    def _config_of(self, topic: TopicInfo) -> TopicConfig:
        """Return the settings by which a topic is compacted now."""
        config = topic.config
        if topic.internal and self._limits.is_reserve_low():
            return replace(config, min_compaction_lag_ms=0, min_dirty_ratio=config.min_dirty_ratio / EARLY_SHARE)
        usage = None if topic.internal else usage_of(self._image(), QuotaKey.STORED_BYTES, topic.name)
        if usage is None or not usage.is_near:
            return config
        # At the quota the log gets no dirtier, and a few bytes of tombstones may free all of it.
        return replace(config, min_dirty_ratio=0 if usage.is_reached else config.min_dirty_ratio / EARLY_SHARE)

    async def _candidate(
        self, partition: Partition, config: TopicConfig, *, internal: bool
    ) -> CompactionCandidate | None:
        log = partition.shell.log
        if log is None:
            return None
        last_compaction = self._past.get(partition.key)
        try:
            is_clean = log.state.high_watermark <= max(log.state.cleaned_offset, log.state.first_offset)
            dirty, oldest_ms = (0, None) if is_clean else await _read(log, _look_at)
            if last_compaction is None and partition.key not in self._waiting_since:
                self._waiting_since[partition.key] = await _read(log, lambda it: it.tombstones_since_ms())
        except DamagedBlockError:  # it is compacted after its repair
            return None
        except DamagedStoreError:
            raise
        except StorageError:  # the log was dropped meanwhile, or its reads hang
            return None
        idle_s = None if last_compaction is None else asyncio.get_running_loop().time() - last_compaction.ended_s
        return CompactionCandidate(
            partition.key,
            log.state.size_bytes,
            dirty,
            oldest_ms,
            config.min_dirty_ratio,
            config.min_compaction_lag_ms,
            config.max_compaction_lag_ms,
            self._tombstones_due_ms(partition, config),
            None if idle_s is None else int(idle_s * 1000),
            last_compaction is not None and last_compaction.was_vain,
            self._limits.internal_bytes // (EARLY_SHARE if self._limits.is_reserve_low() else 1) if internal else 0,
            last_compaction is not None and last_compaction.was_partial,
        )

    def _tombstones_due_ms(self, partition: Partition, config: TopicConfig) -> int | None:
        """Return when tombstones may be removed. None if that is unknown, or a replica has yet to copy them."""
        last_compaction = self._past.get(partition.key)
        if last_compaction is None:
            since_ms = self._waiting_since[partition.key]
            return None if since_ms is None else since_ms + config.delete_retention_ms
        due_ms = last_compaction.tombstones_due_ms
        were_due = due_ms is not None and due_ms <= last_compaction.began_ms
        if were_due and last_compaction.was_vain and partition.passed_offset <= last_compaction.passed_offset:
            return None
        return due_ms

    async def _compact(
        self, partition: Partition, log: Log, config: TopicConfig, now_ms: int, passed: int
    ) -> _CompactionResult:
        """Compact one log. Raises StorageError."""
        began_s, before = asyncio.get_running_loop().time(), log.state
        await self._writes.commit(Flush(log))  # the planning process does not see the journal
        end_offset, hold = _end_offset(partition), self._hold(partition.key)
        task = CompactionParameters(
            now_ms,
            config.delete_retention_ms,
            config.min_compaction_lag_ms,
            passed,
            self._limits.key_bytes,
            retention_ms=retention_of(config).retention_ms or 0,
            end_offset=end_offset,
            unread_offset=None if hold is None else hold.offset,
        )
        group: list[Compact] = []
        size, summary = 0, None
        async with contextlib.aclosing(self._planner.plan(log, task)) as planned:
            async for item in planned:
                group.append(item.write)
                size += sum(len(row) for _, row in item.write.rows)
                is_wide = item.write.end - group[0].start >= GROUP_OFFSETS
                if item.last or is_wide or size >= GROUP_BYTES or len(group) >= GROUP_WRITES:
                    partition.compaction.on_compacting(end_offset)
                    if not await self._write_what_is_left(partition, log, group):
                        # Tombstones are due now, and are removed once every replica has passed them.
                        return _CompactionResult(task.now_ms)
                    group, size = [], 0
                summary = item if item.last else None
        if summary is None:
            return _CompactionResult()
        after = log.state
        LOG.info(
            "partition %s: compacted up to offset %d in %.1f s; kept %d of %d records, %d of %d bytes (read %d keys)",
            partition.name,
            after.cleaned_offset,
            asyncio.get_running_loop().time() - began_s,
            after.record_count,
            before.record_count,
            after.size_bytes,
            before.size_bytes,
            summary.keys,
        )
        if hold is not None and after.tombstones_below > max(before.tombstones_below, hold.offset):
            text = "partition %s: %s may miss deletions: tombstones below offset %d have waited %d days, and are gone"
            LOG.warning(text, partition.name, hold.reader, after.tombstones_below, GROUP_WAIT_MS // 86_400_000)
        return _CompactionResult(summary.due_ms, summary.is_partial, summary.held_offset)

    async def _write_what_is_left(self, partition: Partition, log: Log, group: Sequence[Compact]) -> bool:
        """Like `_write`, but only for the steps from the log's first batch on.

        Retention may move the log start every second, and a plan takes longer than that. Each further attempt has less
        to write.
        """
        while True:
            first_offset = log.state.first_offset
            if group[0].start < first_offset:
                group = await in_thread(Work.REWRITE, remaining_steps, group, first_offset)
            try:
                return not group or await self._write(partition, group)
            except StaleCompactionError:
                if not any(step.rows and step.start < log.state.first_offset for step in group):
                    raise

    async def _write(self, partition: Partition, group: Sequence[Compact]) -> bool:
        """Submit the steps as one write and wait until it is committed, then pause for as long as that took.

        Return False, and write nothing, if a replica that has appeared since the compaction began needs a tombstone
        that is to go (rule 19), or a backup does (rule 110). Raises StorageError.
        """
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        if not partition.begin_removal(max(write.tombstones_below for write in group)):
            LOG.info("partition %s: compaction stopped early, because tombstones are still needed", partition.name)
            return False
        try:
            with partition.compaction.rewriting():
                await self._writes.commit(Compact.of(group))
        finally:
            partition.end_removal()
        self._replaced += sum(len(write.replaced) for write in group)
        await asyncio.sleep(min(MAX_REST_S, loop.time() - began_s))
        return True


def _removable_below(partition: Partition) -> int:
    """Return the offset below which no replica and no backup needs tombstones (rules 19, 110)."""
    return partition.passed_offset if partition.compaction.limit(monotonic_ms()) is None else 0


def _is_at_safepoint(partition: Partition, log: Log) -> bool:
    """Return whether a safepoint leaves nothing to compact. A compaction in vain would delay the next one."""
    limit = partition.compaction.limit(monotonic_ms())
    return limit is not None and limit <= max(log.state.cleaned_offset, log.state.first_offset)


def _end_offset(partition: Partition) -> int:
    """Return the offset below which a compaction that begins now stays. No later safepoint is below it."""
    end = partition.last_stable_offset if partition.is_leader else partition.high_watermark
    limit = partition.compaction.limit(monotonic_ms())
    return end if limit is None else min(end, limit)


async def _read[Found](log: Log, read: Callable[[Log], Found]) -> Found:
    """Read a log in a thread. Raises StorageError, also if the read hangs."""
    found = await in_thread_for_each(Work.LOG_SIZES, {log.key: partial(read, log)})
    if not found:
        raise StorageError(f"reads of partition {log.key} hang")
    return found[log.key]


def _look_at(log: Log) -> tuple[int, int | None]:
    """Return the dirty bytes and the time of the first dirty batch, or None if none can be compacted yet."""
    state = log.state
    open_from = [transaction.first_offset for transaction in log.open_transactions()]
    end = min([state.high_watermark, *open_from])  # the stored HW lags by some seconds
    if end <= max(state.cleaned_offset, state.first_offset):
        return 0, None
    first = log.summaries(max(state.cleaned_offset, state.first_offset), state.log_end_offset, 1)
    return log.dirty_bytes(), first[0].max_time_ms if first else None
