"""A broker node: wires together its store, Raft, controller, replicas, coordinators and listeners, and runs them.

Owns only the order in which they start and stop. At the start, the durable state is opened first, then Raft, then the
services on the listeners. Nothing is served until the node's session (its registration with the controller) allows it.
At the stop, leaderships move away, then the listeners close, then the store's writer finishes its queue. If the disk
fails, the process ends at once, because nobody knows then what is durable.

Each run of the process draws a random "start id". The store keeps the recent ones and the node registers with them, so
that the controller can tell a restart from a store that was put back to an older state (rule 27). The "view" is this
node's copy of the cluster's metadata. The store's "room" is its disk space.
Rule numbers refer to docs/replication-rules.md.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial

import grpc

from penstock import __version__
from penstock.client.backup.errors import BackupError
from penstock.internal.v1 import metadata_pb2
from penstock.node.cluster.clock_trust import ClockSkewDetector
from penstock.node.cluster.controller import Controller, ControllerClient
from penstock.node.cluster.forwarding import Forwarder
from penstock.node.cluster.links.shell import LinkProber
from penstock.node.cluster.links.table import LinkTable
from penstock.node.cluster.metadata_propagation import MetadataPropagationWaiter
from penstock.node.cluster.peers import FOR_RECORDS, PeerChannelPool, PeerEndpoint, lost_nodes
from penstock.node.cluster.producer_ids import ProducerIdManager, producer_id_base
from penstock.node.cluster.session import BrokerLifecycleManager
from penstock.node.cluster.session.shell import registration
from penstock.node.coordinators.internal_log.local_coordinators import create_internal_topic
from penstock.node.guard.access.web_tokens import JwksFileError
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.listeners.startup import start_listeners
from penstock.node.network.tls.credentials import CertificateFileError, ClientListenerTls, InterNodeTls
from penstock.node.partitions.cleanup.cleaner import RetentionCleaner, RetentionClock, local_retention, topic_retention
from penstock.node.partitions.cleanup.log_compactor import CompactionLimits, LogCompactor
from penstock.node.partitions.repair.repairer import Repairer
from penstock.node.partitions.repair.service import RepairService
from penstock.node.partitions.replicas import (
    TICK_MS,
    ReplicaManager,
    ReplicaManagerDependencies,
    ReplicationOptions,
    WriteOutcomeDispatcher,
)
from penstock.node.partitions.scrub.scrubber import Scrubber
from penstock.node.partitions.tier.cache import TierCache
from penstock.node.partitions.tier.manager import TierManager, TierManagerDependencies
from penstock.node.parts.access import AccessControlSubsystem
from penstock.node.parts.groups import ConsumerGroupSubsystem, GroupSubsystemDependencies
from penstock.node.parts.health import HealthSubsystem, HealthSubsystemDependencies
from penstock.node.parts.node_parts import BrokerComponents
from penstock.node.parts.platform import HostPlatform
from penstock.node.parts.queues import QueueSubsystem, QueueSubsystemDependencies
from penstock.node.parts.transactions import TransactionSubsystem, TransactionSubsystemDependencies
from penstock.node.process.clock import corrected_by, loop_s, machine_ms, monotonic_ms
from penstock.node.process.scheduling import PeriodicTaskRunner
from penstock.node.process.usage import STORE_STATES, StoreUsage
from penstock.node.requests.copy_room import CopyRoomGuard
from penstock.node.requests.locator import NewPartitionWaiter, PartitionLocator
from penstock.node.requests.queues.trimmer import FinishedRecordTrimmer
from penstock.node.services.records.consumer_service import ConsumerService
from penstock.node.services.records.partition_reads import ForwardingPartitionReader
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.rpc.server import GrpcHealthStatus, ListenError
from penstock.node.services.subscriptions.service import SubscriptionService
from penstock.node.settings.config import Endpoint, NodeConfig
from penstock.protocol.connecting import Outage
from penstock.protocol.errors import PenstockError
from penstock.protocol.keepalive import ChannelOptions
from penstock.raft.cluster import RaftConfig
from penstock.raft.metadata.command import uuid_given_by
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.machine import MetadataStateMachine
from penstock.raft.metadata.view import MetadataCache
from penstock.storage import DamagedBlockError, DamagedStoreError, ExpireProducers, ForgetStarts, Outcome, RecordStart
from penstock.storage.disk_space import DiskSpaceState

_log = logging.getLogger("penstock.node.broker")

EXPIRY_INTERVAL_S = 1.0
LEAVE_TIMEOUT_S = 1.0
ALTER_TIMEOUT_S = 5.0
REPORT_TIMEOUT_S = 1.0
HEARTBEAT_MAX_S = 0.25
"""The longest Raft heartbeat interval. It can be long because new entries are sent at once, and it should be because
heartbeats are most of an idle node's work."""
HEARTBEATS = 3.1
"""The number of heartbeats in the shortest election timeout. The Raft library requires more than three."""
LAST_APPENDS_S = 1.0
"""Appends have this time to be acknowledged after the session has ended."""


class BrokerStartError(Exception):
    """The node cannot start. The message says why."""


class Broker:
    """One node with all its components. Created from a configuration, and run once."""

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
        self._outage = Outage()
        self._stopping = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self._first_served_s: float | None = None  # when the node first served, with current metadata
        self._to_compact = False  # whether the node stops in order to compact its store
        self._is_writing = False
        self.clock_trust = ClockSkewDetector()
        self._commit = self._platform.commit()  # the Git commit of this build
        self._reported_state = DiskSpaceState.OK  # the store's state that last caused a heartbeat

    async def run(self) -> bool:
        """Start, serve until SIGTERM, SIGINT or `stop`, and stop. Raises BrokerStartError, StorageError, JournalError.

        Return whether the node stopped to compact its store. The caller must do that and run the node again.
        """
        self._platform.catch_signals(self.stop)
        self._read_certificates()
        self._platform.choose_grpc(self.config.grpc_library)
        async with contextlib.AsyncExitStack() as stack:
            stack.enter_context(corrected_by(self.clock_trust.corrected))
            await self._open_store(stack)
            await self._start_metadata(stack)
            self._compose(stack)
            await self._start_listeners(stack)
            await self._start_session(stack)
            _log.info(
                "node %d of cluster %s serves clients at %s, with Penstock %s%s",
                self.config.node_id,
                self._store.identity.cluster_id,
                self.config.client_listen,
                __version__,
                self._commit and f" (commit {self._commit})",
            )
            await self._stopping.wait()
            await self._drain()
        _log.info("stopped")
        return self._to_compact

    def stop(self) -> None:
        """Begin the final shutdown."""
        self._to_compact = False
        self._stopping.set()

    def _compact_store(self) -> None:
        self._to_compact = True
        self._stopping.set()

    def _fatal(self, error: BaseException) -> None:
        """End the process now, from any thread.

        After a disk failure the node must not acknowledge or serve anything.
        """
        _log.critical("the node must end: %s", error, exc_info=error)
        self._platform.end_process()

    def _on_damage(self, loop: asyncio.AbstractEventLoop, error: DamagedStoreError) -> None:
        """Handle a report of damage, from any thread. A block is repaired while the node serves."""
        if isinstance(error, DamagedBlockError):
            loop.call_soon_threadsafe(self._repairer.on_damage, error)
        else:
            self._fatal(error)

    def _read_certificates(self) -> None:
        config = self.config
        tls, peer_tls = config.tls, config.peer_tls
        hosts = [one.host for one in (config.client_advertise, config.kafka_advertise) if one is not None]
        hosts += [one.host for listener in config.listeners.values() for one in listener.advertise.values()]
        try:
            self._tls = None if tls is None else ClientListenerTls(tls, hosts)
            self._peer_tls = None if peer_tls is None else InterNodeTls(peer_tls, config.peer_advertise.host)
        except CertificateFileError as error:
            raise BrokerStartError(str(error)) from error

    def _peer_credentials(self) -> grpc.ChannelCredentials | None:
        """Return the credentials for a new channel to another node, or None without TLS."""
        return None if self._peer_tls is None else self._peer_tls.channel()

    # ---- the store and its writer

    async def _open_store(self, stack: contextlib.AsyncExitStack) -> None:
        config, platform = self.config, self._platform
        self._store, committer = await platform.in_thread(partial(platform.open_store, config))
        stack.callback(self._store.close)
        # The clean shutdown file. It says whether the earlier runs ended with all appends durable.
        self._clean = platform.clean_mark(config, self._store.durability, self._store.start_ids())
        self._start_id = platform.unique_bytes()
        (recorded,) = committer.commit([RecordStart(self._start_id)])  # rule 27: durable before it is sent
        if recorded.error is not None:
            raise BrokerStartError(f"cannot record this start: {recorded.error}; free space on the disk")
        committer.sync()
        interval_ms = config.limits.fsync_interval_ms if config.durability == "interval" else 0
        self._writer = platform.writer(
            committer, WriteOutcomeDispatcher(self._on_outcomes).on_commit, self._fatal, interval_ms
        )
        self._is_writing = True
        self._writer.start()
        stack.callback(self._close_writer)

    def _close_writer(self) -> None:
        if self._writer.stop():
            self._clean.record(self._start_id)
        self._is_writing = False

    def _on_outcomes(self, outcomes: Sequence[Outcome]) -> None:
        if not self._is_writing:  # the last commits' outcomes arrive after the store is closed
            return
        self._replicas.on_outcomes(outcomes)
        self._compactor.on_outcomes(outcomes)
        self._repairer.writes.on_outcomes(outcomes)

    # ---- metadata

    async def _start_metadata(self, stack: contextlib.AsyncExitStack) -> None:
        config, limits = self.config, self.config.limits
        self._view = MetadataCache()
        machine = MetadataStateMachine(self._view.publish)
        raft_config = RaftConfig(
            node_id=config.node_id,
            data_dir=config.data_dir,
            voters={node_id: str(endpoint) for node_id, endpoint in config.voters.items()},
            dial_overrides={node_id: str(endpoint) for node_id, endpoint in config.peer_override.items()},
            observer=config.node_id not in config.voters,
            election_timeout_s=(limits.election_timeout_min_ms / 1000, limits.election_timeout_max_ms / 1000),
            heartbeat_s=min(HEARTBEAT_MAX_S, limits.election_timeout_min_ms / 1000 / HEARTBEATS),
            registered=self._registered_address,
            applied_uuid=lambda: machine.image.known_uuid,
            registered_journals=lambda: machine.image.journal_ids,
            uuid_given_by=uuid_given_by,
            credentials=self._peer_credentials,
            start_id=self._start_id,
            address=str(config.peer_advertise),
            registered_start=self._registered_start,
        )
        self._raft = self._platform.consensus(raft_config, machine)
        self._raft.on_fatal.append(self._fatal)
        await self._raft.start()
        stack.push_async_callback(self._raft.stop)
        if self._raft.cluster_id != self._store.identity.cluster_id:
            text = f"{config.raft_dir} belongs to cluster {self._raft.cluster_id!r}, {config.store_dir} to "
            raise BrokerStartError(f"{text}{self._store.identity.cluster_id!r}; use directories of the same node")

    def _registered_address(self, node_id: int) -> str | None:
        node = self._view.image.nodes.get(node_id)
        return None if node is None else str(node.peer_address)

    def _registered_start(self, node_id: int) -> bytes:
        """Return the start id with which a node has registered, or b"" unless this node's metadata is current."""
        node = self._view.image.nodes.get(node_id)
        return node.start_id if node and self._first_served_s is not None and self._session.serving else b""

    def _find_peer(self, node_id: int) -> PeerEndpoint | None:
        """Return where to connect to a node's peer listener."""
        override, node = self.config.peer_override.get(node_id), self._view.image.nodes.get(node_id)
        if node is not None:
            return PeerEndpoint(override or Endpoint(*node.peer_address), node.start_id)
        endpoint = override or self.config.voters.get(node_id)
        return None if endpoint is None else PeerEndpoint(endpoint)

    # ---- composition

    def _compose(self, stack: contextlib.AsyncExitStack) -> None:
        config, limits, platform = self.config, self.config.limits, self._platform
        # Three sets of channels: for small calls, for forwarded writes of records, and for reads of records.
        self._peers, write_channels, read_channels = (
            self._new_channels(stack, options) for options in ((), FOR_RECORDS, ())
        )
        table = LinkTable(config.node_id, limits.session_timeout_ms, monotonic_ms())
        self._links = LinkProber(table, self._peers.dial, self._raft.connected_channel)
        forwarder, self._readers_forwarder = self._new_forwarder(self._peers), self._new_forwarder(read_channels)
        self._controller = Controller(self._raft, self._view, limits, self._refuses, platform.secret_rng)
        self._controller.links, self._controller.has_served = table, lambda: self._first_served_s is not None
        self._client = self._new_controller_client(self._peers)
        # Like consensus and replication, the session and ISR changes have connections that no client's call uses.
        self._own_client = self._new_controller_client(self._new_channels(stack, ()))
        self._session = BrokerLifecycleManager(self._registration, self._own_client, self._view, limits)
        self._session.store_state = lambda: STORE_STATES[self._store.room.state]
        self._transactions = TransactionSubsystem(config, self._view, forwarder)
        self._replicas = ReplicaManager(
            (self._store.identity.cluster_id, config.node_id),
            self._store,
            self._writer.submit,
            ReplicationOptions(
                limits.replica_lag_max_ms,
                limits.replication_credit_bytes,
                limits.tail_cache_bytes,
                limits.copy_bytes_per_second,
            ),
            ReplicaManagerDependencies(
                now_ms=monotonic_ms,
                rng=platform.rng,
                dial=self._peers.dial,
                refuses=self._refuses,
                alter=lambda request: self._own_client.alter_partitions(request, ALTER_TIMEOUT_S),
                connection_refused=self._report_unreachable,
                fatal=self._fatal,
                store_is_full=lambda: self._store.room.state is DiskSpaceState.FULL,
            ),
        )
        self._replicas.registrar = self._transactions.registrar
        stack.push_async_callback(self._replicas.close)
        wall = self._wall = RetentionClock.judged_by(self.clock_trust, machine_ms, monotonic_ms)
        self._start_retention(stack)
        self._compactor = LogCompactor(
            self._replicas.partitions,
            lambda: self._view.image,
            self._writer.submit,
            platform.compaction_planner(config),
            wall,
            CompactionLimits(
                limits.compaction_interval_ms, limits.compaction_key_bytes, limits.internal_compaction_bytes
            ),
        )
        self._start_repairer(stack, read_channels)
        self._locator = PartitionLocator(
            config.node_id, self._view, self._replicas, lambda: self._session.serving, self._raft.barrier
        )
        self._others = MetadataPropagationWaiter(config.node_id, self._view, self._peers.to)
        self._client.until_usable = NewPartitionWaiter(self._view, self._locator, self._others).until_usable
        self._locator.counters, self._locator.rack = self._replicas.counters, config.rack
        self._locator.owners = self._transactions.owners
        stack.push_async_callback(self._locator.late_schemas.close)
        self._publisher = PublishHandler(config.node_id, self._locator, self._new_forwarder(write_channels), limits)
        stack.push_async_callback(self._publisher.close)
        self._quotas = QuotaManager(lambda: self._view.image.quotas)
        self._consumer = ConsumerService(self._locator, limits, self._quotas)
        self._reads = ForwardingPartitionReader(
            config.node_id, self._locator, self._consumer.converted, self._readers_forwarder
        )
        self._subscriptions = SubscriptionService(
            config, self._locator, self._quotas, read_channels, self._readers_forwarder
        )
        parts = GroupSubsystemDependencies(
            config,
            self._view,
            self._replicas,
            self._locator,
            self._client,
            wall,
            self._transactions.registrar,
            CopyRoomGuard(config.node_id, config.tier_location, self._store.room, lambda: self._view.image),
        )
        self._groups = ConsumerGroupSubsystem(parts, forwarder)
        stack.callback(self._groups.coordinators.close)
        self._producer_ids = ProducerIdManager(
            self._client.allocate_producer_ids, lambda: producer_id_base(self._view.image)
        )
        self._transactions.connect(
            TransactionSubsystemDependencies(
                self._replicas,
                self._locator,
                self._groups.coordinators,
                partial(create_internal_topic, self._client, self._view),
                self._producer_ids,
                wall,
                self._raft.barrier,
            )
        )
        stack.callback(self._transactions.close)
        self._queues = self._new_queues(self._readers_forwarder)
        stack.callback(self._queues.close)

    def _start_retention(self, stack: contextlib.AsyncExitStack) -> None:
        replicas, location, is_serving = self._replicas, self.config.tier_location, lambda: self._session.serving
        try:
            store = self._platform.open_location(location) if location else None
        except BackupError as error:
            raise BrokerStartError(f"tier.location: {error}") from error
        cache = TierCache(store, self.config.limits.tier_cache_bytes)
        dependencies = TierManagerDependencies(
            self._view, replicas.partitions, self._client.change_tiers, self._wall, is_serving, self._spawn
        )
        tiers = self._tiers = replicas.tiers = TierManager(location, cache, dependencies)
        cleaner = partial(RetentionCleaner, replicas.partitions, lambda: self._view.image, self._wall, is_serving)
        self._cleaner, self._local_cleaner = cleaner(topic_retention(tiers.expire)), cleaner(local_retention())
        for part in (cache, self._cleaner, self._local_cleaner):
            stack.push_async_callback(part.close)

    def _start_repairer(self, stack: contextlib.AsyncExitStack, channels: PeerChannelPool) -> None:
        self._repairer = Repairer(self._replicas, self._store, lambda: self._view.image, channels.present)
        stack.push_async_callback(self._repairer.close)
        self._replicas.until_repaired = self._repairer.until_repaired
        self._replicas.on_damage = self._repairer.on_damage
        self._compactor.on_damage = partial(self._on_damage, asyncio.get_running_loop())
        self._store.on_damage(self._compactor.on_damage)
        timing = (self._platform.scrub_file(self.config), self.config.limits.store_check_interval_ms)
        self._scrubber = Scrubber(self._store, self._repairer, self._view, *timing)

    def _new_controller_client(self, channels: PeerChannelPool) -> ControllerClient:
        client = ControllerClient(
            self.config.node_id,
            self._controller,
            lambda: self._raft.leader,
            self._new_forwarder(channels),
            lambda: f"internal-{self._platform.unique_name()}",
        )
        self._raft.on_leadership.append(client.on_leadership)
        return client

    def _new_queues(self, forwarder: Forwarder) -> QueueSubsystem:
        parts = QueueSubsystemDependencies(
            config=self.config,
            view=self._view,
            replicas=self._replicas,
            locator=self._locator,
            controller=self._client,
            others=self._others,
            leaders=self._groups.leaders,
            publisher=self._publisher,
            wall=self._wall,
            authorizer=lambda: self._access.authorizer if self._access.is_on else None,
            forwarder=forwarder,
        )
        return QueueSubsystem(parts)

    def _new_channels(self, stack: contextlib.AsyncExitStack, overrides: ChannelOptions) -> PeerChannelPool:
        """Return new connections to the other nodes.

        Clients' records get connections of their own: on a slow network, small calls would wait behind them.
        """
        open_channel = partial(self._platform.channel, overrides=overrides)
        channels = PeerChannelPool(self._find_peer, self._raft.addressee, open_channel, self._peer_credentials)
        stack.push_async_callback(channels.close)
        return channels

    def _new_forwarder(self, channels: PeerChannelPool) -> Forwarder:
        forwarder = Forwarder(channels.present, self._find_peer)
        self._view.subscribe(forwarder.on_image)
        return forwarder

    def _report_unreachable(self, node_id: int) -> None:
        self._spawn(self._send_unreachable(node_id))

    async def _send_unreachable(self, node_id: int) -> None:
        """Report an unreachable node to the controller. If the message is lost, the controller finds out by itself."""
        with contextlib.suppress(PenstockError):
            await self._own_client.report_unreachable(node_id, REPORT_TIMEOUT_S)

    async def _refuses(self, node_id: int) -> bool:
        """Return whether no server runs at the node's peer address."""
        peer = self._find_peer(node_id)
        return peer is not None and await self._platform.refuses(peer.endpoint)

    def _registration(self) -> metadata_pb2.Registration:
        return registration(
            self.config,
            self._store.identity,
            self._store.start_ids(),
            self._raft,
            clean=self._clean.all_clean,
            commit=self._commit,
        )

    # ---- listeners

    async def _start_listeners(self, stack: contextlib.AsyncExitStack) -> None:
        self._health = GrpcHealthStatus()
        await self._health.report(serving=False)
        self._access = self._open_access(stack)
        self._node_health = self._watch()
        stack.callback(self._node_health.group_lags.close)
        parts = BrokerComponents(
            config=self.config,
            platform=self._platform,
            tls=self._tls,
            peer_tls=self._peer_tls,
            store=self._store,
            writer=self._writer,
            view=self._view,
            raft=self._raft,
            controller=self._controller,
            controller_client=self._client,
            replicas=self._replicas,
            locator=self._locator,
            publisher=self._publisher,
            reads=self._reads,
            consumer=self._consumer,
            subscriptions=self._subscriptions,
            forwarder=self._readers_forwarder,
            producer_ids=self._producer_ids,
            groups=self._groups,
            transactions=self._transactions,
            queues=self._queues,
            wall=self._wall,
            access=self._access,
            quotas=self._quotas,
            links=self._links,
            tiers=self._tiers,
            repairer=self._repairer,
            scrubber=self._scrubber,
            repairs=RepairService(self._store, self._compactor.wanted.add),
            health=self._health,
            node_health=self._node_health,
            store_usage=self._store_usage,
            is_serving=lambda: self._session.serving,
            has_served=lambda: self._first_served_s is not None,
            first_served_s=lambda: self._first_served_s,
            is_stopping=self._stopping.is_set,
            compact_store=self._compact_store,
            register_again=self._session.register_again,
        )
        if self._before_listening is not None:
            await self._before_listening()
        try:
            await start_listeners(parts, stack)
        except ListenError as error:
            raise BrokerStartError(str(error)) from error

    def _watch(self) -> HealthSubsystem:
        """Make the part that watches this node's health."""
        dependencies = HealthSubsystemDependencies(
            config=self.config,
            platform=self._platform,
            writer=self._writer,
            room_bytes=lambda: self._store.room.figures.capacity - self._store.room.figures.used,
            segment_refusal=lambda: self._store.room.segment_refusal,
            audit_failure=lambda: self._access.audit.failure,
            clock=self.clock_trust,
            certificates=[security.files for security in (self._tls, self._peer_tls) if security is not None],
            view=self._view,
            controller=lambda: self._raft.leader,
            stuck_transactions=self._transactions.problems,
            channel_to=self._peers.to,
            has_served=lambda: self._first_served_s is not None,
            is_serving=lambda: self._session.serving,
            links=self._links.table,
            on_stalled=self._report_readiness,
            scrubber=self._scrubber,
            replicas=self._replicas,
            leaders=self._groups.leaders,
            tier_times=self._groups.tier_times,
            unacknowledged=self._subscriptions.unacknowledged,
            transaction_coordinators=self._transactions.coordinators.all,
            queue_coordinators=self._queues.coordinators.all,
            group_coordinators=self._groups.coordinators,
            raft=self._raft,
            counted=(self._groups.counts, self._transactions.counts, self._subscriptions.counts),
        )
        return HealthSubsystem(dependencies)

    def _open_access(self, stack: contextlib.AsyncExitStack) -> AccessControlSubsystem:
        try:
            # Tokens expire by this machine's own clock, so that another node's wrong clock cannot expire them.
            machine_clock = self._wall._replace(now_ms=machine_ms)
            access = AccessControlSubsystem(self.config, self._view, self._client, self._others, machine_clock)
        except OSError as error:
            raise BrokerStartError(f"cannot write the audit log {error.filename}: {error.strerror}") from error
        except JwksFileError as error:
            raise BrokerStartError(f"security.jwt.keys: {error}") from error
        stack.callback(access.audit.close)
        access.authorizer.is_current = lambda: self._first_served_s is not None and not self._session.trouble
        return access

    def _store_usage(self) -> StoreUsage:
        room = self._store.room
        states = (STORE_STATES[room.state], not self.clock_trust.trusted)
        return StoreUsage(*room.figures, *states, self._scrubber.checked_ms)

    # ---- the session and repeated work

    async def _start_session(self, stack: contextlib.AsyncExitStack) -> None:
        self._view.subscribe(self._on_view)
        self._session.on_change.append(self._on_session)
        self._session.on_accepted.append(lambda start_id: self._writer.submit(ForgetStarts(start_id)))
        self._session.on_accepted.append(lambda _: self._clean.registered())
        self._session.on_accepted.append(lambda _: self._reset_reported_state())
        self._session.on_cluster_time.append(self.clock_trust.on_cluster_time)
        await self._controller.start()
        stack.push_async_callback(self._controller.stop)
        await self._session.start()
        stack.push_async_callback(self._session.stop)
        stack.push_async_callback(self._links.close)
        self._spawn(self._tick())
        self._spawn(self._expire())
        self._spawn(self._compactor.run())
        stack.push_async_callback(self._end_tasks)

    def _on_view(self, old: MetadataImage, image: MetadataImage) -> None:
        self._replicas.apply(image, self._session.node_epoch, self._view.take_deleted())
        for subsystem in (self._groups, self._transactions, self._queues):
            subsystem.coordinators.on_image(old, image)  # after the replicas, so that it sees which leaderships ended

    def _on_session(self, node_epoch: int | None, serving: bool) -> None:
        trouble = "" if serving else self._session.trouble
        if trouble:
            if self._outage.is_news("", loop_s()):
                _log.warning("this node serves nobody for now: %s", trouble)
            self._spawn(self._end_waits())
        elif serving and (self._outage.end(loop_s()) is not None or self._first_served_s is None):
            _log.info("serving, node_epoch %s", node_epoch)
        self._replicas.apply(self._view.image, node_epoch, self._view.take_deleted())
        self._groups.coordinators.refresh()
        self._transactions.coordinators.refresh()
        self._queues.coordinators.refresh()
        if serving and self._first_served_s is None:
            self._first_served_s = loop_s()
            self._log_strays()
            self._spawn(self._access.add_administrators())
            if self._scrubber.file is not None:
                self._spawn(self._scrubber.run(self._scrubber.file))
        self._report_readiness()

    def _report_readiness(self) -> None:
        is_ready = self._session.serving and not self._node_health.is_stalled and not self._stopping.is_set()
        self._spawn(self._health.report(serving=is_ready))

    async def _end_waits(self) -> None:
        """End waiting requests after the session is lost, or Kafka clients would wait here for a former leader."""
        await asyncio.sleep(LAST_APPENDS_S)
        if not self._session.serving:
            self._replicas.end_waits()

    def _log_strays(self) -> None:
        """Warn of logs whose topics the cluster does not know. They are kept (rule 28)."""
        strays = self._replicas.strays()
        if strays:
            names = ", ".join(str(key) for key in strays[:10])
            _log.warning(
                "the store has %d stray logs, of topics that the cluster does not know; they are kept: %s",
                len(strays),
                names,
            )

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.append(task)
        task.add_done_callback(self._tasks.remove)

    async def _end_tasks(self) -> None:
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _tick(self) -> None:
        trimmer = FinishedRecordTrimmer(self._locator, self._queues.router, self._wall, self._raft.barrier, self._spawn)
        steps: dict[str, Callable[[int], object]] = {
            "watch the replicas": self._replicas.tick,
            "repair damaged blocks": self._repairer.tick,
            "delete old records": self._cleaner.tick,
            "delete what the tiers have": self._local_cleaner.tick,
            "watch the tiers": self._tiers.tick,
            "delete finished records": trimmer.tick,
            "watch the groups": self._groups.coordinators.tick,
            "watch the transactions": self._transactions.tick,
            "watch the queues": self._queues.coordinators.tick,
            "watch the store's room": lambda _: self._check_store(),
            "look for lost nodes": lambda _: self._raft.look_for(lost_nodes(self._view.image)),
            "watch the clock": lambda now_ms: self.clock_trust.observe(machine_ms(), now_ms),
            "watch the node's health": self._node_health.tick,
            "watch the links": self._watch_links,
        }
        await PeriodicTaskRunner(steps).run(TICK_MS, monotonic_ms)

    def _watch_links(self, now_ms: int) -> None:
        """Probe the other nodes, and exchange metadata versions and fitness with them (rules 69, 71)."""
        image, table = self._view.image, self._links.table
        table.metadata_version = image.version
        self._session.hear_version(table.confirmed_version())
        # Why this node cannot do its work (a slow disk, or lagging metadata), or "" if it can.
        unfit = self._node_health.vitals.disk.unfit(table.timeout_ms) or self._session.lag
        self._links.tick((image.nodes or self.config.voters).keys() - {self.config.node_id}, unfit, now_ms)
        self._replicas.unfit = frozenset(() if unfit else table.unfit_suspects())  # an unfit node blames no others

    def _reset_reported_state(self) -> None:
        """Report a full store again at once, because each registration resets the store's state in the metadata."""
        self._reported_state = DiskSpaceState.OK

    def _check_store(self) -> None:
        """Send a heartbeat at once if the state of the store's disk space has changed."""
        state = self._store.room.state
        if state is not self._reported_state:
            self._reported_state = state
            self._session.tell()

    async def _expire(self) -> None:
        while True:
            await asyncio.sleep(EXPIRY_INTERVAL_S)
            if (now_ms := self._wall.trusted_ms()) is not None:  # rule 30
                self._writer.submit(ExpireProducers(now_ms - self.config.limits.producer_expiry_ms))

    async def _drain(self) -> None:
        """Move leaderships away, and then sign off, so that the other nodes do not have to detect the stop."""
        await self._health.report(serving=False)
        if delay_ms := self.config.limits.shutdown_delay_ms:
            _log.info("stopping: not ready, but serving for %d ms more", delay_ms)
            await asyncio.sleep(delay_ms / 1000)
        _log.info("stopping: moving leaderships to other nodes")
        await self._subscriptions.close()
        moved = await self._session.drain(self.config.limits.shutdown_grace_ms / 1000)
        if not moved:
            _log.warning("stopping although not all leaderships moved away in time")
        self._groups.coordinators.close()
        self._transactions.coordinators.close()
        self._queues.coordinators.close()
        await self._session.leave(LEAVE_TIMEOUT_S)
