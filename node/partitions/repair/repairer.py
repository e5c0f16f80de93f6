"""Tracks the damage in this node's logs, starts repairs, and retries those that have failed. Loop thread only.

A log with damage has one task, which works in rounds. An offset range that may be damaged is *unchecked*. Each round
reads those again, so a readable batch never counts as damaged. The list is not persisted: the scrubber, which reads the
store in the background, reports the damage again after a restart. A *block* is the store's unit of batches. Rule
numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

import grpc

from penstock.node.partitions import Partition
from penstock.node.partitions.awaited_writes import AwaitedWrites
from penstock.node.partitions.repair.copier import NoCopyError, RangeCopier
from penstock.node.partitions.repair.gaps import GapFiller
from penstock.node.partitions.repair.leader_check import LeaderChecks
from penstock.node.partitions.replicas import ReplicaLogStore, ReplicaManager
from penstock.node.process.clock import monotonic_ms, wait_with_timeout
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TRANSACTIONS_TOPIC, MetadataImage
from penstock.storage import DamagedBlockError, Log, PartitionKey, StorageError
from penstock.storage.blocks import FIRST_SEGMENT
from penstock.storage.lmdb_pages import joined
from penstock.storage.repair import file_of, ranges_in, read_range
from penstock.storage.segment_files import DENIED

LOG = logging.getLogger("penstock.node.partitions.repair.repairer")

LOGS_AT_ONCE = 2
"""The maximum number of logs that read or copy at a time."""
READER_WAIT_MS = 3_000
"""How long a reader waits for a repair before it is told to retry."""
FIRST_PAUSE_MS, LAST_PAUSE_MS = 250, 16_000
"""The bounds of the pause between rounds. The pause is at least three times as long as the round."""
UNCOMMITTED_PAUSE_MS = 500
"""The longest pause while damaged records are not committed. A new leader must resign for them before it drops the
followers that lack them from the ISR, or it would commit records that nobody can read (rule 76)."""
LASTING_MS = 1_000
"""Repairs that take longer than this appear in the node's health report."""
TIMEOUT_MS = 1_500
"""The timeout for another node's answer. The pause before the round is added to it."""


class Damage(NamedTuple):
    """Offsets [start, end) that this node cannot read."""

    key: PartitionKey
    start: int
    end: int
    file: str
    """The damaged file's path in the store's folder."""
    what: str  # what is wrong with it; DENIED if the file only lacks read permission
    why_unrepaired: str = ""
    """Why the repair has failed. Empty until one has."""
    is_lost: bool = False
    """All replicas have answered, and some of the records are intact on none."""
    only_outdated_copy: bool = False
    """All replicas have answered, and only giving up with force takes the records from those that have them."""

    def __str__(self) -> str:
        text = f"offsets {self.start} to {self.end - 1} are damaged in {self.file} ({self.what})"
        return f"{text} and cannot be repaired: {self.why_unrepaired}" if self.why_unrepaired else text


@dataclass(slots=True)
class RepairCounts:
    """What was done since the node started."""

    repaired: int = 0
    """The number of ranges that were repaired."""
    copied_bytes: int = 0
    given_up: int = 0
    """The number of offsets that were given up."""
    found_ms: deque[int] = field(default_factory=lambda: deque(maxlen=100))
    """When damage was found in each of the latest files, by the monotonic clock."""


@dataclass(slots=True)
class _DamagedLog:
    """The possible and the confirmed damage of one log."""

    unchecked: dict[int, int] = field(default_factory=dict)
    """The ranges that must be read to check for damage, as start -> end. They are read in portions, in turn."""
    segments: dict[int, bool] = field(default_factory=dict)
    """The segments with reported damage, each with whether all its blocks were added to `unchecked`."""
    known: list[Damage] = field(default_factory=list)
    """The confirmed damage, in offset order. Adjacent ranges that are alike are merged."""
    files: set[str] = field(default_factory=set)
    """The files whose damage has been logged."""
    late: set[int] = field(default_factory=set)
    """The nodes whose answers have timed out."""
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held for a round, and while records are given up."""
    reported: asyncio.Event = field(default_factory=asyncio.Event)  # set to end the pause before the next round
    progress: asyncio.Event = field(default_factory=asyncio.Event)
    """Set and replaced after each step."""
    reading: tuple[int, int] = (0, 0)  # the unchecked range that is being read now
    repaired: tuple[int, Damage] | None = None
    """The time of the current round's first repair, and the damage that it repaired last."""
    task: asyncio.Task[None] | None = None
    blocked_epoch: int | None = None
    """The last leader epoch in which the damage has blocked a truncation."""

    def damage_at(self, offset: int) -> Damage | None:
        return next((each for each in self.known if each.start <= offset < each.end), None)

    def is_unchecked(self, offset: int) -> bool:
        return any(start <= offset < end for start, end in (self.reading, *self.unchecked.items()))

    def add_unchecked(self, start: int, end: int, *, is_urgent: bool = False) -> None:
        if start < end:
            self.unchecked[start] = max(end, self.unchecked.get(start, end))
            if is_urgent:
                self.unchecked = {start: end} | self.unchecked  # moves it to the front

    def forget(self, start: int, end: int) -> None:
        """Remove [start, end) from the confirmed damage."""
        parts = (
            part
            for each in self.known
            for part in (each._replace(end=min(each.end, start)), each._replace(start=max(each.start, end)))
        )
        self.known = [part for part in parts if part.start < part.end] if start < end else self.known

    def know(self, damage: Damage) -> None:
        """Add confirmed damage."""
        self.forget(damage.start, damage.end)
        known, self.known = sorted([*self.known, damage]), []
        for each in known:
            # Adjacent ranges merge if all fields after key, start and end are equal.
            is_joined = self.known and self.known[-1].end == each.start and self.known[-1][3:] == each[3:]
            self.known.append(each._replace(start=self.known.pop().start) if is_joined else each)


class Repairer:
    """The repairer of all logs of this node. The broker calls `on_damage` and `tick`."""

    def __init__(
        self,
        replicas: ReplicaManager,
        store: ReplicaLogStore,
        image: Callable[[], MetadataImage],
        channel_to: Callable[[int], grpc.aio.Channel | None],
    ) -> None:
        self.writes = AwaitedWrites(replicas.submit)
        self.counts = RepairCounts()
        self.leader_checks = LeaderChecks(replicas, self._copier_from)
        self._replicas, self._store, self._image, self._channel_to = replicas, store, image, channel_to
        self._logs: dict[PartitionKey, _DamagedLog] = {}
        self._steps = asyncio.Semaphore(LOGS_AT_ONCE)
        self._is_closed = False

    def damages(self) -> list[Damage]:
        """Return what the replicas of this node cannot read, by partition and offset."""
        return sorted(each for key, log in self._logs.items() if self._replicas.find(key) for each in log.known)

    def under_way(self) -> list[Damage]:
        """Return the latest repair of each log that has been making repairs for a while. More may be damaged."""
        repairs = (log.repaired for log in self._logs.values() if log.repaired is not None)
        return [damage for since_ms, damage in repairs if monotonic_ms() - since_ms >= LASTING_MS]

    def try_again(self) -> None:
        """End the pauses before the next rounds."""
        for damaged in self._logs.values():
            damaged.reported.set()

    @property
    def is_busy(self) -> bool:
        """Whether some damage was reported of which no repair has been tried yet."""
        logs = [log for key, log in self._logs.items() if self._replicas.find(key)]
        return any(log.task is None or log.reported.is_set() or log.turn.locked() for log in logs)

    def on_damage(self, error: DamagedBlockError) -> None:
        """Handle a report of a damaged block. The damage may already be known or repaired."""
        damaged = self._logs.setdefault(error.key, _DamagedLog())
        is_news = error.start < error.end and damaged.damage_at(error.start) is None
        if is_news and not damaged.reading[0] == error.start < damaged.reading[1]:
            damaged.add_unchecked(error.start, error.end, is_urgent=True)  # a reader may wait
        # Lower ids are not segment files. An empty range means that the damaged offsets are unknown.
        if error.segment >= FIRST_SEGMENT or error.start == error.end:  # damage often spans blocks: check them all
            damaged.segments.setdefault(error.segment, False)
        if damaged.unchecked or not all(damaged.segments.values()):
            damaged.reported.set()
        self.tick(0)

    def tick(self, _now_ms: int) -> None:
        """Start repair tasks for the damaged logs whose replicas exist now, and forget logs that were deleted."""
        self.leader_checks.tick()
        for key, damaged in list(self._logs.items()):
            if self._store.log(key) is None:
                del self._logs[key]
            elif (partition := self._replicas.find(key)) is not None and not self._is_closed:
                if damaged.task is None:
                    damaged.task = asyncio.create_task(self._work(key, damaged))
                # A follower may be elected before a pause ends, and then could never ask for a seed (rule 76). A new
                # leader keeps its pause, which slows the elections while no intact replica can lead.
                if partition.shell.blocked_cut is not None and damaged.blocked_epoch != partition.leader_epoch:
                    damaged.blocked_epoch = partition.leader_epoch
                    damaged.reported.set()

    async def close(self) -> None:
        """End all repairs."""
        self._is_closed = True
        tasks = [log.task for log in self._logs.values() if log.task is not None]
        for task in tasks:
            task.cancel()
        await self.leader_checks.close()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def until_repaired(self, error: DamagedBlockError) -> None:
        """Wait a moment until damaged batches may be read again. Raises RECORDS_LOST, LEADER_NOT_AVAILABLE."""
        self.on_damage(error)
        damaged, until_ms = self._logs.get(error.key) or _DamagedLog(), monotonic_ms() + READER_WAIT_MS
        while (damage := damaged.damage_at(error.start)) is not None or damaged.is_unchecked(error.start):
            if (damage is not None and damage.why_unrepaired) or monotonic_ms() >= until_ms:
                partition, damage = self._replicas.find(error.key), damage or _damage(error)
                text = f"partition {partition.name if partition else error.key}: {damage}"
                offsets = {"start_offset": str(damage.start), "end_offset": str(damage.end)}
                raise PenstockError(
                    Reason.RECORDS_LOST if damage.is_lost else Reason.LEADER_NOT_AVAILABLE, text, offsets
                )
            with contextlib.suppress(TimeoutError):  # all readers share the event, so one's timeout must not set it
                async with asyncio.timeout((until_ms - monotonic_ms()) / 1000):
                    await damaged.progress.wait()

    # ---- rounds

    async def _work(self, key: PartitionKey, damaged: _DamagedLog) -> None:
        backoff, pause_ms = Backoff(initial_ms=FIRST_PAUSE_MS, max_ms=LAST_PAUSE_MS), 0.0
        try:
            while (partition := self._replicas.find(key)) is not None and (log := partition.shell.log) is not None:
                began_ms = monotonic_ms()
                copier = self._copier(partition, log, damaged, TIMEOUT_MS + pause_ms)
                async with damaged.turn:
                    has_repaired = await self._round(partition, log, damaged, copier)
                if not damaged.known and not damaged.reported.is_set():
                    self._logs.pop(key, None)
                    return
                if has_repaired:  # a failed repair may succeed now
                    continue
                pause_ms = backoff.next_ms()
                is_uncommitted = any(each.end > partition.high_watermark for each in damaged.known)
                wait_ms = min(pause_ms, UNCOMMITTED_PAUSE_MS) if is_uncommitted else pause_ms
                await wait_with_timeout(damaged.reported, max(wait_ms, 3 * (monotonic_ms() - began_ms)) / 1000)
        except Exception:  # the next tick begins again
            LOG.exception("partition %s: cannot repair its log, will retry", key)
            await asyncio.sleep(LAST_PAUSE_MS / 1000)
        finally:
            damaged.task = damaged.repaired = None

    def _copier(self, partition: Partition, log: Log, damaged: _DamagedLog, timeout_ms: float) -> RangeCopier:
        image = self._image()
        info = image.partition(*log.key)
        other_replicas = [node for node in (info.replicas if info else ()) if node != self._replicas.node_id]
        # Healthy nodes are asked first, and among them the in-sync replicas.
        other_replicas.sort(key=lambda node: (node in self._replicas.unfit, info is not None and node not in info.isr))
        channels = {node: partial(self._channel_if_up, node) for node in other_replicas}
        return RangeCopier(partition, log, dict(channels), self.writes, timeout_ms / 1000, damaged.late)

    def _copier_from(self, partition: Partition, log: Log, node_id: int) -> RangeCopier:
        channel = partial(self._channel_if_up, node_id)
        return RangeCopier(partition, log, {node_id: channel}, self.writes, (TIMEOUT_MS + LAST_PAUSE_MS) / 1000)

    def _channel_if_up(self, node_id: int) -> grpc.aio.Channel | None:
        node = self._image().nodes.get(node_id)
        return None if node is None or node.fenced else self._channel_to(node_id)

    async def _round(self, partition: Partition, log: Log, damaged: _DamagedLog, copier: RangeCopier) -> bool:
        """Read all unchecked and damaged ranges, and try each damaged one once. Return whether any was repaired."""
        before, repaired, tried = damaged.known, list[Damage](), set[int]()
        for each in before:
            damaged.add_unchecked(each.start, each.end)
        while damaged.unchecked or not all(damaged.segments.values()):
            async with self._steps:
                if damaged.unchecked:
                    repaired += await self._step(partition, log, damaged, copier, tried)
                else:
                    segment = next(each for each, is_done in damaged.segments.items() if not is_done)
                    damaged.segments[segment] = True
                    with contextlib.suppress(StorageError):
                        for start, end in await in_thread(Work.REPAIR, ranges_in, log, segment, key=log.key):
                            damaged.add_unchecked(start, end)
            damaged.progress.set()
            damaged.progress = asyncio.Event()
        damaged.reported.clear()
        damaged.repaired = None
        self.counts.repaired += len(repaired)
        self.counts.copied_bytes += copier.copied_bytes
        failed = [each for each in damaged.known if each not in before]
        _log_round(partition, copier, repaired, failed)
        partition.has_new_gap |= bool(failed)  # tells a coordinator on this log, if there is one
        await self._get_past(partition, log, damaged, copier)
        return bool(repaired)

    async def _step(
        self, partition: Partition, log: Log, damaged: _DamagedLog, copier: RangeCopier, tried: set[int]
    ) -> list[Damage]:
        """Read a portion of the next unchecked range, and repair the damage at its start. Return what was repaired."""
        start = next(iter(damaged.unchecked))
        end = damaged.unchecked.pop(start)
        damaged.reading = (start, end)
        try:
            read_result = await in_thread(Work.REPAIR, read_range, log, start, end, key=log.key)
            if read_result.batches or (error := read_result.damage) is None:
                reached = read_result.end or end
                damaged.forget(start, reached)
                damaged.add_unchecked(reached, end)
                return []
            if error.start in tried:
                damaged.add_unchecked(error.end, end)
                return []
            damaged.forget(start, error.start)
            damage = self._note(partition, damaged, error)
            try:
                reached = await copier.repair(error)
            except (NoCopyError, StorageError) as failure:
                is_lost = isinstance(failure, NoCopyError) and failure.is_lost and damage.what != DENIED
                why = f"{DENIED}; {failure}" if damage.what == DENIED else str(failure)
                is_outdated = isinstance(failure, NoCopyError) and failure.only_outdated_copy and damage.what != DENIED
                damaged.know(damage._replace(why_unrepaired=why, is_lost=is_lost, only_outdated_copy=is_outdated))
                # A block may end in records that were never committed. Their lack loses none of those before them.
                if isinstance(failure, NoCopyError) and failure.start >= max(partition.high_watermark, error.start + 1):
                    why = f"their block goes on at offset {failure.start}, for which {why}"
                    damaged.know(damage._replace(end=failure.start, why_unrepaired=why))
                tried.add(error.start)
                damaged.add_unchecked(error.end, end)
                return []
            damaged.forget(error.start, reached)
            damaged.repaired = (damaged.repaired[0] if damaged.repaired else monotonic_ms(), damage)
            damaged.add_unchecked(reached, max(end, error.end, reached + 1))  # the next block too
            return [damage._replace(end=reached)]
        finally:
            damaged.reading = (0, 0)

    def _note(self, partition: Partition, damaged: _DamagedLog, error: DamagedBlockError) -> Damage:
        damage = _damage(error)
        if damage.file not in damaged.files:
            damaged.files.add(damage.file)
            self.counts.found_ms.append(monotonic_ms())
            LOG.warning("partition %s: %s; repairing them from another replica", partition.name, damage)
        if damaged.damage_at(error.start) is None:
            damaged.know(damage)
        return damage

    async def _get_past(self, partition: Partition, log: Log, damaged: _DamagedLog, copier: RangeCopier) -> None:
        """Get rid of damaged records that were never committed, and that no other replica has (rule 76)."""
        core, blocked_cut = partition.shell.core, partition.shell.blocked_cut
        damage_end = max((each.end for each in damaged.known), default=0)
        lost_end = max((each.end for each in damaged.known if each.is_lost), default=0)
        if core is None:
            return
        # A leader resigns if its followers cannot get the lost records. If that keeps a member of the ELR out of the
        # ISR, it also leaves the ISR, so that this member leads. A follower whose truncation is blocked by the damage
        # asks for a *seed*, to copy the log anew, provided that the leader's copy is intact.
        if (leader := core.leader) is not None and lost_end > partition.high_watermark:
            leader.leaves_isr = leader.keeps_elr_out(lost_end)
            if leader.leaves_isr or leader.lacking(lost_end):
                partition.give_up(partition.leader_epoch)
        elif (
            (follower := core.follower) is not None
            and blocked_cut is not None
            and blocked_cut < damage_end
            and not follower.wants_seed
        ):
            follower.wants_seed = await copier.is_whole(follower.leader, log.state.log_start_offset, blocked_cut)
            if follower.wants_seed:
                text = "partition %s: cannot cut the damaged log at offset %d; it is copied again from node %d"
                LOG.warning(text, partition.name, blocked_cut, follower.leader)

    # ---- giving up

    async def give_up(self, partition: Partition, *, force: bool = False) -> list[tuple[int, int]]:
        """As leader, give up the damaged records that no replica has (rule 77). Return their ranges, [start, end).

        `force`: see RangeCopier.give_up. Raises NOT_LEADER, NOT_ENOUGH_REPLICAS, OUTCOME_UNKNOWN.
        """
        partition.earliest(None)  # raises NOT_LEADER
        damaged, log = self._logs.get(partition.key), partition.shell.log
        if damaged is None or log is None:
            return []
        has_transactions = any(topic.name == TRANSACTIONS_TOPIC for topic in self._image().topics.values())
        filler, lost = GapFiller(log, has_transactions=has_transactions), list[tuple[int, int]]()
        async with damaged.turn:
            copier = self._copier(partition, log, damaged, TIMEOUT_MS + LAST_PAUSE_MS)
            try:
                await self._round(partition, log, damaged, copier)
                for damage in list(damaged.known):
                    start = damage.start
                    while start < damage.end:
                        read_result = await in_thread(Work.REPAIR, read_range, log, start, damage.end, key=log.key)
                        if read_result.damage is not None:
                            lost += await copier.give_up(read_result.damage, filler, force=force)
                        start = read_result.damage.end if read_result.damage else read_result.end or damage.end
                        damaged.forget(damage.start, start)
            except NoCopyError as error:
                text = f"partition {partition.name}: a replica may still have offsets {error.start} to {error.end - 1}"
                raise PenstockError(Reason.NOT_ENOUGH_REPLICAS, f"{text}: {error}") from error
            except StorageError as error:
                raise PenstockError(Reason.OUTCOME_UNKNOWN, f"partition {partition.name}: {error}") from error
            finally:
                damaged.reported.set()
                for start, end in _joined(lost):
                    self.counts.given_up += end - start
                    partition.has_new_gap = True
                    LOG.warning("partition %s: offsets %d to %d were given up", partition.name, start, end - 1)
        return list(_joined(lost))


def _damage(error: DamagedBlockError) -> Damage:
    return Damage(error.key, error.start, error.end, file_of(error.segment), error.what)


def _joined(ranges: list[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    """Merge adjacent ranges. `ranges` must be in ascending order."""
    yield from ((first, first + count) for first, count in joined((start, end - start) for start, end in ranges))


def _log_round(partition: Partition, copier: RangeCopier, repaired: list[Damage], failed: list[Damage]) -> None:
    if repaired:
        first, last = min(each.start for each in repaired), max(each.end for each in repaired) - 1
        nodes = " and ".join(f"node {node}" for node in sorted(copier.sources)) or "no other node"
        text = "partition %s: repaired the damage between offsets %d and %d, with %d bytes from %s"
        LOG.info(text, partition.name, first, last, copier.copied_bytes, nodes)
    if failed:
        more = f" (and {len(failed) - 1} more ranges)" if len(failed) > 1 else ""
        LOG.log(
            logging.ERROR if failed[0].is_lost else logging.WARNING,
            "partition %s: %s%s",
            partition.name,
            failed[0],
            more,
        )
