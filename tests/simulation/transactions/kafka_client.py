"""A transactional producer of Kafka's that keeps its epoch, as librdkafka is one.

What it does after each answer is taken from its source:

- Up to five batches of a partition are in flight. After an error that it may repeat, it waits until all of them are
  answered, and sends them again in their order.
- If a later batch is acknowledged, those before it count as delivered too.
- An abort drops what is not delivered, and the next transaction uses its sequence numbers again.
- It gives up a connection on which it gets no answer, and repeats the requests on another one.
- After some errors it renews its epoch when it has aborted. Then its sequences begin with 0.
- If it hears that its transaction was aborted, it goes on: it aborts too, or renews its epoch at once, as Java's client
  does. Only one that was replaced ends.
- If batches or offsets get no answer, it sends them again, or the program aborts.
- Like franz-go, it may renew its epoch instead of an abort, also when a batch is told that its epoch is over.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from penstock.node.kafka.errors import EXPECTED_CODES, ErrorCode
from penstock.node.kafka.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
)
from penstock.node.kafka.messages.end_txn import EndTxnRequest
from penstock.node.kafka.messages.init_producer_id import InitProducerIdRequest
from penstock.node.kafka.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from penstock.node.kafka.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.batch import NewRecord, ProducerStamp, build
from penstock.protocol.payload import to_kafka
from tests.simulation.transactions.grouping import GROUP
from tests.simulation.transactions.kafka_nodes import LOST
from tests.simulation.transactions.plan import Dice
from tests.violation import Violation

IN_FLIGHT = 5
RECORDS = 3
"""At most, in one transaction and partition."""
TIMEOUT_MS = 20_000
MEMBER, GENERATION = "m0.1", 3
"""Who has the input in these worlds, as Kafka's clients name it."""
DELIVERED = frozenset({ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER})
ENDED = frozenset({ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_TXN_STATE})
"""After these, the program must end."""
ABORTED = {
    "Produce": ErrorCode.INVALID_TXN_STATE,
    "AddPartitionsToTxn": ErrorCode.UNKNOWN_PRODUCER_ID,
    "TxnOffsetCommit": ErrorCode.ILLEGAL_GENERATION,
    "EndTxn": ErrorCode.UNKNOWN_PRODUCER_ID,
}
"""After these, it aborts and goes on."""
Send = Callable[[str, int, Any, Callable[[Any], None]], None]
"""Sends a request: its API, the partition (or one of the coordinators), the message, and what to do with the answer."""
COORDINATOR, GROUP_COORDINATOR = -1, -2


@dataclass(eq=False)
class Attempt:
    """One transaction, as the program sees it."""

    number: int
    records: list[list[bytes]]
    """By partition, in order."""
    offset: int | None = None
    """What it commits in the group."""
    is_staged: bool = False
    asked: bool | None = None
    """What the program has asked for: True is a commit."""
    told: bool | None = None
    is_lost: bool = False
    """The producer was told that others have aborted it."""
    began_ms: int = 0
    ended_ms: int = 0


@dataclass(eq=False)
class Queue:
    """What a partition is to get."""

    unsent: deque[tuple[int, bytes]] = field(default_factory=deque)
    """Sequence number and value."""
    in_flight: list[tuple[int, bytes]] = field(default_factory=list)
    next_sequence: int = 0
    is_draining: bool = False


class KafkaProducer:
    """One process. `may_abort` tells whether others may have aborted its transaction."""

    def __init__(self, name: str, partitions: int, send: Send, may_abort: Callable[[], bool]) -> None:
        self.kept: TransactionKey | None = None
        self.attempt: Attempt | None = None
        self.is_replaced = False
        """Another process has started with its name. So it may be told anything."""
        self.has_ended = False
        self._name = name
        self._send = send
        self._may_abort = may_abort
        self._queues = [Queue() for _ in range(partitions)]
        self._is_asking = False
        self._is_added = False
        self._renews = False
        self._may_give_up = False

    def go_on(self, dice: Dice, begin: Callable[[], Attempt]) -> None:
        """Do the next thing. `begin` notes a new transaction."""
        if self._is_asking or self.has_ended:
            return
        gives_up, self._may_give_up = dice.one_in(2 if self._may_give_up else 25), False
        if self.kept is None or self._renews:
            present = self.kept or TransactionKey(-1, -1)
            self._ask("InitProducerId", InitProducerIdRequest(self._name, TIMEOUT_MS, *present), self._initialized)
        elif self.attempt is None:
            self._begin(begin())
        elif not self._is_added:
            self._add()
        elif self.attempt.asked is None and gives_up:
            self.attempt.asked = False
        elif self.attempt.asked is None:
            self._work(self.attempt)
        elif not any(queue.in_flight for queue in self._queues):
            self._end(self.attempt, dice)

    def _work(self, attempt: Attempt) -> None:
        """Send what is missing. Commit when all is acknowledged."""
        self._produce()
        if attempt.offset is not None and not attempt.is_staged:
            self._stage(attempt, attempt.offset)
        elif not any(queue.unsent or queue.in_flight for queue in self._queues):
            attempt.asked = True

    def _ask(self, name: str, message: Any, answered: Callable[[Any], None], whom: int = COORDINATOR) -> None:
        """Ask a coordinator. After an error that passes, `go_on` asks again."""
        self._is_asking = True

        def done(answer: Any) -> None:
            self._is_asking = False
            if answer is not LOST:
                answered(answer)
            elif whom == GROUP_COORDINATOR:
                self._may_give_up = True

        self._send(name, whom, message, done)

    def _check(self, api: str, code: int) -> bool:
        """Whether a request has succeeded."""
        if code == ABORTED.get(api) and (self.is_replaced or self._may_abort()):
            return False
        if code in ENDED and self.is_replaced:
            self.has_ended = api != "Produce"
            return False
        if code in ENDED:
            raise Violation(f"ended: a healthy producer is told {ErrorCode(code).name} by {api}")
        if code not in {ErrorCode.NONE, *EXPECTED_CODES[api].goes_on}:
            raise Violation(f"failed: a healthy producer is told {ErrorCode(code).name} by {api}")
        return code == ErrorCode.NONE

    def _initialized(self, answer: Any) -> None:
        if self._check("InitProducerId", answer.error_code):
            self.kept = TransactionKey(answer.producer_id, answer.producer_epoch)
            self._queues = [Queue() for _ in self._queues]
            self._renews = False

    def _begin(self, attempt: Attempt) -> None:
        self.attempt, self._is_added = attempt, False
        for queue, values in zip(self._queues, attempt.records, strict=True):
            for value in values:
                queue.unsent.append((queue.next_sequence, value))
                queue.next_sequence += 1

    def _add(self) -> None:
        assert self.kept is not None
        topics = [AddPartitionsToTxnTopic(name, [0]) for name in "op"]
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self._name,
            v3_and_below_producer_id=self.kept.producer_id,
            v3_and_below_producer_epoch=self.kept.producer_epoch,
            v3_and_below_topics=topics,
        )
        self._ask("AddPartitionsToTxn", request, self._added)

    def _added(self, answer: Any) -> None:
        codes = [
            one.partition_error_code
            for topic in answer.results_by_topic_v3_and_below
            for one in topic.results_by_partition
        ]
        self._is_added = all(self._check("AddPartitionsToTxn", code) for code in codes)
        if ABORTED["AddPartitionsToTxn"] in codes and self.attempt is not None:
            self._over(self.attempt, renews=True)

    def _stage(self, attempt: Attempt, offset: int) -> None:
        assert self.kept is not None
        topics = [TxnOffsetCommitRequestTopic("i", partitions=[TxnOffsetCommitRequestPartition(0, offset)])]
        request = TxnOffsetCommitRequest(self._name, GROUP, *self.kept, GENERATION, MEMBER, None, topics)
        self._ask("TxnOffsetCommit", request, partial(self._staged, attempt), GROUP_COORDINATOR)

    def _staged(self, attempt: Attempt, answer: Any) -> None:
        code = answer.topics[0].partitions[0].error_code
        attempt.is_staged = self._check("TxnOffsetCommit", code)
        if code == ABORTED["TxnOffsetCommit"]:
            attempt.asked, attempt.is_lost = False, True

    def _end(self, attempt: Attempt, dice: Dice) -> None:
        assert self.kept is not None
        for queue in self._queues:
            if queue.unsent:  # an abort
                queue.next_sequence = queue.unsent[0][0]
                queue.unsent.clear()
        if not attempt.asked and dice.one_in(2 if attempt.is_lost else 5):
            self._over(attempt, renews=True)
            return
        renews = not attempt.asked and dice.one_in(2)
        self._ask(
            "EndTxn",
            EndTxnRequest(self._name, *self.kept, bool(attempt.asked)),
            partial(self._finished, attempt, renews),
        )

    def _finished(self, attempt: Attempt, renews: bool, answer: Any) -> None:
        if self._check("EndTxn", answer.error_code):
            attempt.told = attempt.asked
            self._over(attempt, renews=renews)
        elif answer.error_code == ABORTED["EndTxn"]:
            attempt.asked, attempt.is_lost = False, True

    def _over(self, attempt: Attempt, *, renews: bool) -> None:
        attempt.ended_ms = monotonic_ms()
        self.attempt, self._renews = None, renews

    # ---- batches

    def _produce(self) -> None:
        for partition, queue in enumerate(self._queues):
            if queue.is_draining and queue.in_flight:
                continue
            queue.is_draining = False
            while queue.unsent and len(queue.in_flight) < IN_FLIGHT:
                batch = queue.unsent.popleft()
                queue.in_flight.append(batch)
                self._send(
                    "Produce", partition, self._request(partition, *batch), partial(self._produced, queue, batch)
                )

    def _request(self, partition: int, sequence: int, value: bytes) -> ProduceRequest:
        assert self.kept is not None
        plain = build([NewRecord(None, value, 0)], stamp=ProducerStamp(*self.kept, sequence))
        plain.transactional = True
        payload = to_kafka(plain.SerializeToString(), 0).run()
        batch = bytes(8) + (len(payload) + 4).to_bytes(4) + bytes(4) + payload
        data = TopicProduceData("op"[partition], b"", [PartitionProduceData(0, memoryview(batch))])
        return ProduceRequest(self._name, -1, 5_000, [data])

    def _produced(self, queue: Queue, batch: tuple[int, bytes], answer: Any) -> None:
        if queue not in self._queues or batch not in queue.in_flight:
            return
        queue.in_flight.remove(batch)
        self._may_give_up |= answer is LOST
        code = ErrorCode.REQUEST_TIMED_OUT if answer is LOST else answer.responses[0].partition_responses[0].error_code
        if code in DELIVERED:
            while queue.unsent and queue.unsent[0][0] < batch[0]:
                queue.unsent.popleft()
            return
        if code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
            raise Violation(f"failed: a healthy producer is told that sequence {batch[0]} is out of order")
        self._check("Produce", code)
        if code in ENDED and self.attempt is not None:
            self.attempt.asked, self.attempt.is_lost = False, True
        queue.is_draining = True
        queue.unsent = deque(sorted([*queue.unsent, batch]))
