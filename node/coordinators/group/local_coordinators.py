"""This node's group coordinators. Finds the one of a group, or raises an error that says where it is.

Loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

from penstock.node.coordinators.group.client_assigned.core import ClientAssignedGroupCore
from penstock.node.coordinators.group.coordinator import GroupCoordinator, GroupCoordinatorDependencies
from penstock.node.coordinators.group.eviction import GroupEvictor
from penstock.node.coordinators.group.membership.join_request import check_group_id
from penstock.node.coordinators.group.offsets.commit_validation import unknown_group
from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.internal_log.local_coordinators import CoordinatorHostNode, CoordinatorKind
from penstock.node.coordinators.internal_log.local_coordinators import LocalCoordinators as Local
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.raft.metadata.image import OFFSETS_TOPIC, PartitionInfo, TopicInfo, offsets_index

_GROUPS = CoordinatorKind(OFFSETS_TOPIC, "groups", "offsets_partition")


class LocalGroupCoordinators(Local[GroupCoordinator]):
    """The group coordinators of this node, found by group id."""

    def __init__(self, host: CoordinatorHostNode, dependencies: GroupCoordinatorDependencies) -> None:
        super().__init__(
            _GROUPS, host, lambda partition, leader_epoch: GroupCoordinator(partition, leader_epoch, dependencies)
        )
        self.evictor = GroupEvictor(self.all, dependencies)

    def tick(self, now_ms: int) -> None:
        """See LocalCoordinators."""
        super().tick(now_ms)
        self.evictor.tick(now_ms)

    def close(self) -> None:
        """See LocalCoordinators."""
        self.evictor.close()
        super().close()

    def find(self, group_id: str) -> GroupCoordinator:
        """Return the group's coordinator if it is on this node and serves.

        Raises INVALID_GROUP_ID, the errors of `at`, and UNKNOWN_GROUP if no group has ever been created.
        """
        check_group_id(group_id)
        self.check_serving()
        return self.at(*self._locate(group_id))

    @property
    def node_id(self) -> int:
        """The id of this node."""
        return self._host.node_id

    def client_assigned_groups(self) -> dict[str, ClientAssignedGroupCore]:
        """Return this node's groups that have members with client-side assignment."""
        topic = self.topic
        if topic is None:
            return {}
        managers = {one.index: one.client_assigned for one in self.all() if one.state is CoordinatorState.ACTIVE}
        cores = {}
        for group in self._host.image().groups_led_by(self.node_id):
            manager = managers.get(offsets_index(group.group_id, len(topic.partitions)))
            if manager is not None and (core := manager.find(group.group_id)) is not None and core.member_count:
                cores[group.group_id] = core
        return cores

    async def end_transaction(self, group_id: str, transaction: TransactionKey, *, committed: bool) -> None:
        """End a transaction in a group that this node coordinates.

        Returns when the committed log shows the end, or shows nothing to end (rule 36). Raises the errors of `find`
        and of a failed append. May be repeated.
        """
        await self.find(group_id).end_transaction(group_id, transaction, committed=committed)

    async def ensure_topic(self, group_id: str, timeout_s: float) -> None:
        """Create __offsets if it does not exist, for calls that may create the group. Raises INVALID_GROUP_ID."""
        check_group_id(group_id)
        await self.create_topic(timeout_s)

    def offsets_partition(self, group_id: str) -> PartitionInfo:
        """Return the group's partition of __offsets. Raises INVALID_GROUP_ID, UNKNOWN_GROUP."""
        check_group_id(group_id)
        topic, index = self._locate(group_id)
        return topic.partitions[index]

    def _locate(self, group_id: str) -> tuple[TopicInfo, int]:
        topic = self.topic
        if topic is None:
            self.check_serving()  # outdated metadata must not report a group as unknown
            raise unknown_group(group_id)
        return topic, offsets_index(group_id, len(topic.partitions))
