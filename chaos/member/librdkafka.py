"""A consumer group member of a chaos run that uses confluent-kafka. It has the messages and commands of `program`.

It commits offsets explicitly, or copies its records in transactions. The client does not reveal in which generation it
got a partition. The member's clock is used instead: a later owner has a later time. The `plan` has the member's
options. Its `Voice` reports each step to the runner, the chaos run's main process, which writes the history.
"""

import faulthandler
import json
import os
import socket
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition

from penstock.chaos.history import value_of
from penstock.chaos.member.plan import MemberPlan
from penstock.chaos.member.voice import Voice

POLL_TIMEOUT_S = 0.25
CALL_TIMEOUT_S = 5.0
TRANSACTION_TIMEOUT_MS = 10_000
PATIENCE_S = 15.0
"""How long a call of a transaction is retried. By then the coordinator has aborted the transaction.

librdkafka looks up a group's coordinator only when one of its connections changes. Until that happens it may wait for a
dead coordinator, however often the call is retried. So the member ends; otherwise it would keep its partitions.
"""
STUCK_S = 40.0
"""A member whose transaction takes longer than this ends, and reports where it was stuck. `send_offsets_to_transaction`
may hang in the same way, ignoring its timeout (librdkafka's issues 5456 and 5511). This is longer than two calls take
with their retries."""
type PartitionKey = tuple[str, int]
"""Topic and partition."""


class TransactionEndedError(Exception):
    """The member must end, because only a new consumer begins at the right offset."""


class Orders:
    """The runner's commands: leave the group, hurry (drop the pause `pace_s`), or stall once. A thread reads them."""

    def __init__(self, reader: Iterable[bytes], pace_s: float) -> None:
        self.leaving = threading.Event()
        self._reader = reader
        self._pace_s = pace_s
        self._stalls: list[float] = []
        threading.Thread(target=self._read_orders, daemon=True).start()

    def handle(self) -> None:
        """Take as long as an application would to handle records."""
        time.sleep(self._pace_s)
        while self._stalls:
            time.sleep(self._stalls.pop())

    def _read_orders(self) -> None:
        for line in self._reader:
            order = json.loads(line)
            if order["order"] == "leave":
                self.leaving.set()
            elif order["order"] == "hurry":
                self._pace_s = 0.0
            else:
                self._stalls.append(order["seconds"])
        os._exit(1)  # the runner has ended


class KafkaMember:
    """A group member that uses confluent-kafka."""

    def __init__(self, plan: MemberPlan, voice: Voice, orders: Orders) -> None:
        self._plan = plan
        self._voice = voice
        self._orders = orders
        self._name = f"chaos-{os.getpid()}"
        self._positions: dict[PartitionKey, int] = {}
        """The offset after the last returned record, for each partition that the member has."""
        self._committed: dict[PartitionKey, int] = {}
        self._began = voice.now()
        """When the present poll began."""
        self._must_report_poll = False
        """Whether records were returned and the runner does not know yet that the member has polled again."""

    def run(self) -> None:
        """Run until told to leave, or until a transaction has failed."""
        plan, voice = self._plan, self._voice
        moves = {"moves_to": plan.moves_to} if plan.moves_to else {}
        voice.did(
            "group_joined", voice.now(), group=plan.group, instance=plan.instance_id, topics=plan.topics,
            commits=plan.commits, **moves,
        )  # fmt: skip
        self._consumer = Consumer(self._settings())
        self._consumer.subscribe(
            list(plan.topics), on_assign=self._assigned, on_revoke=self._revoked, on_lost=self._lost
        )
        try:
            if plan.commits == "transactions":
                self._move()
            else:
                self._work()
        except TransactionEndedError:
            pass
        except KafkaException as error:
            voice.ended(error)
        finally:
            self._began = voice.now()
            self._consumer.close()
        voice.did("group_left", voice.now(), group=plan.group)

    def _settings(self) -> dict[str, Any]:
        plan = self._plan
        settings: dict[str, Any] = {
            "bootstrap.servers": plan.bootstrap,
            "client.id": self._name,
            "group.id": plan.group,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "log_level": 0,
            **(plan.kafka or {}),
        }
        if "group.protocol" not in settings:
            settings |= {"session.timeout.ms": plan.session_timeout_ms, "heartbeat.interval.ms": 500}
        return settings | ({"group.instance.id": plan.instance_id} if plan.instance_id else {})

    # ---- work

    def _work(self) -> None:
        while not self._orders.leaving.is_set():
            if self._poll():
                self._orders.handle()
            self._commit(self._uncommitted_offsets())  # includes offsets whose earlier commit failed

    def _poll(self) -> list[Message]:
        self._began = self._voice.now()
        messages = []
        for message in self._consumer.consume(self._plan.most_records, POLL_TIMEOUT_S):
            error = message.error()
            if error is None:
                messages.append(message)
            else:
                self._voice.failed(KafkaException(error))
        self._report_poll(messages)
        return messages

    def _report_poll(self, messages: Iterable[Message]) -> None:
        rows_by_partition: dict[PartitionKey, list[tuple[int, int, int]]] = {}
        for message in messages:
            partition = message.topic() or "", message.partition() or 0
            epoch = message.leader_epoch()
            row = message.offset() or 0, value_of(message.value(), ()), -1 if epoch is None else epoch
            rows_by_partition.setdefault(partition, []).append(row)
        if rows_by_partition or self._must_report_poll:
            reads = [self._read(partition, rows) for partition, rows in rows_by_partition.items()]
            self._voice.did("poll", self._began, group=self._plan.group, isolation="read_committed", reads=reads)
        self._must_report_poll = bool(rows_by_partition)

    def _read(self, partition: PartitionKey, rows: Sequence[tuple[int, int, int]]) -> Mapping[str, object]:
        """Return a partition's part of a poll for the history. `rows` are (offset, value, leader epoch)."""
        first, after = self._positions.get(partition, rows[0][0]), rows[-1][0] + 1
        self._positions[partition] = after
        return {"topic": partition[0], "partition": partition[1], "from": first, "to": after, "records": rows}

    # ---- commits

    def _uncommitted_offsets(self, keys: Iterable[PartitionKey] | None = None) -> dict[PartitionKey, int]:
        """Return the offsets to commit: the position of each partition that has uncommitted returned records."""
        chosen = self._positions.keys() if keys is None else self._positions.keys() & set(keys)
        return {
            partition: self._positions[partition]
            for partition in chosen
            if self._committed.get(partition) != self._positions[partition]
        }

    def _begin_commit(self, offsets: Mapping[PartitionKey, int]) -> int:
        rows = [[*partition, offset] for partition, offset in offsets.items()]
        return self._voice.commits({"group": self._plan.group, "offsets": rows})

    def _end_commit(self, number: int, offsets: Mapping[PartitionKey, int]) -> None:
        self._voice.committed(number)
        self._committed |= offsets

    def _commit(self, offsets: Mapping[PartitionKey, int]) -> None:
        """Commit explicitly. An error is reported as an unknown outcome, since the commit may have succeeded."""
        if not offsets:
            return
        number = self._begin_commit(offsets)
        try:
            self._consumer.commit(offsets=_partitions(offsets), asynchronous=False)
        except KafkaException as error:
            self._voice.not_committed(number, "info", error)
            if error.args[0].name() == "_FATAL":
                raise
        else:
            self._end_commit(number, offsets)

    # ---- transactions

    def _move(self) -> None:
        """Copy the records of each poll to another topic, in a transaction with their offsets."""
        plan = self._plan
        producer = Producer(
            {
                "bootstrap.servers": plan.bootstrap,
                "client.id": self._name,
                "transactional.id": plan.transactional_id,
                "transaction.timeout.ms": TRANSACTION_TIMEOUT_MS,
                "linger.ms": 0,
                "log_level": 0,
            }
        )
        try:
            with_retries(producer.init_transactions, CALL_TIMEOUT_S)
        except KafkaException as error:
            self._voice.failed(error)
            raise TransactionEndedError from error
        while not self._orders.leaving.is_set():
            messages = self._poll()
            if messages:
                self._transact(producer, messages)

    def _transact(self, producer: Producer, messages: Iterable[Message]) -> None:
        offsets = self._uncommitted_offsets()
        number = self._begin_commit(offsets)
        faulthandler.dump_traceback_later(STUCK_S, exit=True)
        try:
            producer.begin_transaction()
            for message in messages:
                producer.produce(self._plan.moves_to, message.value())
            self._orders.handle()
            metadata = self._consumer.consumer_group_metadata()
            with_retries(producer.send_offsets_to_transaction, _partitions(offsets), metadata, CALL_TIMEOUT_S)
            with_retries(producer.commit_transaction, CALL_TIMEOUT_S)
        except KafkaException as error:
            # In the history, "fail" means that the commit had no effect, and "info" that its outcome is unknown.
            self._voice.not_committed(number, "fail" if _is_aborted(producer, error) else "info", error)
            raise TransactionEndedError from error
        finally:
            faulthandler.cancel_dump_traceback_later()
        self._end_commit(number, offsets)

    # ---- rebalances

    def _assigned(self, _: Consumer, partitions: Sequence[TopicPartition]) -> None:
        time_ms = int(self._voice.now() * 1000) + 1
        rows = [[one.topic, one.partition, time_ms, None] for one in partitions]
        self._voice.did(
            "group_assigned", self._voice.now(), group=self._plan.group, member=self._name, generation=time_ms,
            partitions=rows,
        )  # fmt: skip

    def _revoked(self, _: Consumer, partitions: Sequence[TopicPartition]) -> None:
        if self._plan.commits == "manual":
            self._commit(self._uncommitted_offsets((one.topic, one.partition) for one in partitions))
        self._drop_partitions("group_released", partitions)

    def _lost(self, _: Consumer, partitions: Sequence[TopicPartition]) -> None:
        self._drop_partitions("group_lost", partitions)

    def _drop_partitions(self, f: str, partitions: Sequence[TopicPartition]) -> None:
        keys = [(one.topic, one.partition) for one in partitions]
        for partition in keys:
            self._positions.pop(partition, None)
            self._committed.pop(partition, None)
        self._voice.did(f, self._began, group=self._plan.group, partitions=keys)


def _partitions(offsets: Mapping[PartitionKey, int]) -> list[TopicPartition]:
    return [TopicPartition(topic, partition, offset) for (topic, partition), offset in offsets.items()]


def with_retries(call: Any, *arguments: Any) -> None:
    """Make the call, and retry it for up to PATIENCE_S while its error is retriable. Raises KafkaException."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            call(*arguments)
        except KafkaException as error:
            if not error.args[0].retriable() or time.monotonic() >= deadline:
                raise
        else:
            return


def _is_aborted(producer: Producer, error: KafkaException) -> bool:
    """Abort the transaction if that is what the error asks for. Return whether it is aborted for certain."""
    if not error.args[0].txn_requires_abort():
        return False
    try:
        with_retries(producer.abort_transaction, CALL_TIMEOUT_S)
    except KafkaException:
        return False
    return True


def live(plan: MemberPlan, connection: socket.socket, reader: Iterable[bytes]) -> None:
    """Run a member until it ends."""
    KafkaMember(plan, Voice(connection, plan.clock_zero), Orders(reader, plan.pace_s)).run()
