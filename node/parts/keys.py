"""Connects reads and conditional appends by key: the public service, and the calls between nodes behind it."""

from penstock.node.cluster.forwarding import Stop
from penstock.node.cluster.multiplexer import Answer, MultiplexedHandler
from penstock.node.parts.access import AccessControlSubsystem
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.context import NodeContext
from penstock.node.parts.membership import MembershipSubsystem
from penstock.node.parts.partitions import PartitionSubsystem
from penstock.node.parts.records import RecordSubsystem
from penstock.node.parts.subsystem import ServiceRegistry, Subsystem, close_all
from penstock.node.parts.transactions import MetadataTransactionNodeLookup, TransactionSubsystem
from penstock.node.requests.keys import confirmation, decisions, leader_reads
from penstock.node.requests.keys.calls import NodeCaller
from penstock.node.requests.keys.reader import KeyReader
from penstock.node.services.records import key_appends
from penstock.node.services.records.key_fast_path import KeyReadFastPath
from penstock.node.services.records.key_repeats import KeyRequestLevel
from penstock.node.services.records.key_service import KeyService

APPEND_SHARE = 4
"""Unanswered appends to keys may take one part in this many of `produce_node_bytes`, on each side of their way."""


class KeySubsystem(Subsystem):
    """KeyService on one node."""

    def __init__(  # noqa: PLR0913, PLR0917  the subsystems that it needs
        self,
        node: NodeContext,
        cluster: ClusterSubsystem,
        membership: MembershipSubsystem,
        access: AccessControlSubsystem,
        partitions: PartitionSubsystem,
        records: RecordSubsystem,
        transactions: TransactionSubsystem,
    ) -> None:
        node_id, view, locator = node.config.node_id, cluster.view, records.locator
        self._handlers: dict[str, MultiplexedHandler] = {}
        forwarders = cluster.forwarder, cluster.readers_forwarder, cluster.new_forwarder(cluster.write_channels)
        small, reads, writes = self._callers = [NodeCaller(node_id, one, self._handlers) for one in forwarders]
        self._confirmer = confirmer = confirmation.LeaderConfirmer(
            lambda: view.image, partitions.replicas, small, cluster.barrier
        )
        coordinating = MetadataTransactionNodeLookup(node_id, view).coordinating
        self._decisions = decisions.DecisionReader(
            coordinating, transactions.coordinators.of_transaction, small, confirmer
        )
        self.reader = KeyReader(locator, reads)
        logs, most_bytes = leader_reads.LedLogs(locator), node.config.limits.produce_node_bytes // APPEND_SHARE
        leader = leader_reads.LeaderKeyReader(logs, confirmer, self._decisions)
        level = KeyRequestLevel(lambda: view.image, membership.client.require_level)
        self._appender = key_appends.LeaderKeyAppender(locator, logs, self.reader, confirmer, level, most_bytes)
        self._handlers |= {
            leader_reads.READ_METHOD: leader.read_keys,
            leader_reads.HISTORY_METHOD: leader.read_history,
            decisions.METHOD: self._decisions.answer,
            key_appends.METHOD: self._appender.append,
        }
        router = key_appends.KeyAppendRouter(locator, writes, most_bytes)
        fast_path = None
        if access.allows_fast_path:
            most_objects = node.config.limits.request_objects
            fast_path = KeyReadFastPath(self.reader, locator, records.quotas, access.guard, most_objects)
        self._service = KeyService(locator, self.reader, router, confirmer.catch_up, fast_path)

    def add_services(self, services: ServiceRegistry) -> None:
        """See Subsystem."""
        services.client.add_generic_rpc_handlers((self._service.handler(),))
        services.multiplexed.update(self._handlers)
        services.multiplexed_callbacks[confirmation.METHOD] = self._confirm

    def _confirm(self, request: bytes, _: float, answer: Answer) -> Stop:
        answer(self._confirmer.answer(request))
        return _nothing

    async def close(self) -> None:
        """See Subsystem."""
        rounds = self._appender, self.reader, self._decisions, self._confirmer
        await close_all(*(one.close for one in rounds), *(caller.close for caller in self._callers))


def _nothing() -> None:
    """A call that was answered at once needs no stop."""
