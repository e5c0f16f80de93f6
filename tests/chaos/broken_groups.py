"""Deliberate bugs of consumer groups, for real nodes."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial

from penstock.node.coordinators.group import coordinator
from penstock.node.coordinators.group.membership import decision as deciding
from penstock.node.coordinators.group.membership.core import ConsumerGroupCore
from penstock.node.coordinators.group.membership.decision import RebalanceDecision
from penstock.node.coordinators.group.membership.member_session import MemberSession
from penstock.node.coordinators.group.offsets.table import CommittedOffsetTable
from penstock.node.partitions import Partition
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import GroupMemberInfo, GroupPartition
from tests.chaos.broken_dropping import Bug, put

NEVER_MS = 1 << 60


def _gives_up_at_once(decision: RebalanceDecision) -> None:
    for member_id, member in list(decision.members.items()):
        kept = {partition: granted for partition, granted in member.owned.items() if partition in member.target}
        decision.members[member_id] = replace(member, owned=kept)


def _anybody_commits(
    self: ConsumerGroupCore, member_id: str, generation: int, partitions: Iterable[GroupPartition]
) -> list[PenstockError | None]:
    del self, member_id, generation
    return [None for _ in partitions]


async def _loads_nothing(partition: Partition, leader_epoch: int) -> CommittedOffsetTable:
    del partition, leader_epoch
    return CommittedOffsetTable()


def _never_ends(self: MemberSession, member: GroupMemberInfo) -> int:
    del self, member
    return NEVER_MS


def _replaces(owner: object, name: str, value: object) -> Callable[[], AbstractContextManager[None]]:
    return partial(put, owner, name, value)


BUGS: Mapping[str, Bug] = {
    "granted before it is released": Bug(
        "who is to give a partition up has it no more, for the coordinator, before it knows (rule 21)",
        _replaces(deciding, "_take_released", _gives_up_at_once),
    ),
    "anybody commits": Bug(
        "commits of an old generation, and of members that are gone, count (rule 20)",
        _replaces(ConsumerGroupCore, "check_commit", _anybody_commits),
    ),
    "offsets forgotten at failover": Bug(
        "a new coordinator begins without what was committed", _replaces(coordinator, "load", _loads_nothing)
    ),
    "sessions never end": Bug("who is silent keeps what it has", _replaces(MemberSession, "end_ms", _never_ends)),
}
