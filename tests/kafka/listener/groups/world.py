"""The world of tests/node/coordinators/group with members that speak Kafka's protocols beside those that speak gRPC.

All invariants of that world hold for them too. What Kafka's clients do after their session is over does not count: they
do not stop by themselves, as gRPC members do.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.node.coordinators.group.membership.outputs import EndMemberStream, Outputs
from penstock.node.kafka.connection_order import StaleConnectionFence
from penstock.node.kafka.groups.reconciliation import (
    ClassicMember,
    ConsumerMember,
    MemberAssignmentView,
    MemberHeartbeat,
    MemberJoinRequest,
    attach,
    begin_join,
    generation_of,
    has_joined,
    release,
    view_of,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.kafka.listener.groups.client import ClassicClient, ConsumerClient, KafkaClient, Request
from tests.node.coordinators.group.membership.schedule import SESSION_MS, Schedule
from tests.node.coordinators.group.membership.world import Commit, CoordinatorTerm, GroupWorld
from tests.violation import Violation


@dataclass
class Side:
    """What a coordinator knows about a member."""

    stream: int
    classic: ClassicMember = field(default_factory=ClassicMember)
    consumer: ConsumerMember = field(default_factory=ConsumerMember)
    order: StaleConnectionFence = field(default_factory=StaleConnectionFence)


class VoidError(Exception):
    """The request came late, by an old connection."""


class Late(NamedTuple):
    """A request that is stuck in a connection which its client has closed."""

    client: KafkaClient
    request: Request
    term: CoordinatorTerm


class KafkaWorld(GroupWorld):
    """`clients` has members of all kinds."""

    def __init__(self) -> None:
        super().__init__()
        self.sides: dict[tuple[tuple[int, int], str], Side] = {}
        self.ended: dict[int, PenstockError | None] = {}
        """The streams that stand for Kafka's members, and why they ended."""
        self.late: list[Late] = []

    def exists(self, topic_id: bytes) -> bool:
        return topic_id in self.metadata.image.topics

    def perform(self, term: CoordinatorTerm, outputs: Outputs) -> None:
        super().perform(term, outputs)
        self.ended |= {output.stream: output.error for output in outputs if isinstance(output, EndMemberStream)}

    def serve(self, client: KafkaClient, term: CoordinatorTerm) -> None:
        """The coordinator works on the client's request."""
        request = client.request
        if request is None or request.is_answered or term.paused_ms is not None:
            return
        if term.over or self._is_cut_off(term):
            client.on_lost()
            return
        try:
            request.answer = self._answer(client, request, term)
            request.is_answered = request.answer is not WAITS
        except PenstockError as error:
            if error.reason in {Reason.UNKNOWN_MEMBER, Reason.INSTANCE_FENCED}:
                request.answer, request.is_answered = error, True
            else:
                client.on_lost()
        else:
            if request.member_id in term.core.group.members:
                client.heard_ms = self.now_ms
        if request.is_answered:
            self.note("answer", request.kind, client.member_id, "at", term.place, request.answer)

    def deliver_late(self, late: Late) -> None:
        """The coordinator gets a late request. Nobody waits for the answer."""
        self.late.remove(late)
        client, request, term = late
        if term.over or term.paused_ms is not None or self._is_cut_off(term):
            return
        self.note("late", request.kind, request.member_id, "at", term.place)
        try:
            answer = self._answer(client, request, term)
        except PenstockError, VoidError:
            return
        if request.member_id == client.member_id and request.member_id in term.core.group.members:
            client.heard_ms = self.now_ms
        if answer is WAITS:
            self.late.append(late)

    def _answer(self, client: KafkaClient, request: Request, term: CoordinatorTerm) -> object:
        side = self.sides.get((term.place, request.member_id))
        if side is not None and request.kind != "beat" and not side.order.accepts(request.connection):
            raise VoidError
        if request.kind == "join":
            return self._join(client, request, term)
        if request.kind == "consumer" and (request.number == 0 or request.began_ms is not None):
            return self._consumer_join(client, request, term)
        side = self._side(term, request.member_id)
        self.perform(term, attach(term.core, side.stream, request.member_id, self.now_ms))
        view = self._view(term, request.member_id)
        if request.kind == "sync":
            return side.classic.on_sync(request.number, view)
        if request.kind == "beat":
            return side.classic.is_settled(request.number, view)
        return self._consumer_beat(client, request, term, side)

    def _side(self, term: CoordinatorTerm, member_id: str, *, new: bool = False) -> Side:
        key = (term.place, member_id)
        if new or key not in self.sides:
            self._numbers += 1
            self.sides[key] = Side(self._numbers)
        return self.sides[key]

    def _view(self, term: CoordinatorTerm, member_id: str) -> MemberAssignmentView:
        view = view_of(term.core, member_id, self.now_ms)
        assert view is not None
        return view

    def _check_open(self, term: CoordinatorTerm, member_id: str) -> None:
        """Raise the error with which the member's stream ended."""
        error = self.ended.get(self._side(term, member_id).stream)
        if error is not None:
            raise error

    def _begin(self, client: KafkaClient, request: Request, term: CoordinatorTerm) -> Side:
        joins_again = request.member_id in term.core.group.members
        order = self._side(term, request.member_id).order
        side = self._side(term, request.member_id, new=not joins_again)
        side.order = order
        order.accepts(request.connection)
        before = self._revoked(client, term)
        joining = self._joining(request, term)
        if request.kind == "consumer":
            is_awaited = joins_again and term.core.sessions[request.member_id].is_awaited
            joining = joining._replace(reads=term.core.group.members[request.member_id].owned if is_awaited else ())
            side.consumer = ConsumerMember(frozenset(joining.reads))
        self.perform(term, begin_join(term.core, side.stream, joining, self.now_ms))
        self._note_released(client, term, before)
        request.began_ms = self.now_ms
        return side

    def _revoked(self, client: KafkaClient, term: CoordinatorTerm) -> frozenset[object]:
        view = view_of(term.core, client.member_id, self.now_ms)
        return frozenset() if view is None else view.revoked

    def _note_released(self, client: KafkaClient, term: CoordinatorTerm, before: frozenset[object]) -> None:
        gone = before - self._revoked(client, term)
        client.released |= dict.fromkeys(gone, term.core.group.generation)  # type: ignore[arg-type]

    def _join(self, client: KafkaClient, request: Request, term: CoordinatorTerm) -> object:
        if request.began_ms is None:
            self._begin(client, request, term)
        self._check_open(term, request.member_id)
        if not has_joined(term.core, request.wanted):
            return WAITS
        side, view = self._side(term, request.member_id), view_of(term.core, request.member_id, self.now_ms)
        if view is None:
            term.core.on_heartbeat(request.member_id, 0, self.now_ms)  # says why it was removed
        assert view is not None
        return WAITS if side.classic.hold_ms(view, self.now_ms) else self._joined(side, view, request, term)

    def _joining(self, request: Request, term: CoordinatorTerm) -> MemberJoinRequest:
        return MemberJoinRequest(request.wanted, request.reads or ())

    def _joined(self, side: Side, view: MemberAssignmentView, request: Request, term: CoordinatorTerm) -> int:
        joining = self._joining(request, term)
        return side.classic.on_joined(view, joining.reads, joining.number)

    def _consumer_join(self, client: KafkaClient, request: Request, term: CoordinatorTerm) -> object:
        if request.began_ms is None:
            self._begin(client, request, term)
        self._check_open(term, request.member_id)
        if not has_joined(term.core, request.wanted):
            return WAITS
        return self._consumer_beat(client, request, term, self._side(term, request.member_id))

    def _consumer_beat(self, client: KafkaClient, request: Request, term: CoordinatorTerm, side: Side) -> object:
        term.core.on_heartbeat(request.member_id, 0, self.now_ms)
        view = self._view(term, request.member_id)
        before = view.revoked
        beat = MemberHeartbeat(request.connection, request.number, request.reads, request.is_repeat)
        answer = side.consumer.on_heartbeat(beat, view, (term.image or self.metadata.image).topics)
        release(term.core, request.member_id, view, answer.released)
        self._note_released(client, term, before)
        return answer


WAITS = sentinel("WAITS")
"""The answer comes later."""


KINDS: tuple[type[KafkaClient], ...] = (ClassicClient, ConsumerClient)


class KafkaSchedule(Schedule):
    """Runs members of all kinds in turn."""

    world: KafkaWorld

    def __init__(self, world: KafkaWorld, seed: int) -> None:
        super().__init__(world, seed)
        self._tardiness = self.rng.choice((0.0, 0.5, 0.95))
        """How late Kafka's clients read their answers."""
        self._losses = self.rng.choice((0.0, 0.02, 0.2))
        """How often they close a connection and go on with another one."""
        self._kinds = self.rng.choice((KINDS, KINDS, (ConsumerClient,), (ClassicClient,)))

    def _maintain(self, client: object, *, hurry: bool) -> None:  # type: ignore[override]
        if not isinstance(client, KafkaClient):
            super()._maintain(client, hurry=hurry)  # type: ignore[arg-type]
            return
        world, rng = self.world, self.rng
        if world.now_ms < client.paused_until_ms:
            return
        if not client.alive or client.left:
            if rng.random() < 0.05 and not hurry:
                world.restart(client)  # type: ignore[arg-type]
            return
        for _ in range(4 if hurry else 1):
            self._step(client, hurry=hurry)

    def _step(self, client: KafkaClient, *, hurry: bool) -> None:
        world, rng = self.world, self.rng
        request = client.request
        if request is None:
            client.request = client.next_request(world.now_ms)
            client.__dict__["term"] = None
        elif request.is_answered:
            if not hurry and rng.random() < self._tardiness:
                return
            client.request = None
            if request.member_id == client.member_id:
                client.on_answer(request, world.now_ms)
        else:
            terms = [world.present] if hurry and world.present is not None else world.terms
            term = client.__dict__["term"]
            if term is None and terms:
                term = client.__dict__["term"] = rng.choice(terms)
            if term is not None:
                world.serve(client, term)
        if client.request is not None and not hurry and rng.random() < self._losses:
            self._lose(client)
        if client.reads and world.terms and rng.random() < 0.3:
            partition, generation = rng.choice(sorted(client.reads)), generation_of(client.generation)
            world.commits.append(Commit(world.terms[-1], client.member_id, generation, partition))

    def _lose(self, client: KafkaClient) -> None:
        request, terms = client.request, self.world.terms
        if request is not None and request.began_ms is None and not request.is_answered and terms:
            self.world.late.append(Late(client, request, client.__dict__["term"] or terms[-1]))
        client.on_lost()

    def _commit(self) -> None:
        super()._commit()
        if self.world.late and self.rng.random() < 0.1:
            self.world.deliver_late(self.rng.choice(self.world.late))

    def _leave(self) -> None:
        client = self.rng.choice(self.world.clients)
        if not isinstance(client, KafkaClient):
            if client.alive and self.world.now_ms >= client.paused_until_ms:
                self.world.leave(client, returning=False)
            return
        term = self.world.present
        if client.alive and not client.left and client.request is None and term is not None and not term.paused_ms:
            client.lose_all()
            client.left = True
            self.world.perform(term, term.core.on_leave(client.member_id, "", self.world.now_ms, returning=False))

    def _add(self) -> None:
        if self.rng.random() < 0.4 or self._made >= 6:
            super()._add()
            return
        self._made += 1
        settings = {
            "number": self._made,
            "topics": ("t",),
            "session_ms": SESSION_MS,
            "rebalance_ms": self.rng.choice((1_500, 4_000)),
            "exists": self.world.exists,
        }
        client = self.rng.choice(self._kinds)(**settings)  # type: ignore[arg-type]
        if isinstance(client, ClassicClient):
            client.is_eager = self.rng.random() < 0.5
        self.world.add_client(client)  # type: ignore[arg-type]


def run_kafka(world: KafkaWorld, seed: int) -> None:
    """Run a world with a seed. Raises Violation, with the seed."""
    try:
        KafkaSchedule(world, seed).run()
    except Violation as violation:
        violation.add_note(f"seed {seed}")
        raise
