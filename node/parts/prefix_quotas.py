"""Connects the measured quotas of prefixes in one node: what its heartbeats report, and what it refuses (ADR 109)."""

from collections.abc import Callable

from penstock.internal.v1 import controller_pb2 as controller
from penstock.node.coordinators.transaction.id_quota import TransactionalIdQuota
from penstock.node.coordinators.transaction.local_coordinators import LocalTransactionCoordinators
from penstock.node.partitions.stored_bytes import QuotaOverdraft, StoredBytesMeter, reached_quotas
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.context import NodeContext
from penstock.node.parts.membership import MembershipSubsystem
from penstock.node.parts.partitions import PartitionSubsystem
from penstock.node.parts.storage import StorageSubsystem
from penstock.node.parts.subsystem import Subsystem
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.prefix_quotas import QuotaKey
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.prefix_usage import limited_prefixes


class PrefixQuotaSubsystem(Subsystem):
    """Measures the usage of prefixes on this node, and tells the partitions which topics must not grow."""

    def __init__(
        self,
        node: NodeContext,
        storage: StorageSubsystem,
        cluster: ClusterSubsystem,
        membership: MembershipSubsystem,
        partitions: PartitionSubsystem,
        coordinators: Callable[[], LocalTransactionCoordinators],
    ) -> None:
        self._view, self._replicas = cluster.view, partitions.replicas
        self._coordinators = coordinators
        self.ids = TransactionalIdQuota(lambda: cluster.view.image, membership.session.tell)
        self._meter = StoredBytesMeter(node.config.node_id, storage.store.log)
        self._overdraft = QuotaOverdraft(node.config.node_id, storage.store.room, lambda: cluster.view.image)
        self._replicas.reached_quotas = reached_quotas(cluster.view.image, self._overdraft)
        membership.session.usage = self._report
        membership.session.on_id_grants.append(self.ids.on_grants)

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """See Subsystem."""
        self._overdraft.on_image(old, new)
        if new.prefix_quotas is not old.prefix_quotas or new.topics is not old.topics:
            self._replicas.reached_quotas = reached_quotas(new, self._overdraft)

    def _report(self) -> controller.UsageReport | None:
        image = self._view.image
        by_size, by_ids = (limited_prefixes(image, key) for key in (QuotaKey.STORED_BYTES, QuotaKey.TRANSACTIONAL_IDS))
        stored_bytes = self._meter.measure(image, by_size, monotonic_ms())
        if not (by_size or by_ids):
            return None
        return controller.UsageReport(
            metadata_version=image.version,
            stored_bytes=stored_bytes,
            coordinators=self._coordinators().count_by(by_ids, self.ids.granted()) if by_ids else (),
            wanted_ids=self.ids.wanted(),
        )
