"""Serves the classic groups with client-side assignment at one coordinator. Loop thread only.

Each group has a state machine (`core`). This module performs its outputs, and holds each member's JoinGroup or
SyncGroup request until it is answered. The callback `save` stores a group, and then reports whether that succeeded.
"""

import asyncio
from collections.abc import Callable, Container, Mapping
from functools import partial

from penstock.node.coordinators.group.client_assigned.core import (
    ClassicJoinRequest,
    ClassicMemberStatus,
    ClientAssignedGroupCore,
    JoinGroupResult,
    JoinOrSyncRefusal,
    Outputs,
    SavedClassicGroup,
    SaveGroupAction,
    SyncGroupResult,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUP_MEMBERS
from penstock.protocol.reasons import Reason

_REASONS = {
    ClassicMemberStatus.UNKNOWN: Reason.UNKNOWN_MEMBER,
    ClassicMemberStatus.STALE: Reason.STALE_GENERATION,
    ClassicMemberStatus.REBALANCING: Reason.STALE_GENERATION,
    ClassicMemberStatus.FENCED: Reason.INSTANCE_FENCED,
}
PAUSE_MS = 1_000
"""A longer gap between two ticks means that the process was stalled."""
Answer = JoinGroupResult | SyncGroupResult | JoinOrSyncRefusal
type SaveGroup = Callable[[str, SavedClassicGroup, Callable[[bool], None]], None]


class ClientAssignedGroupManager:
    """The shell around the cores of one coordinator's groups with client-side assignment.

    `saved`: the groups that the log has when this coordinator takes over.
    """

    def __init__(self, saved: Mapping[str, SavedClassicGroup], save: SaveGroup, now_ms: Callable[[], int]) -> None:
        self._save = save
        self._now_ms = now_ms
        now = self._ticked_ms = now_ms()
        self._cores = {
            group_id: ClientAssignedGroupCore(group, now, MAX_GROUP_MEMBERS) for group_id, group in saved.items()
        }
        self._waiting: dict[tuple[str, str], asyncio.Future[Answer]] = {}
        self._error: PenstockError | None = None

    def check_commit(self, group_id: str, member_id: str, generation: int) -> None:
        """Check a member's commit. Raises UNKNOWN_MEMBER, STALE_GENERATION or INSTANCE_FENCED."""
        core = self._cores.get(group_id)
        reason = None if core is None else _REASONS.get(core.may_commit(member_id, generation))
        if reason is not None:
            text = f"member {member_id!r} of group {group_id!r} cannot commit in generation {generation}"
            raise PenstockError(reason, text)

    def check_instance(self, group_id: str, member_id: str, instance_id: str) -> None:
        """Raise INSTANCE_FENCED if another process has taken the place of a static member."""
        core = self._cores.get(group_id)
        if core is not None and core.is_replaced(member_id, instance_id):
            text = f"another process has taken the place of {member_id!r} in group {group_id!r}"
            raise PenstockError(Reason.INSTANCE_FENCED, text)

    def find(self, group_id: str) -> ClientAssignedGroupCore | None:
        """Return a group for inspection."""
        return self._cores.get(group_id)

    def count(self, group_id: str) -> int:
        """Return the number of client-assigned members of a group."""
        core = self._cores.get(group_id)
        return 0 if core is None else core.member_count

    def member_ids(self, group_id: str) -> Container[str]:
        """Return the ids of a group's client-assigned members."""
        core = self._cores.get(group_id)
        return () if core is None else core.member_ids

    def member_counts(self) -> list[tuple[int, str]]:
        """Return the number of client-assigned members of each group, with its id."""
        return [(core.member_count, group_id) for group_id, core in self._cores.items()]

    def has_members(self, group_id: str) -> bool:
        """Return whether the group has client-assigned members, which exclude members of other kinds."""
        return self.count(group_id) > 0

    def forget(self, group_id: str) -> None:
        """The group was deleted, and has no members."""
        self._cores.pop(group_id, None)

    async def join(self, group_id: str, request: ClassicJoinRequest) -> Answer:
        """Let a member join. Returns when all members have joined. Raises the error that ended the leadership."""
        core = self._cores.get(group_id)
        if core is None:
            core = self._cores[group_id] = ClientAssignedGroupCore(None, self._now_ms(), MAX_GROUP_MEMBERS)
        return await self._answer(group_id, request.member_id, lambda now_ms: core.on_join(request, now_ms))

    async def sync(self, group_id: str, member_id: str, generation: int, assignments: Mapping[str, bytes]) -> Answer:
        """Return what the leader assigns to a member. Raises the error that ended the leadership."""
        core = self._cores.get(group_id)
        if core is None:
            return JoinOrSyncRefusal(member_id, ClassicMemberStatus.UNKNOWN)
        return await self._answer(
            group_id, member_id, lambda now_ms: core.on_sync(member_id, generation, assignments, now_ms)
        )

    async def _answer(self, group_id: str, member_id: str, act: Callable[[int], Outputs]) -> Answer:
        if self._error is not None:
            raise self._error
        key = (group_id, member_id)
        self._resolve(
            key, JoinOrSyncRefusal(member_id, ClassicMemberStatus.REBALANCING)
        )  # an earlier request of the same member
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._waiting[key] = answer
        self._perform(group_id, act(self._now_ms()))
        try:
            return await answer
        finally:
            if self._waiting.get(key) is answer:
                del self._waiting[key]
                if answer.cancelled() and group_id in self._cores:  # the connection is closed
                    self._cores[group_id].on_disconnect(member_id, self._now_ms())

    def _resolve(self, key: tuple[str, str], answer: Answer) -> None:
        waiting = self._waiting.pop(key, None)
        if waiting is not None and not waiting.done():
            waiting.set_result(answer)

    def _perform(self, group_id: str, outputs: Outputs) -> None:
        for output in outputs:
            if isinstance(output, SaveGroupAction):
                self._save(group_id, output.group, partial(self._on_saved, group_id, output.group))
            else:
                self._resolve((group_id, output.member_id), output)

    def _on_saved(self, group_id: str, group: SavedClassicGroup, stored: bool) -> None:
        core = self._cores.get(group_id)
        if core is not None and self._error is None:
            self._perform(group_id, core.on_saved(group, self._now_ms(), stored=stored))

    def heartbeat(self, group_id: str, member_id: str, generation: int) -> ClassicMemberStatus:
        """Keep a member's session."""
        core = self._cores.get(group_id)
        if core is None:
            return ClassicMemberStatus.UNKNOWN
        return core.on_heartbeat(member_id, generation, self._now_ms())

    def heard(self, group_id: str, member_id: str, connection_id: int) -> None:
        """A member has sent a request by this connection."""
        core = self._cores.get(group_id)
        if core is not None:
            core.on_connection(member_id, connection_id)

    def close_connection(self, connection_id: int) -> None:
        """A connection has ended."""
        for core in self._cores.values():
            core.on_close(connection_id)

    def leave(self, group_id: str, member_id: str) -> None:
        """A member leaves."""
        core = self._cores.get(group_id)
        if core is not None:
            self._perform(group_id, core.on_leave(member_id, self._now_ms()))

    def assign_new_partitions(self, group_id: str) -> None:
        """Begin a rebalance, because there are partitions of which no leader knows."""
        self._perform(group_id, self._cores[group_id].on_new_partitions(self._now_ms()))

    def tick(self, now_ms: int, *, is_serving: bool = True) -> None:
        """Called every few hundred ms. No session expires while this node refuses heartbeats, or is stalled."""
        elapsed_ms, self._ticked_ms = now_ms - self._ticked_ms, now_ms
        for group_id, core in list(self._cores.items()):
            if not is_serving or elapsed_ms > PAUSE_MS:
                core.on_pause(elapsed_ms, now_ms)
            self._perform(group_id, core.tick(now_ms))

    def close(self, error: PenstockError) -> None:
        """The leadership has ended."""
        self._error = error
        self._save = lambda _group_id, _group, done: done(False)  # noqa: FBT003  the former one holds the coordinator
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_exception(error)
