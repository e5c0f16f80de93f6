"""ClusterService: the gRPC calls that read or watch the metadata, report health and usage, and administer brokers."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Protocol

from penstock.internal.v1.controller_pb2 import ReleaseRestartRequest, ThrottleCopiesRequest
from penstock.internal.v1.metadata_pb2 import SetCopyThrottle
from penstock.node.cluster.controller import ControllerClient
from penstock.node.cluster.controller.restarts import RestartReservations
from penstock.node.cluster.downtime_checks import KnownFaults
from penstock.node.cluster.node_admin import (
    change_voters,
    check_downtime,
    check_machine_downtime,
    nodes_named,
    reserve_downtime,
    retire,
)
from penstock.node.guard.access.audit import note_settings
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.guard.quotas.rules import KEYS_OF_CLIENTS
from penstock.node.guard.quotas.usage import GRPC, KAFKA, MAX_ADDRESSES, ClientUsageTotal, UsageCounters
from penstock.node.network.api_messages import TopicMessageCache, broker_message, metadata_message
from penstock.node.network.origins import host_of
from penstock.node.partitions import Partition
from penstock.node.partitions.scrub.scrubber import Scrubber
from penstock.node.partitions.sizes import total_bytes
from penstock.node.process.scheduling import shielded
from penstock.node.process.threads import Work, in_thread_for_each
from penstock.node.process.usage import ProcessUsage, StoreUsage
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.paging import page
from penstock.node.services.rpc.status import Context
from penstock.protocol.bearer import without_tokens
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.storage import DamagedBlockError, Log, LogDroppedError, PartitionKey, StoreFootprint
from penstock.v1 import cluster_service_pb2 as pb
from penstock.v1 import cluster_service_pb2_grpc as services
from penstock.v1.access_service_pb2 import OPERATION_DESCRIBE, RESOURCE_TYPE_TOPIC

UNDRAIN_WAIT_S = 20.0
"""How long UndrainBroker waits for the new registration."""
SERVING_POLL_S = 0.01


@dataclass(frozen=True, slots=True)
class UndrainBrokerHandler:
    """The handler of UndrainBroker: ends the drain of this node while it keeps running.

    A draining node gets no leaderships and no new partitions. That lasts as long as its registration with the
    controller. So the node registers again, as the same process, which keeps it in its ISRs (rule 27 of
    docs/internals/replication-rules.md).
    """

    node_id: int
    reader: MetadataReader
    check_not_stopping: Callable[[], None]
    """Raises NOT_SERVING if the node does not serve, or is about to stop."""
    register_again: Callable[[], None]
    is_serving: Callable[[], bool]

    async def undrain(self, request: pb.UndrainBrokerRequest, context: Context) -> pb.UndrainBrokerResponse:
        """End the drain. Idempotent. Raises INVALID_ARGUMENT, NOT_SERVING, METADATA_BEHIND and OUTCOME_UNKNOWN."""
        if request.node_id != self.node_id:
            text = f"this is node {self.node_id}: ask node {request.node_id} itself"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        image = await self.reader.at_least(request.min_metadata_version, context)
        self.check_not_stopping()
        node = image.nodes[self.node_id]
        if node.draining and not request.validate_only:
            self.register_again()
            await self._until_registered(
                node.node_epoch, min(UNDRAIN_WAIT_S, 0.8 * (context.time_remaining() or UNDRAIN_WAIT_S))
            )
        return pb.UndrainBrokerResponse(was_draining=node.draining, metadata_version=self.reader.view.image.version)

    async def _until_registered(self, former_epoch: int, timeout_s: float) -> None:
        """Wait until the node serves again. That needs the metadata and the controller's answer, in any order."""
        view = self.reader.view
        try:
            async with asyncio.timeout(timeout_s):
                while (node := view.image.nodes.get(self.node_id)) is None or node.node_epoch == former_epoch:
                    await view.wait_for(view.image.version + 1, timeout_s)
                while not self.is_serving():  # noqa: ASYNC110  it is rare, and lasts a moment
                    await asyncio.sleep(SERVING_POLL_S)
        except TimeoutError:
            text = f"no controller has registered node {self.node_id} again so far; it keeps trying"
            raise PenstockError(Reason.OUTCOME_UNKNOWN, text) from None


# ---- The clients of this node, as ListClients shows them: who they are, and what they use while it is measured.

DEFAULT_MS, MAX_MS = 1_000, 60_000
DEFAULT_CLIENTS, MAX_CLIENTS = 100, 1_000
_PROTOCOLS = {GRPC: pb.CLIENT_PROTOCOL_GRPC, KAFKA: pb.CLIENT_PROTOCOL_KAFKA}


async def list_clients(node_id: int, quotas: QuotaManager, request: pb.ListClientsRequest) -> pb.ListClientsResponse:
    """Answer a ListClients call. Raises OVERLOADED."""
    with quotas.measuring() as measure:
        began_s = quotas.now_s()
        await asyncio.sleep(min(request.measure_ms or DEFAULT_MS, MAX_MS) / 1000)
        took_s = quotas.now_s() - began_s
    connected = [one.caller for one in quotas.connected if one.caller is not None]
    totals, others = measure.clients(connected, min(request.page_size or DEFAULT_CLIENTS, MAX_CLIENTS))
    return pb.ListClientsResponse(
        node_id=node_id,
        measured_ms=max(1, round(1000 * took_s)),
        clients=[_client(quotas, total) for total in totals],
        others=None if others is None else _usage(others),
    )


def _client(quotas: QuotaManager, total: ClientUsageTotal) -> pb.ClientUsage:
    user, client_id, protocol = total.client
    meter = quotas.meter(user, client_id)
    total.use.slowed_by.update(key for key in KEYS_OF_CLIENTS if meter.pause_s(key))
    message = _usage(total.use)
    message.user, message.client_id, message.protocol = user, client_id, _PROTOCOLS[protocol]
    message.addresses.extend(sorted(total.hosts)[:MAX_ADDRESSES])
    message.connections = len(total.connections)
    return message


def _usage(use: UsageCounters) -> pb.ClientUsage:
    return pb.ClientUsage(
        produced_bytes=round(use.produced),
        consumed_bytes=round(use.consumed),
        requests=use.requests,
        busy_us=round(1_000_000 * use.busy_s),
        slowed_by=sorted(use.slowed_by),
    )


# ---- ListLogs: sizes, offsets and compaction of this node's logs. A stray is a log not assigned to it (rule 28).


class LocalLogLookup(Protocol):
    """The lookup of this node's logs and replicas."""

    def logs(self) -> Sequence[Log]:
        """Return all logs of the store."""
        ...

    def find(self, key: PartitionKey) -> Partition | None:
        """Return this node's replica, or None."""
        ...


async def list_logs(node_id: int, source: LocalLogLookup, request: pb.ListLogsRequest) -> pb.ListLogsResponse:
    """Answer a ListLogs call."""
    check_topic_ids(request.topic_ids)
    wanted = frozenset(request.topic_ids)
    selected = [
        log
        for log in source.logs()
        if (not wanted or log.key.topic_id in wanted) and not (request.strays_only and source.find(log.key))
    ]
    if request.by_topic:
        return _sizes_by_topic(node_id, selected)
    logs = {_name(log.key): log for log in selected}
    page_names, token = page(sorted(logs), request.page_size, request.page_token)
    chosen = [logs[name] for name in page_names]
    dirty = await in_thread_for_each(Work.LOG_SIZES, {log.key: partial(_dirty_bytes, log) for log in chosen})
    infos = [
        _info(log, source.find(log.key), dirty_bytes)
        for log in chosen
        if (dirty_bytes := dirty.get(log.key, 0)) is not None  # 0 if its reads hang, as for damage
    ]
    for info in infos if request.sizes_only else ():
        info.ClearField("kept_for")  # it names queues, which may be those of others
    return pb.ListLogsResponse(node_id=node_id, logs=infos, next_page_token=token)


def _sizes_by_topic(node_id: int, logs: Iterable[Log]) -> pb.ListLogsResponse:
    response, by_topic = pb.ListLogsResponse(node_id=node_id), dict[bytes, pb.TopicLogSizes]()
    for log in logs:
        if (sizes := by_topic.get(log.key.topic_id)) is None:
            sizes = by_topic[log.key.topic_id] = response.topics.add(topic_id=log.key.topic_id)
        sizes.partitions.append(log.key.partition)
        sizes.size_bytes.append(log.stored_bytes)
    return response


def check_topic_ids(topic_ids: Iterable[bytes]) -> None:
    """Raise INVALID_ARGUMENT for an invalid topic id."""
    for topic_id in topic_ids:
        if len(topic_id) != TOPIC_ID_BYTES:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"topic_id has {len(topic_id)} bytes, not {TOPIC_ID_BYTES}")


TOPIC_ID_BYTES = 16


def _name(key: PartitionKey) -> str:
    return f"{key.topic_id.hex()}-{key.partition:010}"


def _dirty_bytes(log: Log) -> int | None:
    """Return the log's dirty bytes, or None if the log was dropped meanwhile."""
    try:
        return log.dirty_bytes()
    except LogDroppedError:
        return None
    except DamagedBlockError:
        return 0


def _info(log: Log, partition: Partition | None, dirty_bytes: int) -> pb.LogInfo:
    state = log.state
    return pb.LogInfo(
        topic_id=log.key.topic_id,
        partition=log.key.partition,
        log_start_offset=state.log_start_offset,
        log_end_offset=state.log_end_offset,
        high_watermark=state.high_watermark if partition is None else partition.high_watermark,
        size_bytes=state.size_bytes,
        record_count=state.record_count,
        leader=partition is not None and partition.is_leader,
        stray=partition is None,
        cleaned_offset=state.cleaned_offset,
        dirty_bytes=dirty_bytes,
        kept_for=partition.why_kept if partition is not None and partition.is_leader else "",
        tier_bytes=0 if partition is None or partition.tier is None else partition.tier.pointer.size_bytes,
        total_bytes=state.size_bytes if partition is None else total_bytes(partition, state.size_bytes),
        producer_bytes=log.producer_bytes,
    )


# ---- The service

DEFAULT_TIMEOUT_S, HEALTH_TIMEOUT_S = 30.0, 1.0
RESERVE_TIMEOUT_S = 3.0
"""The timeout for reserving a downtime. If the controller takes longer, the caller is told to wait."""


class CompactStoreCallback(Protocol):
    """The call that asks this node to compact its store (StoreCompactionHandler.request)."""

    def __call__(self, *, validate_only: bool) -> StoreFootprint:
        """Start to compact this node's store, or only check whether that is possible."""
        ...


class ClusterService(services.ClusterServiceServicer):
    """The gRPC handlers for metadata, brokers and health. `controller` returns the controller's id, if one is known."""

    def __init__(  # noqa: PLR0913  the parts of the node that it shows
        self,
        node_id: int,
        reader: MetadataReader,
        controller: Callable[[], int | None],
        store_usage: Callable[[], StoreUsage],
        compact_store: CompactStoreCallback,
        logs: LocalLogLookup,
        *,
        client: ControllerClient,
        quotas: QuotaManager,
        health: Callable[[], Awaitable[pb.GetHealthResponse]],
        undraining: UndrainBrokerHandler,
        faults: Callable[[], KnownFaults | None],
        restarts: RestartReservations,
        scrubber: Scrubber,
        locator: PartitionLocator,
    ) -> None:
        self._node_id = node_id
        self._reader = reader
        self._controller = controller
        self._compact_store = compact_store
        self._logs = logs
        self._client = client
        self._quotas = quotas
        self._store_usage = store_usage
        self.health = health
        """Returns the cluster's health."""
        self.undraining = undraining
        self.faults = faults
        """Returns the known faults, or None if this node does not serve and they may be stale."""
        self.restarts = restarts
        """Knows which nodes have reserved a downtime."""
        self.scrubber = scrubber
        self.locator = locator
        self._closing = asyncio.Event()
        self._topics = TopicMessageCache()

    def close(self) -> None:
        """End all watches."""
        self._closing.set()

    async def GetMetadata(self, request: pb.GetMetadataRequest, context: Context) -> pb.GetMetadataResponse:  # noqa: N802
        """Return the cluster and the requested topics, without those that do not exist."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        selection = request.topics if request.HasField("topics") else None
        return pb.GetMetadataResponse(metadata=self._checked_metadata(image, selection))

    async def WatchMetadata(  # noqa: N802
        self, request: pb.WatchMetadataRequest, context: Context
    ) -> AsyncIterator[pb.WatchMetadataResponse]:
        """Send the metadata now and after each change of the answer. Changes in quick succession are sent together.

        A newer version alone is no such change.
        """
        await self._reader.at_least(request.min_metadata_version, context)
        selection = request.topics if request.HasField("topics") else None
        view, changed = self._reader.view, asyncio.Event()
        is_filtered, controller = PERMISSIONS.get().is_enforced, self._controller()
        keys = None if selection is None else (tuple(selection.names), tuple(selection.topic_ids))

        def look(old: MetadataImage, new: MetadataImage) -> None:
            has_other_rights = is_filtered and old.access is not new.access
            if has_other_rights or self._controller() != controller or _shows_change(old, new, keys):
                changed.set()

        unsubscribe, build_metadata = view.subscribe(look), self._checked_metadata
        try:
            while not self._closing.is_set():
                changed.clear()
                controller = self._controller()
                yield pb.WatchMetadataResponse(metadata=build_metadata(view.image, selection))
                build_metadata = self._metadata  # a topic that is missing later was really deleted
                await _first(changed, self._closing)
        finally:
            unsubscribe()

    async def ListBrokers(self, request: pb.ListBrokersRequest, context: Context) -> pb.ListBrokersResponse:  # noqa: N802
        """List brokers by id."""
        image = await self._reader.at_least(0, context)
        page_ids, token = page(
            [f"{node_id:010}" for node_id in sorted(image.nodes)], request.page_size, request.page_token
        )
        return pb.ListBrokersResponse(
            brokers=[broker_message(image.nodes[int(node_id)]) for node_id in page_ids],
            next_page_token=token,
            controller=self._controller(),
            metadata_version=image.version,
        )

    async def GetHealth(self, request: pb.GetHealthRequest, context: Context) -> pb.GetHealthResponse:  # noqa: N802
        """Return all problems of the cluster and its partitions; healthy if there are none."""
        await self._reader.at_least(request.min_metadata_version, context)
        return await self.health()

    async def GetBrokerUsage(self, _: pb.GetBrokerUsageRequest, context: Context) -> pb.GetBrokerUsageResponse:  # noqa: N802, ARG002
        """Return what this process has used since its start."""
        return self.usage()

    def usage(self) -> pb.GetBrokerUsageResponse:
        """Measure the process and the store."""
        process, store = ProcessUsage.now(), self._store_usage()
        return pb.GetBrokerUsageResponse(
            node_id=self._node_id,
            cpu_time_ms=process.cpu_time_ms,
            resident_bytes=process.resident_bytes,
            uptime_ms=process.uptime_ms,
            store_used_bytes=store.used_bytes,
            store_capacity_bytes=store.capacity_bytes,
            store_disk_bytes=store.disk_bytes,
            disk_free_bytes=store.free_bytes,
            store_state=store.state,
            retention_paused=store.retention_paused,
            store_checked_ms=store.checked_ms,
        )

    async def ListClients(self, request: pb.ListClientsRequest, context: Context) -> pb.ListClientsResponse:  # noqa: N802, ARG002
        """Measure for a while which clients use this node, and how much."""
        return await list_clients(self._node_id, self._quotas, request)

    async def CompactStore(self, request: pb.CompactStoreRequest, _: Context) -> pb.CompactStoreResponse:  # noqa: N802
        """Start to return the store's free space to the disk. Return the current sizes."""
        sizes = self._compact_store(validate_only=request.validate_only)
        return pb.CompactStoreResponse(node_id=self._node_id, used_bytes=sizes.used_bytes, disk_bytes=sizes.disk_bytes)

    async def CheckStore(self, request: pb.CheckStoreRequest, _: Context) -> pb.CheckStoreResponse:  # noqa: N802
        """Check the next part of this node's store for damage."""
        # Both calls are made only for their errors.
        self.locator.topic_of(request.topic_id) if request.topic_id else self.locator.check_serving()
        return await self.scrubber.step(request.topic_id, request.page_token)

    async def GiveUpRecords(self, request: pb.GiveUpRecordsRequest, _: Context) -> pb.GiveUpRecordsResponse:  # noqa: N802
        """Accept the loss of damaged records of which no replica has a good copy.

        If the client has called this node, the audit log shows the damage also if the client disconnects.
        """
        partition = self.locator.leader_of(request.topic_id, request.partition)
        ranges = [one for one in self.scrubber.damages() if (one.topic_id, one.partition) == partition.key]
        damaged = [[one.start_offset, one.end_offset - 1] for one in ranges]
        note_settings({}, {"damaged": damaged}, partition=partition.name)
        if not request.validate_only and ranges:
            lost = await shielded(self.scrubber.repairer.give_up(partition, force=request.force))
            lost_range = partial(pb.DamagedRange, topic=ranges[0].topic, partition=request.partition, lost=True)
            ranges = [lost_range(topic_id=request.topic_id, start_offset=start, end_offset=end) for start, end in lost]
        return pb.GiveUpRecordsResponse(ranges=ranges)

    async def CheckDowntime(self, request: pb.CheckDowntimeRequest, context: Context) -> pb.CheckDowntimeResponse:  # noqa: N802
        """Say whether a node, or a machine, may go offline for a while. On request, reserve that for it."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        node_ids = nodes_named(image, request.node_id, request.machine)
        # If the scrubber runs (it has a file), add the damaged replicas of all nodes to the faults.
        if (faults := self.faults()) is not None and self.scrubber.file is not None:
            with contextlib.suppress(TimeoutError):  # a node is silent
                problems = (await asyncio.wait_for(self.health(), HEALTH_TIMEOUT_S)).problems
                damage_details = [one.metadata for one in problems if one.reason in {"REPLICA_DAMAGED", "RECORDS_LOST"}]
                faults = faults._replace(damaged=frozenset((one["replica"], one["node_id"]) for one in damage_details))
        # A node that does not serve has stale knowledge, so it answers as if it knew no controller.
        controller_and_faults = (None, KnownFaults()) if faults is None else (self._controller(), faults)
        allows = request.allow_under_min_isr
        if request.machine:
            answer = check_machine_downtime(image, request.machine, *controller_and_faults, allow_under_min_isr=allows)
        else:
            answer = check_downtime(image, request.node_id, *controller_and_faults, allow_under_min_isr=allows)
        answer.objections.extend(self.restarts.objections(node_ids, renew=request.renew, request_id=request.request_id))
        if request.reserve and not answer.objections:
            faults, holder = controller_and_faults[1], _caller_text(context)
            answer.MergeFrom(await reserve_downtime(self._client, image, request, faults, RESERVE_TIMEOUT_S, holder))
        return answer

    async def ReleaseDowntime(self, request: pb.ReleaseDowntimeRequest, context: Context) -> pb.ReleaseDowntimeResponse:  # noqa: N802
        """End the reservation of a node, or of a machine."""
        node_ids = nodes_named(await self._reader.at_least(0, context), request.node_id, request.machine)
        timeout_s = min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)
        answer = await self._client.release_restart(ReleaseRestartRequest(node_ids=node_ids), timeout_s)
        await self._reader.shows(answer.metadata_version, context)
        return pb.ReleaseDowntimeResponse(released=answer.released, metadata_version=answer.metadata_version)

    async def RetireBroker(self, request: pb.RetireBrokerRequest, context: Context) -> pb.RetireBrokerResponse:  # noqa: N802
        """Move the leaderships away from a node that is to leave the cluster, or unregister one that has left."""
        image = await self._reader.at_least(0, context)
        timeout_s = min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)
        version = await retire(self._client, image, request, timeout_s)
        await self._reader.shows(version, context)
        return pb.RetireBrokerResponse(metadata_version=version)

    async def UndrainBroker(self, request: pb.UndrainBrokerRequest, context: Context) -> pb.UndrainBrokerResponse:  # noqa: N802
        """Let this node get leaderships and new partitions again."""
        return await self.undraining.undrain(request, context)

    async def ChangeVoters(self, request: pb.ChangeVotersRequest, context: Context) -> pb.ChangeVotersResponse:  # noqa: N802
        """Begin to make a node a voter, or an observer."""
        image = await self._reader.at_least(0, context)
        timeout_s = min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)
        version = await change_voters(self._client, image, request, timeout_s)
        await self._reader.shows(version, context)
        return pb.ChangeVotersResponse(metadata_version=version)

    async def SetCopyThrottle(self, request: pb.SetCopyThrottleRequest, context: Context) -> pb.SetCopyThrottleResponse:  # noqa: N802
        """Set or reset how fast all nodes copy partitions that move."""
        await self._reader.at_least(0, context)
        rate = request.bytes_per_second if request.HasField("bytes_per_second") else None
        note_settings({}, {"copy_bytes_per_second": rate})
        timeout_s = min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)
        throttle_request = ThrottleCopiesRequest(change=SetCopyThrottle(bytes_per_second=rate))
        version = (await self._client.throttle_copies(throttle_request, timeout_s)).metadata_version
        await self._reader.shows(version, context)
        return pb.SetCopyThrottleResponse(metadata_version=version)

    async def ListLogs(self, request: pb.ListLogsRequest, context: Context) -> pb.ListLogsResponse:  # noqa: N802, ARG002
        """List the logs of this node's store."""
        return await list_logs(self._node_id, self._logs, request)

    def _checked_metadata(self, image: MetadataImage, selection: pb.TopicSelection | None) -> pb.ClusterMetadata:
        """Return the metadata. If a topic is missing, raise unless this node serves: its metadata may be outdated."""
        metadata = self._metadata(image, selection)
        if selection is not None and len(metadata.topics) < len(set(selection.names) - {""}):
            self._reader.check_serving()
        return metadata

    def _metadata(self, image: MetadataImage, selection: pb.TopicSelection | None) -> pb.ClusterMetadata:
        permissions, selected = PERMISSIONS.get(), _select(image, selection)
        if not permissions.is_enforced:
            return metadata_message(image, self._controller(), selected, self._topics.message)
        may_see = partial(permissions.may, OPERATION_DESCRIBE, RESOURCE_TYPE_TOPIC)
        visible = [topic for topic in selected if may_see(topic.name)]
        metadata = metadata_message(image, self._controller(), visible, self._topics.message)
        for name in dict.fromkeys(selection.names) if selection else ():
            if name and not permissions.permits(OPERATION_DESCRIBE, RESOURCE_TYPE_TOPIC, name):
                metadata.denied_topics.append(name)
        return metadata


def _caller_text(context: Context) -> str:
    """Return who calls, in words for people."""
    identity, host = PERMISSIONS.get().identity, host_of(context.peer())
    return f"user {without_tokens(identity.user)!r} at {host}" if identity.is_known else f"a caller at {host}"


_CLUSTER = attrgetter("cluster_id", "cluster_uuid", "feature_level", "nodes", "voter_change", "copy_bytes_per_second")
"""What `metadata_message` shows of an image, apart from its version and its topics."""


def _shows_change(old: MetadataImage, new: MetadataImage, keys: tuple[Sequence[str], Sequence[bytes]] | None) -> bool:
    """Return whether the answers may differ in more than the version. Images share what has not changed."""
    if _CLUSTER(old) != _CLUSTER(new):
        return True
    return old.topics is not new.topics and (keys is None or _look_up(old, *keys) != _look_up(new, *keys))


def _look_up(image: MetadataImage, names: Iterable[str], topic_ids: Iterable[bytes]) -> list[TopicInfo]:
    """Return the topics with these names or ids, in their order. Each watch does so at each change of any topic."""
    ids = chain(filter(None, map(image.topic_ids.get, names)), topic_ids)
    return list(filter(None, map(image.topics.get, ids)))


def _select(image: MetadataImage, selection: pb.TopicSelection | None) -> list[TopicInfo]:
    if selection is None:
        return list(image.topics.values())
    return list({topic.topic_id: topic for topic in _look_up(image, selection.names, selection.topic_ids)}.values())


async def _first(*events: asyncio.Event) -> None:
    """Wait until any of the events is set."""
    waits = [asyncio.ensure_future(event.wait()) for event in events]
    try:
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await wait
