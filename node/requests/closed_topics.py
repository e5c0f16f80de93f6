"""Keeps the markers of transactions out of topics that are mirrored or being restored (rule 59).

Such a topic is "closed": it refuses a producer's batches. But the producer still lists the partition when it aborts its
transaction, and a marker would take an offset that belongs to a record of the source cluster or the backup.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Awaitable, Callable

from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.node.requests.locator import PartitionLocator
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.errors import OutcomeUnknown, RaftError, SubmitRefused
from penstock.storage import PartitionKey

BARRIER_S = 5.0


async def ends_without_marker(
    locator: PartitionLocator,
    barrier: Callable[[float], Awaitable[int]],
    partition: PartitionKey,
    transaction: TransactionKey,
) -> bool:
    """Return whether a transaction ends in this partition without a marker. Raises what a leader raises.

    A committed marker would prove that this node still leads (rule 36). Without one, `barrier` fetches the latest
    metadata as proof: the topic may accept producers by now, and another leader may have the transaction's batches.
    """
    if not _is_closed(locator, partition):
        return False
    try:
        await barrier(BARRIER_S)
    except RaftError, SubmitRefused, OutcomeUnknown:
        raise PenstockError(Reason.NO_CONTROLLER, "the latest metadata cannot be read now; try again") from None
    leader = locator.leader_of(partition.topic_id, partition.partition)
    return _is_closed(locator, partition) and leader.producer_epoch(transaction.producer_id) is None


def _is_closed(locator: PartitionLocator, partition: PartitionKey) -> bool:
    topic = locator.image.topics.get(partition.topic_id)
    return topic is not None and bool(topic.config.mirror or topic.config.restoring)
