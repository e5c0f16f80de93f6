"""Two nodes that take turns as the coordinator of one group, and the connections of Kafka's clients to them.

The request handlers, the members' shell with its cores, and the metadata's state machine are the real ones. Requests
and responses travel as messages, not as bytes. A connection serves its requests one after the other, and cancels the
one in work when it ends, as the listener does.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from types import SimpleNamespace

from penstock.node.coordinators.group.client_assigned.shell import ClientAssignedGroupManager
from penstock.node.coordinators.group.membership.dependencies import MembershipDependencies
from penstock.node.coordinators.group.membership.join_request import GroupLimits
from penstock.node.coordinators.group.membership.shell import GroupMembershipManager
from penstock.node.kafka.api import ConnectionState, DisconnectError, HandlerState, RequestContext
from penstock.node.kafka.authorization import open_permissions
from penstock.node.kafka.groups import classic_apis, consumer_apis
from penstock.node.kafka.groups.consumer_protocol import read_subscription
from penstock.node.process.clock import monotonic_ms
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.kafka.listener.groups.assignments import read_assignment
from tests.node.coordinators.group.membership.metadata import alter, group_of, leadership, metadata, move_leadership
from tests.node.coordinators.group.membership.stand import Offsets
from tests.simulation.kernel.loop import SimLoop

APIS = {f"{api.name}Request": api for api in (*classic_apis.APIS, *consumer_apis.APIS)}
RIGHTS = {api.name: open_permissions(api.name) for api in APIS.values()}
LATENCY_S = 0.002
"""Of a message, one way."""


class DisconnectedError(Exception):
    """The connection ended before the response came."""


def spawn(scheduler, loop, work):
    """Run a coroutine as a task whose exception ends the world."""

    def ended(task):
        if not task.cancelled() and task.exception() is not None:
            scheduler.fail(task.exception())

    task = loop.create_task(work)
    task.add_done_callback(ended)
    return task


@dataclass
class Term:
    """A coordinator in one leader epoch, and what the world has seen it hear."""

    membership: GroupMembershipManager
    client_assigned: ClientAssignedGroupManager
    leader_epoch: int
    began_ms: int = field(default_factory=monotonic_ms)
    heard: dict[str, Socket] = field(default_factory=dict)
    """The connection of each member's latest request."""
    left: set[str] = field(default_factory=set)
    """The members whose latest request was a leave that it has accepted."""


class Node:
    """A node as the handlers see it: it stands for its `HandlerDependencies`, and for its `LocalCoordinators`."""

    def __init__(self, cluster, node_id):
        self.node_id = node_id
        self.term = None
        self.sockets = []
        self.connections = 0
        self.config = SimpleNamespace(limits=NodeLimits())
        self.groups = SimpleNamespace(coordinators=self)
        self.state = HandlerState()
        self._cluster = cluster

    @property
    def image(self):
        return self._cluster.metadata.image

    def find(self, group_id):
        if self.term is not None:
            return self.term
        reason = Reason.COORDINATOR_LOADING if self._cluster.leader is self else Reason.NOT_COORDINATOR
        raise PenstockError(reason, f"node {self.node_id} does not coordinate {group_id!r}")

    async def ensure_topic(self, group_id, timeout_s):
        """It exists."""


class Cluster:
    """The nodes and their metadata. `controller_s`: the longest time that a change of the group takes."""

    def __init__(self, scheduler, controller_s):
        self.scheduler = scheduler
        self.loop = SimLoop(scheduler, "nodes", lambda: 0.0)
        self.metadata = metadata(t=4, u=2)
        self.nodes = {node_id: Node(self, node_id) for node_id in (1, 2)}
        self.leader = self.nodes[1]
        self._controller_s = controller_s
        self._rng = scheduler.rng("controller")
        self._load(leadership(self.metadata))

    @property
    def group(self):
        return group_of(self.metadata)

    def move(self, load_s, *, crash):
        """Make the other node the coordinator. With `crash` the former one loses its connections and its memory."""
        former, self.leader = self.leader, self.nodes[3 - self.leader.node_id]
        place = move_leadership(self.metadata, self.leader.node_id)
        if crash:
            former.state = HandlerState()
            for socket in list(former.sockets):
                socket.end()
        term, former.term = former.term, None
        if term is not None:
            error = PenstockError(Reason.NOT_COORDINATOR, "another node coordinates the group")
            self.loop.run(term.membership.close, error)
            self.loop.run(term.client_assigned.close, error)
        self.scheduler.after(load_s, self._load, place)

    def _load(self, place):
        if place == leadership(self.metadata):
            self.scheduler.trace("serves", *place)
            self.leader.term = self.loop.run(self._new_term, *place)

    def _new_term(self, node_id, leader_epoch):
        dependencies = MembershipDependencies(node_id, 0, leader_epoch, lambda: self.metadata.image, self._propose)
        membership = GroupMembershipManager(dependencies, Offsets(), GroupLimits())
        membership.on_fault = self.scheduler.fail
        client_assigned = ClientAssignedGroupManager(
            {},
            lambda _, __, done: self.loop.call_soon(done, True),  # noqa: FBT003  saved
            monotonic_ms,
        )
        membership.client_assigned_members = client_assigned.count
        return Term(membership, client_assigned, leader_epoch)

    def _propose(self, changes):
        answer = self.loop.create_future()
        self.scheduler.after(self._rng.uniform(0.005, self._controller_s), self._apply, changes, answer)
        return answer

    def _apply(self, changes, answer):
        results = self.change(lambda: alter(self.metadata, changes))
        for change, result in zip(changes, results, strict=True):
            members = self.group.members.items()
            owned = [(member_id, len(member.owned), len(member.target)) for member_id, member in members]
            self.scheduler.trace("change", change.cause, result.detail, self.group.generation, sorted(owned))
        if not answer.done():
            answer.set_result(results)

    def change(self, act):
        """Change the metadata, and show it to the coordinator."""
        old = self.metadata.image
        result = act()
        if self.leader.term is not None:
            self.loop.run(self.leader.term.membership.on_image, old, self.metadata.image)
        return result


class Socket:
    """A connection, from both of its ends."""

    def __init__(self, cluster, node, name):
        node.connections += 1
        node.sockets.append(self)
        self.node = node
        self.is_open = True
        """For the client."""
        self.is_served = True
        """For the node."""
        self.stuck = None
        """What the client has written since the connection has been stuck; None: it is not."""
        self._cluster = cluster
        self._scheduler = cluster.scheduler
        self._name = name
        self._connection = ConnectionState(node.connections, "127.0.0.1")
        self._asked = deque()
        self._waiting = deque()
        self._task = None
        self._request = self._response = None
        """The latest. The trace leaves out what repeats them."""
        self.loses: Callable[[object], bool] = lambda _: False
        """Asked about each response: whether it is lost, with all that follow."""
        self._is_mute = False

    # ---- the client's end

    def send(self, request):
        """Return the future of the response."""
        answer = asyncio.get_running_loop().create_future()
        self._asked.append(answer)
        if self.stuck is not None:
            self.stuck.append(request)
        else:
            self._scheduler.after(LATENCY_S, self._arrive, request)
        return answer

    def close(self):
        """The client closes it, or learns that it is broken. What is stuck in it may still arrive."""
        if not self.is_open:
            return
        self.is_open = False
        while self._asked:
            answer = self._asked.popleft()
            if not answer.done():
                answer.set_exception(DisconnectedError())
                answer.exception()  # nobody needs to await it
        if self.stuck is None:
            self._scheduler.after(2 * LATENCY_S, self.end)

    def release(self):
        """What was stuck arrives, and then the end of the connection."""
        requests, self.stuck = self.stuck, None
        for request in requests:
            self._arrive(request)
        if not self.is_open:
            self._scheduler.after(LATENCY_S, self.end)

    def _receive(self, response):
        if self._asked and not (answer := self._asked.popleft()).done():
            answer.set_result(response)

    # ---- the node's end

    def end(self):
        """The node closes it, or learns that the client has."""
        if not self.is_served:
            return
        self.is_served = False
        self.node.sockets.remove(self)
        if self._task is not None:
            self._task.cancel()
        for closed in self._connection.on_close:
            self._cluster.loop.run(closed)
        self._scheduler.after(LATENCY_S, self.close)

    def _arrive(self, request):
        if self.is_served:
            self._waiting.append(request)
            if self._task is None:
                self._task = spawn(self._scheduler, self._cluster.loop, self._serve())

    async def _serve(self):
        try:
            while self._waiting:
                self._respond(await self._handle(self._waiting.popleft()))
        except DisconnectError:
            self._scheduler.trace("disconnects", self._name, self._connection.id)
            self._task = None
            self.end()
        self._task = None

    async def _handle(self, request):
        api, term = APIS[type(request).__name__], self.node.term
        where = f"{self._name} at {self.node.node_id}/{self._connection.id}"
        is_repeated, self._request = request == self._request, request
        if not is_repeated:
            self._scheduler.trace(where, api.name, *said(request))
        if term is not None:
            term.left.discard(request.member_id)
        context = RequestContext(api.last, self._name, self._connection, self.node, RIGHTS[api.name])
        response = await api.handle(request, context)
        if not is_repeated or response != self._response:
            self._scheduler.trace(where, "gets", *said(response))
        self._response = response
        if term is not None and not response.error_code:
            member_id = request.member_id or getattr(response, "member_id", "")
            term.heard[member_id] = self
            is_leave = api.name == "LeaveGroup" and not response.members[0].error_code
            if is_leave or getattr(request, "member_epoch", 0) < 0:
                term.left.add(member_id)
        return response

    def _respond(self, response):
        self._is_mute = self._is_mute or self.loses(response)
        if not self._is_mute:
            self._scheduler.after(LATENCY_S, self._receive, response)


def said(message):
    """Return what a message says, for the trace."""
    words = [f"error {int(message.error_code)}"] if getattr(message, "error_code", 0) else []
    words += [value for name in ("member_id", "member_epoch", "generation_id") if (value := getattr(message, name, 0))]
    if hasattr(message, "topic_partitions"):
        words += ["full"] * (message.rebalance_timeout_ms > 0)
        words += [] if message.topic_partitions is None else [_indexes(message.topic_partitions)]
        words += message.subscribed_topic_names or ()
    elif assignment := getattr(message, "assignment", None):
        words.append(read_assignment(assignment) if isinstance(assignment, bytes) else _indexes(assignment[0]))
    elif hasattr(message, "protocols"):
        subscription = read_subscription(message.protocols[0].metadata)
        words += [dict(subscription.owned_partitions), subscription.generation_id, *subscription.topics]
    return words


def _indexes(topics):
    return {topic_id.hex()[-4:]: list(indexes) for topic_id, indexes in topics}
