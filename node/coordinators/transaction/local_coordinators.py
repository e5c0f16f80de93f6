"""This node's transaction coordinators. Finds the one of a transactional id or producer id, or says where it is."""

from collections.abc import Iterable

from penstock.internal.v1.controller_pb2 import CoordinatorIds
from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.internal_log.local_coordinators import (
    CoordinatorHostNode,
    CoordinatorKind,
    LocalCoordinators,
)
from penstock.node.coordinators.transaction.coordinator import (
    TransactionCoordinator,
    TransactionCoordinatorDependencies,
)
from penstock.node.coordinators.transaction.messages import check_transactional_id
from penstock.node.coordinators.transaction.transitions import unknown_id
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TRANSACTIONS_TOPIC, transactions_index

_TRANSACTIONS = CoordinatorKind(TRANSACTIONS_TOPIC, "transactions", "transactions_partition")


class LocalTransactionCoordinators(LocalCoordinators[TransactionCoordinator]):
    """The transaction coordinators of this node, found by transactional id or producer id."""

    def __init__(self, host: CoordinatorHostNode, dependencies: TransactionCoordinatorDependencies) -> None:
        super().__init__(
            _TRANSACTIONS,
            host,
            lambda partition, leader_epoch: TransactionCoordinator(partition, leader_epoch, dependencies),
        )

    def find(self, transactional_id: str) -> TransactionCoordinator:
        """Return the id's coordinator if it is on this node and serves.

        Raises INVALID_TRANSACTIONAL_ID, the errors of `at`, and UNKNOWN_TRANSACTIONAL_ID if no id was ever used.
        """
        check_transactional_id(transactional_id)
        topic = self.topic
        if topic is None:
            self.check_serving()  # outdated metadata must not report an id as unknown
            raise unknown_id(transactional_id)
        return self.at(topic, transactions_index(transactional_id, len(topic.partitions)))

    async def ensure_topic(self, transactional_id: str, timeout_s: float) -> None:
        """Create __transactions if it does not exist. Raises INVALID_TRANSACTIONAL_ID, and UNSUPPORTED."""
        check_transactional_id(transactional_id)
        await self.create_topic(timeout_s)

    def count_by(self, prefixes: list[str], granted: Iterable[tuple[str, str]]) -> list[CoordinatorIds]:
        """Count the ids of each serving coordinator by prefix. `granted` has ids that may be unwritten, with theirs."""
        topic = self.topic
        if topic is None:
            return []
        serving = {one.partition.key.partition: one for one in self.all() if one.state is CoordinatorState.ACTIVE}
        counts = {index: one.count_by(prefixes) for index, one in serving.items()}
        for name, prefix in granted:
            index = transactions_index(name, len(topic.partitions))
            if index in serving and not serving[index].has(name):
                counts[index][prefix] += 1
        return [
            CoordinatorIds(partition=index, leader_epoch=one.leader_epoch, ids=counts[index])
            for index, one in serving.items()
        ]

    def of_transaction(self, transaction: TransactionKey) -> TransactionCoordinator:
        """Return the coordinator of a transaction. It is found by the producer id alone. Raises the errors of `at`."""
        topic = self.topic
        if topic is None:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"this node does not know topic {TRANSACTIONS_TOPIC} yet")
        return self.at(topic, transaction.producer_id % len(topic.partitions))
