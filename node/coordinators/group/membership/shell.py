"""Manages the members of all consumer groups of one __offsets partition, in one leader epoch. Loop thread only.

Each group has a state machine without I/O (`core`). This module does the I/O: it owns the members' gRPC Join streams
and the session timers, and sends the groups' changes to the controller (see GroupChangeSender).
"""

import asyncio
import logging
import weakref
from collections.abc import AsyncIterator, Callable, Mapping, Sequence

from penstock.internal.v1 import metadata_pb2
from penstock.node.coordinators.group.membership.core import ConsumerGroupCore, CoordinatorEpoch
from penstock.node.coordinators.group.membership.dependencies import (
    ClosedOffsetStore,
    CommittedOffsetStore,
    MembershipDependencies,
)
from penstock.node.coordinators.group.membership.due_times import GroupDeadlineHeap
from penstock.node.coordinators.group.membership.eviction_wait import EvictionWait
from penstock.node.coordinators.group.membership.join_request import (
    GroupLimits,
    MembershipRequest,
    check_group_id,
    invalid,
    parse_join_start,
)
from penstock.node.coordinators.group.membership.outputs import Outputs, encoded_assignment
from penstock.node.coordinators.group.membership.streams import (
    GroupMemberStream,
    JoinStreamReader,
    JoinStreamWriter,
    MemberStreamRegistry,
    Send,
)
from penstock.node.coordinators.group.membership.subscription import SubscribableTopics
from penstock.node.process.clock import wait_with_timeout
from penstock.node.process.log_output import RateLimitedLogger
from penstock.node.process.scheduling import take_turn
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition, MetadataImage
from penstock.raft.metadata.queues import name_of_queue
from penstock.v1 import group_service_pb2 as pb

_log = logging.getLogger(__name__)
CHANGES_PER_REQUEST = 500
BYTES_PER_REQUEST = 1024 * 1024
"""Once a request has this size, further changes wait for the next one."""
TICK_MS = 500
"""Longest time between two timer checks."""
TICKED_GROUPS = 50
"""The number of groups whose timers are checked at a time. After a takeover, all are due at once."""
TURN_ASSIGNMENTS = 64
"""How many members of large groups are sent their assignments in one iteration of the event loop.

Each new generation is sent to all members. A member that had to wait gets only the latest assignment.
"""
PAUSE_MS = 500
"""If the event loop was blocked for longer than this, all sessions are extended."""
CALL_TIMEOUT_S = 10.0
"""How long a call waits for a group to be created or deleted."""
TOPIC_WAIT_S = 1.0
"""How long to wait for an unknown topic that a member names: this node's metadata may be slightly behind."""


Result = metadata_pb2.ChangeResult
type _Proposals = list[tuple[ConsumerGroupCore, metadata_pb2.GroupChange]]


class GroupChangeSender:
    """The sender of the groups' changes to the controller, one request at a time.

    Changes that arrive while a request is in flight are sent together in the next one. `perform` executes the outputs
    of a core after an answer.
    """

    def __init__(
        self,
        dependencies: MembershipDependencies,
        cores: Mapping[str, ConsumerGroupCore],
        perform: Callable[[ConsumerGroupCore, Outputs], None],
    ) -> None:
        self._dependencies = dependencies
        self._cores = cores
        self._perform = perform
        self._scheduled: dict[str, None] = {}  # an ordered set of the groups to ask for a change
        self._due = asyncio.Event()
        self._at_limit: dict[str, str] = {}
        """The groups whose last change was refused because of a limit, each with the message that was logged."""
        self._not_created = RateLimitedLogger(_log)
        self._eviction_wait = EvictionWait()

    def close(self) -> None:
        """Let go of the groups' manager. The task of `run` is cancelled already."""
        self._perform = lambda _core, _outputs: None

    def _log_refusal(self, change: metadata_pb2.GroupChange, result: Result) -> None:
        """Log a refusal. A group at a limit stays unchanged and retries, so its refusal is logged only once."""
        group_id = change.group_id
        if result.refusal != metadata_pb2.REFUSAL_LIMIT:
            self._at_limit.pop(group_id, None)
            if result.refusal:
                _log.info("the controller refused a change of group %r: %s", group_id, result.detail)
        elif not change.group_epoch:  # nothing is kept of a group that does not exist: there may be any number
            self._not_created.say(f"group {group_id!r} cannot be created: {result.detail}")
        elif self._at_limit.get(group_id) != result.detail:
            self._at_limit[group_id] = result.detail
            _log.warning("group %r cannot be rebalanced and stays as it is: %s", group_id, result.detail)

    def _waits_for_eviction(self, change: metadata_pb2.GroupChange, result: Result) -> bool:
        node = self._dependencies
        is_new = not change.group_epoch
        waits = is_new and self._eviction_wait.goes_on(
            change.group_id, result, node.image(), node.now_ms(), node.wall_ms()
        )
        if waits:
            node.want_eviction(change.group_id, change.is_exempt_from_quota)
        return waits

    def schedule(self, group_id: str) -> None:
        """Ask this group's core for a change soon."""
        self._scheduled[group_id] = None
        self._due.set()

    async def run(self) -> None:
        """Send changes until cancelled."""
        while True:
            await self._due.wait()
            self._due.clear()
            proposals = await self._gather()
            if proposals:
                await self._propose(proposals)

    async def _gather(self) -> _Proposals:
        """Ask the scheduled groups for their changes, in turn.

        A group without a change is scheduled again when its core becomes due or something happens to it.
        """
        proposals: _Proposals = []
        size = 0
        while self._scheduled and len(proposals) < CHANGES_PER_REQUEST and size < BYTES_PER_REQUEST:
            group_id = next(iter(self._scheduled))
            if (core := self._cores.get(group_id)) is not None:
                # Lets other tasks run between costly decisions.
                await self._dependencies.pace.admit(core.decision_items)
            del self._scheduled[group_id]
            core = self._cores.get(group_id)
            change = None if core is None else core.decide(self._dependencies.now_ms(), self._dependencies.wall_ms())
            if core is not None and change is not None:
                proposals.append((core, change))
                size += change.ByteSize()
        if self._scheduled:
            self._due.set()
        return proposals

    async def _propose(self, proposals: _Proposals) -> None:
        results: Sequence[Result | None] = [None] * len(proposals)
        definite_error: PenstockError | None = None
        try:
            results = await self._dependencies.propose([change for _, change in proposals])
        except PenstockError as error:
            _log.info("sending the changes of %s failed: %s", _groups(proposals), error.message)
            definite_error = error if error.outcome is Outcome.DEFINITE else None
        except TimeoutError:
            _log.info("the changes of %s were not confirmed in time; they are retried", _groups(proposals))
        except Exception:  # noqa: BLE001  the loop must go on, or no group could change any more
            _log.exception("sending the changes of %s failed; they are retried", _groups(proposals))
        for (core, change), answer in zip(proposals, results, strict=True):
            result = None if answer is None or self._waits_for_eviction(change, answer) else answer  # None is retried
            if result is not None:
                self._log_refusal(change, result)
            outputs = core.on_answer(result, self._dependencies.now_ms())
            self._perform(core, outputs if definite_error is None else [*outputs, *core.on_refused(definite_error)])


def _groups(proposals: _Proposals) -> str:
    first = f"group {proposals[0][1].group_id!r}"
    return first if len(proposals) == 1 else f"{first} and {len(proposals) - 1} more"


class GroupMembershipManager:
    """The shell around the cores of one coordinator's groups.

    Created once the partition's leadership has begun and its committed offsets are loaded.
    """

    def __init__(
        self, dependencies: MembershipDependencies, offsets: CommittedOffsetStore, limits: GroupLimits
    ) -> None:
        self._dependencies = dependencies
        self._offsets = offsets
        self._limits = limits
        self._error: PenstockError | None = None
        self.streams = MemberStreamRegistry()
        """The members' streams. Those of Kafka's clients are opened and closed by the Kafka listener."""
        self._cores: dict[str, ConsumerGroupCore] = {}
        """The cores by group id. Each group with members has one; other groups get one on their next event."""
        self._due = GroupDeadlineHeap()  # when each group's next timer is due
        self._wake = asyncio.Event()
        self._assignment_turns = asyncio.Semaphore(TURN_ASSIGNMENTS)
        self._ticked_ms = dependencies.now_ms()
        self._not_serving_ms = 0
        """How long this node has not served, and so has refused heartbeats. No session expires meanwhile."""
        self._waiting: dict[asyncio.Event, None] = {}
        """One event for each call that waits for a change."""
        self._change_sender = GroupChangeSender(dependencies, self._cores, self.perform)
        self.client_assigned_members: Callable[[str], int] = lambda _: 0
        """Returns how many members of a group use client-side assignment. The coordinator sets it."""
        self._start(dependencies.image())
        self._tasks = [asyncio.create_task(self._run_timers()), asyncio.create_task(self._change_sender.run())]
        for task in self._tasks:
            task.add_done_callback(self._ended)
        self.on_fault: Callable[[BaseException], None] = lambda _: None
        """Called when timers or changes have stopped because of an unexpected error. The coordinator sets it."""

    def _ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (fault := task.exception()) is not None:
            self.on_fault(fault)

    def _start(self, image: MetadataImage) -> None:
        self._catalog = self._dependencies.catalog_cache.of(image.topics)
        for group in image.groups_of(self._dependencies.partition):
            if group.members:
                self._add_core(group)

    def _is_coordinated_here(self, group_id: str, image: MetadataImage) -> bool:
        partition = image.offsets_partition(group_id)
        return partition is not None and partition.partition == self._dependencies.partition

    def _new_core(self, group: ConsumerGroupMetadata) -> ConsumerGroupCore:
        coordinator = CoordinatorEpoch(self._dependencies.node_id, self._dependencies.leader_epoch)
        manager = weakref.proxy(self)  # it owns the core
        return ConsumerGroupCore(
            group,
            coordinator,
            self._limits,
            self._catalog,
            self._dependencies.now_ms(),
            lambda: manager.client_assigned_members(group.group_id),
        )

    def _add_core(self, group: ConsumerGroupMetadata) -> ConsumerGroupCore:
        core = self._cores[group.group_id] = self._new_core(group)
        self._schedule(core)
        return core

    def close(self, error: PenstockError) -> None:
        """End all streams and waiting calls with this error."""
        if self._error is not None:
            return
        self._error = error
        for task in self._tasks:
            task.cancel()
        self.streams.end_all(error)
        self._notify_waiters()
        # Without cycles of references, the groups and their coordinator are freed at once.
        self._tasks, self._offsets, self.on_fault = [], ClosedOffsetStore(error), lambda _: None
        self._change_sender.close()

    # ---- streams

    async def join(self, requests: AsyncIterator[pb.JoinRequest], send: Send, host: str = "") -> None:
        """Serve a member's stream from its JoinStart to its end. Raises the PenstockError that ends it.

        `send` takes serialized JoinResponses. `host` is the member's address, for display.
        """
        first = await anext(requests, None)
        if first is None:
            return
        if first.WhichOneof("request") != "start":
            raise invalid("the first request of a Join stream must be start")
        request = parse_join_start(first.start, host, self._limits)
        stream = self.streams.open(lambda number: JoinStreamWriter(number, first.start.group_id, request.member))
        try:
            await self._join(stream, request)
            await self._serve(stream, requests, send)
        finally:
            self.close_stream(stream)

    async def _join(self, stream: GroupMemberStream, request: MembershipRequest) -> None:
        def join(core: ConsumerGroupCore, now_ms: int) -> Outputs:
            return core.on_join(request, stream.number, now_ms)

        session_ms = request.member.session_timeout_ms
        await self.retry_while_topic_missing(lambda: self.act(stream.group_id, join), session_ms)

    def act(self, group_id: str, action: Callable[[ConsumerGroupCore, int], Outputs]) -> None:
        """Let a member act on its group, which may be a new one. `action` gets the group's core and the time."""
        self._check_name(group_id)
        core = self._core(group_id)
        self.perform(core, action(core, self._dependencies.now_ms()))

    async def _serve(self, stream: JoinStreamWriter, requests: AsyncIterator[pb.JoinRequest], send: Send) -> None:
        """Read and write until either side ends. If the member has left or was removed, send what is queued first."""
        reading = JoinStreamReader(self, stream, self._offsets)
        writer = asyncio.create_task(stream.write(send, lambda: self._assignment(stream)))
        reader = asyncio.create_task(reading.run(requests))
        try:
            await asyncio.wait((reader, writer), return_when=asyncio.FIRST_COMPLETED)
            if reader.done():
                reader.result()
                if not (stream.has_left or stream.is_ended or writer.done()):
                    return
            await writer
        finally:
            for task in (reader, writer):
                task.cancel()
            await asyncio.gather(reader, writer, return_exceptions=True)

    def close_stream(self, stream: GroupMemberStream) -> None:
        """The stream has ended. The member stays until its session is over."""
        self.streams.close(stream)
        core = self._cores.get(stream.group_id)
        if core is not None:
            core.on_stream_end(stream.member_id, stream.number)
            self._drop_idle(core)

    async def _assignment(self, stream: JoinStreamWriter) -> bytes | None:
        core = self._cores.get(stream.group_id)
        if core is not None and len(core.sessions) > TURN_ASSIGNMENTS:
            await take_turn(self._assignment_turns)
            core = self._cores.get(stream.group_id) if self._error is None else None
        assigned = None if core is None else core.assignment(stream.member_id, self._dependencies.now_ms())
        if core is None or assigned is None:
            return None
        committed, in_flight = self._offsets.committed, core.is_in_flight
        return encoded_assignment(
            assigned, self._catalog.names, lambda p: committed(stream.group_id, p), lambda p: in_flight([p])
        )

    # ---- for JoinStreamReader and GroupChangeSender

    def serving_core(self, group_id: str) -> ConsumerGroupCore:
        """Return the core of a group. Raises NOT_SERVING if this node may have lost its leadership."""
        if not self._dependencies.serving():
            raise PenstockError(Reason.NOT_SERVING, "this coordinator has no contact with the controller; try again")
        return self._core_for_query(group_id)

    async def retry_while_topic_missing(self, act: Callable[[], None], session_timeout_ms: int) -> None:
        """Run `act`, and retry it for a moment if it raises UNKNOWN_TOPIC: the topic may be new.

        The member's heartbeats wait meanwhile, so this takes at most half of its session timeout.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + min(TOPIC_WAIT_S, session_timeout_ms / 2000)
        while True:
            try:
                act()
            except PenstockError as error:
                if error.reason is not Reason.UNKNOWN_TOPIC or loop.time() >= deadline:
                    raise
                await self.wait_for_change(deadline - loop.time())
            else:
                return

    @property
    def catalog(self) -> SubscribableTopics:
        """The topics that groups may read."""
        return self._catalog

    def now_ms(self) -> int:
        """Return the monotonic time."""
        return self._dependencies.now_ms()

    def perform(self, core: ConsumerGroupCore, outputs: Outputs) -> None:
        """Perform a core's outputs, then schedule its next check."""
        self.streams.tell(outputs)
        self._schedule(core)
        if core.failure is not None:
            self._notify_waiters()
        self._drop_idle(core)

    # ---- unary calls

    def heartbeat(self, request: pb.HeartbeatRequest) -> None:
        """Take a heartbeat that was sent outside a stream. Raises UNKNOWN_MEMBER, INSTANCE_FENCED, NOT_SERVING."""
        check_group_id(request.group_id)
        core = self.serving_core(request.group_id)
        core.on_heartbeat(request.member_id, request.polls, self._dependencies.now_ms())

    def check_commit(
        self, group_id: str, member_id: str, generation: int, partitions: Sequence[GroupPartition]
    ) -> list[PenstockError | None]:
        """Return for each partition why a commit is refused, or None (rule 20 of replication-rules.md)."""
        return self._core_for_query(group_id).check_commit(member_id, generation, partitions)

    def commit_began(self, group_id: str, partitions: Sequence[GroupPartition]) -> None:
        """A commit passed its check and is in flight: its partitions keep their owners (rule 31)."""
        self._core(group_id).commit_began(partitions)

    def commit_ended(self, group_id: str, partitions: Sequence[GroupPartition]) -> None:
        """The commit's outcome is known."""
        core = self._cores.get(group_id)
        if core is not None:
            core.commit_ended(partitions)
            if core.is_dirty:
                self._schedule(core)
            self._drop_idle(core)
            self._notify_waiters()

    def is_committing(self, group_id: str) -> bool:
        """Return whether a commit of the group is in flight."""
        core = self._cores.get(group_id)
        return core is not None and core.is_committing

    def removals(self, group_id: str) -> dict[str, str]:
        """Return the members of a group that are being removed, each with a cause such as "was silent for 10 s"."""
        core = self._cores.get(group_id)
        return {} if core is None else core.removals()

    def check_unused(self, group_id: str) -> None:
        """Raise GROUP_NOT_EMPTY if anybody is in the group, or is about to join it."""
        self._core_for_query(group_id).check_unused()

    async def ensure_group(self, group_id: str, *, is_copy: bool = False) -> None:
        """Create a group without members if it does not exist. Raises GROUP_FULL, OUTCOME_UNKNOWN."""
        core = self.create_group(group_id, is_copy=is_copy)
        await self._wait_until(core, lambda: core.exists)

    def create_group(self, group_id: str, *, is_copy: bool = False) -> ConsumerGroupCore:
        """Begin to create a group without members if it does not exist. No quota refuses a copy."""
        self._check_name(group_id)
        core = self._core(group_id)
        if not core.exists:
            core.ensure_exists(is_copy=is_copy)
            self._schedule(core)
        return core

    async def delete_group(self, group_id: str, *, validate_only: bool) -> int:
        """Delete a group without members. Return the metadata version that no longer has it.

        Raises UNKNOWN_GROUP, GROUP_NOT_EMPTY. Raises OUTCOME_UNKNOWN if the leadership ends or the call times out
        meanwhile.
        """
        core = self._core(group_id)
        try:
            core.delete(validate_only=validate_only)
        finally:
            self._drop_idle(core)
        if not validate_only:
            self._schedule(core)
            await self._wait_until(core, lambda: not core.is_deleting, may_be_done=True)
            if core.exists:
                text = f"group {group_id!r} was not deleted, because a member joined it"
                raise PenstockError(Reason.GROUP_NOT_EMPTY, text)
        return self._dependencies.image().version

    async def _wait_until(
        self, core: ConsumerGroupCore, condition: Callable[[], bool], *, may_be_done: bool = False
    ) -> None:
        """Wait until the condition holds.

        `may_be_done` means that a retry on the next coordinator could do harm, so the error is OUTCOME_UNKNOWN if this
        leadership ends.
        """
        deadline = asyncio.get_running_loop().time() + CALL_TIMEOUT_S
        while not condition():
            if self._error is not None:
                if not may_be_done:
                    raise self._error
                text = f"group {core.group_id!r} may or may not have been changed: {self._error.message}"
                raise PenstockError(Reason.OUTCOME_UNKNOWN, text)
            if core.failure is not None:
                raise core.failure
            left_s = deadline - asyncio.get_running_loop().time()
            if left_s <= 0:
                raise PenstockError(
                    Reason.OUTCOME_UNKNOWN, f"the change of group {core.group_id!r} was not confirmed in time"
                )
            await self.wait_for_change(left_s)

    # ---- the metadata

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """The metadata changed."""
        if self._error is not None:
            return
        self._apply_topics(new)
        self._apply_groups(old, new)
        self._notify_waiters()

    def _apply_groups(self, old: MetadataImage, new: MetadataImage) -> None:
        changed, deleted = self._dependencies.differences.of(old.groups, new.groups)
        for group_id in (*changed, *deleted):
            core, group = self._cores.get(group_id), new.groups.get(group_id)
            if core is not None:
                if group is not core.group and (group is not None or core.exists):
                    self._apply_group(core, group)
            elif group is not None and group.members and self._is_coordinated_here(group_id, new):
                self._add_core(group)  # created by a change of unknown outcome, after its caller had stopped waiting

    def _apply_topics(self, image: MetadataImage) -> None:
        catalog = self._dependencies.catalog_cache.of(image.topics)
        if catalog is not self._catalog:
            changed, self._catalog = catalog.changed_since(self._catalog), catalog
            for group_id, core in self._cores.items():
                core.on_catalog(catalog, changed)
                if core.is_dirty:
                    self._change_sender.schedule(group_id)

    def _apply_group(self, core: ConsumerGroupCore, group: ConsumerGroupMetadata | None) -> None:
        generation = core.group.generation
        self.perform(core, core.on_group(group, self._dependencies.now_ms()))
        if group is not None and group.generation > generation:
            self._offsets.on_rebalance(group)
        self._drop_idle(core)

    # ---- inside

    def _core(self, group_id: str) -> ConsumerGroupCore:
        """Return the core of a group, and keep it, even if the group does not exist yet."""
        if self._error is not None:
            raise self._error
        return self._cores.get(group_id) or self._add_core(self._group(group_id))

    def _check_name(self, group_id: str) -> None:
        """Refuse a new group that has the name of a queue."""
        if group_id in self._dependencies.image().queues and group_id not in self._cores:
            raise PenstockError(Reason.INVALID_GROUP_ID, name_of_queue(group_id))

    def _core_for_query(self, group_id: str) -> ConsumerGroupCore:
        """Return the core of a group for a read-only query. A core that did not exist is not kept."""
        if self._error is not None:
            raise self._error
        return self._cores.get(group_id) or self._new_core(self._group(group_id))

    def _group(self, group_id: str) -> ConsumerGroupMetadata:
        return self._dependencies.image().groups.get(group_id) or ConsumerGroupMetadata(group_id, group_epoch=0)

    def _drop_idle(self, core: ConsumerGroupCore) -> None:
        if core.is_idle and self._cores.get(core.group_id) is core:
            del self._cores[core.group_id]
            self._due.forget(core.group_id)

    async def wait_for_change(self, timeout_s: float) -> None:
        """Wait until the metadata changes, a commit ends, a group's change fails, or the timeout is over."""
        event = asyncio.Event()  # one for each waiter, since the timeout may leave it set
        self._waiting[event] = None
        try:
            await wait_with_timeout(event, timeout_s)
        finally:
            del self._waiting[event]

    def _notify_waiters(self) -> None:
        for event in self._waiting:
            event.set()

    def _schedule(self, core: ConsumerGroupCore) -> None:
        """Something happened to a group: ask it for a change, and update its due time."""
        if core.is_dirty:
            self._change_sender.schedule(core.group_id)
        now_ms = self._dependencies.now_ms()
        due_ms = core.due_ms(now_ms)
        self._due.put(core.group_id, due_ms)
        if due_ms is not None and due_ms < now_ms + TICK_MS:
            self._wake.set()

    def is_serving(self) -> bool:
        """Return whether this node takes heartbeats."""
        return self._dependencies.serving()

    async def _run_timers(self) -> None:
        while True:
            now_ms = self._dependencies.now_ms()
            if not self.is_serving():
                self._not_serving_ms += now_ms - self._ticked_ms
                self._ticked_ms = now_ms
                self._wake.clear()
                await wait_with_timeout(self._wake, TICK_MS / 1000)
                continue
            self._check_pause(now_ms)
            for group_id in self._due.take(now_ms, TICKED_GROUPS):
                core = self._cores.get(group_id)
                if core is not None:
                    self.perform(core, core.tick(now_ms))
                    self._due.put(group_id, core.due_ms(now_ms))  # includes timers that have become due since `now_ms`
            next_ms = self._due.next_ms()
            wait_ms = TICK_MS if next_ms is None else max(1, min(TICK_MS, next_ms - now_ms))
            self._wake.clear()
            await wait_with_timeout(self._wake, wait_ms / 1000)

    def _check_pause(self, now_ms: int) -> None:
        """Extend all sessions by the time in which this node took no heartbeats: it was blocked or did not serve."""
        pause_ms = now_ms - self._ticked_ms - TICK_MS
        self._ticked_ms, extension_ms, self._not_serving_ms = now_ms, self._not_serving_ms, 0
        if pause_ms > PAUSE_MS:
            extension_ms += pause_ms
            if self._cores:
                self._dependencies.pauses.tell(pause_ms)
        if extension_ms:
            for core in self._cores.values():
                core.on_pause(extension_ms)  # `_due` keeps the old, earlier time: an early check does no harm
