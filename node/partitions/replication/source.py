"""The leader's side of replication streams. Each follower node has one stream for all partitions that it follows here.

Changes that arrive while a message is being written are sent together in the next one, without a timer. For a follower
that has caught up, batches come from the tail cache and use hot credit. For one that is behind, they are read from the
store in another thread and use cold credit, so that they cannot delay other partitions (rule 29). Credit is the number
of bytes that the follower allows the leader to send; hot and cold credit are separate windows.

This module owns the streams and their slots, one for each partition. The replicas' state machines (`leader`,
`follower`) implement the protocol. A seed is the state at the log start, from which a follower starts its log anew.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import grpc

from penstock.internal.v1 import replication_pb2 as pb
from penstock.node.cluster.vitals.judgement import StreamLoad
from penstock.node.partitions.replication.events import (
    FollowerPosition,
    InvariantViolationError,
    ReplicaSessionKey,
    ReplicaSessionRefusal,
)
from penstock.node.partitions.replication.leader import LeaderCore
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.node.partitions.replication.tail import LogTailCache
from penstock.node.partitions.replication.wire import (
    REFUSALS,
    SEED_CREDIT,
    SERVICE,
    SLOTS_PER_STREAM,
    Appended,
    ReplicateRequestFields,
    ReplicateResponseFields,
    Reported,
    add_producers,
    position_of,
    read_request,
    seed_message,
    size_of,
    write_response,
)
from penstock.node.process.wakeup import Wakeup
from penstock.protocol.tuples import new
from penstock.storage import DamagedBlockError, Log, LogBatch, PartitionKey, SeedPortion, StorageError
from penstock.storage.compaction import begin_at
from penstock.storage.types import LOWEST_PRODUCER_ID

LOG = logging.getLogger("penstock.node.partitions.replication.source")
PORTION_PRODUCERS = 1_024
"""The number of a seed's producers that are read, encoded, decoded and stored at a time."""
MESSAGE_BYTES = 1024 * 1024
"""Once a message has this size, no further batch is added. Whatever comes next waits until it is sent."""
SMALL_BYTES = 64 * 1024
"""A partition with at most this much to send does not wait for credit, or a busy partition would hold it up."""
DEBT_SHARE = 8
"""Partitions with small backlogs may exceed the credit by one part in this many of the window."""
COLD_READ_BYTES = 1024 * 1024
"""Size of one read from the store."""
READ_PAUSE_MS = 1_000
"""Pause before a read of the store that failed is repeated."""
REPAIR_PAUSE_MS = 250
"""The pause before repeating a read that met a damaged block."""
PROGRESS_DELAY_MS = 20
"""How long a new high watermark waits for batches to travel with. Consumers at followers get records this much later. A
follower that becomes leader derives the high watermark from what its own followers hold.
"""
_PASSED, _STABLE = 3, 5  # their indexes in Reported
Context = Any  # grpc.aio.ServicerContext; its published types lack EOF and bytes


class ReassignmentThrottle:
    """A limit on how fast this node sends old records to all nodes that are being added to partitions.

    So a reassignment does not slow down producers. A replica that was there before and has fallen behind is not
    limited: its partition has one copy fewer until it has caught up. A `bytes_per_second` of 0 means no limit.
    """

    def __init__(self, bytes_per_second: int) -> None:
        self._configured = self._bytes_per_second = bytes_per_second
        self._free_ms = 0.0
        """When the bytes that were reserved so far are sent, at the limit."""
        self._changed = asyncio.Event()
        """Set, and replaced, when the limit changes."""

    def override(self, bytes_per_second: int | None) -> None:
        """Use this limit, or with None the configured one. After a change, waiting readers are scheduled again."""
        limit = self._configured if bytes_per_second is None else bytes_per_second
        if limit != self._bytes_per_second:
            self._bytes_per_second, self._free_ms = limit, 0.0
            self._changed.set()
            self._changed = asyncio.Event()

    async def take_turn(self, size: int, now_ms: Callable[[], int]) -> None:
        """Reserve bytes, and return when they may be read."""
        while (wait_ms := self.reserve(size, now_ms())) > 0:
            try:
                async with asyncio.timeout(wait_ms / 1000):
                    await self._changed.wait()
            except TimeoutError:
                return

    def reserve(self, size: int, now_ms: int) -> float:
        """Reserve bytes. Return how many ms to wait before they are read."""
        if not self._bytes_per_second:
            return 0.0
        begin = max(self._free_ms, float(now_ms))
        self._free_ms = begin + size * 1_000 / self._bytes_per_second
        return begin - now_ms

    def give_back(self, size: int) -> None:
        """Release reserved bytes that were not needed."""
        if self._bytes_per_second:
            self._free_ms -= size * 1_000 / self._bytes_per_second


class FollowerStreamWriter(Protocol):
    """The part of a FollowerStream through which seeds are sent."""

    @property
    def outbox(self) -> pb.ReplicateResponse:
        """What waits to be sent."""
        ...

    def wake(self) -> None:
        """There is something to send."""
        ...


class LogStartStateReader(Protocol):
    """The part of the node that reads seeds from the store."""

    async def read_seed(self, log: Log, first_id: int, limit: int) -> SeedPortion:
        """Read a portion of a seed without blocking the event loop."""
        ...


class LogStartStateSender:
    """The sender of a stream's seeds: the state at the log start, for followers that must start anew (rule 14).

    Seeds are read in a thread and take turns, portion by portion, as credit allows. Invariant: the order to start anew
    follows only portions that were all read in one leadership, for one log start. The state machines know nothing of
    portions: to them a seed is a single order that arrives late (rule 43).
    """

    def __init__(self, stream: FollowerStreamWriter, reader: LogStartStateReader, credit: int) -> None:
        """`credit` is from the follower's first message."""
        self._stream = stream
        self._reader = reader
        self._credit = asyncio.Semaphore(min(credit, SEED_CREDIT))

    def grant(self, credit: int) -> None:
        """Add credit for the portions that the follower has processed."""
        for _ in range(min(credit, 2 * SEED_CREDIT)):  # it may include portions of the follower's former stream
            self._credit.release()

    async def send(self, replica: ReplicaShell, leader: LeaderCore, log: Log, slot: int) -> None:
        """Put a seed into the outbox, unless it is outdated before it is complete. Raises StorageError.

        `leader`: the leadership that has ordered the seed. The caller must end the session, before it awaits anything.
        """
        order = pb.PartitionSeed()
        start: int | None = None
        next_id: int | None = LOWEST_PRODUCER_ID
        while next_id is not None:
            seed, next_id = await self._next_portion(log, next_id)
            if replica.leading().leader is not leader or start not in {None, seed.start_offset}:
                self._credit.release()
                return
            start = seed.start_offset
            if seed.producers:
                add_producers(self._stream.outbox.seed_portions.add(slot=slot), seed.producers)
                order.portions += 1
                self._stream.wake()
            else:
                self._credit.release()
        order.MergeFrom(seed_message(slot, seed._replace(producers=())))
        self._stream.outbox.seeds.append(order)

    async def _next_portion(self, log: Log, first_id: int) -> SeedPortion:
        """Take credit for a portion, and read it."""
        await self._credit.acquire()
        try:
            return await self._reader.read_seed(log, first_id, PORTION_PRODUCERS)
        except BaseException:
            self._credit.release()
            raise


class ReplicationServerDependencies(Protocol):
    """The part of the node that the streams to followers need."""

    node_id: int
    cluster_id: str

    def now_ms(self) -> int:
        """Return the monotonic time."""
        ...

    def replica(self, key: PartitionKey) -> ReplicaShell | None:
        """Return the replica of a partition."""
        ...

    def follower_disconnected(self, node_id: int) -> None:
        """A follower's stream ended. The follower may be dead."""
        ...

    def follower_connected(self, node_id: int) -> None:
        """A follower opened a stream, so it is alive."""
        ...

    async def read_for_follower(self, follower: int, log: Log, start: int, max_bytes: int) -> list[LogBatch]:
        """Read a log from the store, from `start` on, when it is the follower's turn."""
        ...

    async def read_seed(self, log: Log, first_id: int, limit: int) -> SeedPortion:
        """Read a portion of a seed without blocking the event loop."""
        ...


class FollowerSession:
    """The slot of one partition in the stream to a follower, for one session."""

    def __init__(self, stream: FollowerStream, replica: ReplicaShell, session: ReplicaSessionKey) -> None:
        self.follower = stream.node_id
        self.session = session
        self.replica = replica
        self.core = replica.leading()
        self.reading = False
        """Whether a read from the store is running. Its batches wait in `cold` until they are sent."""
        self.cold: list[LogBatch] = []
        self.reported: Reported | None = None
        """What was last sent to the follower."""
        self.seeding: asyncio.Task[None] | None = None
        """Sends a seed, and then ends the session."""
        self._stream = stream

    @property
    def serves_consumers(self) -> bool:
        """Whether the follower was told how far consumers may read."""
        return self.reported is not None and self.reported[_STABLE] is not None

    def wake(self) -> None:
        """Check whether there is something to send."""
        stream = self._stream
        stream.ready[self] = None
        if not stream.changed.is_set:
            stream.changed.set()

    def advanced(self) -> None:
        """Tell the follower that the high watermark or the log start has moved, at the latest after a short delay."""
        stream = self._stream
        stream.advanced[self] = None
        if stream.progress_timer is None:
            stream.start_progress_timer()

    def passed(self, offset: int) -> None:
        """Tell the follower the offset below which every replica has all records, unless it was sent already."""
        if self.reported is None or self.reported[_PASSED] != offset:
            self.advanced()

    def diverge(self, leader_epoch: int, end_offset: int) -> None:
        """Tell the follower where the logs diverge."""
        self._stream.outbox.divergences.add(slot=self.session.slot, leader_epoch=leader_epoch, end_offset=end_offset)
        self._stream.wake()

    def seed(self) -> None:
        """Send the state at the log start, so that the follower can start there. That ends the session."""
        leader, log = self.core.leader, self.replica.log
        if leader is not None and log is not None:
            self.seeding = asyncio.create_task(self._stream.send_seed(self, leader, log))

    def remind(self) -> None:
        """Send the log start to the follower again."""
        self.reported = None
        self.advanced()

    def refuse(self, reason: ReplicaSessionRefusal) -> None:
        """Send a refusal and close the slot. While a seed is being sent, SESSION_OVER is left to `send_seed`."""
        if self.seeding is not None and reason is ReplicaSessionRefusal.SESSION_OVER:
            return
        self._stream.close_slot(self.session.slot)
        self._stream.outbox.refusals.add(slot=self.session.slot, reason=REFUSALS[reason])
        self._stream.wake()


class FollowerStream:
    """The stream to one follower node: one Replicate call."""

    def __init__(self, dependencies: ReplicationServerDependencies, context: Context) -> None:
        self.node_id = -1
        self.node_epoch = 0
        self.stream_number = 0
        self._outbox: pb.ReplicateResponse | None = None
        self._dependencies = dependencies
        self._context = context
        self._slots: dict[int, FollowerSession] = {}
        self.ready: dict[FollowerSession, None] = {}
        """Slots that may have something to send, in the order of their turns."""
        self.advanced: dict[FollowerSession, None] = {}
        """Slots whose follower has not been told the newest high watermark or log start."""
        self.progress_timer: asyncio.TimerHandle | None = None
        self._progress_is_due = False
        self._credit = {False: 0, True: 0}
        """The bytes that may still be sent, keyed by "is cold": False is the hot credit, True the cold credit."""
        self._debt_bytes = 0
        """How far the hot credit may be exceeded."""
        self.changed = Wakeup()
        self._closing = asyncio.Event()
        self._reads: dict[asyncio.Task[None], None] = {}
        self._seeding: LogStartStateSender | None = None
        """The sender of seeds, which exists once the hello has arrived."""
        self._timed: list[tuple[FollowerSession, int, int]] = []
        """The batch whose acknowledgement is being timed, and the latest one since: slot, end, and when each left."""
        self._delivered_bytes = 0  # the credit that has come back since the last call of `take_load`

    # ---- lifecycle

    @property
    def order(self) -> tuple[int, int]:
        """Orders the streams of one follower by time."""
        return self.node_epoch, self.stream_number

    async def run(self) -> None:
        """Serve the call until the follower disconnects or `close` is called.

        The call ends when this returns. Cancelling the handler would not end it.
        """
        tasks = [asyncio.create_task(part) for part in (self._write(), self._read(), self._closing.wait())]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for part in done:
                self._note_end(part)
        finally:
            for task in (*tasks, *self._reads):
                task.cancel()
            if self.progress_timer is not None:
                self.progress_timer.cancel()
            for number in list(self._slots):
                self.close_slot(number)

    def close(self) -> None:
        """End the call. The follower may connect again."""
        self._closing.set()

    async def _read(self) -> None:
        while (request := await self._context.read()) is not grpc.aio.EOF:
            self._take(*request)

    def _note_end(self, part: asyncio.Task[Any]) -> None:
        error = None if part.cancelled() else part.exception()
        if error is not None:
            LOG.info("the stream to follower node %d broke: %s", self.node_id, error, exc_info=error)

    async def welcome(self) -> bool:
        """Read the hello and prepare the answer. Aborts the call if it is meant for another node or cluster.

        Return False if the follower disconnected at once.
        """
        request = await self._context.read()
        if request is grpc.aio.EOF:
            return False
        fields, full_message = request
        hello = pb.Hello() if full_message is None else full_message.hello
        if hello.cluster_id != self._dependencies.cluster_id or hello.leader_node_id != self._dependencies.node_id:
            text = (
                f"this is node {self._dependencies.node_id} of cluster {self._dependencies.cluster_id!r}, "
                f"but the caller wants node {hello.leader_node_id} of cluster {hello.cluster_id!r}"
            )
            await self._context.abort(grpc.StatusCode.FAILED_PRECONDITION, text)
        self.node_id, self.node_epoch, self.stream_number = hello.node_id, fields.node_epoch, hello.stream_number
        self._debt_bytes = fields.hot_credit_bytes // DEBT_SHARE
        self.outbox.welcome.cluster_id = self._dependencies.cluster_id
        self.outbox.welcome.node_id = self._dependencies.node_id
        self._take(fields, full_message)
        self._delivered_bytes = 0  # the first credit is the window
        self.changed.set()
        return True

    def take_load(self, now_ms: int) -> StreamLoad:
        """Return how long sent records have waited for the follower, and what it has processed since the last call."""
        delivered_bytes, self._delivered_bytes = self._delivered_bytes, 0
        while self._timed:
            slot, end_offset, sent_ms = self._timed[0]
            leader = slot.core.leader if slot.session.slot in self._slots else None
            if leader is not None and leader.is_in_flight(self.node_id, slot.session, end_offset):
                return StreamLoad(now_ms - sent_ms, delivered_bytes)
            del self._timed[0]
        return StreamLoad(0, delivered_bytes)

    @property
    def outbox(self) -> pb.ReplicateResponse:
        """Everything that waits to be sent, except appends and progress.

        Those are taken from the slots for each message.
        """
        if self._outbox is None:
            self._outbox = pb.ReplicateResponse()
        return self._outbox

    # ---- from the follower

    def _take(self, request: ReplicateRequestFields, full_message: pb.ReplicateRequest | None) -> None:
        if request.node_epoch != self.node_epoch:  # rule 7: a follower with a new node_epoch must open a new stream
            LOG.warning("ignoring a request of node %d: its node_epoch changed within a stream", self.node_id)
            return
        if full_message is not None:
            if self._seeding is None:
                self._seeding = LogStartStateSender(self, self._dependencies, full_message.seed_credit)
            else:
                self._seeding.grant(full_message.seed_credit)
            for number in full_message.closes:
                self.close_slot(number)
            for message in full_message.opens:  # before the fetches, which may be of the same sessions
                self._open(message)
        self._count(request.fetches)
        if request.hot_credit_bytes or request.cold_credit_bytes:
            self._credit[False] += request.hot_credit_bytes
            self._credit[True] += request.cold_credit_bytes
            self._delivered_bytes += request.hot_credit_bytes + request.cold_credit_bytes
            self.wake()

    def _count(self, fetches: list[tuple[int, FollowerPosition]]) -> None:
        slots, follower = self._slots, self.node_id
        for number, position in fetches:
            if (slot := slots.get(number)) is not None and (leader := slot.core.leader) is not None:
                try:
                    outputs = leader.on_fetch(follower, slot.session, position)
                except InvariantViolationError:
                    slot.replica.stop_broken()
                    continue
                if outputs or slot.replica.is_quiescent:
                    slot.replica.perform(outputs)

    def _open(self, message: pb.OpenPartition) -> None:
        replica = self._dependencies.replica(PartitionKey(message.topic_id, message.partition))
        if message.slot in self._slots or message.slot >= SLOTS_PER_STREAM:
            LOG.info("ending the stream to follower node %d: slot %d is taken or too high", self.node_id, message.slot)
            self.close()  # the follower connects again, and begins with the first slot
            return
        if replica is None or replica.core is None:
            self.outbox.refusals.add(slot=message.slot, reason=pb.REFUSAL_REASON_UNKNOWN_PARTITION)
            self.wake()
            return
        session = ReplicaSessionKey(self.node_epoch, self.stream_number, message.slot)
        slot = self._slots[message.slot] = FollowerSession(self, replica, session)
        replica.on_open(slot, position_of(message.position))

    def close_slot(self, number: int) -> None:
        """Close a slot because the follower left it, it was refused, or the stream ends."""
        slot = self._slots.pop(number, None)
        if slot is not None:
            slot.cold = []
            if slot.seeding is not None:
                slot.seeding.cancel()
            slot.replica.on_closed(slot)

    # ---- to the follower

    def wake(self) -> None:
        """There is something to send, or new credit."""
        self.changed.set()

    def start_progress_timer(self) -> None:
        """Send new high watermarks and log starts after PROGRESS_DELAY_MS, unless a message carries them earlier."""
        self.progress_timer = asyncio.get_running_loop().call_later(PROGRESS_DELAY_MS / 1000, self._on_progress_due)

    def _on_progress_due(self) -> None:
        self.progress_timer = None
        if self.advanced:
            self._progress_is_due = True
            self.changed.set()

    async def _write(self) -> None:
        while True:
            await self.changed.wait()
            message = self._message()
            if message:
                await self._context.write(message)

    def _message(self) -> bytes:
        """Build one message with everything that may be sent now. Return b"" if there is nothing."""
        appends = self._appends() if self.ready else []
        outbox, self._outbox = self._outbox, None
        is_due = self.advanced and (self._progress_is_due or appends or outbox is not None)
        message = write_response(new(ReplicateResponseFields, (appends, self._progress() if is_due else [])))
        return message if outbox is None else message + outbox.SerializeToString()

    def _appends(self) -> list[Appended]:
        """Take the next batches of the slots that are ready, as far as size limit and credit allow."""
        appends: list[Appended] = []
        waiting: dict[FollowerSession, None] = {}
        served: dict[FollowerSession, None] = {}
        slots, credit, follower, bytes_left = self._slots, self._credit, self.node_id, MESSAGE_BYTES
        for slot in self.ready:
            session, leader = slot.session, slot.core.leader
            if session.slot not in slots:
                continue
            if slot.reported is None:
                self.advanced[slot] = None
                self._progress_is_due = True
            start = None if leader is None else leader.next_push(follower, session)
            if leader is None or start is None or start >= (log_end := slot.core.log.epochs.log_end_offset):
                continue
            max_bytes, cold = bytes_left if bytes_left < credit[False] else credit[False], False
            batches = slot.replica.tail.read(start, log_end, max_bytes) if max_bytes > 0 else None
            if not batches and bytes_left > 0:
                batches, cold = self._other_batches(slot, start, log_end)
            if batches:
                size = size_of(batches)
                bytes_left -= size
                credit[cold] -= size
                appends.append((session.slot, cold, batches))
                start = batches[-1].last_offset + 1
                leader.on_pushed(follower, session, start)
                last_slot, last_end = slot, start
            if start < log_end and not slot.reading:
                (served if batches else waiting)[slot] = None
        if appends:
            self._timed[1:] = [(last_slot, last_end, self._dependencies.now_ms())]
        # Slots that got nothing go first, or one with much to send would take all credit for ever.
        self.ready = waiting | served
        if self.ready and bytes_left <= 0:
            self.changed.set()
        return appends

    def _progress(self) -> list[Reported]:
        """Return the high watermarks and log starts that the follower does not know yet."""
        self._progress_is_due = False
        advanced, self.advanced = self.advanced, {}
        progress, slots, follower = [], self._slots, self.node_id
        for slot in advanced:
            if (leader := slot.core.leader) is not None and slot.session.slot in slots:
                participant = slot.replica.owner.participant
                stable = participant.last_stable_offset if participant.is_used else None
                reported = leader.report(follower, slot.session, stable)
                if reported is not None and reported != slot.reported:
                    slot.reported = reported
                    progress.append(reported)
        return progress

    def _other_batches(self, slot: FollowerSession, start: int, end: int) -> tuple[Sequence[LogBatch], bool]:
        """Return what a slot may send without hot credit or from the store, and whether it uses cold credit."""
        tail = slot.replica.tail
        if start >= tail.start_offset:
            return self._small_backlog(tail, start, end), False
        if slot.cold and slot.cold[0].base_offset == start:
            batches, slot.cold = slot.cold, []
            return batches, True
        slot.cold = []
        if self._credit[True] > 0 and not slot.reading:
            slot.reading = True
            task = asyncio.create_task(self._read_cold(slot, start))
            self._reads[task] = None
            task.add_done_callback(self._reads.pop)
        return [], True

    def _small_backlog(self, tail: LogTailCache, start: int, end: int) -> list[LogBatch]:
        """Return all that a partition has to send, if that is small, although there is no credit."""
        if self._credit[False] <= -self._debt_bytes:
            return []
        batches = list(tail.read(start, end, SMALL_BYTES) or ())
        is_all = bool(batches) and batches[-1].last_offset + 1 >= end
        return batches if is_all and size_of(batches) <= SMALL_BYTES else []

    async def send_seed(self, slot: FollowerSession, leader: LeaderCore, log: Log) -> None:
        """Send a seed and end the session. Without a seed, the follower asks again."""
        try:
            if self._seeding is not None:
                with slot.replica.retention_pause.seeding():
                    await self._seeding.send(slot.replica, leader, log, slot.session.slot)
        except StorageError as error:
            LOG.warning("partition %s: cannot read the seed for node %d: %s", slot.replica.name, self.node_id, error)
            await asyncio.sleep(READ_PAUSE_MS / 1000)
        finally:
            slot.seeding = None
            if self._slots.get(slot.session.slot) is slot:
                slot.refuse(ReplicaSessionRefusal.SESSION_OVER)

    async def _read_cold(self, slot: FollowerSession, start: int) -> None:
        log = slot.replica.log
        try:
            if log is not None:
                size = min(COLD_READ_BYTES, self._credit[True])
                cold = await self._dependencies.read_for_follower(self.node_id, log, start, size)
                if cold and cold[0].base_offset < start:  # compaction has merged several batches into one
                    cold[0] = begin_at(cold[0], start)
                slot.cold = cold
        except DamagedBlockError:  # the repairer logs that
            await asyncio.sleep(REPAIR_PAUSE_MS / 1000)
        except (StorageError, ValueError) as error:
            LOG.warning(
                "partition %s: cannot read from offset %d for follower node %d: %s",
                slot.replica.name,
                start,
                self.node_id,
                error,
            )
            await asyncio.sleep(READ_PAUSE_MS / 1000)
        finally:
            slot.reading = False
        slot.wake()


class ReplicationServer:
    """All replication streams from followers to this node."""

    def __init__(self, dependencies: ReplicationServerDependencies) -> None:
        self._dependencies = dependencies
        self._streams: dict[int, FollowerStream] = {}

    async def replicate(self, request_iterator: object, context: Context) -> None:
        """Serve one Replicate call."""
        del request_iterator
        stream = FollowerStream(self._dependencies, context)
        try:
            if await stream.welcome() and self._is_newest(stream):
                old_stream = self._streams.get(stream.node_id)
                if old_stream is not None:
                    old_stream.close()
                self._streams[stream.node_id] = stream
                self._dependencies.follower_connected(stream.node_id)
                await stream.run()
        finally:
            if self._streams.get(stream.node_id) is stream:
                del self._streams[stream.node_id]
                self._dependencies.follower_disconnected(stream.node_id)

    def _is_newest(self, stream: FollowerStream) -> bool:
        """Whether no newer stream of this follower is known (rule 11)."""
        known = self._streams.get(stream.node_id)
        return known is None or known.order < stream.order

    def take_loads(self, now_ms: int) -> dict[int, StreamLoad]:
        """Return the load of the stream to each follower. It is called at each tick (rule 117)."""
        return {follower: stream.take_load(now_ms) for follower, stream in self._streams.items()}

    def handler(self) -> grpc.GenericRpcHandler:
        """Return the service for the peer listener. Its responses are already bytes."""
        method: Any = grpc.stream_stream_rpc_method_handler(self.replicate, read_request, None)
        return grpc.method_handlers_generic_handler(SERVICE, {"Replicate": method})

    def close(self) -> None:
        """End all streams."""
        for stream in self._streams.values():
            stream.close()
