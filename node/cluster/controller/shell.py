"""The controller of this node: runs the core while this node leads consensus.

Each term begins with a barrier, so that all decisions are based on an image with everything that was committed before.
It ends with the leadership. One loop submits the core's decisions. Requests submit their own commands at the same time;
compare-and-set prevents conflicts. Loop thread only.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Protocol

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.controller.controller_term import TICK_S, ControllerTerm
from penstock.node.cluster.controller.core import ControllerCore, Timing
from penstock.node.cluster.controller.news import news
from penstock.node.cluster.controller.voter_keeper import Configuration, VoterKeeper
from penstock.node.process.clock import monotonic_ms, occasion
from penstock.node.settings.config import Limits
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.cluster import Applied
from penstock.raft.cluster_uuid import completed
from penstock.raft.errors import OutcomeUnknown, SubmitRefused
from penstock.raft.metadata.command import decode_result, encode
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.view import View
from penstock.v1 import common_pb2

_log = logging.getLogger(__name__)

COMMAND_TIMEOUT_S = 5.0
"""For the controller's own commands and barriers."""
VOTERS_INTERVAL_S = 1.0
FAULT_PAUSE_S = 1.0
"""Wait after an internal error of the controller."""


class Consensus(Configuration, Protocol):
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

    async def submit(self, command: bytes, timeout_s: float, term: int | None = None) -> Applied:
        """Replicate and apply a command, if this node leads in this term. Raises SubmitRefused, OutcomeUnknown."""
        ...


@dataclass(frozen=True, slots=True)
class Outcome:
    """A command that was processed, its result (which may be a refusal by `apply`), and the image that includes it."""

    index: int
    result: metadata.MetadataResult
    image: MetadataImage


class ControllerShell:
    """Lifecycle and decisions; `requests.Controller` adds the requests of other nodes."""

    def __init__(
        self,
        raft: Consensus,
        view: View,
        limits: Limits,
        refuses: Callable[[int], Awaitable[bool]],
        rng: random.Random | None = None,
        clock: Callable[[], int] = monotonic_ms,
    ) -> None:
        """`refuses` returns whether a node's peer address refuses connections. `rng`: for topic ids and placement."""
        self.raft = raft
        self.view = view
        self.limits = limits
        self.rng = rng or random.SystemRandom()
        self.clock = clock
        self._timing = Timing(limits.session_timeout_ms, limits.heartbeat_interval_ms, limits.preferred_leader_delay_ms)
        self._refuses = refuses
        self._voters = VoterKeeper(raft, view, lambda command: self.submit(command, COMMAND_TIMEOUT_S))
        self._term: ControllerTerm | None = None
        self._unsubscribe: Callable[[], None] = lambda: None

    @property
    def is_active(self) -> bool:
        """Whether this node is the controller, as far as it knows, and is ready."""
        return self._term is not None and self._term.core is not None and self.raft.is_leader

    async def start(self) -> None:
        """From now on, act as the controller whenever this node leads consensus."""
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
        """Return the core. Raises NO_CONTROLLER if this node is not the controller."""
        term = self._term
        if term is None or term.core is None or not self.raft.is_leader:
            raise PenstockError(Reason.NO_CONTROLLER, "this node is not the controller")
        if self.view.image.feature_level == 0:  # before the first command has founded it, no other one is valid
            raise PenstockError(Reason.NO_CONTROLLER, "the cluster is just being founded; try again")
        return term.core

    async def submit(self, command: metadata.MetadataCommand, timeout_s: float) -> Outcome:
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
        for line in news(command, result, before):
            _log.log(line.level, "%s", line.text)
        try:
            image = await self.view.wait_for(applied.index, timeout_s)
        except TimeoutError as error:
            raise PenstockError(
                Reason.OUTCOME_UNKNOWN, "the command was applied, but this node's metadata did not show it in time"
            ) from error
        return Outcome(applied.index, result, image)

    async def catch_up(self, timeout_s: float) -> None:
        """Return when the image has all that was committed before this call. Raises NO_CONTROLLER.

        A controller that is cut off does not know yet that there is another one, and what that has changed.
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

    # ---- inside

    def _on_leadership(self, leader: int | None, term: int) -> None:
        del leader
        if self._term is not None and (self._term.number != term or not self.raft.is_leader):
            _log.info("this node is no longer the controller")
            self._end_term()
        if self._term is None and self.raft.is_leader:
            self._term = ControllerTerm(term, self._loop_ms)
            self._term.spawn(self._run_term(self._term))

    def _end_term(self) -> list["asyncio.Task[None]"]:
        term, self._term = self._term, None
        if term is None:
            return []
        tasks = list(term.tasks)
        term.end()
        return tasks

    async def _run_term(self, term: ControllerTerm) -> None:
        await self._take_over(term)
        cluster_uuid = completed(self.raft.cluster_uuid, self.rng.randbytes(16))
        core = term.core = ControllerCore(
            self.raft.cluster_id, cluster_uuid, self._timing, self.view.image, self.clock()
        )
        _log.info(
            "this node is the controller in term %d, from metadata version %d", term.number, self.view.image.version
        )
        term.spawn(term.tick())
        term.spawn(self._keep_voters(term))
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
        rest_ms = 0 if decision.commands else core.rest_ms(self.clock())
        await occasion(term.wake, max(TICK_S, rest_ms / 1000))

    def _loop_ms(self) -> int:
        return int(asyncio.get_running_loop().time() * 1000)

    async def _take_over(self, term: ControllerTerm) -> None:
        while True:
            try:
                await self.raft.barrier(COMMAND_TIMEOUT_S)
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
        kind = command.WhichOneof("kind")
        try:
            outcome = await self.submit(command, COMMAND_TIMEOUT_S)
        except PenstockError as error:
            _log.warning("the controller's command %s failed: %s", kind, error)
            return False
        refusals = _refusals(outcome.result)
        if refusals:
            _log.info(
                "%d of the changes in the command %s were refused, the first: %s", len(refusals), kind, refusals[0]
            )
            return False
        _log_decision(command, troubles)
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

    async def _keep_voters(self, term: ControllerTerm) -> None:
        while term is self._term:
            try:
                await self._voters.take_step(COMMAND_TIMEOUT_S, term.number)
            except (SubmitRefused, OutcomeUnknown, PenstockError) as error:
                _log.info("a change of the voters is delayed: %s", error)
            await asyncio.sleep(VOTERS_INTERVAL_S)


def _log_decision(command: metadata.MetadataCommand, troubles: Mapping[int, str]) -> None:
    match command.WhichOneof("kind"):
        case "fence_node":
            node_id = command.fence_node.node_id
            _log.warning("fenced node %d: %s", node_id, troubles[node_id])
        case "elect_leaders":
            chosen = len(command.elect_leaders.elections)
            _log.info("chose the leader%s of %d partition%s", "s" * (chosen != 1), chosen, "s" * (chosen != 1))
        case "note_store_state":
            noted = command.note_store_state
            state = common_pb2.StoreState.Name(noted.state).removeprefix("STORE_STATE_")  # type: ignore[arg-type]
            level = logging.INFO if noted.state == common_pb2.STORE_STATE_OK else logging.WARNING
            _log.log(level, "the store of node %d is %s", noted.node_id, state.replace("_", " ").lower())


def _refusals(result: metadata.MetadataResult) -> list[str]:
    whole = [result.detail] if result.refusal else []
    return whole + [change.detail for change in result.changes if change.refusal]
