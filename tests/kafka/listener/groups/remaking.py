"""The world of Kafka's members, with a topic that is deleted and made again all the time, and many elections.

Kafka's clients know topics by name. So, beside the invariants of that world:

    I8  no member gets a partition while it still has the one of a deleted topic with the same name and index
    I9  while a member has that, its number is too low to commit for the new one, at whichever coordinator

One case is excused, since no coordinator can know of it: a member of the newer protocol was told the old partition, and
its application has not got it completely when the coordinator changes.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from unittest import mock

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.kafka.groups import reconciliation
from penstock.node.kafka.groups.reconciliation import MemberJoinRequest, generation_of
from penstock.raft.metadata.image import GroupPartition
from tests.kafka.listener.groups.client import ClassicClient, ConsumerClient, KafkaClient, Request
from tests.kafka.listener.groups.world import KafkaSchedule, KafkaWorld
from tests.node.coordinators.group.membership.metadata import create
from tests.node.coordinators.group.membership.world import CoordinatorTerm
from tests.violation import Violation

NAME = "u"
PATIENCE_MS = 6_000
"""Session and rebalance timeout: above the longest hold of a JoinGroup, and two slow callbacks."""
HEARTBEATS = 45
"""Heartbeats are more frequent here. I8 needs a wait that is longer than the callbacks of applications."""


@dataclass
class CooperativeClient(ClassicClient):
    """Its JoinGroup says with which number it got its partitions."""

    is_eager: bool = False
    got_with: int = -1

    def begin_anew(self) -> None:
        super().begin_anew()
        self.got_with = -1

    def _next(self, now_ms: int) -> Request | None:
        request = super()._next(now_ms)
        if request is not None and request.kind == "join":
            request.number = self.got_with
        return request

    def _on_sync(self, told: object, now_ms: int) -> None:
        super()._on_sync(told, now_ms)
        if told is not None:
            self.got_with = self.generation


@dataclass
class TerseClient(ConsumerClient):
    """As librdkafka: it does not say everything again to a new coordinator if the former one has got nothing."""

    def on_lost(self) -> None:
        request, said = self.request, self.said
        super().on_lost()
        if request is not None and request.reads is None and request.answer is None:
            self.said = said


class RemakingWorld(KafkaWorld):
    """See the module."""

    def __init__(self) -> None:
        super().__init__()
        self.namesakes = {self.metadata.image.topic_ids[NAME]}
        self.at_risk = 0
        """How often a member was seen with a partition of a deleted topic while it owned the new one."""
        self._excused: set[tuple[str, GroupPartition]] = set()

    def change_topics(self) -> None:
        topic_id = self.metadata.image.topic_ids.get(NAME)
        self._topics += 1
        self.note("topics change")
        if topic_id is not None:
            self.metadata.do(delete_topic=pb.DeleteTopic(topic_id=topic_id))
        if topic_id is None or self._topics % 3:
            create(self.metadata, NAME, 2, topic_id=f"u-{self._topics}")
            self.namesakes.add(self.metadata.image.topic_ids[NAME])

    def _by_name(self, partition: GroupPartition, term: CoordinatorTerm) -> GroupPartition | None:
        """Return what the coordinator takes a partition for when it is named."""
        assert term.image is not None
        topic_id = term.image.topic_ids.get(NAME) if partition.topic_id in self.namesakes else partition.topic_id
        return None if topic_id is None else GroupPartition(topic_id, partition.partition)

    def _joining(self, request: Request, term: CoordinatorTerm) -> MemberJoinRequest:
        if request.kind != "join":
            return super()._joining(request, term)
        named = {self._by_name(partition, term) for partition in request.reads or ()}
        return MemberJoinRequest(request.wanted, frozenset(named - {None}), request.number)

    def _answer(self, client: KafkaClient, request: Request, term: CoordinatorTerm) -> object:
        if isinstance(client, ConsumerClient) and (term.place, request.member_id) not in self.sides:
            unfinished = (client.target[1] | client.reads) - client.current[1]
            self._excused |= {(client.member_id, partition) for partition in unfinished}
        answer = super()._answer(client, request, term)
        if request.kind == "sync" and isinstance(answer, Mapping):  # deleted topics have no name to be told by
            return {one: granted for one, granted in answer.items() if one.topic_id in term.image.topics}
        return answer

    def check(self) -> None:
        super().check()
        present = self.metadata.image.topic_ids.get(NAME)
        for client in self.clients:
            member = self.group.members.get(client.member_id)
            if present is None or member is None or not client.alive:
                continue
            for old in sorted(client.reads):
                new = GroupPartition(present, old.partition)
                if old.topic_id not in self.namesakes or old == new or new not in member.owned:
                    continue
                if (client.member_id, old) in self._excused:
                    continue
                self.at_risk += 1
                if new in client.reads:
                    raise Violation(f"I8 {client.member_id} goes on in {new} where it was in {old}")
                if generation_of(client.generation) >= member.owned[new]:
                    raise Violation(f"I9 {client.member_id} may commit its offset of {old} for {new}")


class RemakingSchedule(KafkaSchedule):
    """Few members, so that each has a partition of that topic."""

    def _acts(self) -> list[tuple[Callable[[], object], float]]:
        return [*super()._acts(), (self.world.change_topics, 0.3), (self._elect, self.rng.choice((0.05, 0.3)))]

    def _add(self) -> None:
        if self._made >= 2 + self._has_instances:
            return
        self._made += 1
        kind = self.rng.choice((CooperativeClient, CooperativeClient, ClassicClient, ConsumerClient, TerseClient))
        topics = ("t", NAME) if self._has_patterns else (NAME,)
        self.world.add_client(kind(self._made, topics, PATIENCE_MS, PATIENCE_MS, self.world.exists))


def run_remaking(world: RemakingWorld, seed: int) -> None:
    """Run a world with a seed. Raises Violation, with the seed."""
    try:
        with mock.patch.object(reconciliation, "PATIENCE", HEARTBEATS):
            RemakingSchedule(world, seed).run()
    except Violation as violation:
        violation.add_note(f"seed {seed}")
        raise
