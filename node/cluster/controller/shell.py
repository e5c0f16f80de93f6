"""Runs the controller while this node is the Raft leader: drives ControllerCore, and answers the calls of all nodes.

Each term begins with a Raft barrier, so that all decisions are based on a metadata image with everything that was
committed before. It ends with the leadership. One loop submits the core's decisions. Calls submit their own commands at
the same time; compare-and-set prevents conflicts. A call is planned on the latest image. If another command was applied
first, the plan is made again, a limited number of times. Loop thread only.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping
from dataclasses import dataclass
from typing import Protocol

from penstock.internal.v1 import controller_pb2 as pb
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.controller import default_replicas, internal_replicas
from penstock.node.cluster.controller.core import ControllerCore, ControllerTimeouts
from penstock.node.cluster.controller.election import preferred_election, resignation
from penstock.node.cluster.controller.event_log import EventLogLine, event_lines
from penstock.node.cluster.controller.handover import follow_links
from penstock.node.cluster.controller.move_requests import outdated
from penstock.node.cluster.controller.new_groups import NewGroupCheck
from penstock.node.cluster.controller.placement import count_replicas
from penstock.node.cluster.controller.reassignments import reassignment
from penstock.node.cluster.controller.registrations import (
    StaleRegistrationError,
    check_retired,
    registration_command,
    retirement,
    voter_change,
)
from penstock.node.cluster.controller.restarts import RestartReservations
from penstock.node.cluster.controller.topics import (
    NewTopicRandomValues,
    TopicChangePlan,
    plan_add,
    plan_alter,
    plan_create,
    plan_delete,
    plan_internal,
)
from penstock.node.cluster.controller.voter_reconciler import RaftMembershipClient, VoterReconciler
from penstock.node.cluster.downtime_checks import NO_FAULTS, KnownFaults
from penstock.node.cluster.flapping_log import FlappingLog, NodeEvent
from penstock.node.cluster.links.table import LinkTable
from penstock.node.network.api_messages import topic_message
from penstock.node.process.clock import monotonic_ms, wait_with_timeout, wall_ms
from penstock.node.settings.config import NodeLimits
from penstock.protocol.connecting import Outage
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.cluster import AppliedRaftEntry
from penstock.raft.cluster_uuid import completed
from penstock.raft.errors import OutcomeUnknown, SubmitRefused
from penstock.raft.machine import MAX_COMMAND_BYTES
from penstock.raft.metadata.apply_cluster import MAX_BLOCK
from penstock.raft.metadata.command import (
    OLDEST_LEVEL,
    SUPPORTED_LEVEL,
    check_level,
    decode_result,
    encode,
    group_commands,
    level_of,
    oversize_refusal,
)
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import common_pb2
from penstock.v1 import topic_service_pb2 as v1

_log = logging.getLogger(__name__)


TICK_S = 0.05
"""Time between two decisions while something is due or late."""
PROOF_S = 0.2
"""The interval of the timer that detects pauses of the event loop. Shorter pauses go unnoticed, and do no harm."""
COMMAND_TIMEOUT_S = 5.0
"""The timeout for the controller's own commands and barriers."""
VOTERS_INTERVAL_S = 1.0
FAULT_PAUSE_S = 1.0
"""The pause after an internal error of the controller."""
MAX_CHANGES = 10_000
"""The maximum number of partition changes in one request."""
MAX_GROUP_CHANGES = 10_000
"""The maximum number of group changes in one request."""
MAX_PRODUCER_IDS = 100_000
"""The maximum number of producer ids in one block."""
ATTEMPTS = 10
"""How often a request is planned before it fails as OVERLOADED."""
TOPIC_ID_BYTES = 16
_OVERTAKEN = {metadata.REFUSAL_STALE, metadata.REFUSAL_UNKNOWN_NODE, metadata.REFUSAL_LIMIT}
"""The refusals which mean that another command came first, so the request is planned again."""
_OVERTAKEN_CREATION = _OVERTAKEN | {metadata.REFUSAL_TOPIC_EXISTS}
"""The refusals after which an internal topic is planned again. If another request created it, that is returned."""
_REASONS = {
    metadata.REFUSAL_INVALID: Reason.INVALID_CONFIG,
    metadata.REFUSAL_UNSUPPORTED: Reason.UNSUPPORTED,
    metadata.REFUSAL_FOREIGN_CLUSTER: Reason.INVALID_ARGUMENT,
    metadata.REFUSAL_UNKNOWN_TOPIC: Reason.UNKNOWN_TOPIC,
    metadata.REFUSAL_TOPIC_EXISTS: Reason.TOPIC_EXISTS,
    metadata.REFUSAL_REQUEST_REUSED: Reason.INVALID_ARGUMENT,
    metadata.REFUSAL_MALFORMED: Reason.INVALID_ARGUMENT,
}


class ControllerTerm:
    """This node's time as the controller in one Raft term: its core, its tasks, and pauses of the event loop.

    All of it ends with the leadership. `loop_ms`: the event loop's time.
    """

    def __init__(self, number: int, loop_ms: Callable[[], int]) -> None:
        self.number = number
        self.core: ControllerCore | None = None
        """The core. It is None before the controller is ready, and after the term."""
        self.wake = asyncio.Event()
        self.tasks: dict[asyncio.Task[None], None] = {}
        self._loop_ms = loop_ms
        self._ticked_ms = loop_ms()
        self._pause_ms = 0

    def spawn(self, work: Coroutine[None, None, None]) -> None:
        """Run a task that is cancelled when the term ends."""
        task = asyncio.get_running_loop().create_task(work)
        self.tasks[task] = None
        task.add_done_callback(self._done)

    def end(self) -> None:
        """Cancel all tasks."""
        self.core = None
        for task in list(self.tasks):
            task.cancel()

    async def tick(self) -> None:
        """Wake up regularly, to measure how long the event loop was blocked."""
        while True:
            await asyncio.sleep(PROOF_S)
            self._look()

    def take_pause_ms(self) -> int:
        """Return how long the event loop was blocked since the last call."""
        self._look()
        pause_ms, self._pause_ms = self._pause_ms, 0
        return pause_ms

    def _look(self) -> None:
        now_ms = self._loop_ms()
        self._pause_ms += max(0, now_ms - self._ticked_ms - int(PROOF_S * 1000))
        self._ticked_ms = now_ms

    def _done(self, task: asyncio.Task[None]) -> None:
        self.tasks.pop(task, None)
        if not task.cancelled() and (error := task.exception()) is not None:
            _log.error("a task of the controller failed", exc_info=error)


class ControllerRaftClient(RaftMembershipClient, Protocol):
    """The methods of RaftNode that the controller uses."""

    on_leadership: list[Callable[[int | None, int], None]]
    on_gone: list[Callable[[int], None]]

    def is_connected(self, node_id: int) -> bool:
        """Whether there is a stream with this node."""
        ...

    @property
    def is_leader(self) -> bool:
        """Whether this node leads."""
        ...

    @property
    def stalled_s(self) -> float:
        """Return how long consensus has been stalled on this node."""
        ...

    @property
    def patience_s(self) -> float:
        """How much longer than usual a command may take, because this node's journal is slow."""
        ...

    @property
    def term(self) -> int:
        """The current term."""
        ...

    @property
    def cluster_id(self) -> str:
        """The id of the cluster that the journal belongs to."""
        ...

    @property
    def cluster_uuid(self) -> str:
        """What this node knows of that cluster's UUID."""
        ...

    @property
    def voters(self) -> Mapping[int, str]:
        """Peer addresses of the voters."""
        ...

    async def submit(self, command: bytes, timeout_s: float, term: int | None = None) -> AppliedRaftEntry:
        """Replicate and apply a command, if this node leads in this term. Raises SubmitRefused, OutcomeUnknown."""
        ...


@dataclass(frozen=True, slots=True)
class AppliedMetadataCommand:
    """A command that was processed, its result (which may be a refusal by `apply`), and the image that includes it."""

    index: int
    result: metadata.MetadataResult
    image: MetadataImage


class Controller:
    """The cluster's controller. Every node has one, and that of the Raft leader is active.

    It has a handler for each call in the table of `calls.ControllerClient`. Handlers raise PenstockError;
    NO_CONTROLLER means that nothing was done, and another node should be asked.
    """

    def __init__(  # noqa: PLR0913  what it needs from its node
        self,
        raft: ControllerRaftClient,
        view: MetadataCache,
        limits: NodeLimits,
        refuses: Callable[[int], Awaitable[bool]],
        rng: random.Random | None = None,
        clock: Callable[[], int] = monotonic_ms,
        *,
        links: LinkTable | None,
        has_served: Callable[[], bool],
    ) -> None:
        """`refuses` returns whether a node's peer address refuses connections. `rng`: for topic ids and placement."""
        self.raft = raft
        self.view = view
        self._new_groups = NewGroupCheck(view.image)
        self.limits = limits
        self.rng = rng or random.SystemRandom()
        self.clock = clock
        self._timing = ControllerTimeouts(
            limits.session_timeout_ms, limits.heartbeat_interval_ms, limits.preferred_leader_delay_ms
        )
        self._refuses = refuses
        self.links = links
        """The table of links between nodes."""
        self.has_served = has_served
        """Returns whether this node has served since it started."""
        self._voters = VoterReconciler(raft, view, lambda command: self.submit(command, self.command_timeout_s))
        self.restarts = RestartReservations(view, self._submit_if_active, clock, limits.session_timeout_ms)
        self._term: ControllerTerm | None = None
        self._outage = Outage()
        self._node_logs: dict[int, FlappingLog] = {}
        self._unsubscribe: Callable[[], None] = lambda: None

    @property
    def is_active(self) -> bool:
        """Whether this node is the controller, as far as it knows, and is ready."""
        return self._term is not None and self._term.core is not None and self.raft.is_leader

    async def start(self) -> None:
        """From now on, act as the controller whenever this node is the Raft leader."""
        self.raft.on_leadership.append(self._on_leadership)
        self.raft.on_gone.append(lambda _: self.wake())
        self._unsubscribe = self.view.subscribe(lambda _old, _new: self.wake())
        self._on_leadership(None, self.raft.term)

    async def stop(self) -> None:
        """Stop, and hand over to another voter if one is ready, so that no election timeout has to pass."""
        self._unsubscribe()
        if self._on_leadership in self.raft.on_leadership:
            self.raft.on_leadership.remove(self._on_leadership)
        tasks = self._end_term()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self.raft.is_leader:
            with contextlib.suppress(SubmitRefused, TimeoutError):
                await self.raft.transfer_leadership()

    def wake(self) -> None:
        """Something changed: decide again."""
        if self._term is not None:
            self._term.wake.set()

    def active_core(self) -> ControllerCore:
        """Return the core. Raises NO_CONTROLLER if this node is not the controller, or the cluster is not ready."""
        core = self._session_core()
        if self.view.image.feature_level < OLDEST_LEVEL:
            raise PenstockError(Reason.NO_CONTROLLER, "the cluster is just being upgraded; try again")
        return core

    def _session_core(self) -> ControllerCore:
        """Return the core for the calls of sessions, which an upgrade needs. Raises NO_CONTROLLER."""
        term = self._term
        if term is None or term.core is None or not self.raft.is_leader:
            raise PenstockError(Reason.NO_CONTROLLER, "this node is not the controller")
        if self.view.image.feature_level == 0:  # no other command is valid before the one that founds the cluster
            raise PenstockError(Reason.NO_CONTROLLER, "the cluster is just being created; try again")
        return term.core

    async def submit(self, command: metadata.MetadataCommand, timeout_s: float) -> AppliedMetadataCommand:
        """Submit a command. Raises NO_CONTROLLER if it was certainly not applied, OUTCOME_UNKNOWN if it may be.

        It is valid only in this term: the next controller may have done the opposite already (rule 44).
        """
        if self._term is None:
            raise PenstockError(Reason.NO_CONTROLLER, "this node is no longer the controller")
        before = self.view.image
        try:
            applied = await self.raft.submit(encode(command), timeout_s, self._term.number)
        except SubmitRefused as error:
            raise PenstockError(Reason.NO_CONTROLLER, f"the command was not applied: {error}") from error
        except OutcomeUnknown as error:
            raise PenstockError(Reason.OUTCOME_UNKNOWN, str(error)) from error
        result = decode_result(applied.result)
        for line in event_lines(command, result, before):
            self._write(line)
        try:
            image = await self.view.wait_for(applied.index, timeout_s)
        except TimeoutError as error:
            raise PenstockError(
                Reason.OUTCOME_UNKNOWN, "the command was applied, but this node's metadata did not show it in time"
            ) from error
        return AppliedMetadataCommand(applied.index, result, image)

    def _write(self, line: EventLogLine) -> None:
        if line.about is None:
            _log.log(line.level, "%s", line.text)
            return
        node_id, event = line.about
        if node_id not in self._node_logs:
            self._node_logs[node_id] = FlappingLog(_log, node_id)
        self._node_logs[node_id].note(event)
        self._node_logs[node_id].write(line.level, line.text)

    async def _submit_if_active(self, command: metadata.MetadataCommand, timeout_s: float) -> None:
        self.active_core()
        raise_refusal(await self.submit(command, timeout_s))

    @property
    def command_timeout_s(self) -> float:
        """The time for a command that this node makes of its own accord. It grows while its journal is slow.

        The leader ends its present round, then writes the command, and then a follower does the same (rule 117).
        """
        return COMMAND_TIMEOUT_S + 2 * self.raft.patience_s

    async def catch_up(self, timeout_s: float) -> None:
        """Return when the image has all that was committed before this call. Raises NO_CONTROLLER.

        A controller that is cut off does not know yet that it was replaced, or what its successor has changed.
        """
        if self._term is None:
            raise PenstockError(Reason.NO_CONTROLLER, "this node is no longer the controller")
        try:
            await self.raft.barrier(timeout_s, self._term.number)
        except (SubmitRefused, OutcomeUnknown) as error:
            raise PenstockError(Reason.NO_CONTROLLER, f"this node may no longer be the controller: {error}") from error

    def probe(self, node_id: int) -> None:
        """Check whether a node's address refuses connections, unless a check is already running."""
        term = self._term
        if term is not None and term.core is not None and term.core.start_probe(node_id):
            term.spawn(self._probe(term, node_id))

    # ---- the term, and the core's decisions

    def _on_leadership(self, leader: int | None, term: int) -> None:
        del leader
        if self._term is not None and (self._term.number != term or not self.raft.is_leader):
            _log.info("this node is no longer the controller")
            self._end_term()
        if self._term is None and self.raft.is_leader:
            self._term = ControllerTerm(term, self._loop_ms)
            self._term.spawn(self._run_term(self._term))

    def _end_term(self) -> list[asyncio.Task[None]]:
        term, self._term = self._term, None
        if term is None:
            return []
        while self._node_logs:
            self._node_logs.popitem()[1].flush()
        tasks = list(term.tasks)
        term.end()
        return tasks

    async def _run_term(self, term: ControllerTerm) -> None:
        count_replicas(self.view.image)
        await self._take_over(term)
        cluster_uuid = completed(self.raft.cluster_uuid, self.rng.randbytes(16))
        core = term.core = ControllerCore(
            self.raft.cluster_id, cluster_uuid, self._timing, self.view.image, self.clock()
        )
        # If one of three voters is elected just after its start, the others were down too. With fewer, that is unknown.
        is_conclusive = len(self.raft.voters) > 2 or len(self.view.image.nodes) < 2
        core.may_follow_outage = is_conclusive and not self.has_served()
        _log.info(
            "this node is the controller in term %d, from metadata version %d", term.number, self.view.image.version
        )
        term.spawn(term.tick())
        term.spawn(self._reconcile(term))
        if self.links is not None:
            term.spawn(follow_links(self.links, core, self.raft, term.wake, self.clock))
        while term is self._term:
            try:
                await self._decide_once(term, core)
            except Exception:  # noqa: BLE001  the loop must go on, or the controller would answer but decide nothing
                _log.exception("the controller failed to decide; trying again")
                await asyncio.sleep(FAULT_PAUSE_S)

    async def _decide_once(self, term: ControllerTerm, core: ControllerCore) -> None:
        """Decide once and submit the commands. If there are none, wait until something happens."""
        pause_ms = term.take_pause_ms()
        if pause_ms > self._timing.heartbeat_interval_ms:
            _log.info("the event loop was blocked for %d ms; all nodes' sessions are extended", pause_ms)
            core.on_pause(pause_ms)
            await asyncio.sleep(TICK_S)  # read the heartbeats that arrived meanwhile first
        term.wake.clear()
        core.on_streams(frozenset(node for node in self.view.image.nodes if not self.raft.is_connected(node)))
        decision = core.decide(self.view.image, self.clock())
        for node_id in decision.probes:
            term.spawn(self._probe(term, node_id))
        fenced = [command.fence_node.node_id for command in decision.commands if command.HasField("fence_node")]
        troubles = {node_id: core.trouble(node_id, self.clock()) for node_id in fenced}
        if decision.commands and await self._submit_all(decision.commands, troubles):
            return  # the image has changed: decide again at once
        is_busy = decision.commands or self.view.image.feature_level < OLDEST_LEVEL
        rest_ms = 0 if is_busy else core.rest_ms(self.clock())
        await wait_with_timeout(term.wake, max(TICK_S, rest_ms / 1000))

    def _loop_ms(self) -> int:
        return int(asyncio.get_running_loop().time() * 1000)

    async def _take_over(self, term: ControllerTerm) -> None:
        while True:
            try:
                await self.raft.barrier(self.command_timeout_s)
            except (SubmitRefused, OutcomeUnknown) as error:
                _log.info("becoming the controller in term %d is delayed: %s", term.number, error)
                await asyncio.sleep(TICK_S)
            else:
                return

    async def _submit_all(self, commands: list[metadata.MetadataCommand], troubles: Mapping[int, str]) -> bool:
        """Submit all at once, which keeps their order. Return whether all were fully applied.

        `troubles`: why nodes are fenced, for the log.
        """
        return all(await asyncio.gather(*(self._submit_own(command, troubles) for command in commands)))

    async def _submit_own(self, command: metadata.MetadataCommand, troubles: Mapping[int, str]) -> bool:
        kind, before = command.WhichOneof("kind"), self.view.image
        try:
            outcome = await self.submit(command, self.command_timeout_s)
        except PenstockError as error:
            if self._outage.is_news(kind or "", self.clock() / 1000):
                _log.warning("the controller's command %s failed: %s", kind, error)
            return False
        self._outage.end(self.clock() / 1000)
        refusals = _refusals(outcome.result)
        if refusals:
            _log.info(
                "%d of the changes in the command %s were refused, the first: %s", len(refusals), kind, refusals[0]
            )
            return False
        if line := _decision_line(command, troubles, before):
            self._write(line)
        return True

    async def _probe(self, term: ControllerTerm, node_id: int) -> None:
        refused = False
        try:
            refused = await self._refuses(node_id)
        finally:
            if refused:
                _log.debug("node %d refuses connections", node_id)
            if term.core is not None:
                term.core.on_probed(node_id, self.clock(), refused=refused)
                term.wake.set()

    async def _reconcile(self, term: ControllerTerm) -> None:
        while 0 < self.view.image.feature_level < OLDEST_LEVEL:  # noqa: ASYNC110  once in a cluster's life
            await asyncio.sleep(TICK_S)
        while term is self._term:
            try:
                await self._adapt_internal_topics()
                await self._voters.take_step(self.command_timeout_s, term.number)
            except (SubmitRefused, OutcomeUnknown, PenstockError) as error:
                _log.info("a change of the voters is delayed: %s", error)
            with contextlib.suppress(PenstockError):  # the next round tries again
                await self.restarts.remove_if_over(self.command_timeout_s)
            with contextlib.suppress(PenstockError):
                await self._add_default_replicas()
            await asyncio.sleep(VOTERS_INTERVAL_S)

    async def _adapt_internal_topics(self) -> None:
        """Let the internal topics follow the voters. This comes before a voter is added, so no controller misses it."""
        for _ in range(ATTEMPTS):
            if (command := internal_replicas.next_command(self.view.image, self.raft.voters)) is None:
                return
            await self.submit(command, self.command_timeout_s)

    async def _add_default_replicas(self) -> None:
        """Add replicas to some of the topics that were created on too few machines. The next round goes on."""
        for _ in range(ATTEMPTS):
            if (command := default_replicas.next_command(self.view.image)) is None:
                return
            await self.submit(command, self.command_timeout_s)

    # ---- calls: nodes

    async def register(self, request: pb.RegisterRequest, timeout_s: float) -> pb.RegisterResponse:
        """Register a node, and give it its node_epoch. A stale request has no effect, and gets the present epoch."""
        registration = request.registration

        def plan(image: MetadataImage) -> metadata.MetadataCommand:
            self._session_core().check_registration(image, registration, self.clock())
            return registration_command(image, request, self.raft.voters)

        replacement_commands: list[metadata.MetadataCommand] = []
        try:
            if is_replacing := self._session_core().is_replacing(self.view.image, registration, self.clock()):
                await self._planned(plan, timeout_s)  # a request that is refused or late changes nothing
                replacement_commands = self._session_core().replace_former(self.view.image, registration.node_id)
            # Submit all at once, in this order. In a gap, an idle leader would add the former process to the ISR again.
            *_, outcome = await asyncio.gather(
                *(self.submit(command, timeout_s) for command in replacement_commands),
                self._submit_planned(plan, timeout_s),
            )
        except StaleRegistrationError as overtaken:
            return pb.RegisterResponse(present_node_epoch=overtaken.node_epoch)
        if is_replacing:  # concurrent changes may have invalidated some of the first ones
            await self._replace_former(registration.node_id, timeout_s)
        core = self._session_core()
        core.on_registered(outcome.image, registration.node_id, self.clock(), request.wall_time_ms)
        self.wake()
        answer = pb.RegisterResponse(node_epoch=outcome.index, kept_places=outcome.result.kept_places)
        answer.wall_time_ms, answer.clocks_disagree, answer.median_high_ms = core.cluster_time(
            outcome.image, self.clock()
        )
        answer.clocks_pending = not answer.wall_time_ms and len(outcome.image.nodes) > 1
        return answer

    async def _replace_former(self, node_id: int, timeout_s: float) -> None:
        for _ in range(ATTEMPTS):
            if not (commands := self._session_core().replace_former(self.view.image, node_id)):
                return
            await asyncio.gather(*(self.submit(command, timeout_s) for command in commands))

    async def heartbeat(self, request: pb.HeartbeatRequest, timeout_s: float) -> pb.HeartbeatResponse:
        """Record that a node is alive. Also raises NO_CONTROLLER if Raft is stalled: this node may be replaced."""
        del timeout_s
        core, image = self._session_core(), self.view.image
        answer = core.on_heartbeat(image, request, self.clock())
        stalled_ms = 1000 * (self.raft.stalled_s - self.raft.patience_s)
        if len(self.raft.voters) > 1 and stalled_ms > self.limits.session_timeout_ms:
            raise PenstockError(Reason.NO_CONTROLLER, "consensus stands still on this node")
        if request.draining or core.has_store_changes(image):
            self.wake()
        return answer

    async def leave(self, request: pb.LeaveRequest, timeout_s: float) -> pb.LeaveResponse:
        """Fence a node that no longer serves, unless it has registered again since."""
        self._session_core()
        fence = metadata.FenceNode(node_id=request.node_id, node_epoch=request.node_epoch)
        outcome = await self.submit(metadata.MetadataCommand(fence_node=fence), timeout_s)
        if not outcome.result.refusal:
            _log.info("node %d has stopped in an orderly way", request.node_id)
        return pb.LeaveResponse()

    async def retire_node(self, request: pb.RetireNodeRequest, timeout_s: float) -> pb.RetireNodeResponse:
        """Move the leaderships off a node that is to leave, or unregister one that has. Raises INVALID_ARGUMENT."""
        self.active_core()
        command = await self._planned(lambda image: retirement(image, request), timeout_s)
        outcome = await self.submit(command, timeout_s)
        check_retired(outcome.result)
        return pb.RetireNodeResponse(metadata_version=outcome.index)

    async def change_voters(self, request: pb.ChangeVotersRequest, timeout_s: float) -> pb.ChangeVotersResponse:
        """Begin to make a node a voter, or an observer. It continues after the answer. Raises INVALID_ARGUMENT."""
        self.active_core()
        outcome = await self.submit(voter_change(request), timeout_s)
        check_retired(outcome.result)
        return pb.ChangeVotersResponse(metadata_version=outcome.index)

    async def reserve_restart(self, request: pb.ReserveRestartRequest, timeout_s: float) -> pb.ReserveRestartResponse:
        """Reserve a restart for nodes if that is safe. No others get one until these are back (rule 83)."""
        self.active_core()
        faults = NO_FAULTS if self.links is None else KnownFaults.of(self.links, self.clock())
        damaged = frozenset((one.replica, one.node_id) for one in request.damaged)
        return await self.restarts.reserve(request, faults._replace(damaged=damaged), timeout_s)

    async def release_restart(self, request: pb.ReleaseRestartRequest, timeout_s: float) -> pb.ReleaseRestartResponse:
        """End the reservation if one of the nodes holds it."""
        self.active_core()
        await self.catch_up(timeout_s)
        released = await self.restarts.release(request.node_ids, timeout_s)
        return pb.ReleaseRestartResponse(released=released, metadata_version=self.view.image.version)

    async def report_unreachable(
        self, request: pb.ReportUnreachableRequest, timeout_s: float
    ) -> pb.ReportUnreachableResponse:
        """Probe a node. It is fenced if its address refuses connections."""
        del timeout_s
        self.active_core()
        self.probe(request.node_id)
        return pb.ReportUnreachableResponse()

    # ---- calls: partitions, producers

    async def alter_partitions(
        self, request: pb.AlterPartitionsRequest, timeout_s: float
    ) -> pb.AlterPartitionsResponse:
        """Change ISRs and leaders on request of partition leaders. Each change has its own result."""
        self.active_core()
        if len(request.changes) + len(request.resignations) > MAX_CHANGES:
            counts = f"{len(request.changes)} changes and {len(request.resignations)} resignations"
            text = f"the request has {counts}, the limit is {MAX_CHANGES}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        response = pb.AlterPartitionsResponse()
        if request.changes:
            alter = metadata.AlterIsr(changes=request.changes)
            outcome = await self.submit(metadata.MetadataCommand(alter_isr=alter), timeout_s)
            raise_refusal(outcome)
            response.changes.extend(outcome.result.changes)
        if request.resignations:
            response.resignations.extend(await self._resign(request, timeout_s))
        response.metadata_version = self.view.image.version
        return response

    async def _resign(self, request: pb.AlterPartitionsRequest, timeout_s: float) -> list[metadata.ChangeResult]:
        return await self._elect(lambda image: [resignation(image, asked) for asked in request.resignations], timeout_s)

    async def elect_preferred_leaders(
        self, request: pb.ElectPreferredLeadersRequest, timeout_s: float
    ) -> pb.ElectPreferredLeadersResponse:
        """Make preferred leaders lead, if they are in sync. Each partition has its own result."""
        self.active_core()
        if len(request.partitions) > MAX_CHANGES:
            text = f"the request has {len(request.partitions)} partitions, the limit is {MAX_CHANGES}: split it"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        changes = await self._elect(
            lambda image: [preferred_election(image, asked) for asked in request.partitions], timeout_s
        )
        return pb.ElectPreferredLeadersResponse(changes=changes, metadata_version=self.view.image.version)

    async def _elect(
        self, plan: Callable[[MetadataImage], list[metadata.Election | metadata.ChangeResult]], timeout_s: float
    ) -> list[metadata.ChangeResult]:
        """Hold elections. Those that a concurrent change has invalidated are planned again."""
        results: list[metadata.ChangeResult] = []
        for _ in range(ATTEMPTS):
            planned = plan(self.view.image)
            elections = [plan for plan in planned if isinstance(plan, metadata.Election)]
            elect = metadata.ElectLeaders(elections=elections)
            outcome = await self.submit(metadata.MetadataCommand(elect_leaders=elect), timeout_s)
            raise_refusal(outcome)
            answers = iter(outcome.result.changes)
            results = [plan if isinstance(plan, metadata.ChangeResult) else next(answers) for plan in planned]
            if not any(result.refusal == metadata.REFUSAL_STALE for result in results):
                break
        return results

    async def reassign_partitions(
        self, request: pb.ReassignPartitionsRequest, timeout_s: float
    ) -> pb.ReassignPartitionsResponse:
        """Start, change or cancel reassignments. Each has its own result. They continue after the answer."""
        self.active_core()
        if len(request.targets) > MAX_CHANGES:
            text = f"the request has {len(request.targets)} reassignments, the limit is {MAX_CHANGES}: split it"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        waiting = list(range(len(request.targets)))
        results: dict[int, metadata.ChangeResult] = {}
        for _ in range(ATTEMPTS):
            fitting = [one for one in request.targets if outdated(self.view.image, one) is None]
            for rules in (internal_replicas, default_replicas):
                for change in rules.before_moves(self.view.image, fitting):
                    await self.submit(change, timeout_s)
            image = self.view.image
            refused = {at: refusal for at in waiting if (refusal := outdated(image, request.targets[at])) is not None}
            results.update(refused)
            waiting = [index for index in waiting if index not in refused]
            # Even an empty command is submitted, so that a deposed controller refuses nothing from its stale image.
            planned = [reassignment(image, request.targets[index]) for index in waiting]
            command = metadata.ReassignPartitions(reassignments=planned)
            outcome = await self.submit(metadata.MetadataCommand(reassign_partitions=command), timeout_s)
            raise_refusal(outcome)
            results.update(zip(waiting, outcome.result.changes, strict=True))
            waiting = [index for index in waiting if results[index].refusal == metadata.REFUSAL_STALE]
            if not waiting:
                break
        changes = [results[index] for index in range(len(request.targets))]
        return pb.ReassignPartitionsResponse(changes=changes, metadata_version=self.view.image.version)

    async def throttle_copies(self, request: pb.ThrottleCopiesRequest, timeout_s: float) -> pb.ThrottleCopiesResponse:
        """Set or reset the replica copy throttle."""
        self.active_core()
        outcome = await self.submit(metadata.MetadataCommand(set_copy_throttle=request.change), timeout_s)
        return pb.ThrottleCopiesResponse(metadata_version=outcome.index)

    async def require_level(self, request: pb.RequireLevelRequest, timeout_s: float) -> pb.RequireLevelResponse:
        """Raise the feature level on request of a node that needs it to serve, or to write data in a newer format."""
        self._session_core().check_upgrade(self.view.image)
        self.active_core()
        if request.feature_level > SUPPORTED_LEVEL:
            text = f"this controller supports feature level {SUPPORTED_LEVEL}, not {request.feature_level}: upgrade it"
            raise PenstockError(Reason.UNSUPPORTED, text)
        await self._reach_level(request.feature_level, timeout_s)
        return pb.RequireLevelResponse(metadata_version=self.view.image.version)

    async def allocate_producer_ids(
        self, request: pb.AllocateProducerIdsRequest, timeout_s: float
    ) -> pb.AllocateProducerIdsResponse:
        """Allocate a block of producer ids. No id is ever allocated twice.

        Each term skips a random number of ids, since a cluster restored from snapshots has forgotten the last ids that
        it gave out.
        """
        core = self.active_core()
        if request.at_least:
            skip = metadata.AllocateProducerIds(at_least=request.at_least, origins=request.origins)
            command = metadata.MetadataCommand(allocate_producer_ids=skip)
            raise_refusal(await self.submit(command, timeout_s))
            return pb.AllocateProducerIdsResponse()
        if not 0 < request.count <= MAX_PRODUCER_IDS:
            text = (
                f"cannot allocate {request.count} producer ids at once; the count must be from 1 to {MAX_PRODUCER_IDS}"
            )
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        skipped = self.rng.randrange(MAX_BLOCK - MAX_PRODUCER_IDS) if core.skips_producer_ids else 0
        allocate = metadata.AllocateProducerIds(count=skipped + request.count)
        outcome = await self.submit(metadata.MetadataCommand(allocate_producer_ids=allocate), timeout_s)
        raise_refusal(outcome)
        core.skips_producer_ids = False
        first = outcome.result.first_producer_id + skipped
        return pb.AllocateProducerIdsResponse(first_producer_id=first, count=request.count)

    # ---- calls: groups, schemas, access, queues

    async def alter_groups(self, request: pb.AlterGroupsRequest, timeout_s: float) -> pb.AlterGroupsResponse:
        """Change groups on request of their coordinators. Each change has its own result and is tried once."""
        self.active_core()
        if len(request.changes) > MAX_GROUP_CHANGES:
            text = f"the request has {len(request.changes)} changes of groups, the limit is {MAX_GROUP_CHANGES}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        if self._new_groups.image is not self.view.image:
            self._new_groups = NewGroupCheck(self.view.image)
        limit_refusal = self._new_groups.refusal
        results = [oversize_refusal(change, MAX_COMMAND_BYTES) or limit_refusal(change) for change in request.changes]
        fitting = [change for change, refusal in zip(request.changes, results, strict=True) if refusal is None]
        applied: list[metadata.ChangeResult] = []
        for command in group_commands(fitting, MAX_COMMAND_BYTES):
            outcome = await self.submit(metadata.MetadataCommand(alter_groups=command), timeout_s)
            raise_refusal(outcome)
            applied += outcome.result.changes
        answers = iter(applied)
        changes = [next(answers) if refusal is None else refusal for refusal in results]
        return pb.AlterGroupsResponse(changes=changes, metadata_version=self.view.image.version)

    async def alter_schemas(self, request: pb.AlterSchemasRequest, timeout_s: float) -> pb.AlterSchemasResponse:
        """Change the schema registry on request of the node that has checked the change. It is tried once."""
        self.active_core()
        change = request.WhichOneof("change")
        if change == "register":
            command = metadata.MetadataCommand(register_schema=request.register)
        elif change == "delete":
            command = metadata.MetadataCommand(delete_schemas=request.delete)
        elif change == "configure":
            command = metadata.MetadataCommand(configure_schemas=request.configure)
        else:
            raise PenstockError(Reason.UNSUPPORTED, "this controller does not know the change: upgrade it")
        outcome = await self.submit(command, timeout_s)
        return pb.AlterSchemasResponse(result=outcome.result, metadata_version=outcome.index)

    async def alter_access(self, request: pb.AlterAccessRequest, timeout_s: float) -> pb.AlterAccessResponse:
        """Change users, ACLs or quotas on request of the node that has checked who may do so."""
        self.active_core()
        if request.WhichOneof("change") == "users":
            command = metadata.MetadataCommand(alter_users=request.users)
        elif request.WhichOneof("change") == "acls":
            command = metadata.MetadataCommand(alter_acls=request.acls)
        elif request.WhichOneof("change") == "quotas":
            command = metadata.MetadataCommand(alter_quotas=request.quotas)
        elif request.WhichOneof("change") == "prefix_quota":
            command = metadata.MetadataCommand(alter_prefix_quota=request.prefix_quota)
        elif request.WhichOneof("change") == "copy":
            command = metadata.MetadataCommand(copy_access=request.copy)
        else:
            raise PenstockError(Reason.UNSUPPORTED, "this controller does not know the change: upgrade it")
        outcome = await self.submit(command, timeout_s)
        return pb.AlterAccessResponse(result=outcome.result, metadata_version=outcome.index)

    async def change_queue(self, request: pb.ChangeQueueRequest, timeout_s: float) -> pb.ChangeQueueResponse:
        """Create, change or delete a queue on request of the node that has checked the change. It is tried once."""
        self.active_core()
        command = metadata.MetadataCommand(alter_queue=request.change)
        outcome = await self.submit(command, timeout_s)
        return pb.ChangeQueueResponse(result=outcome.result, metadata_version=outcome.index)

    async def change_tiers(self, request: pb.ChangeTiersRequest, timeout_s: float) -> pb.ChangeTiersResponse:
        """Update the pointers to tiered storage, or the state of its location. It is tried once.

        Each stale pointer has its own result. A stale state raises EXPECTED_OFFSET_MISMATCH.
        """
        self.active_core()
        outcome = await self.submit(metadata.MetadataCommand(set_tiers=request.change), timeout_s)
        if outcome.result.refusal == metadata.REFUSAL_STALE:
            raise PenstockError(Reason.EXPECTED_OFFSET_MISMATCH, outcome.result.detail)
        raise_refusal(outcome)
        return pb.ChangeTiersResponse(result=outcome.result, metadata_version=outcome.index)

    async def change_backup_reports(
        self, request: pb.ChangeBackupReportsRequest, timeout_s: float
    ) -> pb.ChangeBackupReportsResponse:
        """Change the report of a location of backups."""
        self.active_core()
        command = metadata.MetadataCommand(alter_backup_reports=request.change)
        command.alter_backup_reports.time_ms = wall_ms()
        outcome = await self.submit(command, timeout_s)
        if outcome.result.refusal == metadata.REFUSAL_LIMIT:
            raise PenstockError(Reason.INVALID_ARGUMENT, outcome.result.detail)
        raise_refusal(outcome)
        return pb.ChangeBackupReportsResponse(metadata_version=outcome.index)

    # ---- calls: topics

    async def ensure_internal_topic(
        self, request: pb.EnsureInternalTopicRequest, timeout_s: float
    ) -> pb.EnsureInternalTopicResponse:
        """Return an internal topic; create it if it does not exist."""
        self.active_core()
        seed = NewTopicRandomValues(self.rng.randbytes(TOPIC_ID_BYTES), self.rng.getrandbits(32))
        topic, version = await self._change_topic(
            lambda image: plan_internal(image, request.name, self.limits, seed, self.raft.voters),
            timeout_s,
            overtaken=_OVERTAKEN_CREATION,
        )
        return pb.EnsureInternalTopicResponse(topic_id=topic.topic_id, metadata_version=version)

    async def create_topic(self, request: pb.CreateTopicRequest, timeout_s: float) -> pb.CreateTopicResponse:
        """Create a topic. A repeated request_id returns the topic that the first call created."""
        self._check_started()
        topic_id, seed = self.rng.randbytes(TOPIC_ID_BYTES), self.rng.getrandbits(32)
        topic, version = await self._change_topic(
            lambda image: plan_create(image, request.request, topic_id, seed, is_exempt=request.is_exempt_from_quota),
            timeout_s,
            request.request.validate_only,
        )
        return pb.CreateTopicResponse(response=v1.CreateTopicResponse(topic=topic, metadata_version=version))

    async def alter_topic(self, request: pb.AlterTopicRequest, timeout_s: float) -> pb.AlterTopicResponse:
        """Change settings of a topic."""
        topic, version = await self._change_topic(
            lambda image: plan_alter(image, request.request), timeout_s, request.request.validate_only
        )
        return pb.AlterTopicResponse(response=v1.AlterTopicResponse(topic=topic, metadata_version=version))

    async def add_partitions(self, request: pb.AddPartitionsRequest, timeout_s: float) -> pb.AddPartitionsResponse:
        """Add partitions to a topic."""
        self._check_started()
        seed = self.rng.getrandbits(32)
        topic, version = await self._change_topic(
            lambda image: plan_add(image, request.request, seed), timeout_s, request.request.validate_only
        )
        return pb.AddPartitionsResponse(response=v1.AddPartitionsResponse(topic=topic, metadata_version=version))

    async def delete_topic(self, request: pb.DeleteTopicRequest, timeout_s: float) -> pb.DeleteTopicResponse:
        """Delete a topic."""
        topic, version = await self._change_topic(
            lambda image: plan_delete(image, request.request), timeout_s, request.request.validate_only
        )
        response = v1.DeleteTopicResponse(topic_id=topic.topic_id, metadata_version=version)
        return pb.DeleteTopicResponse(response=response)

    # ---- planning and submitting for a call

    def _check_started(self) -> None:
        image = self.view.image
        running = [voter for voter in self.raft.voters if voter not in image.nodes or self.raft.is_connected(voter)]
        self.active_core().check_started(image, running, self.clock())

    async def _change_topic(
        self,
        plan: Callable[[MetadataImage], TopicChangePlan],
        timeout_s: float,
        validate_only: bool = False,
        overtaken: Collection[int] = _OVERTAKEN,
    ) -> tuple[v1.Topic, int]:
        """Plan and submit a change. Return the topic and the metadata version.

        If the change is only validated, or the topic is deleted, the topic is returned as planned.
        """
        self.active_core()
        for _ in range(ATTEMPTS):
            planned = await self._planned(plan, timeout_s, lambda planned: planned.command is None or validate_only)
            image = self.view.image
            if planned.command is None:
                return topic_message(planned.topic), image.version
            level = level_of(planned.command)
            if validate_only:
                check_level(image, level)
                return topic_message(planned.topic), image.version
            await self._reach_level(level, timeout_s)
            outcome = await self.submit(planned.command, timeout_s)
            if outcome.result.refusal in overtaken:
                continue
            raise_refusal(outcome)
            topic = outcome.image.topics.get(outcome.result.topic_id, planned.topic)
            return topic_message(topic), outcome.index
        raise _busy()

    async def _submit_planned(
        self, plan: Callable[[MetadataImage], metadata.MetadataCommand], timeout_s: float
    ) -> AppliedMetadataCommand:
        self._session_core()
        for _ in range(ATTEMPTS):
            outcome = await self.submit(await self._planned(plan, timeout_s), timeout_s)
            if outcome.result.refusal not in _OVERTAKEN:
                raise_refusal(outcome)
                return outcome
        raise _busy()

    async def _planned[Planned](
        self,
        plan: Callable[[MetadataImage], Planned],
        timeout_s: float,
        is_answer: Callable[[Planned], bool] = lambda _: False,
    ) -> Planned:
        """Return the plan for the present image, or raise its refusal. `is_answer` marks plans that submit nothing.

        A deposed controller cannot submit a command. But it could answer or refuse from a stale image. So in those
        cases, the plan is made again after a Raft barrier.
        """
        with contextlib.suppress(PenstockError):
            planned = plan(self.view.image)
            if not is_answer(planned):
                return planned
        await self.catch_up(timeout_s)
        return plan(self.view.image)

    async def _reach_level(self, level: int, timeout_s: float) -> None:
        """Raise the cluster's feature level if it is lower. Raises UNSUPPORTED if a node does not know the level."""
        if self.view.image.feature_level >= level:
            return
        command = metadata.RaiseFeatureLevel(feature_level=level)
        outcome = await self.submit(metadata.MetadataCommand(raise_feature_level=command), timeout_s)
        if outcome.result.refusal != metadata.REFUSAL_STALE:  # STALE: another request has raised it
            raise_refusal(outcome)


def raise_refusal(outcome: AppliedMetadataCommand) -> None:
    """Raise the matching PenstockError if the metadata state machine has refused a command."""
    refusal = outcome.result.refusal
    if refusal != metadata.REFUSAL_UNSPECIFIED:
        raise PenstockError(_REASONS.get(refusal, Reason.INTERNAL), outcome.result.detail)


def _busy() -> PenstockError:
    return PenstockError(
        Reason.OVERLOADED, f"the metadata changed {ATTEMPTS} times while this request was processed; try again"
    )


def _decision_line(
    command: metadata.MetadataCommand, troubles: Mapping[int, str], before: MetadataImage
) -> EventLogLine | None:
    match command.WhichOneof("kind"):
        case "fence_node":
            node_id = command.fence_node.node_id
            text = f"fenced node {node_id}: {troubles[node_id]}"
            return EventLogLine(text, logging.WARNING, (node_id, NodeEvent.FAILED))
        case "elect_leaders":
            count = len(command.elect_leaders.elections)
            plural = "s" * (count != 1)
            return EventLogLine(f"chose the leader{plural} of {count} partition{plural}")
        case "note_store_state":
            noted = command.note_store_state
            if (node := before.nodes.get(noted.node_id)) is not None and node.store_state == noted.state:
                return None  # only its reserve or its ISRs have changed
            state = common_pb2.StoreState.Name(noted.state).removeprefix("STORE_STATE_")  # type: ignore[arg-type]
            level = logging.INFO if noted.state == common_pb2.STORE_STATE_OK else logging.WARNING
            return EventLogLine(f"the store of node {noted.node_id} is {state.replace('_', ' ').lower()}", level)
    return None


def _refusals(result: metadata.MetadataResult) -> list[str]:
    of_command = [result.detail] if result.refusal else []
    return of_command + [change.detail for change in result.changes if change.refusal]
