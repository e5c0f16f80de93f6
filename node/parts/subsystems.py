"""The subsystems of a running node, and their order."""

from typing import NamedTuple

from penstock.node.parts.access import AccessControlSubsystem
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.groups import ConsumerGroupSubsystem
from penstock.node.parts.health import HealthSubsystem
from penstock.node.parts.keys import KeySubsystem
from penstock.node.parts.membership import MembershipSubsystem
from penstock.node.parts.partitions import PartitionSubsystem
from penstock.node.parts.prefix_quotas import PrefixQuotaSubsystem
from penstock.node.parts.queues import FinishedRecordSubsystem, QueueSubsystem
from penstock.node.parts.records import RecordSubsystem
from penstock.node.parts.storage import StorageSubsystem
from penstock.node.parts.tombstone_holds import TombstoneHoldSubsystem
from penstock.node.parts.transactions import TransactionSubsystem


class Subsystems(NamedTuple):
    """All subsystems, in the order in which they tick and are told of changes.

    The coordinators come after the partitions, so that they see which leaderships have ended. Health comes last, so
    that it judges what the others have just measured.
    """

    storage: StorageSubsystem
    cluster: ClusterSubsystem
    access: AccessControlSubsystem
    partitions: PartitionSubsystem
    records: RecordSubsystem
    finished_records: FinishedRecordSubsystem
    groups: ConsumerGroupSubsystem
    transactions: TransactionSubsystem
    queues: QueueSubsystem
    tombstone_holds: TombstoneHoldSubsystem
    keys: KeySubsystem
    prefix_quotas: PrefixQuotaSubsystem
    membership: MembershipSubsystem
    health: HealthSubsystem
