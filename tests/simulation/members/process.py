"""What a consumer's process has whichever library it uses: its program, its connections, and the protocol's messages.

When to send what is the library's part: each has a module, such as java.py. A partition is a topic's name and
an index. The program has it from the beginning of the callback that gives it to the end of the one that takes it.
"""

import asyncio
import uuid
from dataclasses import dataclass

from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    TopicPartitions,
)
from penstock.node.kafka.messages.consumer_protocol_subscription import (
    CONSUMER_PROTOCOL_SUBSCRIPTION,
    ConsumerProtocolSubscription,
    TopicPartition,
)
from penstock.node.kafka.messages.heartbeat import HeartbeatRequest
from penstock.node.kafka.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from penstock.node.kafka.messages.leave_group import LeaveGroupRequest, MemberIdentity
from penstock.node.kafka.messages.sync_group import SyncGroupRequest
from penstock.node.kafka.wire import WriteBuffer
from penstock.node.process.clock import wait_with_timeout
from tests.kafka.listener.groups.assignments import read_assignment
from tests.node.coordinators.group.membership.metadata import GROUP
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.members.nodes import DisconnectedError, Socket, spawn
from tests.violation import Violation

SESSION_S = 45.0
HEARTBEAT_S = 3.0
"""Of the classic protocol: the default of all these libraries."""
MAX_POLL_S = 90.0
"""`max.poll.interval.ms`, which is the rebalance timeout."""
BACKOFF_S = 0.1
METADATA_S = 1.0
"""The longest time until a client knows a topic of which it is told."""
NOTHING = frozenset()
MOVED = frozenset({ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE})
RETRIABLE = MOVED | {ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}


class TimedOutError(DisconnectedError):
    """The response did not come in time, so the library has closed the connection."""


@dataclass(frozen=True)
class Settings:
    """What a program is started with, each time."""

    instance_id: str | None
    is_eager: bool
    """In the classic protocol."""
    callback_s: float
    """Its longest callback."""
    work_s: float
    """Its longest time between two polls."""


@dataclass(frozen=True)
class Fault:
    """What is to happen to one of a process's next requests."""

    kind: str
    """`stick`: the request does not arrive for now. `mute`: its response never does."""
    reset_s: float
    """After this time the process learns that the connection is broken, unless it has given up before."""
    is_choosy: bool
    """It passes over the messages that say that nothing has changed."""


class Program:
    """The user's code. It runs one callback at a time, when it polls."""

    def __init__(self, process, *, polls):
        self.reads = set()
        self.is_stalled = self.is_in_callback = False
        self._process = process
        self._polls = polls
        self._thread = asyncio.Lock()

    async def poll(self):
        """Return when it calls the library next."""
        async with self._thread:
            await self._work()

    async def assign(self, partitions):
        async with self._thread:
            await self._work()
            cue = "" if partitions <= self.reads else "assign"
            self.reads |= partitions
            self._process.trace("reads", sorted(self.reads))
            self._process.world.check_owners(self._process)
            await self._call_back(cue)

    async def revoke(self, partitions=None):
        """Give up these partitions; None: all that it has by then."""
        async with self._thread:
            if partitions is None and not self.reads:
                return
            await self._work()
            await self._call_back("" if partitions == NOTHING else "revoke")
            self.reads -= set(self.reads) if partitions is None else partitions
            self._process.trace("keeps", sorted(self.reads))

    async def stall(self, time_s):
        """Do not poll for `time_s` more than the library allows."""
        async with self._thread:
            await asyncio.sleep(MAX_POLL_S)
            self.is_stalled = True
            self._process.trace("has not polled")
            self._process.on_poll_expired()
            await asyncio.sleep(time_s)
            self.is_stalled = False
        self._process.wake()

    async def _call_back(self, cue):
        """A callback that an event has waited for takes its longest time."""
        time_s = self._process.settings.callback_s
        self.is_in_callback = True
        await (asyncio.sleep(time_s) if self._process.world.cue(cue, self._process) else self._take(time_s))
        self.is_in_callback = False

    async def _work(self):
        if self._polls:
            await self._take(self._process.settings.work_s)

    async def _take(self, longest_s):
        rng = self._process.rng
        await asyncio.sleep(rng.choice((0.0, longest_s * rng.random(), longest_s)))


class Process:
    """A consumer. A library fills in `run`, `subscribe`, `unsubscribe` and `close`, which its program calls in turn."""

    polls = True
    """Whether callbacks wait for the program's next poll, and `max.poll.interval.ms` applies."""

    def __init__(self, world, name, settings, topics):
        self.world = world
        self.name = name
        self.settings = settings
        self.topics = topics
        """The subscription; empty: none."""
        self.member_id = ""
        self.rng = world.scheduler.rng(name)
        self.loop = SimLoop(world.scheduler, name, lambda: 0.0)
        self.program = Program(self, polls=self.polls)
        self.is_excused = False
        """It is not healthy (see world.py): the group may go on without it."""
        self.outage_s = 0.0
        """For how long faults may have kept it from the coordinator since the group was last at rest."""
        self.fault = None
        self.cut_until = 0.0
        self.coordinator = self._latest = None
        self._sockets = {}
        self._waiting = []
        self._ids = 0
        self._known_at = {}

    # ---- for the world

    async def run(self):
        raise NotImplementedError

    async def subscribe(self, topics):
        raise NotImplementedError

    async def unsubscribe(self):
        raise NotImplementedError

    async def close(self):
        await self.unsubscribe()

    def on_poll_expired(self):
        raise NotImplementedError

    def on_move_noticed(self):
        """A commit has found the new coordinator before any of the group's requests did."""
        self.forget_coordinator()
        self._use(self.world.cluster.leader)

    def end(self, *, is_silent=False):
        """The process is gone. `is_silent`: with its machine, so that nobody closes its connections."""
        self.loop.close()
        if not is_silent:
            self.disconnect()

    # ---- for libraries

    @property
    def now(self):
        return self.world.scheduler.now

    def trace(self, *facts):
        self.world.scheduler.trace(self.name, *facts)

    def spawn(self, work):
        return spawn(self.world.scheduler, self.loop, work)

    def new_member_id(self):
        self._ids += 1
        return f"{self.name}.{self._ids}"

    def wake(self):
        for event in self._waiting:
            event.set()

    async def wait(self, until=None):
        """Wait for `wake`, or until a time."""
        event = asyncio.Event()
        self._waiting.append(event)
        try:
            await wait_with_timeout(event, None if until is None else max(1e-6, until - self.now))
        finally:
            self._waiting.remove(event)

    def note_removal(self, code):
        """The coordinator no longer has this member, which has not left."""
        self.world.facts["removals"] += 1
        if not self.is_excused:
            raise Violation(f"healthy member removed: {self.name} ({self.member_id}) gets {ErrorCode(code).name}")

    def fail(self, code):
        """The library ends with a fatal error."""
        if not self.is_excused or code != ErrorCode.FENCED_INSTANCE_ID:
            raise Violation(f"fatal error: {self.name} ({self.member_id}) gets {ErrorCode(code).name}")
        self.world.scheduler.after(0.0, self.world.end, self)

    # ---- connections

    def forget_coordinator(self):
        self.coordinator = None

    def disconnect(self):
        for socket in self._sockets.values():
            socket.close()

    def on_other_coordinator(self):
        """Another node than before is the coordinator."""

    def _use(self, node):
        self.coordinator, former, self._latest = node, self._latest, node
        if former not in {None, node}:
            self.on_other_coordinator()

    async def find_coordinator(self):
        while self.coordinator is None:
            await asyncio.sleep(max(self.rng.uniform(0.005, BACKOFF_S), self.cut_until - self.now))
            self._use(self.coordinator or self.world.cluster.leader)

    async def ask(self, request, timeout_s, purpose=""):
        """Send a request to the coordinator, which is known. Raises DisconnectedError.

        `purpose` names the connection, for a library that has several.
        """
        node = self.coordinator
        socket = self._socket(node, purpose)
        self._disturb(socket, request, timeout_s)
        answer, deadline = socket.send(request), self.now + timeout_s
        timer = self.loop.call_later(timeout_s, socket.close)
        try:
            response = await answer
        except DisconnectedError:
            self.trace("loses its connection")
            if self.coordinator is node:
                self.coordinator = None
            if self.now >= deadline - 1e-6:
                raise TimedOutError from None
            raise
        finally:
            timer.cancel()
        if self.program.is_in_callback and getattr(response, "assignment", None):
            self.world.cue("told", self)
        if response.error_code in MOVED and self.coordinator is node:
            self.forget_coordinator()
        return response

    async def try_once(self, request, timeout_s):
        """Send a request whose response does not matter, if the coordinator is known."""
        try:
            if self.coordinator is not None:
                await self.ask(request, timeout_s)
        except DisconnectedError:
            pass

    def _socket(self, node, purpose):
        socket = self._sockets.get((node.node_id, purpose))
        if socket is None or not socket.is_open:
            socket = self._sockets[node.node_id, purpose] = Socket(self.world.cluster, node, self.name)
            socket.loses = lambda response: self._loses(socket, response)
        return socket

    def _disturb(self, socket, request, timeout_s):
        fault = self.fault
        if socket.stuck is not None:
            return
        if self.now < self.cut_until:
            socket.stuck = []
            self.world.scheduler.at(self.cut_until, socket.end)
        elif fault is not None and fault.kind == "stick" and (not fault.is_choosy or _says_something(request)):
            socket.stuck = []
            self.world.stuck.append(socket)
            self._suffer(socket, min(fault.reset_s, timeout_s))

    def _loses(self, socket, response):
        fault = self.fault
        if fault is None or fault.kind != "mute" or (fault.is_choosy and not _says_something(response)):
            return False
        self._suffer(socket, fault.reset_s)
        return True

    def _suffer(self, socket, time_s):
        self.trace("suffers", self.fault.kind)
        self.world.facts[self.fault.kind] += 1
        self.world.scheduler.after(self.fault.reset_s, socket.close)
        self.fault = None
        self.world.note_outage(self, time_s)
        self.world.cue("fault", self)

    # ---- messages

    def consumer_heartbeat(self, epoch, *, owned=None, topics=None, is_full=False):
        """Return a ConsumerGroupHeartbeat. None: the field is left out."""
        ids = self.world.cluster.metadata.image.topic_ids
        return ConsumerGroupHeartbeatRequest(
            GROUP,
            self.member_id,
            epoch,
            self.settings.instance_id if is_full else None,
            rebalance_timeout_ms=int(MAX_POLL_S * 1000) if is_full else -1,
            subscribed_topic_names=None if topics is None else list(topics),
            topic_partitions=None if owned is None else [TopicPartitions(ids[t], i) for t, i in _by_topic(owned)],
        )

    @property
    def leave_epoch(self):
        return -1 if self.settings.instance_id is None else -2

    def told(self, response):
        """Return the assignment in the response to a ConsumerGroupHeartbeat, or None."""
        if response.assignment is None:
            return None
        topics = self.world.cluster.metadata.image.topics
        told = response.assignment.topic_partitions
        return frozenset((topics[topic_id].name, index) for topic_id, indexes in told for index in indexes)

    def resolved(self, told):
        """Return the partitions whose topics it knows by their ids. It may take a moment to learn of a topic."""
        for topic in sorted({topic for topic, _ in told} - self._known_at.keys()):
            self._known_at[topic] = self.now + self.rng.choice((0.0, 0.0, 0.0, 0.1, METADATA_S))
        return frozenset(one for one in told if self._known_at[one[0]] <= self.now)

    def join_group(self, owned, generation):
        partitions = [TopicPartition(*one) for one in _by_topic(owned)]
        metadata = WriteBuffer()
        metadata += b"\0\2"
        subscription = ConsumerProtocolSubscription(list(self.topics), None, partitions, generation)
        CONSUMER_PROTOCOL_SUBSCRIPTION.writers[2](metadata, subscription)
        protocol = JoinGroupRequestProtocol(
            "range" if self.settings.is_eager else "cooperative-sticky", bytes(metadata)
        )
        times = int(SESSION_S * 1000), int(MAX_POLL_S * 1000)
        return JoinGroupRequest(GROUP, *times, self.member_id, self.settings.instance_id, "consumer", [protocol])

    def sync_group(self, generation):
        return SyncGroupRequest(GROUP, generation, self.member_id, self.settings.instance_id)

    def heartbeat(self, generation):
        return HeartbeatRequest(GROUP, generation, self.member_id, self.settings.instance_id)

    def leave_group(self):
        return LeaveGroupRequest(GROUP, self.member_id, [MemberIdentity(self.member_id)])


def synced(response):
    """Return the assignment in the response to a SyncGroup."""
    told = read_assignment(response.assignment)
    return frozenset((topic, index) for topic, indexes in told.items() for index in indexes)


def seeded_uuids(rng):
    """Return a stand-in for `uuid.uuid4`, from which the coordinator makes member ids."""
    return lambda: uuid.UUID(int=rng.getrandbits(128))


def _by_topic(partitions):
    topics = {}
    for topic, index in sorted(partitions):
        topics.setdefault(topic, []).append(index)
    return topics.items()


def _says_something(message):
    if isinstance(message, ConsumerGroupHeartbeatRequest):
        return message.member_epoch <= 0 or message.topic_partitions is not None
    if hasattr(message, "assignment"):
        return bool(message.assignment)
    return not type(message).__name__.startswith("Heartbeat")
