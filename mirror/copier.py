"""Copies a mirror's records from the source cluster to the target: the IO around each partition's PartitionMirrorCore.

Only the process whose random *token* is in a topic's setting `mirror` may write to the topic. It *holds* the topic.

One task for each leader of the source fetches, one sends the cores' requests to the target, and one samples the
source's ends and reports the lag. A partition that fails waits by itself, and the others go on.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from google.rpc import status_pb2

from penstock.client.errors import error_of
from penstock.client.records import TopicPartition
from penstock.internal.v1 import data_pb2
from penstock.mirror.batches import BATCH_OVERHEAD_BYTES
from penstock.mirror.errors import FINAL_ERRORS, MirrorError, SourceUnavailableError
from penstock.mirror.partition import (
    AppendBatches,
    MirrorCoverage,
    PartitionMirrorCore,
    PartitionStop,
    SaveState,
)
from penstock.mirror.schema_barrier import SchemaBarrier
from penstock.mirror.source import MirrorSource, SourceFaultKind, SourcePosition, SourceRead, SourceTopic
from penstock.mirror.target import REQUEST_ITEMS, MirrorTarget
from penstock.mirror.topics import TargetTopic, tombstone_retention_ms
from penstock.mirror.waiting import BackgroundTasks, wait_for_event
from penstock.protocol.backoff import doubled
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import mirror_service_pb2 as pb

DEFAULT_MEMORY_BYTES = 256 * 1024 * 1024
COPIES = 4
"""A batch in flight is in memory this many times: in the queue, in its request, serialized, and in gRPC."""
LEAST_FETCH_BYTES, MOST_FETCH_BYTES = 64 * 1024, 4 * 1024 * 1024
REQUEST_BYTES = 4 * 1024 * 1024
FETCH_WAIT_MS = 250
SHORT_WAIT_MS = 10
"""The wait of a fetch that leaves out a partition which will soon want more records."""
GATHER_MS = 20
"""The pause after a small fetch, so that a trickle of records does not cost a request for each."""
RETRY_MS = 250
LONGEST_FETCH_RETRY_MS, LONGEST_APPEND_RETRY_MS = 2_000, 20_000
"""The pause doubles with each failure in a row. After a failed append, the records must be read again."""
NO_ROOM_MS = 1_000
"""How often a partition that waits for a backup asks for room. It reads nothing meanwhile, which may cost money."""
REFUSED_MS = 10_000
"""The pause after the source has refused its schemas."""
FIRST_PAYLOAD_SHARE = 1 / 16
"""The first estimate of how much of a fetched batch's memory is payload. The rest is overhead."""
TICK_MS = 100
LEAST_INTERVAL_MS = 1_000
REPORTS_PER_SECOND = 200
"""Each partition's report is a record in the target, so many partitions report less often."""
DETAILED_TOPICS = 3
"""Only so many topics report the names and notes of the comparison of access, so that reports stay small."""
_LOST = frozenset({Reason.MIRROR_FENCED, Reason.UNKNOWN_TOPIC})
"""The target's errors which mean that the topic is no longer held."""


@dataclass(frozen=True, slots=True)
class CopyOptions:
    """The operator's choices about records."""

    memory_bytes: int = DEFAULT_MEMORY_BYTES
    """The memory for records in flight. A larger batch is copied all the same."""
    accepts_gap: bool = False
    """If the source has deleted records before they were copied, go on from its log start instead of stopping."""


@dataclass(slots=True, eq=False)
class HeldTopic:
    """A topic whose token this process has."""

    present: TargetTopic
    """The topic as it is in the target now."""
    token: str
    partitions: list[HeldPartition] = field(default_factory=list)
    is_held: bool = True


@dataclass(slots=True, eq=False)
class HeldPartition:
    """A partition's core, and when it may try again after a failure."""

    topic: HeldTopic
    index: int
    core: PartitionMirrorCore
    fetch_ms: int = 0
    """The earliest time of the next fetch from the source."""
    send_ms: int = 0
    """The earliest time of the next request to the target."""


class RecordCopier:
    """The copier of records. Its tasks run in `tasks`, where a MirrorError of the schemas ends them."""

    def __init__(
        self,
        source: MirrorSource,
        target: MirrorTarget,
        schemas: SchemaBarrier | None,
        options: CopyOptions,
        tasks: BackgroundTasks,
    ) -> None:
        self.topics: dict[str, HeldTopic] = {}
        """The held topics, by their names in the target."""
        self.copied_bytes = 0
        self.on_doubt: Callable[[], None] = lambda: None
        """Called when a topic is no longer held, or the source does not know one."""
        self.coverage: MirrorCoverage | None = None
        """What the mirror reports beyond single partitions. It is set before the first topic is held."""
        self.sampling = asyncio.Event()
        """Set whenever the source's ends are asked for."""
        self.outlasts_refusals = False
        """If True, an error in copying schemas ends the tasks only if it is one of FINAL_ERRORS."""
        self._source = source
        self._target = target
        self._schemas = schemas
        self._options = options
        self._tasks = tasks
        self._clock = target.clock
        self._fetchers: set[int] = set()
        """The node ids of the source's leaders that have a fetch task."""
        self._due: dict[HeldPartition, None] = {}
        """The partitions that may have a request for the target."""
        self._has_due = asyncio.Event()
        self._answered = asyncio.Event()
        """Set and replaced whenever the target has answered."""
        self._interval_ms = LEAST_INTERVAL_MS
        """The time between two reports of the lag."""
        for work in (self._start_fetchers, self._send, self._sample_and_report):
            tasks.spawn(work())

    def partitions(self) -> Iterator[HeldPartition]:
        """Yield the partitions of all topics."""
        for topic in self.topics.values():
            yield from topic.partitions

    def hold(self, present: TargetTopic, source: SourceTopic | None, stop: PartitionStop | None = None) -> None:
        """Start to copy a topic with the token in its setting, or take up its new partitions and settings.

        If there is no `source`, `stop` says why. No two topics may be copies of the same source topic.
        """
        setting, topic = present.setting, self.topics.get(present.name)
        if topic is None or (topic.present.topic_id, topic.token) != (present.topic_id, setting.token):
            self.drop(present.name)
            topic = self.topics[present.name] = HeldTopic(present, setting.token)
            self._target.watch([present.name])
        topic.present, origin = present, setting.origin
        for index in range(len(topic.partitions), present.partitions):
            core = PartitionMirrorCore(
                TopicPartition(origin.topic, index), origin.topic_id, accepts_gap=self._options.accepts_gap
            )
            core.coverage = self.coverage
            topic.partitions.append(HeldPartition(topic, index, core))
            self._mark_due(topic.partitions[-1])
        for partition in topic.partitions:
            partition.core.topic_stop = stop
            if source is not None and not source.problem:
                partition.core.tombstone_retention_ms = tombstone_retention_ms(source)
            elif source is not None and partition.core.tombstone_retention_ms is None:
                # Rule 68 of docs/internals/replication-rules.md holds without the source's settings too.
                last_known = replace(source, config=present.config)
                partition.core.tombstone_retention_ms = tombstone_retention_ms(last_known)

    def drop(self, name: str) -> None:
        """Stop copying a topic."""
        if (topic := self.topics.pop(name, None)) is not None:
            topic.is_held = False

    # ---- fetching

    async def _start_fetchers(self) -> None:
        while True:
            count = 0
            for partition in self.partitions():
                leader, count = self._source.leader_of(partition.core.source), count + 1
                if leader is not None and leader not in self._fetchers:
                    self._fetchers.add(leader)
                    self._tasks.spawn(self._fetch_from(leader))
            self._interval_ms = max(LEAST_INTERVAL_MS, count * 1000 // REPORTS_PER_SECOND)
            await self._clock.sleep_ms(TICK_MS + count / 10)

    async def _fetch_from(self, leader: int) -> None:
        """Fetch for as long as a node of the source leads any partition."""
        payload_share = FIRST_PAYLOAD_SHARE  # of the memory that batches take: small ones are mostly overhead
        while led_partitions := [one for one in self.partitions() if self._source.leader_of(one.core.source) == leader]:
            max_bytes = self._fetch_bytes()
            by_position, wait_ms = self._partitions_to_fetch(led_partitions, max_bytes)
            if not by_position:
                await wait_for_event(self._answered, TICK_MS)
                continue
            reads = await self._source.fetch(leader, list(by_position), round(max_bytes * payload_share), wait_ms)
            queued_bytes = await self._take([(by_position[read.position], read) for read in reads])
            if queued_bytes:
                overhead = BATCH_OVERHEAD_BYTES * sum(len(read.batches) for read in reads)
                payload_share = max(FIRST_PAYLOAD_SHARE / 2, min(2 * payload_share, 1 - overhead / queued_bytes))
            del reads  # frees the answers before the next wait
            if queued_bytes < max_bytes // 32:  # a small fetch
                await self._clock.sleep_ms(GATHER_MS)
        self._fetchers.discard(leader)

    def _fetch_bytes(self) -> int:
        share = self._options.memory_bytes // (2 * COPIES * len(self._fetchers))
        return max(LEAST_FETCH_BYTES, min(MOST_FETCH_BYTES, share))

    def _partitions_to_fetch(
        self, led_partitions: Sequence[HeldPartition], max_bytes: int
    ) -> tuple[dict[SourcePosition, HeldPartition], int]:
        """Return the partitions that want records now, and how long their fetch may wait."""
        share = self._options.memory_bytes // (COPIES * len(self._fetchers))
        if sum(one.core.queued_bytes for one in led_partitions) >= share:
            return {}, 0
        now_ms, wait_ms = self._clock.monotonic_ms(), FETCH_WAIT_MS
        by_position: dict[SourcePosition, HeldPartition] = {}
        for one in led_partitions:
            position = one.core.position
            if position is None or now_ms < one.fetch_ms or one.core.no_room:
                continue
            if one.core.queued_bytes >= 2 * max_bytes:
                wait_ms = SHORT_WAIT_MS
            else:
                by_position[position] = one
        return by_position, wait_ms

    async def _take(self, reads: Sequence[tuple[HeldPartition, SourceRead]]) -> int:
        """Pass answers to their cores, after the schemas that they need. Return how many bytes they have queued."""
        if not await self._copy_schemas(reads):
            return 0
        now_ms, size = self._clock.monotonic_ms(), 0
        for partition, read in reads:
            bytes_before = partition.core.queued_bytes
            partition.core.on_fetched(read, now_ms)
            size += partition.core.queued_bytes - bytes_before
            self._after_answer(partition, read)
            if read.fault is not None and read.fault.kind is not SourceFaultKind.BELOW_START:
                partition.fetch_ms = now_ms + _backoff_ms(partition.core.failed_fetches, LONGEST_FETCH_RETRY_MS)
        return size

    async def _copy_schemas(self, reads: Sequence[tuple[HeldPartition, SourceRead]]) -> bool:
        """Return False if the answers must be dropped, because their schemas cannot be copied now."""
        if self._schemas is None or not any(partition.core.needs_schemas(read) for partition, read in reads):
            return True
        try:
            await self._schemas.wait()
        except (MirrorError, PenstockError) as error:
            is_refusal = not isinstance(error, SourceUnavailableError | PenstockError)
            if isinstance(error, FINAL_ERRORS) or (is_refusal and not self.outlasts_refusals):
                raise
            for partition, _ in reads:
                partition.core.schema_trouble = f"records wait for their schemas: {error}"
            await self._clock.sleep_ms(REFUSED_MS if is_refusal else LEAST_INTERVAL_MS)
            return False
        for partition, read in reads:
            partition.core.on_schemas_copied(read)
        return True

    def _after_answer(self, partition: HeldPartition, read: SourceRead) -> None:
        self._mark_due(partition)
        if read.fault is not None and read.fault.kind is SourceFaultKind.UNKNOWN_TOPIC:
            self.on_doubt()

    # ---- sending

    def _mark_due(self, partition: HeldPartition) -> None:
        self._due[partition] = None
        self._has_due.set()

    async def _send(self) -> None:
        while True:
            await wait_for_event(self._has_due, TICK_MS)
            self._has_due.clear()
            self._send_due()

    def _send_due(self) -> None:
        now_ms, due, self._due = self._clock.monotonic_ms(), self._due, {}
        appends: dict[str | None, list[tuple[HeldPartition, AppendBatches]]] = {}
        saves: list[tuple[HeldPartition, SaveState]] = []
        for partition in due:
            if not partition.topic.is_held:
                continue
            if now_ms < partition.send_ms:
                self._due[partition] = None
                continue
            request = partition.core.next_request(now_ms, self._interval_ms)
            if isinstance(request, SaveState):
                saves.append((partition, request))
            elif request is not None:
                address = self._target.leader_address(partition.topic.present, partition.index)
                appends.setdefault(address, []).append((partition, request))
        for partition, _ in appends.pop(None, ()):
            self._fail(partition, PenstockError(Reason.LEADER_NOT_AVAILABLE, "the partition has no leader now"))
        for address, requests in appends.items():
            for portion in _by_size(requests):
                self._tasks.spawn(self._append(address or "", portion))
        for some in _portions(saves):
            self._tasks.spawn(self._save(some))

    async def _append(self, address: str, requests: Sequence[tuple[HeldPartition, AppendBatches]]) -> None:
        message = data_pb2.CopyBatchesRequest()
        for partition, request in requests:
            message.partitions.add(
                topic_id=partition.topic.present.topic_id,
                partition=partition.index,
                token=partition.topic.token,
                batches=request.batches,
                log_start_offset=request.log_start_offset,
            )
        try:
            results = await self._target.copy_batches(address, message)
        except PenstockError as error:
            results = ()
            for partition, _ in requests:
                self._fail(partition, error)
        for (partition, request), result in zip(requests, results, strict=False):
            if result.HasField("error"):
                self._refused(partition, result.error)
            else:
                self._appended(partition, result)
                self.copied_bytes += request.size_bytes
                self._mark_due(partition)
        self._wake_fetchers()

    def _appended(self, partition: HeldPartition, result: pb.CopiedBatchesResult) -> None:
        if result.no_room:
            partition.send_ms, partition.fetch_ms = self._clock.monotonic_ms() + NO_ROOM_MS, 0
        partition.core.on_appended(result.end_offset, result.log_start_offset, result.no_room)

    async def _save(self, requests: Sequence[tuple[HeldPartition, SaveState]]) -> None:
        try:
            results = await self._target.update_state([_update(one, request.state) for one, request in requests])
        except PenstockError as error:
            results = ()
            for partition, _ in requests:
                self._fail(partition, error)
        for (partition, _), result in zip(requests, results, strict=False):
            if result.HasField("error"):
                self._refused(partition, result.error)
            else:
                partition.core.on_saved(result.state)
                self._mark_due(partition)
        self._wake_fetchers()

    def _wake_fetchers(self) -> None:
        self._answered.set()
        self._answered = asyncio.Event()

    def _refused(self, partition: HeldPartition, status: status_pb2.Status) -> None:
        error = error_of(status)
        self._fail(partition, error)
        self._drop_if_lost(partition.topic, error)
        if error.reason is Reason.INVALID_BATCH:
            partition.core.refuse_batch(f"this cluster refuses a batch: {error.message}")

    def _drop_if_lost(self, topic: HeldTopic, error: PenstockError) -> None:
        if error.reason in _LOST and topic.is_held:
            self.drop(topic.present.name)
            self.on_doubt()

    def _fail(self, partition: HeldPartition, error: PenstockError) -> None:
        core, now_ms = partition.core, self._clock.monotonic_ms()
        failures_before = core.failed_appends
        core.on_failed(error.message)
        partition.send_ms = now_ms + RETRY_MS
        if core.failed_appends > failures_before:
            partition.fetch_ms = now_ms + _backoff_ms(core.failed_appends, LONGEST_APPEND_RETRY_MS)
        self._due[partition] = None
        self._target.refresh_leaders()

    # ---- lag

    async def _sample_and_report(self) -> None:
        while True:
            began_ms = self._clock.monotonic_ms()
            await self._sample(began_ms)
            await self._clock.sleep_ms(TICK_MS)  # so that a copy which keeps up has reached the sample
            await self.report()
            await self._clock.sleep_ms(max(0, began_ms + self._interval_ms - self._clock.monotonic_ms()))

    async def _sample(self, asked_ms: int) -> None:
        self.sampling.set()
        by_position = {
            position: one for one in self.partitions() if (position := one.core.sampled_position) is not None
        }
        for read in await self._source.inspect(list(by_position)) if by_position else ():
            partition = by_position[read.position]
            partition.core.on_inspected(read, asked_ms)
            self._after_answer(partition, read)

    async def report(self) -> None:
        """Tell the target how far the partitions are. If that fails, the next report does."""
        for number, topic in enumerate(self.topics.values()):
            topic.partitions[0].core.reports_access_details = number < DETAILED_TOPICS
        for some in _portions(list(self.partitions())):
            now_ms = self._clock.monotonic_ms()
            states = [(one, state) for one in some if (state := one.core.state(now_ms, self._interval_ms)) is not None]
            try:
                results = await self._target.update_state([_update(*one) for one in states]) if states else ()
            except PenstockError:
                return
            for (partition, _), result in zip(states, results, strict=True):
                if result.HasField("error"):
                    self._drop_if_lost(partition.topic, error_of(result.error))


def _backoff_ms(failures: int, longest_ms: int) -> int:
    return doubled(RETRY_MS, longest_ms, max(0, failures - 1))


def _update(partition: HeldPartition, state: pb.MirrorPartitionState | None) -> pb.MirrorStateUpdate:
    topic = partition.topic
    return pb.MirrorStateUpdate(
        topic_id=topic.present.topic_id, partition=partition.index, token=topic.token, state=state
    )


def _portions[T](items: Sequence[T]) -> Iterator[Sequence[T]]:
    return (items[first : first + REQUEST_ITEMS] for first in range(0, len(items), REQUEST_ITEMS))


def _by_size(
    requests: Sequence[tuple[HeldPartition, AppendBatches]],
) -> Iterator[Sequence[tuple[HeldPartition, AppendBatches]]]:
    """Split the requests for one leader. Queries for the log end go separately, as they may be slow."""
    yield from _portions([one for one in requests if not one[1].batches])
    portion: list[tuple[HeldPartition, AppendBatches]] = []
    size = 0
    for one in requests:
        if not one[1].batches:
            continue
        if portion and (size + one[1].size_bytes > REQUEST_BYTES or len(portion) >= REQUEST_ITEMS):
            yield portion
            portion, size = [], 0
        portion.append(one)
        size += one[1].size_bytes
    if portion:
        yield portion
