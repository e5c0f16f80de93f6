"""AppendToKey: takes a call to its partition's leader, and there through the steps of rule 131.

The appends that wait for a partition at the same time share one lookup and one search of the log's end. They have a
limit of their own on bytes in flight, so that no other write waits because of an index. Loop thread only.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from penstock.internal.v1 import keys_pb2
from penstock.node.cluster.forwarding import Effect, leader_of
from penstock.node.partitions import AppendRequest, AppendResult, Partition
from penstock.node.partitions.keys.conditional_append import (
    Appended,
    Changed,
    KeyAppend,
    Repeated,
    Uncommitted,
    Verdict,
    later_records,
    submit,
    try_append,
    until_committed,
    until_decided,
)
from penstock.node.partitions.keys.led_log import LedLog, ViewOutdatedError
from penstock.node.partitions.keys.lookup import Deferred, KeyLookup
from penstock.node.process.clock import loop_s, monotonic_ms, wall_ms
from penstock.node.requests.keys.calls import RETRIED, SHORT_WAIT_S, NodeCaller, end_of_waits, patience_ms
from penstock.node.requests.keys.confirmation import LeaderConfirmer
from penstock.node.requests.keys.leader_reads import LedLogs
from penstock.node.requests.keys.reader import KeyReader, check_indexed, in_several
from penstock.node.requests.keys.rounds import Round, Rounds, result_of
from penstock.node.requests.locator import PartitionLocator, partition_of_topic
from penstock.node.requests.validation import check_records, check_size, refuse_producers
from penstock.node.services.records.key_repeats import KeyRequest, KeyRequestLevel
from penstock.node.services.records.publish_calls import CALL_BYTES, RECORD_BYTES
from penstock.node.services.records.publish_messages import batch_of, records_of
from penstock.node.services.records.shared_batches import Records
from penstock.protocol.batch import NOT_STAMPED, header_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.v1 import key_service_pb2 as pb
from penstock.v1.common_pb2 import ACKS_ALL
from penstock.v1.producer_service_pb2 import PublishRequest

METHOD = "ForwardAppendToKey"
_ROUTED = RETRIED - {Reason.KEY_NOT_READY}  # the leader has waited for that already
_CONFLICTS = frozenset({Reason.KEY_CHANGED, Reason.KEY_IN_OTHER_PARTITION})


class AppendLimit:
    """A limit on the memory of unanswered appends. One is always let in."""

    def __init__(self, most_bytes: int) -> None:
        self._most, self._used = most_bytes, 0

    @contextmanager
    def holding(self, request: pb.AppendToKeyRequest) -> Iterator[None]:
        """Count a call. Raises OVERLOADED."""
        size = CALL_BYTES + request.ByteSize() + len(request.records) * (RECORD_BYTES + len(request.key))
        if self._used and self._used + size > self._most:
            text = f"this node has {self._used} bytes of unanswered appends to keys; try again"
            raise PenstockError(Reason.OVERLOADED, text)
        self._used += size
        try:
            yield
        finally:
            self._used -= size


def _check_key_size(topic: TopicInfo, request: pb.AppendToKeyRequest) -> None:
    """Each record gets a copy of the key, so a small request could make a huge batch."""
    check_size(topic, len(request.key) * len(request.records))


class KeyAppendRouter:
    """The side of the node that the client has called."""

    def __init__(self, locator: PartitionLocator, caller: NodeCaller, most_bytes: int) -> None:
        self._locator, self._caller, self._limit = locator, caller, AppendLimit(most_bytes)
        self._image = lambda: locator.image

    async def append(self, topic: TopicInfo, request: pb.AppendToKeyRequest, deadline_s: float) -> bytes:
        """Return the serialized response. After an unknown outcome, only a call with a request_id is repeated."""
        refuse_producers(topic)
        _check_key_size(topic, request)
        index = request.partition if request.HasField("partition") else partition_of(request.key, len(topic.partitions))
        effect, until_s = Effect.IDEMPOTENT if request.request_id else Effect.UNREPEATABLE, end_of_waits(deadline_s)

        async def attempt(_: bool) -> bytes | PenstockError:
            check_indexed(present := self._locator.topic_of(topic.topic_id))
            owner = leader_of(present, partition_of_topic(present, index), self._image)
            forward = keys_pb2.ForwardAppendToKeyRequest(
                append=request, topic_id=topic.topic_id, partition=index, patience_ms=patience_ms(until_s)
            )
            try:
                return await self._caller.call(owner, METHOD, forward.SerializeToString(), deadline_s, effect)
            except PenstockError as error:
                if error.reason not in _CONFLICTS:
                    raise
                return error.with_traceback(None)  # no earlier attempt has appended, or this would be its duplicate

        with self._limit.holding(request):
            return result_of(await self._caller.forwarder.retry(attempt, until_s, _ROUTED, effect))


class LeaderKeyAppender:
    """The side of the partition's leader."""

    def __init__(
        self,
        locator: PartitionLocator,
        logs: LedLogs,
        reader: KeyReader,
        confirmer: LeaderConfirmer,
        level: KeyRequestLevel,
        most_bytes: int,
    ) -> None:
        self._locator, self._logs, self._reader, self._confirmer = locator, logs, reader, confirmer
        self._level, self._limit = level, AppendLimit(most_bytes)
        self._rounds = Rounds[tuple[Partition, int], KeyAppend, Verdict | Deferred](self._round)

    async def append(self, data: bytes, timeout_s: float) -> bytes:
        """Answer a ForwardAppendToKeyRequest."""
        forward, now_s = keys_pb2.ForwardAppendToKeyRequest.FromString(data), loop_s()
        request, topic = forward.append, self._logs.topic(forward.topic_id)
        log = self._logs.of(topic, forward.partition, now_s + forward.patience_ms / 1000)
        _check_key_size(topic, request)
        with self._limit.holding(request):
            records, named = _records_of(request), None
            if request.request_id:
                named = KeyRequest(log, request, records, has_key_stamp=await self._level.is_reached())
                await named.recall()
            append = await self._checked(topic, request, records, named, monotonic_ms() + int(1000 * timeout_s))
            while named is None or (result := await _first_result(log, append, named)) is None:
                if not request.HasField("partition"):
                    await self._check_other_partitions(log, topic, append, now_s + timeout_s)
                if not isinstance(appended := await self._append_if_unchanged(log, append), Repeated):
                    result = result_of(await appended)
                    break
        response = pb.AppendToKeyResponse(
            partition=forward.partition, base_offset=result.base_offset, duplicate=result.duplicate
        )
        return response.SerializeToString()

    async def _checked(
        self,
        topic: TopicInfo,
        request: pb.AppendToKeyRequest,
        records: Records,
        named: KeyRequest | None,
        deadline_ms: int,
    ) -> KeyAppend:
        """Check the records as Publish does, and make their batch."""
        locator = self._locator
        try:
            check_records(topic, records, wall_ms, locator.schemas)
        except PenstockError as error:
            if error.reason is not Reason.SCHEMA_MISMATCH:
                raise
            await locator.late_schemas.catch_up()  # the schema may just not have arrived yet
            check_records(topic, records, wall_ms, locator.schemas)
        built = batch_of(records, wall_ms(), named.stamp if named else NOT_STAMPED)
        header, payload = header_of(built), built.SerializeToString()
        check_size(topic, len(payload))

        def append_request() -> AppendRequest:
            if (present := locator.topic_of(topic.topic_id)).config is not topic.config:
                check_records(present, records, wall_ms, locator.schemas)
                check_size(present, len(payload))
            return AppendRequest(
                header, payload, ACKS_ALL, wall_ms(), deadline_ms, None, None, present.config.timestamp_type
            )

        def is_repeat() -> bool:
            return named is not None and named.original() is not None

        expected_offset = request.expected_offset if request.HasField("expected_offset") else None
        return KeyAppend(request.key, expected_offset, is_repeat, append_request)

    async def _check_other_partitions(
        self, log: LedLog, topic: TopicInfo, append: KeyAppend, deadline_s: float
    ) -> None:
        strays = await self._reader.strays(topic, append.key, deadline_s)
        if not strays:
            return
        log.check_leading()
        await self._confirmer.confirm(log.partition)  # a successor may have the original
        if not append.is_repeat():
            raise in_several(topic, sorted({*strays, log.partition.key.partition}), "with this append, the key")

    async def _append_if_unchanged(self, log: LedLog, append: KeyAppend) -> Appended | Repeated:
        while not append.is_repeat():
            next_round_s = loop_s() + SHORT_WAIT_S
            verdict = await self._rounds.join((log.partition, log.leader_epoch), append)
            if isinstance(verdict, Deferred):
                verdict = await self._try_alone(log, append)
            if isinstance(verdict, Uncommitted):
                await until_committed(log, verdict.offset)
            elif isinstance(verdict, Changed):
                log.check_leading()
                await self._confirmer.confirm(log.partition)  # rule 128: a successor may have the expected record
                raise _changed(log.partition, append, verdict)
            elif isinstance(verdict, PenstockError) and _may_wait(log, verdict):
                await asyncio.sleep(next_round_s - loop_s())  # an index that cannot go on refuses at once
            else:
                return result_of(verdict)
        return Repeated()

    async def _round(self, lane: tuple[Partition, int], waiting: Round[KeyAppend, Verdict | Deferred]) -> None:
        partition, leader_epoch = lane
        log = self._logs.of(self._logs.topic(partition.key.topic_id), partition.key.partition, loop_s() + SHORT_WAIT_S)
        if log.partition is not partition or log.leader_epoch != leader_epoch:
            raise PenstockError(Reason.NOT_LEADER, f"partition {partition.name} has a new leader epoch")
        keys = dict.fromkeys([append.key for append, _ in waiting])
        lookup = KeyLookup(log, await log.view(), None)
        latest = dict(zip(keys, await lookup.latest_of_all(list(keys)), strict=True))
        try:
            later = await later_records(log, lookup.view, keys)
        except ViewOutdatedError:
            latest, later = dict.fromkeys(keys, Deferred.SLOW), {}
        for append, outcome in waiting:
            if not outcome.done():
                found = latest[append.key]
                outcome.set_result(found if isinstance(found, Deferred) else try_append(log, append, found, later))

    async def _try_alone(self, log: LedLog, append: KeyAppend) -> Verdict:
        while True:
            lookup = KeyLookup(log, await log.view(), None)
            latest = await lookup.latest(append.key, until_decided, self._logs.empty_spans)
            with suppress(ViewOutdatedError):
                return try_append(log, append, latest, await later_records(log, lookup.view, (append.key,)))
            log.check_time("its records change faster than they can be read")

    async def close(self) -> None:
        """End the rounds."""
        await self._rounds.close()
        await self._level.close()


async def _first_result(log: LedLog, append: KeyAppend, named: KeyRequest) -> AppendResult | None:
    """Return the result of the call that this one repeats, once that is committed. None: the log has no such call."""
    while (original := named.original()) is not None:
        request = append.request()
        duplicate = request._replace(header=request.header.stamped(original.stamp))  # nothing of it is stored
        result = result_of(await submit(log.partition, duplicate))
        if await named.repeats(original):
            return result
    return None


def _records_of(request: pb.AppendToKeyRequest) -> Records:
    """Return the records of the call of Publish that would append the same. Raises what that would."""
    records = records_of(PublishRequest(request_id=request.request_id, records=request.records))
    for index, record in enumerate(records):
        if record.HasField("key"):
            raise PenstockError(Reason.INVALID_ARGUMENT, f"record {index} has a key: all get that of the request")
        record.key = request.key
    return records


def _may_wait(log: LedLog, error: PenstockError) -> bool:
    """Whether a call takes part in another round after one has given up waiting."""
    return error.reason is Reason.KEY_NOT_READY and loop_s() + SHORT_WAIT_S < log.deadline_s


def _changed(partition: Partition, append: KeyAppend, changed: Changed) -> PenstockError:
    metadata = {"partition": str(partition.key.partition)}
    if changed.offset is not None:
        metadata["offset"] = str(changed.offset)
    present, expected = ("absent" if one is None else f"at offset {one}" for one in (*changed, append.expected_offset))
    text = f"partition {partition.name}: the key is {present}, but was expected to be {expected}; read it again"
    return PenstockError(Reason.KEY_CHANGED, text, metadata)
