"""A broker node: makes its subsystems (node/parts/) and listeners, and runs them.

Owns only the order in which they start and stop. At the start, the durable state is opened first, then Raft, then the
services on the listeners. Nothing is served until the node's session (its registration with the controller) allows it.
At the stop, leaderships move away, then the listeners close, then the subsystems, the last one made first. If the disk
fails, the process ends at once, because nobody knows then what is durable.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from penstock import __version__
from penstock.node.listeners.startup import start_listeners
from penstock.node.partitions import Partition
from penstock.node.partitions.replicas import (
    TICK_MS,
)
from penstock.node.parts.access import AccessControlSubsystem
from penstock.node.parts.cluster import ClusterSubsystem
from penstock.node.parts.context import NodeContext
from penstock.node.parts.groups import ConsumerGroupSubsystem
from penstock.node.parts.health import HealthSubsystem
from penstock.node.parts.keys import KeySubsystem
from penstock.node.parts.membership import MembershipSubsystem
from penstock.node.parts.partitions import PartitionSubsystem
from penstock.node.parts.platform import HostPlatform
from penstock.node.parts.prefix_quotas import PrefixQuotaSubsystem
from penstock.node.parts.queues import FinishedRecordSubsystem, QueueSubsystem
from penstock.node.parts.records import RecordSubsystem
from penstock.node.parts.storage import StorageSubsystem
from penstock.node.parts.subsystem import (
    BrokerStartError,
    Subsystem,
)
from penstock.node.parts.subsystems import Subsystems
from penstock.node.parts.tombstone_holds import TombstoneHoldSubsystem
from penstock.node.parts.transactions import TransactionCalls, TransactionSubsystem
from penstock.node.process.clock import corrected_by, loop_s, monotonic_ms
from penstock.node.process.scheduling import PeriodicTaskRunner
from penstock.node.process.threads import call_later_in_thread
from penstock.node.services.rpc.server import ListenError
from penstock.node.settings.config import NodeConfig
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import Outcome

_log = logging.getLogger("penstock.node.broker")

LEAVE_TIMEOUT_S = 1.0
STOP_LIMIT_S = 120.0
"""How long a stop may take beyond its configured waits."""


class Broker:
    """One node with all its subsystems. Created from a configuration, and run once."""

    _node: NodeContext
    _parts: Subsystems

    def __init__(
        self,
        config: NodeConfig,
        platform: HostPlatform | None = None,
        before_listening: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """`before_listening` is called once, before the node takes its ports."""
        self.config = config
        self._before_listening = before_listening
        self._platform = platform or HostPlatform()
        self._stopping = asyncio.Event()
        self._to_compact = False  # whether the node stops in order to compact its store

    async def run(self) -> bool:
        """Start, serve until SIGTERM, SIGINT or `stop`, and stop. Raises BrokerStartError, StorageError, JournalError.

        Return whether the node stopped to compact its store. The caller must do that and run the node again.
        """
        self._platform.catch_signals(self._on_signal)
        node = self._node = NodeContext(
            self.config, self._platform, self._fatal, self._stopping.is_set, self._compact_store
        )
        self._platform.choose_grpc(self.config.grpc_library)
        async with contextlib.AsyncExitStack() as stack:
            stack.enter_context(corrected_by(node.clock_trust.corrected, node.clock_trust.agreed))
            storage = await self._open_store(stack)
            self._compose(stack, storage, await self._start_raft(stack, storage))
            await self._start_listeners(stack)
            await self._start_work(stack)
            _log.info(
                "node %d of cluster %s serves clients at %s, with Penstock %s%s",
                self.config.node_id,
                storage.store.identity.cluster_id,
                self.config.client_listen,
                __version__,
                node.commit and f" (commit {node.commit})",
            )
            await self._stopping.wait()
            await self._drain()
        _log.info("stopped")
        return self._to_compact

    def stop(self) -> None:
        """Begin the final shutdown."""
        self._to_compact = False
        self._stopping.set()

    def _on_signal(self) -> None:
        """Stop, and end the process if that takes too long: a stop waits for threads, which may hang on the disk."""
        limits = self.config.limits
        seconds = (limits.shutdown_delay_ms + limits.shutdown_grace_ms) / 1000 + STOP_LIMIT_S
        error = TimeoutError(f"it has not stopped within {seconds:.0f} s; its disk may hang")
        call_later_in_thread(seconds, partial(self._fatal, error))
        self.stop()

    def _compact_store(self) -> None:
        self._to_compact = True
        self._stopping.set()

    def _fatal(self, error: BaseException) -> None:
        """End the process now, from any thread.

        After a disk failure the node must not acknowledge or serve anything.
        """
        _log.critical("the node must end: %s", error, exc_info=error)
        self._platform.end_process()

    # ---- the start

    async def _open_store(self, stack: contextlib.AsyncExitStack) -> StorageSubsystem:
        store, committer = await self._platform.in_thread(partial(self._platform.open_store, self.config))
        stack.callback(store.close)
        storage = StorageSubsystem(self._node, store, committer, self._on_outcomes)
        stack.push_async_callback(storage.close)
        return storage

    async def _start_raft(self, stack: contextlib.AsyncExitStack, storage: StorageSubsystem) -> ClusterSubsystem:
        cluster = ClusterSubsystem(self._node, storage.start_id, lambda: self._parts.membership.session.serving)
        await cluster.raft.start()
        stack.push_async_callback(cluster.close)
        config, of_raft, of_store = self.config, cluster.raft.cluster_id, storage.store.identity.cluster_id
        if of_raft != of_store:
            text = f"{config.raft_dir} belongs to cluster {of_raft!r}, {config.store_dir} to {of_store!r}"
            raise BrokerStartError(f"{text}; use directories of the same node")
        return cluster

    def _compose(self, stack: contextlib.AsyncExitStack, storage: StorageSubsystem, cluster: ClusterSubsystem) -> None:
        """Make the other subsystems. One that needs a later one gets a function, and calls it only once all exist."""
        node = self._node
        made: list[Subsystem] = [storage, cluster]

        def add[Made: Subsystem](subsystem: Made) -> Made:
            stack.push_async_callback(subsystem.close)
            made.append(subsystem)
            return subsystem

        def until_usable(topic_id: bytes, version: int, timeout_s: float) -> Awaitable[None]:
            return self._parts.records.new_partitions.until_usable(topic_id, version, timeout_s)

        def expire(move: Callable[[Partition, int], None], partition: Partition, start: int) -> None:
            self._parts.queues.needed_letters.expire(move, partition, start)

        membership = add(MembershipSubsystem(node, storage, cluster, until_usable))
        access = add(AccessControlSubsystem(node, cluster, membership))
        calls = TransactionCalls(node.config.node_id, cluster, lambda: self._parts.transactions)
        partitions = add(
            PartitionSubsystem(node, storage, cluster, membership, calls.registrar, expire, lambda ids: holds.find(ids))  # noqa: PLW0108  made later
        )
        records = add(RecordSubsystem(node, cluster, membership, access, partitions, calls.owners))
        groups = add(ConsumerGroupSubsystem(node, cluster, membership, access, partitions, records))
        prefix_quotas = add(
            PrefixQuotaSubsystem(node, storage, cluster, membership, partitions, lambda: transactions.coordinators)
        )
        transactions: TransactionSubsystem = add(
            TransactionSubsystem(node, cluster, records, groups, calls, prefix_quotas.ids)
        )
        queues = add(QueueSubsystem(node, cluster, membership, access, records, groups.leaders))
        finished = add(FinishedRecordSubsystem(node, cluster, partitions, records, queues))
        keys = add(KeySubsystem(node, cluster, membership, access, partitions, records, transactions))
        holds: TombstoneHoldSubsystem = add(
            TombstoneHoldSubsystem(lambda: cluster.view.image, groups.coordinators, cluster.forwarder, queues.router)
        )
        health = HealthSubsystem(
            node,
            tuple(made),
            storage=storage,
            cluster=cluster,
            access=access,
            membership=membership,
            partitions=partitions,
            records=records,
            groups=groups,
            transactions=transactions,
        )
        self._parts = Subsystems(
            storage,
            cluster,
            access,
            partitions,
            records,
            finished,
            groups,
            transactions,
            queues,
            holds,
            keys,
            prefix_quotas,
            membership,
            add(health),
        )

    async def _start_listeners(self, stack: contextlib.AsyncExitStack) -> None:
        await self._parts.health.readiness.report(serving=False)
        if self._before_listening is not None:
            await self._before_listening()
        try:
            await start_listeners(self._node, self._parts, stack)
        except ListenError as error:
            raise BrokerStartError(str(error)) from error

    async def _start_work(self, stack: contextlib.AsyncExitStack) -> None:
        node, parts = self._node, self._parts
        parts.cluster.view.subscribe(self._on_image)
        parts.membership.session.on_change.append(self._on_session)
        await parts.membership.start(stack)
        steps = {what: step for subsystem in parts for what, step in subsystem.ticks().items()}
        node.spawn(PeriodicTaskRunner(steps).run(TICK_MS, monotonic_ms))
        for subsystem in parts:
            for work in subsystem.tasks():
                node.spawn(work)
        stack.push_async_callback(node.end_tasks)

    # ---- changes

    def _on_outcomes(self, outcomes: Sequence[Outcome]) -> None:
        self._parts.partitions.on_outcomes(outcomes)

    def _on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        for subsystem in self._parts:
            subsystem.on_image(old, new)

    def _on_session(self, node_epoch: int | None, serving: bool) -> None:
        for subsystem in self._parts:
            subsystem.on_session(node_epoch, serving)
        if serving and not self._node.has_served():
            self._node.first_served_s = loop_s()
            for subsystem in self._parts:
                subsystem.on_first_served()
        self._parts.health.report_readiness()

    # ---- the stop

    async def _drain(self) -> None:
        """Move leaderships away, and then sign off, so that the other nodes do not have to detect the stop."""
        parts, session = self._parts, self._parts.membership.session
        await parts.health.readiness.report(serving=False)
        if delay_ms := self.config.limits.shutdown_delay_ms:
            _log.info("stopping: not ready, but serving for %d ms more", delay_ms)
            await asyncio.sleep(delay_ms / 1000)
        _log.info("stopping: moving leaderships to other nodes")
        await parts.records.subscriptions.close()
        if not await session.drain(self.config.limits.shutdown_grace_ms / 1000):
            _log.warning("stopping although not all leaderships moved away in time")
        for subsystem in parts:
            subsystem.on_drained()
        await session.leave(LEAVE_TIMEOUT_S)
