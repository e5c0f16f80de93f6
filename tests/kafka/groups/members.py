"""Members of one group, each by a client library of its own and in a thread of its own.

Each notes the partitions that it has, as its library tells it. `Share` checks that no two have the same one.
"""

import asyncio
import logging
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, Self

import pytest
from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor
from kafka.coordinator.assignors.range import RangePartitionAssignor

from penstock.client import Consumer, RebalanceListener, TopicPartition

aiokafka = pytest.importorskip("aiokafka")
confluent_kafka = pytest.importorskip("confluent_kafka")
pytest.importorskip("confluent_kafka.admin")
kafka = pytest.importorskip("kafka")

logging.getLogger("kafka").setLevel(logging.CRITICAL)  # pytest keeps records, and these would keep open sockets

SESSION_MS = 45_000
"""On a busy machine a member may stand still for seconds."""
HEARTBEAT_MS = 200
POLL_S = 0.05


class Share:
    """Who has which partition of the topic."""

    def __init__(self, topic: str, partitions: int) -> None:
        self.topic = topic
        self.everything = set(range(partitions))
        self._changed = threading.Condition()
        self._owned: dict[str, set[int]] = {}
        self.conflicts: list[str] = []
        self.changes: list[str] = []
        """The members whose partitions have changed, in order."""

    def put(self, name: str, partitions: set[int]) -> None:
        with self._changed:
            others = {other: owned & partitions for other, owned in self._owned.items() if other != name}
            self.conflicts += [f"{name} and {other} have {both}" for other, both in others.items() if both]
            if partitions != self._owned.get(name, set()):
                self.changes.append(name)
            self._owned[name] = set(partitions)
            self._changed.notify_all()

    def add(self, name: str, partitions: set[int]) -> None:
        self.put(name, self.of(name) | partitions)

    def remove(self, name: str, partitions: set[int]) -> None:
        self.put(name, self.of(name) - partitions)

    def of(self, name: str) -> set[int]:
        with self._changed:
            return set(self._owned.get(name, ()))

    def settles(self, *members: Member) -> None:
        """Wait until these members have everything, and each of them something. The test's timeout is the bound."""

        def is_settled() -> bool:
            shares = [self._owned.get(member.name, set()) for member in members]
            return all(shares) and set().union(*shares) == self.everything

        with self._changed:
            while not self._changed.wait_for(is_settled, timeout=1.0):
                for member in members:
                    member.check()
        assert not self.conflicts, self.conflicts


class Member(ABC):
    """`run` reads until `must_stop`, and leaves."""

    def __init__(self, name: str, group: str, share: Share, bootstrap: str, **settings: Any) -> None:
        self.name = name
        self.group = group
        self.share = share
        self.bootstrap = bootstrap
        self.settings = settings
        self.must_stop = False
        self.read: list[bytes] = []
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Leave. May be called again."""
        self.must_stop = True
        self._thread.join()
        self.check()

    def leaves(self) -> None:
        """Note that it reads nothing more. Others may have its partitions before its library has closed."""
        self.share.put(self.name, set())

    def check(self) -> None:
        """Raise what has ended the member."""
        if self._failure is not None:
            raise self._failure

    def _run(self) -> None:
        try:
            self.run()
        except BaseException as error:  # noqa: BLE001  raised in the test's thread
            self._failure = error
        self.leaves()

    @abstractmethod
    def run(self) -> None:
        """Be a member."""


class Librdkafka(Member):
    """confluent-kafka, eager unless its settings say otherwise."""

    def run(self) -> None:
        config = {
            "bootstrap.servers": self.bootstrap,
            "group.id": self.group,
            "client.id": self.name,
            "auto.offset.reset": "earliest",
            "log_level": 0,
            **self.settings,
        }
        if "group.protocol" not in config:
            config["heartbeat.interval.ms"] = HEARTBEAT_MS
        consumer = confluent_kafka.Consumer(config)
        consumer.subscribe([self.share.topic], on_assign=self._assigned, on_revoke=self._revoked)
        while not self.must_stop:
            for message in consumer.consume(500, POLL_S):
                if message.error() is None:
                    self.read.append(message.value())
        self.leaves()
        consumer.close()

    def _assigned(self, _: object, partitions: list[confluent_kafka.TopicPartition]) -> None:
        self.share.add(self.name, {partition.partition for partition in partitions})

    def _revoked(self, _: object, partitions: list[confluent_kafka.TopicPartition]) -> None:
        self.share.remove(self.name, {partition.partition for partition in partitions})


class Aiokafka(Member):
    """aiokafka, which is eager."""

    def run(self) -> None:
        asyncio.run(self._main())

    async def _main(self) -> None:
        member = self

        class Listener(aiokafka.ConsumerRebalanceListener):
            async def on_partitions_revoked(self, revoked: object) -> None:
                member.share.put(member.name, set())

            async def on_partitions_assigned(self, assigned: set[aiokafka.TopicPartition]) -> None:
                member.share.put(member.name, {partition.partition for partition in assigned})

        consumer = aiokafka.AIOKafkaConsumer(
            bootstrap_servers=self.bootstrap,
            group_id=self.group,
            client_id=self.name,
            auto_offset_reset="earliest",
            heartbeat_interval_ms=HEARTBEAT_MS,
            session_timeout_ms=SESSION_MS,
            **self.settings,
        )
        consumer.subscribe([self.share.topic], listener=Listener())
        await consumer.start()
        while not self.must_stop:
            for records in (await consumer.getmany(timeout_ms=int(POLL_S * 1000))).values():
                self.read += [record.value for record in records]
        self.leaves()
        await consumer.stop()


class KafkaPython(Member):
    """kafka-python, cooperative."""

    def __init__(self, *arguments: Any, **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self.member_id = ""
        """In its latest assignment of partitions."""
        self.before_poll: Callable[[Any], None] = lambda _: None
        """Is called with the consumer, in the member's thread."""

    def run(self) -> None:
        member = self

        class Listener(kafka.ConsumerRebalanceListener):
            def on_partitions_revoked(self, revoked: set[kafka.TopicPartition]) -> None:
                member.share.remove(member.name, {partition.partition for partition in revoked})

            def on_partitions_assigned(self, assigned: set[kafka.TopicPartition]) -> None:
                member.share.add(member.name, {partition.partition for partition in assigned})
                member.member_id = consumer.group_metadata().member_id

        consumer = kafka.KafkaConsumer(
            bootstrap_servers=self.bootstrap,
            group_id=self.group,
            client_id=self.name,
            auto_offset_reset="earliest",
            heartbeat_interval_ms=HEARTBEAT_MS,
            session_timeout_ms=SESSION_MS,
            **{"partition_assignment_strategy": [CooperativeStickyAssignor], **self.settings},
        )
        consumer.subscribe([self.share.topic], listener=Listener())
        while not self.must_stop:
            self.before_poll(consumer)
            for records in consumer.poll(int(POLL_S * 1000)).values():
                self.read += [record.value for record in records]
            if consumer._coordinator.rejoining:  # else it may forget a join of the leader that outlasts a poll
                consumer._coordinator.request_rejoin()
        self.leaves()
        consumer.close()


class SelfAssigning(RangePartitionAssignor):
    """An assignor that no server knows, so that one of the members assigns."""

    name = "self-assigning"


class Penstock(Member):
    """Penstock's own client."""

    def run(self) -> None:
        asyncio.run(self._main())

    async def _main(self) -> None:
        member = self

        class Listener(RebalanceListener):
            def on_assigned(self, partitions: tuple[TopicPartition, ...]) -> None:
                member.share.add(member.name, {partition.partition for partition in partitions})

            def on_revoked(self, partitions: tuple[TopicPartition, ...]) -> None:
                member.share.remove(member.name, {partition.partition for partition in partitions})

            on_lost = on_revoked

        settings = {"group": self.group, "client_id": self.name, "session_timeout_ms": SESSION_MS}
        async with Consumer(self.bootstrap, topics=self.share.topic, listener=Listener(), **settings) as consumer:
            while not self.must_stop:
                self.read += [record.value or b"" for record in await consumer.poll(500, timeout=POLL_S)]
            self.leaves()


KINDS: dict[str, Callable[..., Member]] = {
    "eager": lambda *args: Librdkafka(*args, **{"partition.assignment.strategy": "range"}),
    "cooperative": lambda *args: Librdkafka(*args, **{"partition.assignment.strategy": "cooperative-sticky"}),
    "newer": lambda *args: Librdkafka(*args, **{"group.protocol": "consumer"}),
    "aiokafka": Aiokafka,
    "kafka-python": KafkaPython,
    "penstock": Penstock,
}
