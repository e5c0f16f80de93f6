"""The follower's side of replication streams. There is one stream to each node that leads a partition followed here.

A ReplicaFetcher, also called a *link*, runs one stream. In it, each partition has a *session* with a number, its
*slot*. After a break the link reconnects, with growing pauses and jitter, and gives each partition a new slot (rules 7,
11). It reports when the connection is refused. Changes that arrive while a message is being written are sent together
in the next one. Unlike in Kafka, the leader pushes batches, and a *fetch* only acknowledges how far the follower's log
is durable. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Container
from typing import Any, Protocol

import grpc

from penstock.internal.v1 import replication_pb2 as pb
from penstock.node.partitions.replication.events import FollowerPosition, InvariantViolationError, ReplicaSessionKey
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.node.partitions.replication.wire import (
    SEED_CREDIT,
    SERVICE,
    SLOTS_PER_STREAM,
    ReplicateRequestFields,
    ReplicateResponseFields,
    position_message,
    producers_of,
    read_response,
    seed_of,
    size_of,
    write_request,
)
from penstock.node.process.wakeup import Wakeup
from penstock.protocol.backoff import Backoff
from penstock.protocol.connecting import Outage, plain_reason
from penstock.protocol.stream_status import StreamEndStatus
from penstock.protocol.tuples import new
from penstock.storage import PartitionKey

LOG = logging.getLogger("penstock.node.partitions.replication.fetcher")
FIRST_PAUSE_MS = 20  # the pause before a stream is opened again doubles from this to LAST_PAUSE_MS
LAST_PAUSE_MS = 1_000
REOPEN_FIRST_MS = 10  # the same for one partition's session
REOPEN_LAST_MS = 1_000
KEEPALIVE_S = 2.0
"""The longest pause between two requests. After 3 s the leader would ping, and on a slow link its ping would time out
behind the batches that it has sent."""
Call = Any  # grpc.aio.StreamStreamCall; its published types lack EOF
CREDIT_STEP = 8
"""*Credit* is how many bytes the leader may send: hot credit for batches from its cache, and cold credit for those from
its store. Credit is returned in a message of its own once an eighth of the window has been used up."""


class ReplicaFetcherDependencies(Protocol):
    """The part of the node that the fetchers need."""

    node_id: int
    cluster_id: str
    node_epoch: int | None  # this node's current registration with the controller; None before the first
    credit_bytes: int  # the window: the credit of each kind with which a stream begins

    def dial(self, node_id: int) -> grpc.aio.Channel | None:
        """Open a new channel to a node's peer address. Return None if the address is not known yet."""
        ...

    def connection_refused(self, node_id: int) -> None:
        """A leader's address refused the connection, so its process has ended."""
        ...

    def fatal(self, error: BaseException) -> None:
        """An unexpected exception: the node must end."""
        ...


class ReplicaFetcher:
    """The stream to one leader node, and the partitions that are followed there."""

    def __init__(
        self,
        dependencies: ReplicaFetcherDependencies,
        leader: int,
        rng: random.Random,
        next_stream_number: Callable[[], int],
        outage: Outage | None = None,
    ) -> None:
        self.leader = leader
        self._dependencies = dependencies
        self._rng = rng
        self._next_stream_number = next_stream_number
        self._members: dict[PartitionKey, ReplicaShell] = {}  # the replicas that follow this leader
        self._slots: dict[int, tuple[ReplicaShell, ReplicaSessionKey]] = {}  # the open sessions, by slot number
        self._numbers: dict[ReplicaShell, set[int]] = {}
        """The slot numbers of each replica."""
        self._backoffs: dict[PartitionKey, Backoff] = {}  # each partition's pauses between sessions
        self._opened: dict[PartitionKey, float] = {}  # when its last session began
        self._timers: dict[PartitionKey, asyncio.TimerHandle] = {}  # the timers that end those pauses
        # The contents of the next message: sessions to close, to open and to acknowledge, by slot; credit to return.
        self._closes: list[int] = []
        self._opens: dict[int, tuple[PartitionKey, FollowerPosition]] = {}
        self._fetches: dict[int, FollowerPosition] = {}
        self._credit = {False: 0, True: 0}  # False: hot, True: cold
        self._seed_credit = 0
        self._node_epoch = 0
        self._stream_number = 0
        self._last_slot = 0
        self._connected = False
        self._changed = Wakeup()  # set when there is something to send
        self._outage = outage or Outage()  # keeps the same failure from being logged again and again
        self._wanted = asyncio.Event()  # set when a replica is added
        self._call: Call = None
        self._task: asyncio.Task[None] | None = None

    # ---- the partitions that are followed in this stream

    def add_replica(self, replica: ReplicaShell) -> None:
        """Follow a partition in this stream."""
        self._members[replica.key] = replica
        self._backoffs.pop(replica.key, None)
        self._wanted.set()
        if self._task is None:
            self._task = asyncio.create_task(self._run())
            self._task.add_done_callback(self._ended)
        elif self._connected:
            self._connect(replica)

    def _ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._dependencies.fatal(error)

    def leave(self, replica: ReplicaShell, session: ReplicaSessionKey, *, retry: bool, at_once: bool = False) -> None:
        """The session has ended. With `retry`, open a new one, after a pause unless `at_once`.

        The pause doubles from session to session. It is reset after a session that lasted longer than the pause.
        Arriving batches do not reset it: with a full store they cannot be written, and the session ends again.
        """
        if (slot_entry := self._slots.pop(session.slot, None)) is not None:
            self._numbers.get(slot_entry[0], set()).discard(session.slot)
            self._close_slot(session.slot)
        if not retry:
            self.drop(replica)
            return
        if at_once:
            self._reopen(replica)
            return
        loop = asyncio.get_running_loop()
        backoff = self._backoffs.setdefault(replica.key, Backoff(initial_ms=REOPEN_FIRST_MS, max_ms=REOPEN_LAST_MS))
        if (loop.time() - self._opened.get(replica.key, loop.time())) * 1000 > backoff.pause_ms:
            backoff.reset()
        self._cancel_timer(replica.key)
        self._timers[replica.key] = loop.call_later(backoff.next_s(), self._reopen, replica)

    def drop(self, replica: ReplicaShell) -> None:
        """Stop following a partition here, whether or not it has a session."""
        for number in sorted(self._numbers.pop(replica, ())):
            del self._slots[number]
            self._close_slot(number)
        self._drop(replica.key)

    def _close_slot(self, number: int) -> None:
        self._fetches.pop(number, None)
        if self._opens.pop(number, None) is None:  # an open that was never sent needs no close
            self._closes.append(number)
            self._changed.set()

    def _drop(self, key: PartitionKey) -> None:
        self._members.pop(key, None)
        self._backoffs.pop(key, None)
        self._opened.pop(key, None)
        self._cancel_timer(key)

    def _cancel_timer(self, key: PartitionKey) -> None:
        timer = self._timers.pop(key, None)
        if timer is not None:
            timer.cancel()

    def _reopen(self, replica: ReplicaShell) -> None:
        self._timers.pop(replica.key, None)
        if self._connected and self._members.get(replica.key) is replica:
            self._connect(replica)

    def _connect(self, replica: ReplicaShell) -> None:
        if self._last_slot + 1 >= SLOTS_PER_STREAM:
            self._call.cancel()  # all partitions are opened again in a new stream, which begins with the first slot
            return
        self._last_slot += 1
        session = ReplicaSessionKey(self._node_epoch, self._stream_number, self._last_slot)
        self._slots[self._last_slot] = (replica, session)
        self._numbers.setdefault(replica, set()).add(self._last_slot)
        self._opened[replica.key] = asyncio.get_running_loop().time()
        replica.connect(self, session)

    def release(self) -> list[ReplicaShell]:
        """Remove all partitions from this link and return them. The link no longer reports anything to them."""
        members = list(self._members.values())
        for key in list(self._timers):
            self._cancel_timer(key)
        self._members.clear()
        self._slots.clear()
        self._numbers.clear()
        return members

    async def close(self) -> None:
        """Close the stream for good."""
        self.release()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    # ---- messages to the leader (this class is the replica shell's FetchSender)

    def send_open(self, session: ReplicaSessionKey, key: PartitionKey, position: FollowerPosition) -> None:
        """Ask the leader to open a session for the partition."""
        self._opens[session.slot] = (key, position)
        self._changed.set()

    def send_fetch(self, session: ReplicaSessionKey, position: FollowerPosition) -> None:
        """Send a fetch. If the opening or an earlier fetch of the session has not been sent yet, this replaces it."""
        number = session.slot
        if number in self._opens:
            self._opens[number] = (self._opens[number][0], position)
        elif number in self._slots:
            self._fetches[number] = position
            if not self._changed.is_set:
                self._changed.set()

    def return_credit(self, size: int, *, cold: bool) -> None:
        """Return credit for received bytes that have been processed, so that the leader may send as many more."""
        self._credit[cold] += size
        if self._credit[cold] >= self._dependencies.credit_bytes // CREDIT_STEP:
            self._changed.set()

    def return_seed_credit(self) -> None:
        """Let the leader send another portion of a *seed*: the state from which a follower starts its log anew."""
        self._seed_credit += 1
        self._changed.set()

    # ---- the stream

    async def _run(self) -> None:
        backoff = Backoff(self._rng, FIRST_PAUSE_MS, LAST_PAUSE_MS)
        while True:
            if not self._members:
                self._wanted.clear()
                await self._wanted.wait()
            node_epoch = self._dependencies.node_epoch
            channel = self._dependencies.dial(self.leader) if node_epoch is not None else None
            if channel is not None and node_epoch is not None and await self._serve(channel, node_epoch):
                backoff.reset()
            await asyncio.sleep(backoff.next_s())

    async def _serve(self, channel: grpc.aio.Channel, node_epoch: int) -> bool:
        """Use one stream until it breaks. Return whether the leader had accepted it."""
        welcomed = False
        call: Call = channel.stream_stream(f"/{SERVICE}/Replicate", None, read_response)()
        self._call, status = call, StreamEndStatus(call)
        try:
            await self._hello(call, node_epoch)
            # Each response is read as a pair: the frequent fields as a tuple, and the parsed message if it has others.
            first_response: Any = await call.read()
            if first_response is grpc.aio.EOF or first_response[1] is None or not first_response[1].HasField("welcome"):
                return False
            welcomed = True
            if (lasted_s := self._outage.end(asyncio.get_running_loop().time())) is not None:
                LOG.info("the replication stream from node %d is open, after %.1f s without one", self.leader, lasted_s)
            await self._exchange(call, first_response)
        except grpc.aio.AioRpcError, asyncio.InvalidStateError:  # the latter: a write after the end of the call
            await self._note_break(call, status)
        except asyncio.CancelledError:  # also raised when the leader cancels the call
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
        finally:
            self._break()
            call.cancel()  # before 1.83, gRPC may leave a stream open when its channel closes
            await channel.close()
        return welcomed

    async def _hello(self, call: Call, node_epoch: int) -> None:
        self._node_epoch = node_epoch
        self._stream_number = self._next_stream_number()
        self._last_slot = 0
        self._closes, self._opens, self._fetches = [], {}, {}
        self._credit = {False: 0, True: 0}
        self._seed_credit = 0
        hello = pb.Hello(
            cluster_id=self._dependencies.cluster_id,
            node_id=self._dependencies.node_id,
            leader_node_id=self.leader,
            stream_number=self._stream_number,
        )
        window = self._dependencies.credit_bytes
        request = pb.ReplicateRequest(
            hello=hello,
            node_epoch=node_epoch,
            hot_credit_bytes=window,
            cold_credit_bytes=window,
            seed_credit=SEED_CREDIT,
        )
        await call.write(request.SerializeToString())

    async def _exchange(self, call: Call, first_response: tuple[ReplicateResponseFields, pb.ReplicateResponse]) -> None:
        self._connected = True
        for replica in list(self._members.values()):
            self._connect(replica)
        writer = asyncio.create_task(self._write(call))
        writer.add_done_callback(self._writer_ended)
        keepalive = asyncio.create_task(self._keep_alive())
        try:
            response: Any = first_response
            while response is not grpc.aio.EOF:
                self._take(*response)
                response = await call.read()
        finally:
            writer.cancel()
            keepalive.cancel()
            await asyncio.gather(writer, keepalive, return_exceptions=True)

    async def _keep_alive(self) -> None:
        while True:
            await asyncio.sleep(KEEPALIVE_S)
            self._changed.set()

    def _writer_ended(self, task: asyncio.Task[None]) -> None:
        """Report programming errors. A broken stream is handled by the reader."""
        error = None if task.cancelled() else task.exception()
        if error is not None and not isinstance(error, grpc.aio.AioRpcError | asyncio.InvalidStateError):
            self._dependencies.fatal(error)

    async def _write(self, call: Call) -> None:
        while True:
            await self._changed.wait()
            await call.write(self._message())

    def _message(self) -> bytes:
        closes, opens, fetches, credit = self._closes, self._opens, self._fetches, self._credit
        self._closes, self._opens, self._fetches, self._credit = [], {}, {}, {False: 0, True: 0}
        message = write_request(
            new(ReplicateRequestFields, (self._node_epoch, list(fetches.items()), credit[False], credit[True]))
        )
        if not closes and not opens and not self._seed_credit:
            return message
        rest = pb.ReplicateRequest(closes=closes, seed_credit=self._seed_credit)
        self._seed_credit = 0
        for number, ((topic_id, partition), position) in opens.items():
            rest.opens.add(slot=number, topic_id=topic_id, partition=partition, position=position_message(position))
        return message + rest.SerializeToString()  # protobuf merges concatenated messages

    def _break(self) -> None:
        self._connected = False
        self._slots.clear()
        self._numbers.clear()
        for replica in list(self._members.values()):
            replica.disconnect()

    async def _note_break(self, call: Call, status: StreamEndStatus) -> None:
        code, details = await call.code(), await call.details() or ""
        if (received := status.received) is not None:
            code, details = received.code(), received.details() or ""
        cause = plain_reason(details)
        if self._outage.is_news(cause, asyncio.get_running_loop().time()):
            LOG.info("no replication stream from node %d, trying again: %s", self.leader, cause)
        if code is grpc.StatusCode.UNAVAILABLE and "onnection refused" in details:  # with a capital C or without
            self._dependencies.connection_refused(self.leader)

    # ---- messages from the leader

    def _take(self, pushed: ReplicateResponseFields, full_message: pb.ReplicateResponse | None) -> None:
        slots = self._slots
        for slot, cold, batches in pushed.appends:
            if (slot_entry := slots.get(slot)) is not None:
                slot_entry[0].on_batches(self, slot_entry[1], batches, cold=cold)
            else:  # the replica has left the session
                self.return_credit(size_of(batches), cold=cold)
        # Every replica has the records below `passed_offset`. `announced_start` is the leader's next log start.
        for slot, high_watermark, log_start, passed_offset, announced_start, last_stable in pushed.progress:
            if (slot_entry := slots.get(slot)) is None:
                continue
            replica, session = slot_entry
            if replica.core is None or (follower := replica.core.follower) is None:
                continue
            try:
                if outputs := follower.on_progress(
                    session, high_watermark, log_start, passed_offset, announced_start, last_stable
                ):
                    replica.perform(outputs)
            except InvariantViolationError:
                replica.stop_broken()
            if replica.has_readers:
                replica.wake_readers()
        if full_message is not None:
            self._take_orders(full_message)

    def _take_orders(self, response: pb.ReplicateResponse) -> None:
        """Handle the rare parts of a response: truncate the log, start it anew from a seed, or end the session."""
        slots = self._slots
        for divergence in response.divergences:
            if (slot_entry := slots.get(divergence.slot)) is not None:
                slot_entry[0].on_divergence(slot_entry[1], divergence.leader_epoch, divergence.end_offset)
        for portion in response.seed_portions:
            if (slot_entry := slots.get(portion.slot)) is not None:
                slot_entry[0].on_seed_portion(self, slot_entry[1], producers_of(portion))
            else:
                self.return_seed_credit()
        for seed in response.seeds:
            if (slot_entry := slots.get(seed.slot)) is not None:
                slot_entry[0].on_seed(slot_entry[1], seed_of(seed), seed.portions)
        for refusal in response.refusals:
            if (slot_entry := slots.get(refusal.slot)) is not None:
                slot_entry[0].on_refused(slot_entry[1])


class ReplicaFetcherManager:
    """The streams to all leaders, by node id."""

    def __init__(self, dependencies: ReplicaFetcherDependencies, rng: random.Random) -> None:
        self._dependencies = dependencies
        self._rng = rng
        self._streams = 0
        self._links: dict[int, ReplicaFetcher] = {}
        self._outages: dict[int, Outage] = {}
        self._of: dict[PartitionKey, ReplicaFetcher] = {}  # the link in which each partition is followed
        self._closing: dict[asyncio.Task[None], None] = {}

    def follow(self, replica: ReplicaShell, leader: int) -> None:
        """Follow a partition at `leader`, and no longer at its former leader."""
        self.unfollow(replica)
        link = self._links.get(leader)
        if link is None:
            outage = self._outages.setdefault(leader, Outage())
            link = ReplicaFetcher(self._dependencies, leader, self._rng, self._next_stream_number, outage)
            self._links[leader] = link
        self._of[replica.key] = link
        link.add_replica(replica)

    def unfollow(self, replica: ReplicaShell) -> None:
        """Stop following a partition."""
        link = self._of.pop(replica.key, None)
        if link is not None:
            link.drop(replica)

    def leave(self, replica: ReplicaShell, session: ReplicaSessionKey, *, retry: bool, at_once: bool = False) -> None:
        """A session has ended. With `retry`, open a new one, after a pause unless `at_once`."""
        link = self._of.get(replica.key)
        if link is None:
            return
        link.leave(replica, session, retry=retry, at_once=at_once)
        if not retry:
            del self._of[replica.key]

    def _next_stream_number(self) -> int:
        self._streams += 1
        return self._streams

    def restart(self, leaders: Container[int] | None = None) -> None:
        """Close the streams to these nodes, or to all, and open them again."""
        links = [self._links.pop(leader) for leader in list(self._links) if leaders is None or leader in leaders]
        members = [(replica, link.leader) for link in links for replica in link.release()]
        for link in links:
            self._close(link)
        for replica, leader in members:
            self._of.pop(replica.key, None)
            replica.disconnect()
            self.follow(replica, leader)

    def _close(self, link: ReplicaFetcher) -> None:
        task = asyncio.create_task(link.close())
        self._closing[task] = None
        task.add_done_callback(self._closing.pop)

    async def close(self) -> None:
        """Close all streams."""
        await asyncio.gather(*(link.close() for link in self._links.values()), *self._closing)
