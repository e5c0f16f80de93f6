"""The part of the blocking admin client for reassignments and leaderships."""

from collections.abc import Iterable, Mapping, Sequence

from penstock.client.admin.plans.plan import MovePlan
from penstock.client.admin.reassignment_descriptions import ChangedPartition, DowntimeCheck, Reassignment
from penstock.client.blocking.schemas import SchemaAdmin
from penstock.client.records import TopicPartition


class ReassignmentAdmin(SchemaAdmin):
    """Moves partitions and leaderships. See penstock.client.Admin."""

    def reassign_partitions(
        self, replicas: Mapping[TopicPartition, Sequence[int] | None], *, validate_only: bool = False
    ) -> list[ChangedPartition]:
        """See penstock.client.Admin.reassign_partitions."""
        return self._run(self._inner.reassign_partitions(replicas, validate_only=validate_only))

    def list_reassignments(self) -> list[Reassignment]:
        """See penstock.client.Admin.list_reassignments."""
        return self._run(self._inner.list_reassignments())

    def plan_balance(self) -> MovePlan:
        """See penstock.client.Admin.plan_balance."""
        return self._run(self._inner.plan_balance())

    def plan_without_node(self, node_id: int, successor: int | None = None) -> MovePlan:
        """See penstock.client.Admin.plan_without_node."""
        return self._run(self._inner.plan_without_node(node_id, successor))

    def check_downtime(self, node_id: int) -> DowntimeCheck:
        """See penstock.client.Admin.check_downtime."""
        return self._run(self._inner.check_downtime(node_id))

    def retire_broker(self, node_id: int, *, unregister: bool = False, validate_only: bool = False) -> None:
        """See penstock.client.Admin.retire_broker."""
        self._run(self._inner.retire_broker(node_id, unregister=unregister, validate_only=validate_only))

    def undrain_broker(self, node_id: int, *, validate_only: bool = False) -> bool:
        """See penstock.client.Admin.undrain_broker."""
        return self._run(self._inner.undrain_broker(node_id, validate_only=validate_only))

    def add_voter(self, node_id: int, *, validate_only: bool = False) -> None:
        """See penstock.client.Admin.add_voter."""
        self._run(self._inner.add_voter(node_id, validate_only=validate_only))

    def remove_voter(self, node_id: int, *, validate_only: bool = False) -> None:
        """See penstock.client.Admin.remove_voter."""
        self._run(self._inner.remove_voter(node_id, validate_only=validate_only))

    def plan_replicas(self, replicas: Mapping[TopicPartition, Sequence[int]]) -> MovePlan:
        """See penstock.client.Admin.plan_replicas."""
        return self._run(self._inner.plan_replicas(replicas))

    def plan_replication_factor(self, topic: str, replication_factor: int) -> MovePlan:
        """See penstock.client.Admin.plan_replication_factor."""
        return self._run(self._inner.plan_replication_factor(topic, replication_factor))

    def elect_preferred_leaders(self, partitions: Iterable[TopicPartition] | None = None) -> list[ChangedPartition]:
        """See penstock.client.Admin.elect_preferred_leaders."""
        return self._run(self._inner.elect_preferred_leaders(partitions))
