"""Members that speak Kafka's protocols, as Kafka's clients behave. They have one request at a time. Virtual time.

Their applications take time: to ask for the next records, and in the callbacks for partitions that come and go. An
application has a partition from the beginning of the callback that gives it until the end of the one that takes it.
Heartbeats go on meanwhile.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from penstock.node.coordinators.group.membership.join_request import MembershipRequest
from penstock.node.kafka.groups.reconciliation import HeartbeatResult
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import GroupMemberInfo, GroupPartition

DELAYS_MS = (0, 0, 400, 2_000)
"""How long an application lets its client wait."""
BEAT_MS = 100
Partitions = frozenset[GroupPartition]
NOTHING: Partitions = frozenset()


@dataclass
class Request:
    """A request on its way, at the coordinator, or answered."""

    kind: str
    wanted: GroupMemberInfo
    """The member as it was when it asked."""
    connection: int
    number: int = 0
    reads: Partitions | None = None
    is_repeat: bool = False
    """It says everything again."""
    began_ms: int | None = None
    """When the coordinator began to work on it."""
    answer: object = None
    is_answered: bool = False

    @property
    def member_id(self) -> str:
        return self.wanted.member_id


@dataclass
class KafkaClient:
    """One process. `request` is what it waits for."""

    number: int
    topics: tuple[str, ...]
    session_ms: int
    rebalance_ms: int
    exists: Callable[[bytes], bool]
    instance_id: str = ""
    pattern: str = ""
    incarnation: int = 1
    alive: bool = True
    left: bool = False
    is_joined: bool = False  # for gRPC members only
    is_hung: bool = False
    stream: int | None = None
    paused_until_ms: int = 0
    polled_ms: int = 0
    retry_ms: int = 0
    heard_ms: int = -1 << 60
    """When the coordinator last heard from it and accepted that."""
    beat_ms: int = 0
    busy_ms: int = 0
    """Until then the application is in a callback, or works on records."""
    is_lost: bool = False
    """It is no longer a member, and joins anew after the callback."""
    generation: int = 0
    """The number from the latest answer."""
    reads: set[GroupPartition] = field(default_factory=set)
    """What the application has."""
    released: dict[GroupPartition, int] = field(default_factory=dict)
    request: Request | None = None
    connection: int = 1
    """Its number rises whenever the client has closed the former one."""

    @property
    def member_id(self) -> str:
        return f"k{self.number}.{self.incarnation}"

    def membership_request(self) -> MembershipRequest:
        member = GroupMemberInfo(
            self.member_id,
            topics=self.topics,
            pattern=self.pattern,
            session_timeout_ms=self.session_ms,
            rebalance_timeout_ms=self.rebalance_ms,
        )
        return MembershipRequest(member, 0)

    def believes(self, now_ms: int) -> list[GroupPartition]:
        """Return what it reads. Kafka's clients do not stop when their session is over, so that time does not count."""
        if not self.alive or now_ms >= self.heard_ms + self.session_ms:
            return []
        return [partition for partition in self.reads if self.exists(partition.topic_id)]

    def expire(self, now_ms: int) -> None:
        """Only gRPC members fence themselves."""

    def lose_all(self) -> None:
        self.reads.clear()

    def begin_anew(self) -> None:
        """Join as a new member."""
        self.lose_all()
        self.released.clear()
        self.incarnation += 1
        self.generation = self.busy_ms = 0
        self.heard_ms = -1 << 60
        self.is_lost = False
        self.request = None

    # ---- requests

    def next_request(self, now_ms: int) -> Request | None:
        """Return what it sends now."""
        if self.is_lost:
            if now_ms < self.busy_ms:
                return None
            self.begin_anew()
        return self._next(now_ms)

    def on_answer(self, request: Request, now_ms: int) -> None:
        """Take an answer."""
        if isinstance(request.answer, PenstockError):
            self.is_lost = True
        else:
            self._take(request, now_ms)

    def on_lost(self) -> None:
        """It got no answer in time, or the connection broke: it goes on with another one."""
        self.request = None
        self.connection += 1

    def _next(self, now_ms: int) -> Request | None:
        raise NotImplementedError

    def _take(self, request: Request, now_ms: int) -> None:
        raise NotImplementedError

    def _ask(self, kind: str, number: int = 0, reads: Partitions | None = None, *, is_repeat: bool = False) -> Request:
        return Request(kind, self.membership_request().member, self.connection, number, reads, is_repeat)

    def _be_busy(self, now_ms: int) -> None:
        self.busy_ms = now_ms + DELAYS_MS[(self.number + now_ms) % len(DELAYS_MS)]


@dataclass
class ClassicClient(KafkaClient):
    """The classic protocol. Java's client calls back in `poll`, and sends JoinGroup only afterwards.

    An eager client gives up everything before it joins again. A cooperative one names what it has, gives up what the
    answer to SyncGroup leaves out, and then joins once more.
    """

    is_eager: bool = True
    must_join: bool = True
    must_sync: bool = False
    keeps: Partitions | None = None
    """What it has after the callback that runs."""

    def begin_anew(self) -> None:
        super().begin_anew()
        self.must_join, self.must_sync, self.keeps = True, False, None

    def _next(self, now_ms: int) -> Request | None:
        if now_ms >= self.busy_ms:
            if self.keeps is not None:
                self.reads, self.keeps = set(self.keeps), None
            if self.must_join and self.is_eager and self.reads:
                self.keeps = NOTHING
                self._be_busy(now_ms)
            elif self.must_join:
                return self._ask("join", reads=frozenset(self.reads))
        if self.must_sync:
            return self._ask("sync", self.generation)
        if not self.generation or now_ms < self.beat_ms + self.session_ms // 3:
            return None
        self.beat_ms = now_ms
        return self._ask("beat", self.generation)

    def _take(self, request: Request, now_ms: int) -> None:
        answer = request.answer
        if request.kind == "join":
            assert isinstance(answer, int)
            self.generation, self.must_join, self.must_sync = answer, False, True
        elif request.kind == "beat":
            self.must_join = self.must_join or not answer
        else:
            self.must_sync = False
            self._on_sync(answer, now_ms)

    def _on_sync(self, told: object, now_ms: int) -> None:
        if told is None:
            self.must_join = True
            return
        assert isinstance(told, Mapping)
        self.must_join = not self.is_eager and bool(self.reads - told.keys())
        self.keeps = frozenset(told)
        self.reads |= self.keeps
        self._be_busy(now_ms)

    def on_lost(self) -> None:
        kind = self.request.kind if self.request is not None else ""
        super().on_lost()
        if kind in {"join", "sync"}:
            self.must_join, self.must_sync = True, False


@dataclass
class ConsumerClient(KafkaClient):
    """`group.protocol=consumer`, as Java's client does it.

    - It works on one assignment at a time, and then on the latest one that it was told. The others are skipped.
    - When it has finished one, it names its partitions in one heartbeat. All others say that nothing has changed.
    - After a request without an answer it says everything again. During a callback, this is what it had before.
    """

    current: tuple[int, Partitions] = (0, NOTHING)
    """The assignment that it finished last, with a number."""
    applying: tuple[int, Partitions] | None = None
    target: tuple[int, Partitions] = (0, NOTHING)
    """What it was told last."""
    said: int | None = None
    """The assignment that it has named; None: it must say everything."""

    def begin_anew(self) -> None:
        super().begin_anew()
        self.current = self.target = (0, NOTHING)
        self.applying = self.said = None

    def _next(self, now_ms: int) -> Request | None:
        self._reconcile(now_ms)
        number, partitions = self.current
        if self.said == number and now_ms < self.beat_ms + BEAT_MS:
            return None
        reads, is_repeat = None if self.said == number else partitions, self.said is None
        self.beat_ms, self.said = now_ms, number
        return self._ask("consumer", self.generation, reads, is_repeat=is_repeat)

    def _reconcile(self, now_ms: int) -> None:
        if now_ms < self.busy_ms:
            return
        if self.applying is not None:
            self.current, self.applying = self.applying, None
            self.reads = set(self.current[1])
        elif self.target[0] != self.current[0]:
            self.applying = self.target
            self.reads |= self.target[1]
            self._be_busy(now_ms)

    def _take(self, request: Request, now_ms: int) -> None:
        assert isinstance(request.answer, HeartbeatResult)
        if request.answer.asks_for_all:
            self.said = None
            return
        self.generation, told = request.answer.epoch, request.answer.assignment
        if told is not None and (told != self.target[1] or not self.target[0]):
            self.target = self.target[0] + 1, frozenset(told)
            if self.applying is None:
                self._be_busy(now_ms)  # until the application asks for records again

    def on_lost(self) -> None:
        super().on_lost()
        self.said = None
