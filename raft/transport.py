"""Carries Raft messages over gRPC. There is a stream for each pair of nodes and direction, on the peer listener.

Runs on the event loop. Invariants: messages to a peer are sent in order, each at most once. Messages that are queued
when a stream ends are lost, and the machine is told: it gets PeerDisconnected before the next PeerConnected. A new
stream of a peer ends its previous one before any message of the new one is processed. Both sides begin with a greeting
that names cluster, node, journal and process. A stream ends if a name is wrong, if the greeting contradicts the cluster
UUID that a node learns later, or if it comes from a second process with the same node id (`raft.twins`). Idle streams
send keepalives, so that the first request for votes finds a working one. All queues have limits: a full send queue
refuses the message, and a full inbox pauses reading. Requests are small, so that a slow link does not look silent
(`raft.parts`).

An observer's address is in no configuration, so no other node connects to it. Messages to it are sent as responses on
the stream that it opened itself. The same holds for a voter that has moved, as long as nobody knows its new address.
But an observer learns the voters and their addresses only from the leader. So the leader itself connects to an observer
that has lost contact.

Addresses are only hints. Each known address is tried for a voter, and the greeting shows which node is there.

An observer is a node that receives the log but does not vote. The cluster's UUID tells clusters of the same name apart.
A cluster that was founded without one has the placeholder UPGRADED, and later a "late" UUID (`raft.cluster_uuid`).
"""

import asyncio
import contextlib
import logging
import random
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast
from urllib.parse import unquote

import grpc
import grpc.aio

from penstock.internal.v1 import raft_pb2, raft_pb2_grpc
from penstock.protocol.address import canonical, grpc_target
from penstock.protocol.backoff import doubled, jittered
from penstock.protocol.connecting import Outage, plain_reason
from penstock.protocol.keepalive import FIXED_WINDOW
from penstock.protocol.stream_status import StreamEndStatus
from penstock.raft import messages
from penstock.raft.callee import Callee, addressed
from penstock.raft.cluster_uuid import UNKNOWN, UPGRADED, is_late, may_be_same, shown_journals
from penstock.raft.errors import NodeIdTakenError, TwinError
from penstock.raft.journal_records import JournalIdentity
from penstock.raft.machine import Event, PeerConnected, PeerDisconnected, ReceivedRaftMessage
from penstock.raft.outbox import Message
from penstock.raft.parts import MAX_WHOLE_BYTES, PART_BYTES, MessageAssembler, split
from penstock.raft.twins import NodeIdClaim, NodeIdClaims

PROTOCOL = 1
QUEUE_BYTES = 32 * 1024 * 1024  # the limit for each peer on bytes not yet passed to gRPC
REQUEST_BYTES = PART_BYTES  # the size limit of the messages that are sent together in one request
KEEPALIVE_S = 0.9
DEAD_S = 2.0  # a stream is closed when nothing was received for this long
NEVER_S = float("inf")
HANDSHAKE_S = 1.0  # the time to connect, and then again for the greeting
MISSES = 3  # after this many failed attempts to connect to a peer, its own stream to this node is used
BACKOFF_S = (0.02, 0.2)  # pause between two attempts to connect: first, longest; with jitter
_OF_LEADERS_AND_CANDIDATES = frozenset({"request_vote", "timeout_now", "append_entries", "snapshot_chunk", "part"})
_TWIN = grpc.StatusCode.ALREADY_EXISTS  # the process whose stream is refused with this status must end
_OPTIONS = (
    ("grpc.use_local_subchannel_pool", 1),  # connect at once each time, without gRPC's own backoff of seconds
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", MAX_WHOLE_BYTES),
    *FIXED_WINDOW,
)

type Credentials = Callable[[], grpc.ChannelCredentials | None] | None
"""Called for each new channel, because certificates are renewed. If it is or returns None, there is no TLS."""
type OpenChannel = Callable[[str, grpc.ChannelCredentials | None], grpc.aio.Channel]
"""Opens a channel to "host:port" that has a connection of its own, with TLS if it is given credentials."""
Batch = raft_pb2.ExchangeRequest | raft_pb2.ExchangeResponse

log = logging.getLogger("penstock.raft.transport")


def grpcio_channel(address: str, credentials: grpc.ChannelCredentials | None) -> grpc.aio.Channel:
    """Open a channel of grpcio. See OpenChannel."""
    if credentials is None:
        return grpc.aio.insecure_channel(grpc_target(address), options=_OPTIONS)
    return grpc.aio.secure_channel(grpc_target(canonical(address)), credentials, options=_OPTIONS)


class HandshakeError(Exception):
    """The other side is not the expected node."""


class PeerSendQueue:
    """Messages to be sent on one stream. `count` runs on the consensus thread, everything else on the event loop."""

    def __init__(self, *, takes_parts: bool) -> None:
        self.takes_parts = takes_parts  # as the peer's greeting says
        self._waiting: deque[tuple[raft_pb2.RaftMessage, int]] = deque()
        self._ready = asyncio.Event()
        self._is_silent = False  # nothing was sent for so long that a keepalive is due
        self._posted = 0  # bytes; changed by the consensus thread only
        self._written = 0  # bytes; changed by the event loop only

    @property
    def has_capacity(self) -> bool:
        """Whether another message may be queued."""
        return self._posted - self._written < QUEUE_BYTES

    def count(self, size: int) -> None:
        """Count the bytes of a message that will be queued. Called on the consensus thread."""
        self._posted += size

    def put(self, message: raft_pb2.RaftMessage, size: int) -> None:
        """Queue a message. Called on the event loop."""
        self._waiting.append((message, size))
        self._ready.set()

    async def run(self, write: Callable[[list[raft_pb2.RaftMessage]], Awaitable[None]], keepalive_s: float) -> None:
        """Send messages until cancelled or the stream fails, and an empty request after `keepalive_s` without any."""
        self._loop = asyncio.get_running_loop()
        self._sent_s = self._loop.time()
        self._look_at_silence(keepalive_s)
        try:
            while True:
                await self._ready.wait()
                self._ready.clear()
                if self._is_silent and not self._waiting:
                    await write([])
                while self._waiting:
                    await self._write_some(write)
                self._is_silent = False
                self._sent_s = self._loop.time()
        finally:
            self._timer.cancel()

    def _look_at_silence(self, keepalive_s: float) -> None:
        """Check whether a keepalive is due. One timer for many messages costs less than one for each."""
        left_s = self._sent_s + keepalive_s - self._loop.time()
        if left_s <= 0:
            self._is_silent = True
            self._ready.set()
            left_s = keepalive_s
        self._timer = self._loop.call_later(left_s, self._look_at_silence, keepalive_s)

    async def _write_some(self, write: Callable[[list[raft_pb2.RaftMessage]], Awaitable[None]]) -> None:
        batch: list[raft_pb2.RaftMessage] = []
        size = 0
        while self._waiting and (not batch or size + self._waiting[0][1] <= REQUEST_BYTES):
            message, length = self._waiting.popleft()
            batch.append(message)
            size += length
        await write(batch)
        self._written += size


class StreamIdleTimer:
    """A timer that ends a stream after DEAD_S of silence. One for many messages costs less than one each."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._since_s = NEVER_S

    def begin(self) -> None:
        """Start the timer: the reader begins to wait for a message."""
        self._since_s = self._loop.time()

    def end(self) -> None:
        """Stop the timer: a message was received."""
        self._since_s = NEVER_S

    async def watch(self) -> None:
        """Raise TimeoutError when a message is late."""
        while (left_s := self._since_s + DEAD_S - self._loop.time()) > 0:  # noqa: ASYNC110  an event costs more
            await asyncio.sleep(min(left_s, DEAD_S))
        raise TimeoutError(f"nothing was received for {DEAD_S:g} s")


class RaftInbox:
    """The queue of received events for the consensus thread. `may_read` is cleared while reading should pause."""

    def __init__(self, deliver: Callable[[list[Event]], None]) -> None:
        self.deliver = deliver
        self.may_read = asyncio.Event()
        self.may_read.set()


@dataclass(eq=False)
class PeerHandshake:
    """The identities that were exchanged at the beginning of a stream. Variables call it `greeting`."""

    hello: raft_pb2.RaftHello  # the peer's greeting
    own_uuid: str  # as far as this node knew it when the stream was opened
    is_member: bool = False  # the peer has proved its membership, which holds while the stream lasts
    claim: NodeIdClaim | None = None  # the hold of the peer's process on its node id, once it is admitted
    question: int = 0  # the peer's last challenge, which this node echoes to prove that it lives (`raft.twins`)
    assembler: MessageAssembler = field(default_factory=MessageAssembler)  # for the messages of this stream


@dataclass(eq=False)
class InboundPeerStream:
    """A stream that a peer opened."""

    peer: int
    greeting: PeerHandshake
    queue: PeerSendQueue
    ending: asyncio.Event = field(default_factory=asyncio.Event)  # set to end the stream
    ended: asyncio.Event = field(default_factory=asyncio.Event)  # set when no more messages of it are processed

    async def end(self) -> None:
        """End the stream, and wait until it has ended."""
        self.ending.set()
        await self.ended.wait()


class OutboundPeerStream:
    """The stream that this node keeps open to one peer (a link): it connects, greets, sends, receives, and reconnects.

    `address` is the peer's address as Raft knows it, or a configured override, which is then the only one tried.
    """

    def __init__(self, transport: RaftTransport, peer: int, address: str) -> None:
        self.peer = peer
        self.address = address
        self.channel: grpc.aio.Channel | None = None  # while the stream is open
        self._misses = 0  # attempts since the last greeting
        self._outage = Outage()  # decides which failures to connect are worth a line in the log
        self._transport = transport
        self._hint = asyncio.Event()  # set by `redial`, to end the pause between two attempts
        self._closing = False
        self._task = asyncio.get_running_loop().create_task(self._keep(), name=f"raft link to node {peer}")

    def redial(self) -> None:
        """Connect at once instead of waiting, because the peer is alive."""
        self._hint.set()

    async def close(self) -> None:
        """End the stream and stop connecting."""
        self._closing = True
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _keep(self) -> None:
        full_pauses = 0  # those that no hint has cut short
        while True:
            self._hint.clear()
            addresses = self._transport.addresses(self.peer, self.address)
            address = addresses[self._misses % len(addresses)]
            try:
                await self._session(address)
                full_pauses, problem = 0, "the stream ended"
            except asyncio.CancelledError:
                if self._closing:
                    raise
                problem = "the peer cancelled the stream"  # gRPC then raises as if this task had been cancelled
            except Exception as error:  # noqa: BLE001  after any error, the link connects again
                details = error.details() if isinstance(error, grpc.aio.AioRpcError) else str(error)
                problem = plain_reason(details or type(error).__name__)
                if isinstance(error, grpc.aio.AioRpcError) and error.code() is _TWIN:
                    self._transport.on_replaced(str(details))
            if self._outage.is_news(f"{address} {problem}", asyncio.get_running_loop().time()):
                log.info("no consensus stream to node %d at %s, trying again: %s", self.peer, address, problem)
            if self._misses >= MISSES:
                await self._transport.answer(self.peer)
            try:
                async with asyncio.timeout(jittered(doubled(*BACKOFF_S, full_pauses), self._transport.rng.random())):
                    await self._hint.wait()
            except TimeoutError:
                full_pauses += 1

    async def _session(self, address: str) -> None:
        self._misses += 1
        async with addressed(self._transport.channel(address), partial(self._transport.callee, self.peer)) as channel:
            own_uuid = self._transport.cluster_uuid()
            call = raft_pb2_grpc.RaftServiceStub(channel).Exchange()
            status = StreamEndStatus(call)
            try:
                greeting = PeerHandshake(await self._greet(call), own_uuid)
                with self._transport.admitted(greeting, self.peer):
                    self.channel = channel
                    await self._exchange(call, greeting)
            except grpc.aio.AioRpcError as failure:
                raise status.received or failure from None
            finally:
                self.channel = None
                call.cancel()

    async def _greet(self, call: Any) -> raft_pb2.RaftHello:
        """Send this node's greeting, and return the peer's."""
        hello = self._transport.hello(self.peer)
        async with asyncio.timeout(HANDSHAKE_S):
            with contextlib.suppress(asyncio.InvalidStateError):  # it has refused already, and the read says why
                await call.write(raft_pb2.ExchangeRequest(hello=hello))
        async with asyncio.timeout(HANDSHAKE_S):
            answer = await call.read()
            if answer is grpc.aio.EOF:
                raise HandshakeError(await call.details() or "the peer closed the stream")
        return cast("raft_pb2.RaftHello", answer.hello)

    async def _exchange(self, call: Any, greeting: PeerHandshake) -> None:
        async def write(batch: list[raft_pb2.RaftMessage]) -> None:
            await call.write(raft_pb2.ExchangeRequest(messages=batch, **self._transport.batch_fields(greeting)))

        async def read() -> None:
            while True:
                silence.begin()
                answer = await call.read()
                silence.end()
                if answer is grpc.aio.EOF:
                    return
                await self._transport.take(self.peer, greeting, answer)

        self._misses = 0
        if (lasted_s := self._outage.end(asyncio.get_running_loop().time())) is not None:
            log.info("the consensus stream to node %d is open, after %.1f s without one", self.peer, lasted_s)
        queue, silence = PeerSendQueue(takes_parts=greeting.hello.takes_parts), StreamIdleTimer()
        self._transport.opened(self.peer, queue)
        try:
            await _first_of(queue.run(write, KEEPALIVE_S), read(), silence.watch())
        finally:
            self._transport.closed(self.peer, queue)


class RaftTransport:
    """All Raft streams of this node, inbound and outbound.

    Implements RaftMessageSender: the machine calls `post`, `has_capacity`, `set_voters` on its own thread.
    """

    def __init__(
        self,
        identity: JournalIdentity,
        overrides: Mapping[int, str],
        credentials: Credentials,
        inbox: RaftInbox,
        rng: random.Random,
    ) -> None:
        self.identity = identity
        self.rng = rng
        self._overrides = overrides
        self._credentials = credentials
        self._inbox = inbox
        self._loop = asyncio.get_running_loop()
        self._voters: dict[int, str] = {}
        self._lost: dict[int, str] = {}  # lost nodes to connect to, whether or not they vote
        self._links: dict[int, OutboundPeerStream] = {}
        self._inbound: dict[int, InboundPeerStream] = {}
        self._queues: dict[int, PeerSendQueue] = {}  # by peer, for messages that are sent from now on
        self._closing: set[asyncio.Task[None]] = set()
        self._stopped = False
        self._refused = ""  # why a stream was refused last
        self.claims = NodeIdClaims()
        self.open_channel: OpenChannel = grpcio_channel
        self.start_id, self.address = b"", ""  # this process's, for its greetings
        self.on_replaced: Callable[[str], None] = lambda _: None  # a peer says that another process is this node
        self.on_gone: Callable[[int], None] = lambda _: None  # called when no stream with a peer is left
        self.newer_addresses: Callable[[int], Iterable[str]] = lambda _: ()  # tried before the address in Raft's log
        self.cluster_uuid: Callable[[], str] = lambda: UNKNOWN  # as far as this node knows it
        self.logged_uuid: Callable[[], str] = lambda: UNKNOWN  # as its log has it, applied or not
        self.journal_ids: Callable[[], frozenset[bytes]] = frozenset  # the cluster's, as far as known here

    # --- called by the machine, on the consensus thread --------------------------------------------------------------

    def post(self, batch: Sequence[tuple[int, Message]]) -> None:
        """Encode messages and queue them. They are lost if there is no stream to the peer."""
        encoded = []
        for peer, message in batch:
            queue = self._queues.get(peer)
            if queue is not None:
                record = messages.encode(message)
                for part in split(record) if queue.takes_parts and record.ByteSize() > PART_BYTES else (record,):
                    size = part.ByteSize()
                    queue.count(size)
                    encoded.append((queue, part, size))
        self._call(self._put, encoded)

    def has_capacity(self, peer: int) -> bool:
        """Whether the queue to this peer accepts another message."""
        queue = self._queues.get(peer)
        return queue is not None and queue.has_capacity

    def set_voters(self, addresses: dict[int, str]) -> None:
        """Keep streams to these nodes from now on, and to no others."""
        self._call(self._dial_only, addresses)

    def _call(self, function: Callable[..., None], *arguments: Any) -> None:
        try:
            self._loop.call_soon_threadsafe(function, *arguments)
        except RuntimeError:
            log.debug("the event loop has ended, so consensus messages are dropped")

    # --- the event loop ---------------------------------------------------------------------------------------------

    @staticmethod
    def _put(batch: list[tuple[PeerSendQueue, raft_pb2.RaftMessage, int]]) -> None:
        for queue, record, size in batch:
            queue.put(record, size)

    def look_for(self, nodes: Mapping[int, str]) -> None:
        """Connect to those of these nodes that have no stream to this one, for as long as they are named."""
        lost = {peer: at for peer, at in nodes.items() if peer in self._lost or not self.is_connected(peer)}
        if lost != self._lost:
            self._lost = lost
            self._dial_only(self._voters)

    def _dial_only(self, voters: dict[int, str]) -> None:
        """Keep outbound streams to the other voters and the lost nodes, and close all others."""
        if self._stopped:
            return
        self._voters = voters
        wanted = {peer: self._overrides.get(peer, address) for peer, address in (self._lost | voters).items()}
        for peer, link in list(self._links.items()):
            if wanted.get(peer) != link.address:
                del self._links[peer]
                task = self._loop.create_task(link.close())
                self._closing.add(task)
                task.add_done_callback(self._closing.discard)
                if peer in self._inbound and peer not in wanted:
                    self.opened(peer, self._inbound[peer].queue)
        for peer, address in wanted.items():
            if peer not in self._links:
                self._links[peer] = OutboundPeerStream(self, peer, address)

    def addresses(self, peer: int, remembered: str) -> Sequence[str]:
        """Return where a peer may be, without repetitions, the best address first."""
        newer = () if peer in self._overrides else self.newer_addresses(peer)
        return list(dict.fromkeys((*newer, remembered)))

    def channel(self, address: str) -> grpc.aio.Channel:
        """Open a channel to a peer's listener, with the credentials of this moment."""
        return self.open_channel(address, None if self._credentials is None else self._credentials())

    def callee(self, peer: int) -> Callee:
        """Return how a call names a peer."""
        return Callee(self.identity.cluster_id, self.cluster_uuid(), peer)

    def hello(self, peer: int) -> raft_pb2.RaftHello:
        """Return this node's greeting."""
        cluster, node, journal = self.identity
        return raft_pb2.RaftHello(
            protocol=PROTOCOL,
            cluster_id=cluster,
            cluster_uuid=self.cluster_uuid(),
            from_node=node,
            to_node=peer,
            journal_id=journal,
            journal_ids=shown_journals(self.journal_ids()),
            start_id=self.start_id,
            address=self.address,
            takes_parts=True,
        )

    @contextlib.contextmanager
    def admitted(self, greeting: PeerHandshake, peer: int | None, origin: str = "") -> Iterator[None]:
        """Check a greeting, and hold its node id while the stream lasts. Raises HandshakeError, NodeIdTakenError."""
        self.check_greeting(greeting, peer)
        claim = greeting.claim = self.claims.acquire(greeting.hello, origin)
        try:
            yield
        finally:
            self.claims.release(greeting.hello.from_node, claim)

    def check_greeting(self, greeting: PeerHandshake, peer: int | None) -> None:
        """Raise HandshakeError unless the other side is the expected node, of this cluster, and wants to reach this
        node."""
        hello, (cluster, node, _) = greeting.hello, self.identity
        if hello.protocol != PROTOCOL:
            text = f"the peer uses consensus protocol {hello.protocol}, but this node uses {PROTOCOL}"
            raise HandshakeError(f"{text}: run the same version of Penstock on both")
        if hello.cluster_id != cluster:
            raise HandshakeError(f"the peer belongs to cluster {hello.cluster_id!r}, but this node to {cluster!r}")
        if hello.to_node != node:
            raise HandshakeError(f"the peer wants to reach node {hello.to_node}, but this is node {node}")
        # `peer` is None for an inbound stream, which any other node may open.
        if hello.from_node in (0, node) or hello.from_node != (peer or hello.from_node):
            raise HandshakeError(f"the peer is node {hello.from_node}, which is not expected here")
        self._check_cluster(greeting)

    def _check_cluster(self, greeting: PeerHandshake) -> None:
        """Raise HandshakeError if the peer may belong to another cluster of the same name, as far as this node knows.

        If the cluster was founded without a UUID and only one of the two nodes knows it yet, they must know a journal
        id in common, unless the other node has an empty disk.
        """
        hello, own_uuid, cluster_id = greeting.hello, self.cluster_uuid(), self.identity.cluster_id
        if not may_be_same(hello.cluster_uuid, own_uuid):
            raise HandshakeError(f"the peer belongs to another cluster with the name {cluster_id!r}")
        must_prove_membership = is_late(own_uuid) or (greeting.own_uuid == UPGRADED and is_late(hello.cluster_uuid))
        if greeting.is_member or not must_prove_membership:
            return
        if hello.cluster_uuid == own_uuid or not self.journal_ids().isdisjoint((hello.journal_id, *hello.journal_ids)):
            greeting.is_member = True
        elif hello.cluster_uuid != UNKNOWN:
            raise HandshakeError(
                f"the peer knows no node that this one knows: it is of another cluster named {cluster_id!r}"
            )
        elif greeting.own_uuid != own_uuid:
            raise HandshakeError("the cluster has got its UUID, so the peer must greet again")

    def _check_right_to_lead(self, greeting: PeerHandshake, batch: Batch) -> None:
        """Raise HandshakeError if the peer is a leader or candidate without the UUID in its log.

        That entry is committed, so every later leader has it (Raft's election restriction). A log without it is
        outdated, or another cluster of the same name has written it.
        """
        own_uuid = self.cluster_uuid()
        if not is_late(own_uuid) or own_uuid in (greeting.hello.cluster_uuid, batch.logged_uuid):
            return
        if any(record.WhichOneof("kind") in _OF_LEADERS_AND_CANDIDATES for record in batch.messages):
            raise HandshakeError("the peer wants to lead, but its log lacks the cluster's UUID")

    def batch_fields(self, greeting: PeerHandshake) -> dict[str, Any]:
        """Return what to send beside the messages: a UUID that is new since the greeting, a challenge, and an echo."""
        logged_uuid, question = self.logged_uuid(), greeting.claim and greeting.claim.question
        uuid_to_send = logged_uuid if logged_uuid != greeting.own_uuid and is_late(logged_uuid) else UNKNOWN
        return {"logged_uuid": uuid_to_send, "question": question, "answer": greeting.question}

    def opened(self, peer: int, queue: PeerSendQueue) -> None:
        """Send messages to the peer through this queue from now on."""
        if peer in self._queues:
            self._inbox.deliver([PeerDisconnected(peer)])
        self._queues[peer] = queue
        self._inbox.deliver([PeerConnected(peer)])

    def closed(self, peer: int, queue: PeerSendQueue) -> None:
        """The stream with this queue has ended."""
        if self._queues.get(peer) is queue:
            del self._queues[peer]
            self._inbox.deliver([PeerDisconnected(peer)])
        if not self.is_connected(peer):
            self.on_gone(peer)

    async def answer(self, peer: int) -> None:
        """Send to a peer over the stream that it opened, if there is one, until that ends."""
        inbound = self._inbound.get(peer)
        if inbound is not None and peer not in self._queues:
            self.opened(peer, inbound.queue)
            await inbound.ended.wait()

    def is_connected(self, peer: int) -> bool:
        """Whether there is a stream with the peer, whoever opened it."""
        return peer in self._queues or peer in self._inbound

    def connected_channel(self, peer: int) -> grpc.aio.Channel | None:
        """Return the channel of this node's stream to the peer, if that is open."""
        return self._links[peer].channel if peer in self._links else None

    async def take(self, peer: int, greeting: PeerHandshake, batch: Batch) -> None:
        """Pass a peer's messages to the machine. Returns when there is capacity for more.

        Raises HandshakeError if, by what this node knows now, the peer's identity does not entitle it to send them.
        """
        self._check_cluster(greeting)
        self._check_right_to_lead(greeting, batch)
        if greeting.claim is None or not self.claims.holds(peer, greeting.claim):
            raise HandshakeError(f"another process is registered as node {peer}")
        greeting.question, greeting.claim.answered = batch.question, max(greeting.claim.answered, batch.answer)
        if records := list(greeting.assembler.assemble(batch.messages)):
            self._inbox.deliver([ReceivedRaftMessage(peer, messages.decode(record)) for record in records])
            await self._inbox.may_read.wait()

    async def serve(self, context: Any) -> None:
        """Serve a stream that a peer opened."""
        own_uuid = self.cluster_uuid()
        async with asyncio.timeout(HANDSHAKE_S):
            first = await context.read()
        if first is grpc.aio.EOF:
            return
        greeting = PeerHandshake(first.hello, own_uuid)
        with contextlib.ExitStack() as stream:
            try:
                stream.enter_context(self.admitted(greeting, None, unquote(context.peer()).partition(":")[2]))
            except (HandshakeError, NodeIdTakenError) as error:
                is_taken = isinstance(error, NodeIdTakenError)  # usually by a former process, and only for a moment
                if str(error) != self._refused:  # a peer that looks for another node here keeps retrying
                    log.log(logging.INFO if is_taken else logging.WARNING, "refused a consensus stream: %s", error)
                    self._refused = str(error)
                code = _TWIN if isinstance(error, TwinError) else grpc.StatusCode.FAILED_PRECONDITION
                await context.abort(code, str(error))
            queue = PeerSendQueue(takes_parts=first.hello.takes_parts)
            await self._serve_admitted(InboundPeerStream(first.hello.from_node, greeting, queue), context)

    async def _serve_admitted(self, inbound: InboundPeerStream, context: Any) -> None:
        previous_stream = self._inbound.get(inbound.peer)
        self._inbound[inbound.peer] = inbound
        try:
            if previous_stream is not None:
                await previous_stream.end()
            await context.write(raft_pb2.ExchangeResponse(hello=self.hello(inbound.peer)))
            if inbound.peer in self._links:
                self._links[inbound.peer].redial()
            else:
                self.opened(inbound.peer, inbound.queue)
            await self._serve_messages(inbound, context)
        finally:
            if self._inbound.get(inbound.peer) is inbound:
                del self._inbound[inbound.peer]
            self.closed(inbound.peer, inbound.queue)
            inbound.ended.set()

    async def _serve_messages(self, inbound: InboundPeerStream, context: Any) -> None:
        async def write(batch: list[raft_pb2.RaftMessage]) -> None:
            await context.write(raft_pb2.ExchangeResponse(messages=batch, **self.batch_fields(inbound.greeting)))

        async def read() -> None:
            while True:
                silence.begin()
                request = await context.read()
                silence.end()
                if request is grpc.aio.EOF or self._inbound.get(inbound.peer) is not inbound:
                    return
                await self.take(inbound.peer, inbound.greeting, request)

        silence = StreamIdleTimer()
        await _first_of(inbound.queue.run(write, KEEPALIVE_S), read(), silence.watch(), inbound.ending.wait())

    async def stop(self) -> None:
        """End all streams."""
        self._stopped = True
        links, self._links = list(self._links.values()), {}
        for link in links:
            await link.close()
        for inbound in list(self._inbound.values()):
            await inbound.end()
        if self._closing:
            await asyncio.wait(list(self._closing))


async def _first_of(*coroutines: Any) -> None:
    """Run all coroutines until the first one ends. Cancel the others, and raise the first one's error."""
    tasks = [asyncio.ensure_future(coroutine) for coroutine in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    for task in done:
        if not task.cancelled():  # when the peer cancels the stream, gRPC raises CancelledError in the reader
            task.result()


class RaftServicer(raft_pb2_grpc.RaftServiceServicer):
    """RaftService on the peer listener. Refuses calls until the node's transport is running."""

    def __init__(self) -> None:
        self.transport: RaftTransport | None = None

    async def Exchange(  # type: ignore[override]  # noqa: N802  # gRPC's name; the stub knows only async generators
        self, _: Any, context: Any
    ) -> None:
        """Serve a stream that a peer opened."""
        if self.transport is None:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "consensus is not running on this node")
            return
        try:
            await self.transport.serve(context)
        except (TimeoutError, HandshakeError, messages.MalformedMessageError, grpc.aio.AioRpcError) as error:
            await context.abort(grpc.StatusCode.ABORTED, str(error) or "no message was received for too long")
