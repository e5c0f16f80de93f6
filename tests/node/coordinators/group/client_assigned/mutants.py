"""Deliberate bugs of groups that assign the work themselves. Each names the invariant of the world that detects it."""

from collections.abc import Mapping

from penstock.node.coordinators.group.client_assigned.core import (
    ClassicGroupPhase,
    ClassicJoinRequest,
    ClassicMemberStatus,
    ClientAssignedGroupCore,
    Outputs,
    SavedClassicGroup,
)
from tests.mutation import Edit, Mutant, raised
from tests.node.coordinators.group.client_assigned import working
from tests.node.coordinators.group.client_assigned.world import World


def _mutant(name, invariant, method, substitute, first_seed=0):
    patch, worlds = (ClientAssignedGroupCore, method, substitute), raised(lambda seed: World(seed).run())
    return Mutant(name, invariant, name, (patch,), worlds=worlds, budget=100, first_seed=first_seed, shows=(invariant,))


def _working(name, invariant, *edit):
    patch, worlds = Edit(ClientAssignedGroupCore, *edit), raised(working.run)
    return Mutant(name, invariant, name, (patch,), worlds=worlds, budget=100, shows=(invariant,))


_on_sync, _on_saved = ClientAssignedGroupCore.on_sync, ClientAssignedGroupCore.on_saved
_replace_instance, _complete_join = ClientAssignedGroupCore._replace_instance, ClientAssignedGroupCore._complete_join


def _told_before_it_is_stored(
    core: ClientAssignedGroupCore, member_id: str, generation: int, assignments: Mapping[str, bytes], now_ms: int
) -> Outputs:
    outputs = _on_sync(core, member_id, generation, assignments, now_ms)
    if core._is_saving and core._stored is not None:
        outputs += _on_saved(core, core._stored, now_ms, stored=True)
    return outputs


def _only_of_a_member(core: ClientAssignedGroupCore, request: ClassicJoinRequest) -> Outputs:
    return _replace_instance(core, request) if core._holder(request.instance_id) else []


def _forgotten_takeover(core: ClientAssignedGroupCore) -> Outputs:
    core._must_store_takeover, core._takeover = False, None
    return []


def _ready_whatever_is_stored(
    core: ClientAssignedGroupCore, group: SavedClassicGroup, now_ms: int, *, stored: bool
) -> Outputs:
    return _on_saved(core, group, now_ms, stored=True)


def _goes_on_without_the_others(core: ClientAssignedGroupCore, now_ms: int) -> Outputs:
    outputs = [output for member_id in core._late() for output in core._remove(member_id, ClassicMemberStatus.UNKNOWN)]
    return outputs + (_complete_join(core, now_ms) if core._members else [])


def _joining_is_no_news(
    core: ClientAssignedGroupCore, member_id: str, generation: int, now_ms: int
) -> ClassicMemberStatus:
    verdict = core.verdict(member_id, generation)
    if verdict is ClassicMemberStatus.OK:
        core._members[member_id].heard_ms = now_ms
    return ClassicMemberStatus.OK if core.phase is ClassicGroupPhase.JOINING else verdict


MUTANTS = (
    _mutant("an assignment is told before it is stored", "O2", "on_sync", _told_before_it_is_stored),
    _mutant("an assignment that could not be stored is told", "O2", "on_saved", _ready_whatever_is_stored),
    _mutant(
        "a place is taken over from members alone, not in the log", "O3", "_replace_instance", _only_of_a_member, 4440
    ),
    _mutant("who has taken a place over is not stored", "O3", "_store_takeover", _forgotten_takeover),
    _mutant("a process that is at work is replaced", "O1", "_is_in_use", lambda *_: False, 20),
    _mutant("a generation begins before all have joined again", "O1", "_complete_join", _goes_on_without_the_others),
    _mutant("a member does not hear of a rebalance", "O4", "on_heartbeat", _joining_is_no_news),
    _working("a commit of any generation counts", "O5", "may_commit", "generation)", "self.generation)"),
    _working("a busy member is removed early", "O1", "tick", "self._deadline_ms", "self._began_ms + 10_000"),
)
