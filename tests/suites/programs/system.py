"""Three nodes of Penstock or of Kafka, and what a run does to them apart from its programs.

It fills and reads topics with confluent-kafka. It never asks that client's AdminClient about groups, which may crash
when a coordinator has moved.
"""

import itertools
import socket
import struct
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.peers.kafka.brokers import Brokers
from penstock.client.local.cluster import DevCluster
from tests.suites.programs import contents
from tests.suites.programs.catalogue import HELD, Client, Program, Role
from tests.waiting import PATIENCE_S, wait_until

NODES = 3
VICTIM = 1
"""The node that is killed. It leads a partition of the input and of the output, and the topic that is searched."""
SURVIVOR = 3
GROUP, TRANSACTION = 0, 1
"""The key types of FindCoordinator."""
PENSTOCK_LIMITS = {"compaction_interval_ms": 500}
KAFKA_SETTINGS = {
    "log.cleaner.backoff.ms": "500",
    "log.cleaner.dedupe.buffer.size": str(2 * 1024 * 1024),  # the default would take a third of the heap
    "offsets.topic.num.partitions": "6",
    "transaction.state.log.num.partitions": "6",
}
_COMPACTING = {
    "cleanup.policy": "compact",
    "delete.retention.ms": "100",
    "min.cleanable.dirty.ratio": "0.01",
    "segment.ms": "1000",
}
_FIND_COORDINATOR, _DESCRIBE_TRANSACTIONS = 10, 65
_NO_TAGS = b"\0"
_EVERY_S = 0.2


@dataclass(frozen=True, slots=True)
class System:
    """A running cluster."""

    bootstrap: str
    """In the order of the nodes' ids."""
    kill: Callable[[], object]
    restart: Callable[[], object]
    compacted_away: tuple[str, str | None]
    """A record that is gone when compaction has done all that it will do."""
    hanging: Collection[Client]
    """The transactions of these clients may hang for good if their coordinator dies while they use it."""

    @classmethod
    def of_penstock(cls, cluster: DevCluster) -> System:
        def restart() -> None:
            cluster.start([VICTIM])
            cluster.wait_serving()

        return cls(
            cluster.bootstrap, lambda: cluster.kill(VICTIM), restart, contents.EARLIER_TOMBSTONE, [Client.KAFKA_PYTHON]
        )

    @classmethod
    def of_kafka(cls, brokers: Brokers) -> System:
        """Kafka removes a tombstone only when more records come."""
        hanging = [Client.KAFKA_PYTHON, Client.LIBRDKAFKA]
        return cls(brokers.bootstrap, lambda: brokers.kill_one(VICTIM), brokers.launch, contents.OVERWRITTEN, hanging)

    def coordinating(self, program: Program) -> int:
        """Return the node that shall coordinate a program. A program that hangs on Kafka would excuse any fault."""
        is_busy = program.role in (Role.TRANSACT, Role.COPY) and program.name != HELD
        return SURVIVOR if is_busy and program.client in self.hanging else VICTIM

    def producer(self, **settings: object) -> Producer:
        return Producer(self._settings | {"enable.idempotence": True} | settings)

    def create_topics(self) -> None:
        """Create all topics, and write the records that they begin with."""
        spread = [[(first + n) % NODES + 1 for n in range(NODES)] for first in range(contents.PARTITIONS)]
        at_victim, at_survivor = [spread[VICTIM - 1]], [spread[SURVIVOR - 1]]
        topics = [
            *(NewTopic(name, len(spread), replica_assignment=spread) for name in (contents.INPUT, contents.OUTPUT)),
            NewTopic(contents.TIMED, 1, replica_assignment=at_victim, config={"retention.ms": "-1"}),
            NewTopic(contents.TRANSACTED, 1, replica_assignment=at_survivor),
            *(NewTopic(name, 1, replica_assignment=at_survivor, config=_COMPACTING) for name in contents.CHANGES),
        ]
        admin = AdminClient(self._settings)
        for created in admin.create_topics(topics, request_timeout=PATIENCE_S).values():
            created.result()
        wait_until(self.is_in_sync, what="the topics have their replicas", every_s=_EVERY_S)
        self._fill()

    def _fill(self) -> None:
        producer = self.producer(**{"compression.type": "gzip"})
        for topic, changes in contents.CHANGES.items():
            for number, (key, value) in enumerate(changes):  # Kafka begins a segment for each, because of their times
                producer.produce(topic, value, key, timestamp=contents.BEGIN_MS + 10_000 * number)
                flush(producer)
        for batch in contents.TIMED_BATCHES:
            for seconds in batch:
                producer.produce(contents.TIMED, "x" * 100, timestamp=contents.BEGIN_MS + 1000 * seconds)
            flush(producer)
        transactional = self.producer(**{"transactional.id": contents.TRANSACTED})
        transactional.init_transactions(PATIENCE_S)
        for records in contents.TRANSACTIONS:
            transactional.begin_transaction()
            for key, value in records:
                transactional.produce(contents.TRANSACTED, value, key)
            flush(transactional)
            aborts = records[0][1].startswith(contents.ABORTED)
            (transactional.abort_transaction if aborts else transactional.commit_transaction)(PATIENCE_S)
        self.end_transactions([contents.TRANSACTED])  # the last marker is written after the commit's answer
        producer.produce(contents.TRANSACTED, *reversed(contents.AFTER_TRANSACTIONS))
        flush(producer)

    def is_in_sync(self) -> bool:
        """Whether all replicas of all topics are in sync."""
        topics = self.producer().list_topics(timeout=PATIENCE_S).topics
        partitions = [partition for topic in topics.values() for partition in topic.partitions.values()]
        return contents.INPUT in topics and all(len(partition.isrs) == NODES for partition in partitions)

    def is_compacted(self) -> bool:
        return not any(
            (_text(message.key()), _text(message.value())) == self.compacted_away
            for topic in contents.CHANGES
            for message in self._messages(topic, 1)
        )

    def coordinator(self, key_type: int, key: str) -> int | None:
        """Ask a node that is never killed for the coordinator of a group or a transactional id."""
        body = struct.pack(f">h{len(key)}sb", len(key), key.encode(), key_type)
        if not (answer := self._ask(SURVIVOR, _FIND_COORDINATOR, 1, body)):
            return None
        _, error, message_length = struct.unpack_from(">ihh", answer)
        return None if error else struct.unpack_from(">i", answer, 8 + max(message_length, 0))[0]

    def has_successor(self, transactional_id: str) -> bool:
        """Whether another node than the killed one coordinates a transactional id, and has loaded it."""
        if (node := self.coordinator(TRANSACTION, transactional_id)) in (None, VICTIM):
            return False
        one_id = bytes([2, len(transactional_id) + 1]) + transactional_id.encode()
        answer = self._ask(node, _DESCRIBE_TRANSACTIONS, 0, _NO_TAGS + one_id + _NO_TAGS)
        return bool(answer) and not struct.unpack_from(">bibh", answer)[-1]

    def _ask(self, node: int, api: int, version: int, body: bytes) -> bytes:
        """Send a request that confluent-kafka does not offer, and return what follows the answer's correlation id.

        That is nothing if the node closes the connection, as it does while it has no controller.
        """
        host, _, port = self.bootstrap.split(",")[node - 1].partition(":")
        request = struct.pack(">hhih", api, version, 0, 0) + body
        with socket.create_connection((host, int(port)), PATIENCE_S) as connection, connection.makefile("rb") as stream:
            connection.sendall(struct.pack(">i", len(request)) + request)
            return stream.read(int.from_bytes(stream.read(4)))[4:]

    def key_at(self, node: int, key_type: int, prefix: str) -> str:
        """Return the name of a group or a transactional id that a node coordinates."""
        keys = (f"{prefix}-{number}" for number in itertools.count())
        return wait_until(
            lambda: key if self.coordinator(key_type, key := next(keys)) == node else None,
            what=f"node {node} coordinates a key",
            every_s=0.002,
        )

    def end_transactions(self, transactional_ids: Iterable[str]) -> None:
        """End what these producers have left open, as their successors would."""
        for one in transactional_ids:
            self.producer(**{"transactional.id": one}).init_transactions(PATIENCE_S)

    def output(self) -> list[str]:
        """Return the committed values of the output, once it has no open transaction."""
        wait_until(self._has_no_open_transaction, what="transactions end")
        return [_text(message.value()) or "" for message in self._messages(contents.OUTPUT, contents.PARTITIONS)]

    def committed(self, group: str) -> dict[int, int]:
        """Return a group's offsets in the input."""
        with self._consumer(**{"group.id": group}) as consumer:
            asked = [TopicPartition(contents.INPUT, partition) for partition in range(contents.PARTITIONS)]
            return {one.partition: one.offset for one in consumer.committed(asked, PATIENCE_S)}

    def _has_no_open_transaction(self) -> bool:
        """Leaders move back to the restarted node meanwhile, and confluent-kafka does not ask the new ones."""
        try:
            return self._ends("read_committed") == self._ends("read_uncommitted")
        except KafkaException as error:
            if error.args[0].code() not in {KafkaError.NOT_LEADER_FOR_PARTITION, KafkaError.LEADER_NOT_AVAILABLE}:
                raise
            return False

    def _ends(self, isolation: str) -> list[int]:
        with self._consumer(**{"isolation.level": isolation}) as consumer:
            asked = [TopicPartition(contents.OUTPUT, partition) for partition in range(contents.PARTITIONS)]
            return [consumer.get_watermark_offsets(one, PATIENCE_S)[1] for one in asked]

    def _messages(self, topic: str, partitions: int) -> Iterator[Message]:
        with self._consumer(**{"enable.partition.eof": True, "fetch.wait.max.ms": 20}) as consumer:
            consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(partitions)])
            unfinished = set(range(partitions))
            while unfinished:
                if (message := consumer.poll(PATIENCE_S)) is None:
                    raise TimeoutError(f"{topic} cannot be read to its end")
                if not message.error():
                    yield message
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    unfinished.discard(message.partition())

    def _consumer(self, **settings: object) -> closing[Consumer]:
        return closing(Consumer(self._settings | {"group.id": "audit", "enable.auto.commit": False} | settings))

    @property
    def _settings(self) -> dict[str, object]:
        return {"bootstrap.servers": self.bootstrap, "log_level": 0}


def flush(producer: Producer) -> None:
    """Wait until all records are sent. Raises TimeoutError."""
    if producer.flush(PATIENCE_S):
        raise TimeoutError("the run's own records were not acknowledged")


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode("latin-1")
