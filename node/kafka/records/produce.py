"""Produce: appends the batches of Kafka's producers to their partitions, unchanged unless their header is wrong.

A request's batches are appended before `handle` returns, so that those of the next request follow them. Three cases
take longer, and then the connection's next request waits. A batch whose records must be checked (for compaction, a
schema, or by sampling.py) is read in a thread if it has many bytes, records or headers, or if the loop is busy. For
transactional producers without KIP-890, which keep their epoch, the transaction coordinator is asked (see
sequences.py). With access control, it is also asked once which user owns each producer id.

A request with one small batch for a crowded partition is validated at once, and appended with the partition's next list
(append_lists.py), or when its connection's next request begins. `new` builds a named tuple, only faster.
"""

import asyncio
from collections.abc import Iterator
from functools import partial
from time import perf_counter
from typing import NamedTuple

from penstock.node.guard.access.call_rules import TRANSACTIONAL_ID
from penstock.node.kafka.admin.topic_settings import in_kafkas_words
from penstock.node.kafka.api import DisconnectError, HandlerDependencies, KafkaApi, RequestContext, StateKey
from penstock.node.kafka.append_lists import CROWD, MAX_BATCH_BYTES, Key, Target
from penstock.node.kafka.errors import ErrorCode, expected
from penstock.node.kafka.kafka_streams import fence_streams
from penstock.node.kafka.late_requests import progress_on
from penstock.node.kafka.messages.produce import (
    PRODUCE_REQUEST,
    PRODUCE_RESPONSE,
    BatchIndexAndErrorMessage,
    LeaderIdAndEpoch,
    NodeEndpoint,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceResponse,
)
from penstock.node.kafka.records.sampling import BatchSampler
from penstock.node.kafka.records.sequences import (
    BatchArrival,
    DuplicateBatchError,
    arrival_of,
    epoch_stamper,
    refused_batches,
)
from penstock.node.kafka.topic_lookup import LeaderHint, code_for, endpoints, leader_after, topic_of
from penstock.node.network.heavy_work import LONG_US
from penstock.node.partitions import AppendRequest, AppendResult, Partition
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.node.process.threads import Work, in_thread
from penstock.node.requests.validation import (
    check_transactions,
    is_quick_to_validate,
    refuse_producers,
    validate_kafka,
    validate_unread_kafka,
)
from penstock.protocol.batch import NO_PRODUCER, BatchHeader
from penstock.protocol.errors import PenstockError
from penstock.protocol.kafka_batch import PREFIX_BYTES
from penstock.protocol.reasons import Outcome, Reason
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.v1 import common_pb2 as common
from penstock.v1.record_pb2 import COMPRESSION_NONE

IDS_SINCE = 13  # from this version on, Produce names topics by id
EPOCHS_RISE_SINCE = 12
"""From this version on, a producer has a new epoch for each transaction (KIP-890)."""
_ALL = -1
ACKS = {0: common.ACKS_NONE, 1: common.ACKS_LEADER, _ALL: common.ACKS_ALL}
"""Kafka's number of acknowledgements -> v1.Acks."""
NO_TIME = -1
_EMPTY = memoryview(b"")
_NO_ERROR = ErrorCode.NONE.value
_NO_HINT = LeaderIdAndEpoch()
_UNANSWERED = PartitionProduceResponse()
_SAMPLER = StateKey[BatchSampler]()
Answer = asyncio.Future[ProduceResponse | None]


class _ResultSlot(NamedTuple):
    """The slot in the response for the result of one partition."""

    results: list[PartitionProduceResponse]
    """The results of the slot's topic."""
    position: int
    partition: int


class _ProducedPartitionBatch(NamedTuple):
    """The records that a Produce request has for one partition."""

    slot: _ResultSlot
    topic: TopicInfo
    records: memoryview
    arrival: BatchArrival | None
    """The batch's producer, sequence and connection, or None if it has no producer id."""


def _check_request(acks: int) -> None:
    """Raise the errors that apply to the whole request, whatever its topics are."""
    if acks not in ACKS:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"acks is {acks}, not one of 0, 1, -1")


def _writable(services: HandlerDependencies, topic_id: bytes, index: int) -> Partition:
    """Return the partition for batches that have waited. Its topic may have become a mirror since their check."""
    partition = services.locator.leader_of(topic_id, index)
    if (topic := services.image.topics.get(topic_id)) is not None:
        refuse_producers(topic)
    return partition


def _target_of(services: HandlerDependencies, key: Key) -> Target:
    try:
        return _writable(services, *key)
    except PenstockError as error:
        return error.with_traceback(None)


def awaited_by(request: ProduceRequest, version: int, image: MetadataImage) -> Iterator[Key]:
    """Yield the partitions for whose in-sync replicas a request waits."""
    for topic in request.topic_data if request.acks == _ALL else ():
        topic_id = topic.topic_id if version >= IDS_SINCE else image.topic_ids.get(topic.name, b"")
        yield from ((topic_id, partition) for partition, _ in topic.partition_data)


class _DelayedProduce:
    """A Produce request, from its first append until all its batches are answered."""

    def __init__(self, request: ProduceRequest, context: RequestContext) -> None:
        self.answer: Answer = asyncio.get_running_loop().create_future()
        self._request = request
        self._context = context
        self._services = context.services
        self._locator = context.services.locator
        self._topics: list[TopicProduceResponse] = []
        self._left = 1
        """The number of batches without a result, plus one until all batches have been found."""
        self._leaders: set[LeaderHint] = set()  # the current leaders of refused partitions, for the response
        self._refused_batches = refused_batches(context.services)
        self._keeps_epoch = bool(request.transactional_id) and context.version < EPOCHS_RISE_SINCE
        self._now_ms = wall_ms()
        max_timeout_ms = self._services.config.limits.produce_timeout_max_ms
        timeout_ms = request.timeout_ms if request.acks else max_timeout_ms  # without acknowledgements nobody waits
        self._deadline_ms = monotonic_ms() + max(1, min(max_timeout_ms, timeout_ms))

    def begin(self) -> None:
        """Append the batches, at once unless one takes long to check or waits in a list."""
        connection = self._context.connection
        if not connection.may_be_listed:
            connection.limits.append_lists.make_way(connection.id)
        batches = self._find()
        has_owners = not self._context.permissions.caller.is_open  # `is_open`: there is no access control
        if self._keeps_epoch or (has_owners and any(map(self._lacks_owner, batches))):
            self._append_later(batches)
        else:
            may_wait = connection.may_be_listed and len(batches) == 1 and self._request.acks == _ALL
            for at, batch in enumerate(batches):
                try:
                    if not self._append_quickly(batch, may_wait=may_wait):
                        self._append_later(batches[at:])
                        break
                except PenstockError as error:
                    self._refuse_batch(batch, error)
        self._left -= 1
        if not self._left:
            self._finish()

    def _append_quickly(self, batch: _ProducedPartitionBatch, *, may_wait: bool) -> bool:
        """Append a batch, or add it to a list. Return False if a thread must read it first."""
        connection, topic = self._context.connection, batch.topic
        lists, key = connection.limits.append_lists, (topic.topic_id, batch.slot.partition)
        if len(batch.records) > MAX_BATCH_BYTES or topic.config.timestamp_type == common.TIMESTAMP_TYPE_APPEND:
            may_wait = False  # append times must stay in the order of the log
        leading = None if may_wait and key in lists.open else self._locator.leader_of(*key)
        unread = validate_unread_kafka(batch.records, topic, self._now_ms, self._believes)
        if (validated := unread or self._validate_quickly(batch)) is None:
            return False
        if leading is not None:
            if not may_wait or leading.waiting_appends < CROWD:
                self._append(batch, leading, *validated)
                return True
            lists.open_for(key, leading, partial(_target_of, self._services, key))
        lists.add(key, connection.id, partial(self._append_listed, batch, *validated))
        return True

    def _append_listed(
        self, batch: _ProducedPartitionBatch, header: BatchHeader, payload: bytes, target: Target
    ) -> None:
        try:
            self._check_client()  # a request that loses its right is cancelled
            self._check_rights()
            if isinstance(target, PenstockError):
                self._refuse_batch(batch, target)
            else:
                self._append(batch, target, header, payload)
        except PenstockError as error:
            self._refuse_batch(batch, error)
        except Exception as error:  # noqa: BLE001  the connection logs it
            self.answer.set_exception(error)

    def _append_later(self, batches: list[_ProducedPartitionBatch]) -> None:
        # The records are views of a receive buffer, which is reused once the handler returns.
        copies = [batch._replace(records=memoryview(bytes(batch.records))) for batch in batches]
        self._context.connection.is_held = True  # its next request waits until `_append_each` ends
        self._reading = asyncio.get_running_loop().create_task(self._append_each(copies))

    @property
    def _sampler(self) -> BatchSampler:
        return self._context.connection.state.get_or_create(_SAMPLER, BatchSampler)

    def _believes(self, size: int) -> bool:
        return self._sampler.believes(size)

    def _sampled(
        self, batch: _ProducedPartitionBatch, header: BatchHeader, payload: bytes
    ) -> tuple[BatchHeader, bytes]:
        """Note whether a compressed batch that was read has been corrected. Return its header and payload."""
        if header.compression == COMPRESSION_NONE:
            return header, payload
        is_stamped = batch.topic.config.timestamp_type == common.TIMESTAMP_TYPE_APPEND
        if is_stamped or payload.startswith(batch.records[PREFIX_BYTES:]):
            self._sampler.on_right(len(batch.records))
        else:
            self._sampler.on_wrong()
        return header, payload

    def _validate_quickly(self, batch: _ProducedPartitionBatch) -> tuple[BatchHeader, bytes] | None:
        """Check a batch whose records must be read, on the loop. None: a thread must do it."""
        heavy, began_s = self._context.connection.limits.heavy, perf_counter()
        if not is_quick_to_validate(batch.records) or heavy.left_us <= 0:  # or this loop turn has no time left
            return None
        try:
            validated = validate_kafka(batch.records, batch.topic, self._now_ms, self._locator.schemas, in_loop=True)
            return self._sampled(batch, *validated)
        except PenstockError as error:
            if error.reason is Reason.INVALID_BATCH:  # it may merely exceed a limit of the loop
                return None
            raise
        finally:
            heavy.spend(min(LONG_US, int(1e6 * (perf_counter() - began_s))))

    def _lacks_owner(self, batch: _ProducedPartitionBatch) -> bool:
        """Whether the owner of the batch's producer id must be looked up."""
        producer_id = NO_PRODUCER if batch.arrival is None else batch.arrival.producer.producer_id
        is_transactional = bool(self._request.transactional_id)
        return not self._locator.owners.knows(producer_id, transactional=is_transactional)

    def _find(self) -> list[_ProducedPartitionBatch]:
        """Find the topics, and answer for those that are unknown."""
        batches, context = [], self._context
        for topic_data in self._request.topic_data:
            name = topic_data.topic_id if context.version >= IDS_SINCE else topic_data.name
            results = [_UNANSWERED] * len(topic_data.partition_data)
            self._topics.append(new(TopicProduceResponse, (topic_data.name, topic_data.topic_id, results)))
            self._left += len(results)
            topic = self._topic_or_error(name)
            for position, (partition, records) in enumerate(topic_data.partition_data):
                slot = new(_ResultSlot, (results, position, partition))
                arrival = arrival_of(name, partition, records or _EMPTY, context.connection.id)
                if isinstance(topic, PenstockError):
                    self._note(arrival)
                    self._refuse(slot, topic)
                else:
                    batches.append(new(_ProducedPartitionBatch, (slot, topic, records or _EMPTY, arrival)))
        return batches

    def _topic_or_error(self, name: str | bytes) -> TopicInfo | PenstockError:
        try:
            _check_request(self._request.acks)
            return topic_of(self._context, name)
        except PenstockError as error:
            return error.with_traceback(None)  # avoids a reference cycle with the frames that hold the error

    async def _append_each(self, batches: list[_ProducedPartitionBatch]) -> None:
        """Append the batches one by one, waiting for a thread or a coordinator where necessary."""
        try:
            for batch in batches:
                try:
                    await self._append_slowly(batch)
                except PenstockError as error:
                    self._refuse_batch(batch, error)
        except Exception as error:  # noqa: BLE001  the connection logs it
            self.answer.set_exception(error)
        finally:
            self._context.connection.is_held = False

    def _leading(self, batch: _ProducedPartitionBatch) -> Partition:
        """Return the partition of a batch that has waited for a thread or a coordinator."""
        self._check_rights()
        return _writable(self._services, batch.topic.topic_id, batch.slot.partition)

    def _check_rights(self) -> None:
        """Refuse a batch that has waited if a right has ended since. The client must repeat it."""
        caller = self._context.permissions.caller
        if not caller.is_open and (loss := self._services.access.reauthorizer.loss(caller)) is not None:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, loss.message)

    def _check_client(self) -> None:
        """Refuse a batch that has waited if its client has left without the answer that it asked for."""
        if self.answer.cancelled() and self._request.acks:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "the client has gone, and will send the batch again")

    async def _validate_in_thread(self, batch: _ProducedPartitionBatch) -> tuple[BatchHeader, bytes]:
        async with self._context.connection.limits.unpacking:
            self._check_client()
            validated = await in_thread(
                Work.VALIDATE, validate_kafka, batch.records, batch.topic, self._now_ms, self._locator.schemas
            )
        return self._sampled(batch, *validated)

    async def _append_slowly(self, batch: _ProducedPartitionBatch) -> None:
        self._leading(batch)  # raises before the costly checks if this node does not lead
        unread = validate_unread_kafka(batch.records, batch.topic, self._now_ms, self._believes)
        header, payload = unread or self._validate_quickly(batch) or await self._validate_in_thread(batch)
        if not self._context.permissions.caller.is_open:
            await self._locator.owners.learn(header.producer_id, transactional=header.transactional)
        leading = self._leading(batch)
        if batch.arrival is None or not (self._keeps_epoch and header.transactional):
            self._append(batch, leading, header, payload)
            return
        begun = progress_on(self._context.connection, TransactionKey(header.producer_id, header.producer_epoch)).begun
        try:
            stamped = await epoch_stamper(self._services).stamp(
                self._request.transactional_id or "", leading, header, payload, batch.arrival, begun
            )
        except DuplicateBatchError:
            duplicate = PartitionProduceResponse(batch.slot.partition, ErrorCode.DUPLICATE_SEQUENCE_NUMBER, -1)
            self._settle(batch.slot, duplicate)
        else:
            self._append(batch, self._leading(batch), *stamped, continues=True)

    def _append(
        self,
        batch: _ProducedPartitionBatch,
        leading: Partition,
        header: BatchHeader,
        payload: bytes,
        *,
        continues: bool = False,
    ) -> None:
        """`leading` must be looked up in this step of the loop. `continues`: see `AppendRequest.continues_sequence`."""
        permissions = self._context.permissions
        if header.transactional:
            permissions.check(TRANSACTIONAL_ID, self._request.transactional_id or "")
            check_transactions(self._services.image)
        if not permissions.caller.is_open:
            self._locator.owners.check_known(permissions.caller, header.producer_id)
        acks, timestamp_type = ACKS[self._request.acks], batch.topic.config.timestamp_type
        # The two Nones and False are `expected_offset`, `leader_epoch` and `is_named` of AppendRequest.
        fields = (header, payload, acks, self._now_ms, self._deadline_ms, None, None, timestamp_type, False, continues)
        request, done = new(AppendRequest, fields), partial(self._done, batch.slot, batch.topic)
        if batch.arrival is None:
            leading.append_batch(request, done)
        else:
            self._refused_batches.append(batch.arrival, leading, request, done)

    def _done(self, slot: _ResultSlot, topic: TopicInfo, outcome: AppendResult | PenstockError) -> None:
        if isinstance(outcome, PenstockError):
            self._refuse(slot, outcome, topic.topic_id)
            return
        time_ms = outcome.append_time_ms if topic.config.timestamp_type == common.TIMESTAMP_TYPE_APPEND else NO_TIME
        fields = (
            slot.partition,
            _NO_ERROR,
            outcome.base_offset,
            time_ms,
            outcome.log_start_offset,
            (),
            None,
            _NO_HINT,
        )
        self._settle(slot, new(PartitionProduceResponse, fields))

    def _refuse_batch(self, batch: _ProducedPartitionBatch, error: PenstockError) -> None:
        """Refuse a batch that was not appended."""
        if error.reason in {Reason.INVALID_BATCH, Reason.INVALID_TIMESTAMP}:
            self._sampler.on_wrong()
        self._note(batch.arrival)
        self._refuse(batch.slot, error, batch.topic.topic_id)

    def _note(self, arrival: BatchArrival | None) -> None:
        """Record a refusal, so that the producer's next batch is not accepted in this one's place."""
        if arrival is not None:
            self._refused_batches.refuse(arrival)

    def _refuse(self, slot: _ResultSlot, error: PenstockError, topic_id: bytes = b"") -> None:
        error = self._locator.late_schemas.answer(error)  # retriable if this node may not know the schema yet
        error = fence_streams(error, self._context.client_id, epochs_rise=not self._keeps_epoch)
        code = code_for(error, by_id=self._context.version >= IDS_SINCE)
        if error.reason is Reason.INVALID_ARGUMENT:
            code = (
                ErrorCode.INVALID_REQUIRED_ACKS if self._request.acks not in ACKS else ErrorCode.INVALID_TOPIC_EXCEPTION
            )
        if error.reason is Reason.TRANSACTION_OVER:  # newer clients abort and go on
            code = ErrorCode.TRANSACTION_ABORTABLE
            if self._keeps_epoch:  # the epoch may be from a replaced coordinator; the retry asks again
                code = ErrorCode.NOT_ENOUGH_REPLICAS
        if error.reason is Reason.TRANSACTION_ABORTED:  # as Kafka; after UNKNOWN_PRODUCER_ID clients would resend
            code = ErrorCode.INVALID_TXN_STATE
        if error.reason is Reason.UNKNOWN_PRODUCER:  # accepted on its retry (sequences.py); the replicas are well
            code = ErrorCode.REQUEST_TIMED_OUT
        if error.reason.outcome is Outcome.UNKNOWN:  # the batch may be in the log: the client sends the same one again
            code = ErrorCode.REQUEST_TIMED_OUT
        code = expected("Produce", error, code)
        index = slot.partition
        leader = leader_after(code, self._context.advertised, topic_id, index)
        leader_hint = _NO_HINT
        if leader is not None:
            self._leaders.add(leader)
            leader_hint = LeaderIdAndEpoch(*leader)
        record_errors: tuple[BatchIndexAndErrorMessage, ...] = ()
        if error.reason in {Reason.SCHEMA_MISMATCH, Reason.KEY_REQUIRED}:  # clients tell it from the other records
            record_errors = (BatchIndexAndErrorMessage(int(error.metadata["record"]), error.message),)
        result = PartitionProduceResponse(
            index,
            code,
            -1,
            record_errors=record_errors,
            error_message=in_kafkas_words(error),
            current_leader=leader_hint,
        )
        self._settle(slot, result)

    def _settle(self, slot: _ResultSlot, result: PartitionProduceResponse) -> None:
        slot.results[slot.position] = result
        self._left -= 1
        if not self._left:
            self._finish()

    def _finish(self) -> None:
        if self.answer.done():  # the client has gone
            return
        if self._request.acks == 0:
            self._finish_silently()
            return
        nodes: list[NodeEndpoint] = []
        if self._leaders:
            nodes = [NodeEndpoint(*node) for node in endpoints(self._context.advertised, self._leaders)]
        self.answer.set_result(new(ProduceResponse, (self._topics, 0, nodes)))

    def _finish_silently(self) -> None:
        """Finish a request with acks=0, which has no response. An error is signaled by closing the connection."""
        failed = next((one for topic in self._topics for one in topic.partition_responses if one.error_code), None)
        if failed is None:
            self.answer.set_result(None)
        else:
            text = f"a batch for partition {failed.index_} without acknowledgements: {failed.error_message}"
            self.answer.set_exception(DisconnectError(text))


def handle(request: ProduceRequest, context: RequestContext) -> Answer:
    """Append the request's batches, and return the future of its response."""
    produce = _DelayedProduce(request, context)
    produce.begin()
    return produce.answer


APIS = (KafkaApi(0, "Produce", 3, 13, PRODUCE_REQUEST, PRODUCE_RESPONSE, handle, side_by_side=True),)
