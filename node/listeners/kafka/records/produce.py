"""Produce: batches of Kafka's producers go to their partitions as they came.

A request's batches are appended before `handle` returns, so that those of the next request follow them. Three kinds
take longer, and then the connection's next request waits: a large batch for a compacted topic is read in a thread, for
producers that keep their epoch the coordinator is asked (see sequences), and with access control it is asked once for
each producer, whose it is (see coordinators/transaction).
"""

import asyncio
from functools import partial
from typing import NamedTuple

from penstock.node.guard.access.call_rules import TRANSACTIONAL_ID
from penstock.node.listeners.kafka.admin.topic_settings import in_kafkas_words
from penstock.node.listeners.kafka.api import DisconnectError, KafkaApi, RequestContext
from penstock.node.listeners.kafka.errors import ErrorCode, expected
from penstock.node.listeners.kafka.messages.produce import (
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
from penstock.node.listeners.kafka.records.sequences import (
    BatchArrival,
    DuplicateBatchError,
    arrival_of,
    epoch_stamper,
    refused_batches,
)
from penstock.node.listeners.kafka.topic_lookup import LeaderHint, code_for, endpoints, leader_after, topic_of
from penstock.node.partitions import AppendRequest, AppendResult, Partition
from penstock.node.partitions.batch_formats import takes_kafka_batches
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.node.requests.validation import RECORDS_IN_LOOP_BYTES, admit_kafka, check_transactions
from penstock.protocol.batch import NO_PRODUCER, BatchHeader
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.v1 import common_pb2 as common

IDS_SINCE = 13
EPOCHS_RISE_SINCE = 12
"""From this version on, a producer has a new epoch for each transaction (KIP-890)."""
ACKS = {0: common.ACKS_NONE, 1: common.ACKS_LEADER, -1: common.ACKS_ALL}
"""Kafka's number of acknowledgements -> v1.Acks."""
NO_TIME = -1
_EMPTY = memoryview(b"")
Answer = asyncio.Future[ProduceResponse | None]


class _ProducedPartitionBatch(NamedTuple):
    """The records that a Produce request has for one partition."""

    place: int  # in the response, counted over all topics
    topic: TopicInfo
    partition: int
    records: memoryview
    arrival: BatchArrival | None
    """None: it has no producer."""


def _check_acks(acks: int) -> None:
    if acks not in ACKS:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"acks is {acks}, not one of 0, 1, -1")


def _check_level(image: MetadataImage) -> None:
    """Refuse a batch that some node would not know. The client reads the metadata anew, which raises the level."""
    if not takes_kafka_batches(image):
        raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "the cluster does not take batches of Kafka's clients yet")


class _DelayedProduce:
    """A Produce request, from its first append until all its batches are answered."""

    def __init__(self, request: ProduceRequest, context: RequestContext) -> None:
        self.answer: Answer = asyncio.get_running_loop().create_future()
        self._request = request
        self._context = context
        self._services = context.services
        self._results = [
            PartitionProduceResponse(data.index_) for topic in request.topic_data for data in topic.partition_data
        ]
        self._left = len(self._results)
        self._leaders: set[LeaderHint] = set()
        self._arrivals = refused_batches(context.services)
        self._keeps_epoch = bool(request.transactional_id) and context.version < EPOCHS_RISE_SINCE
        self._now_ms = wall_ms()
        longest = self._services.config.limits.produce_timeout_max_ms
        asked = request.timeout_ms if request.acks else longest  # without acknowledgements nobody waits
        self._deadline_ms = monotonic_ms() + max(1, min(longest, asked))

    def begin(self) -> None:
        """Append the batches, at once unless one takes long to check."""
        batches = self._find()
        if self._keeps_epoch or any(map(self._takes_long, batches)):
            copies = [batch._replace(records=memoryview(bytes(batch.records))) for batch in batches]
            self._context.connection.is_held = True
            self._reading = asyncio.get_running_loop().create_task(self._append_each(copies))
            return
        for batch in batches:
            try:
                self._leading(batch)
                self._append(
                    batch, *admit_kafka(batch.records, batch.topic, self._now_ms, self._services.locator.schemas)
                )
            except PenstockError as error:
                self._turn_away(batch, error)
        if not self._results:
            self._finish()

    def _takes_long(self, batch: _ProducedPartitionBatch) -> bool:
        if batch.topic.config.reads_records and len(batch.records) > RECORDS_IN_LOOP_BYTES:
            return True
        if self._context.permissions.caller.is_open:
            return False
        producer_id = NO_PRODUCER if batch.arrival is None else batch.arrival.place.producer_id
        is_transactional = bool(self._request.transactional_id)
        return not self._services.locator.owners.knows(producer_id, transactional=is_transactional)

    def _find(self) -> list[_ProducedPartitionBatch]:
        """Find the topics, and answer for those that are unknown."""
        found, place = [], 0
        for asked in self._request.topic_data:
            name = asked.topic_id if self._context.version >= IDS_SINCE else asked.name
            came = [
                arrival_of(name, data.index_, data.records or _EMPTY, self._context.connection.id)
                for data in asked.partition_data
            ]
            try:
                _check_acks(self._request.acks)
                _check_level(self._services.image)
                topic = topic_of(self._context, name)
            except PenstockError as error:
                for at, arrival in enumerate(came, place):
                    self._note(arrival)
                    self._refuse(at, error)
            else:
                for at, (data, arrival) in enumerate(zip(asked.partition_data, came, strict=True), place):
                    found.append(_ProducedPartitionBatch(at, topic, data.index_, data.records or _EMPTY, arrival))
            place += len(asked.partition_data)
        return found

    async def _append_each(self, batches: list[_ProducedPartitionBatch]) -> None:
        """Check each batch in a thread."""
        try:
            for batch in batches:
                try:
                    await self._append_slowly(batch)
                except PenstockError as error:
                    self._turn_away(batch, error)
        except Exception as error:  # noqa: BLE001  the connection logs it
            self.answer.set_exception(error)
        finally:
            self._context.connection.is_held = False

    def _leading(self, batch: _ProducedPartitionBatch) -> Partition:
        return self._services.locator.leader_of(batch.topic.topic_id, batch.partition)

    async def _append_slowly(self, batch: _ProducedPartitionBatch) -> None:
        self._leading(batch)
        if batch.topic.config.reads_records and len(batch.records) > RECORDS_IN_LOOP_BYTES:
            header, payload = await asyncio.to_thread(
                admit_kafka, batch.records, batch.topic, self._now_ms, self._services.locator.schemas
            )
        else:
            header, payload = admit_kafka(batch.records, batch.topic, self._now_ms, self._services.locator.schemas)
        if not self._context.permissions.caller.is_open:
            await self._services.locator.owners.learn(header.producer_id, transactional=header.transactional)
        if batch.arrival is None or not (self._keeps_epoch and header.transactional):
            self._append(batch, header, payload)
            return
        leading = self._leading(batch)
        try:
            stamped = await epoch_stamper(self._services).stamp(
                self._request.transactional_id or "", leading, header, payload, batch.arrival
            )
        except DuplicateBatchError:
            index = self._results[batch.place].index_
            self._settle(batch.place, PartitionProduceResponse(index, ErrorCode.DUPLICATE_SEQUENCE_NUMBER, -1))
        else:
            self._append(batch, *stamped, continues_sequence=True)

    def _append(
        self, batch: _ProducedPartitionBatch, header: BatchHeader, payload: bytes, *, continues_sequence: bool = False
    ) -> None:
        if header.transactional:
            self._context.permissions.check(TRANSACTIONAL_ID, self._request.transactional_id or "")
            check_transactions(self._services.image)
        self._services.locator.owners.check_known(self._context.permissions.caller, header.producer_id)
        topic = batch.topic
        acks, kind = ACKS[self._request.acks], topic.config.timestamp_type
        request = AppendRequest(
            header,
            payload,
            acks,
            self._now_ms,
            self._deadline_ms,
            timestamp_type=kind,
            continues_sequence=continues_sequence,
        )
        leading, done = self._leading(batch), partial(self._done, batch.place, topic)
        if batch.arrival is None:
            leading.append_batch(request, done)
        else:
            self._arrivals.append(batch.arrival, leading, request, done)

    def _done(self, place: int, topic: TopicInfo, outcome: AppendResult | PenstockError) -> None:
        if isinstance(outcome, PenstockError):
            self._refuse(place, outcome, topic.topic_id)
            return
        time_ms = outcome.append_time_ms if topic.config.timestamp_type == common.TIMESTAMP_TYPE_APPEND else NO_TIME
        self._settle(
            place,
            PartitionProduceResponse(
                self._results[place].index_, ErrorCode.NONE, outcome.base_offset, time_ms, outcome.log_start_offset
            ),
        )

    def _turn_away(self, batch: _ProducedPartitionBatch, error: PenstockError) -> None:
        """Refuse a batch that was not appended."""
        self._note(batch.arrival)
        self._refuse(batch.place, error, batch.topic.topic_id)

    def _note(self, arrival: BatchArrival | None) -> None:
        if arrival is not None:
            self._arrivals.refuse(arrival)

    def _refuse(self, place: int, error: PenstockError, topic_id: bytes = b"") -> None:
        error = self._services.locator.late_schemas.answer(error)
        code = code_for(error, by_id=self._context.version >= IDS_SINCE)
        if error.reason is Reason.INVALID_ARGUMENT:
            code = (
                ErrorCode.INVALID_REQUIRED_ACKS if self._request.acks not in ACKS else ErrorCode.INVALID_TOPIC_EXCEPTION
            )
        if error.reason is Reason.TRANSACTION_OVER:  # newer clients abort and go on
            code = ErrorCode.TRANSACTION_ABORTABLE
            if (
                self._keeps_epoch
            ):  # perhaps a replaced coordinator has named it; when the batch comes again, it is asked
                code = ErrorCode.NOT_ENOUGH_REPLICAS
        if error.reason is Reason.TRANSACTION_ABORTED:  # as by Kafka; after UNKNOWN_PRODUCER_ID the batch comes again
            code = ErrorCode.INVALID_TXN_STATE
        if error.reason is Reason.UNKNOWN_PRODUCER:  # taken when it comes again: see arrivals
            code = ErrorCode.NOT_ENOUGH_REPLICAS
        if error.reason.outcome is Outcome.UNKNOWN:  # the batch may be in the log: the client sends the same one again
            code = ErrorCode.REQUEST_TIMED_OUT
        code = expected("Produce", error, code)
        index = self._results[place].index_
        leader = leader_after(code, self._services.image, topic_id, index)
        known = LeaderIdAndEpoch()
        if leader is not None:
            self._leaders.add(leader)
            known = LeaderIdAndEpoch(*leader)
        at_fault: tuple[BatchIndexAndErrorMessage, ...] = ()
        if error.reason is Reason.SCHEMA_MISMATCH:  # clients send the batch's other records again
            at_fault = (BatchIndexAndErrorMessage(int(error.metadata["record"]), error.message),)
        result = PartitionProduceResponse(
            index, code, -1, record_errors=at_fault, error_message=in_kafkas_words(error), current_leader=known
        )
        self._settle(place, result)

    def _settle(self, place: int, result: PartitionProduceResponse) -> None:
        self._results[place] = result
        self._left -= 1
        if not self._left:
            self._finish()

    def _finish(self) -> None:
        if self.answer.done():  # the client has gone
            return
        if self._request.acks == 0:
            self._finish_silently()
            return
        results, topics = iter(self._results), []
        for topic in self._request.topic_data:
            part = [next(results) for _ in topic.partition_data]
            topics.append(TopicProduceResponse(topic.name, topic.topic_id, part))
        nodes = [NodeEndpoint(*node) for node in endpoints(self._services.image, self._leaders)]
        self.answer.set_result(ProduceResponse(topics, 0, nodes))

    def _finish_silently(self) -> None:
        """Without acknowledgements there is no response. Only the end of the connection tells of an error."""
        failed = next((result for result in self._results if result.error_code), None)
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
