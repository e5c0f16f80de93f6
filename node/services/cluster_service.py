"""ClusterService: the metadata that this node has applied, as a read or a watch; brokers, health, and this node."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Protocol

from penstock.node.cluster.controller import ControllerClient
from penstock.node.cluster.rebalancing.retiring import change_voters, check_downtime, retire
from penstock.node.guard.access.authorizer import RIGHTS
from penstock.node.guard.quotas.meter import UNLIMITED, Quotas
from penstock.node.network.api_messages import broker_message, metadata_message
from penstock.node.process.usage import StoreUsage, Usage
from penstock.node.services.clients import list_clients
from penstock.node.services.paging import page
from penstock.node.services.partition_logs import LogSource, list_logs
from penstock.node.services.reader import MetadataReader
from penstock.node.services.status import Context
from penstock.node.services.undraining import Undraining
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.storage import Figures
from penstock.v1 import cluster_service_pb2 as pb
from penstock.v1 import cluster_service_pb2_grpc as services
from penstock.v1.access_service_pb2 import OPERATION_DESCRIBE, RESOURCE_TYPE_TOPIC

DEFAULT_TIMEOUT_S = 30.0


class CompactStore(Protocol):
    """See StoreCompaction.request."""

    def __call__(self, *, validate_only: bool) -> Figures:
        """Start to compact this node's store, or only check whether that is possible."""
        ...


class ClusterService(services.ClusterServiceServicer):
    """Handlers of the service. `controller` returns the id of the current controller, if one is known."""

    def __init__(  # noqa: PLR0913  the parts of the node that it shows
        self,
        node_id: int,
        reader: MetadataReader,
        controller: Callable[[], int | None],
        store_usage: Callable[[], StoreUsage],
        compact_store: CompactStore,
        logs: LogSource,
        *,
        client: ControllerClient,
        quotas: Quotas = UNLIMITED,
    ) -> None:
        self._node_id = node_id
        self._reader = reader
        self._controller = controller
        self._compact_store = compact_store
        self._logs = logs
        self._client = client
        self._quotas = quotas
        self._store_usage = store_usage
        self.health: Callable[[], Awaitable[pb.GetHealthResponse]]
        """Set by whoever creates the service."""
        self.undraining: Undraining
        """The same."""
        self._closing = asyncio.Event()

    def close(self) -> None:
        """End all watches."""
        self._closing.set()

    async def GetMetadata(self, request: pb.GetMetadataRequest, context: Context) -> pb.GetMetadataResponse:  # noqa: N802
        """Return the cluster and the requested topics, without those that do not exist."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        selection = request.topics if request.HasField("topics") else None
        return pb.GetMetadataResponse(metadata=self._metadata(image, selection))

    async def WatchMetadata(  # noqa: N802
        self, request: pb.WatchMetadataRequest, context: Context
    ) -> AsyncIterator[pb.WatchMetadataResponse]:
        """Send the metadata now and after each change. Changes in quick succession are sent together."""
        await self._reader.at_least(request.min_metadata_version, context)
        selection = request.topics if request.HasField("topics") else None
        view = self._reader.view
        changed = asyncio.Event()
        unsubscribe = view.subscribe(lambda _old, _new: changed.set())
        try:
            while not self._closing.is_set():
                changed.clear()
                yield pb.WatchMetadataResponse(metadata=self._metadata(view.image, selection))
                await _first(changed, self._closing)
        finally:
            unsubscribe()

    async def ListBrokers(self, request: pb.ListBrokersRequest, context: Context) -> pb.ListBrokersResponse:  # noqa: N802
        """List brokers by id."""
        image = await self._reader.at_least(0, context)
        shown, token = page(
            [f"{node_id:010}" for node_id in sorted(image.nodes)], request.page_size, request.page_token
        )
        return pb.ListBrokersResponse(
            brokers=[broker_message(image.nodes[int(node_id)]) for node_id in shown],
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
        now, store = Usage.now(), self._store_usage()
        return pb.GetBrokerUsageResponse(
            node_id=self._node_id,
            cpu_time_ms=now.cpu_time_ms,
            resident_bytes=now.resident_bytes,
            uptime_ms=now.uptime_ms,
            store_used_bytes=store.used_bytes,
            store_capacity_bytes=store.capacity_bytes,
            store_disk_bytes=store.disk_bytes,
            disk_free_bytes=store.free_bytes,
            store_state=store.state,
            retention_paused=store.retention_paused,
        )

    async def ListClients(self, request: pb.ListClientsRequest, context: Context) -> pb.ListClientsResponse:  # noqa: N802, ARG002
        """Measure who uses this node."""
        return await list_clients(self._node_id, self._quotas, request)

    async def CompactStore(self, request: pb.CompactStoreRequest, _: Context) -> pb.CompactStoreResponse:  # noqa: N802
        """Start to return the store's free space to the disk. Return the current sizes."""
        found = self._compact_store(validate_only=request.validate_only)
        return pb.CompactStoreResponse(node_id=self._node_id, used_bytes=found.used_bytes, disk_bytes=found.disk_bytes)

    async def CheckDowntime(self, request: pb.CheckDowntimeRequest, context: Context) -> pb.CheckDowntimeResponse:  # noqa: N802
        """Say whether a node may go offline for a while."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        return check_downtime(image, request.node_id, self._controller())

    async def RetireBroker(self, request: pb.RetireBrokerRequest, context: Context) -> pb.RetireBrokerResponse:  # noqa: N802
        """Take the leaderships of a node that is to leave, or forget one that has left."""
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

    async def ListLogs(self, request: pb.ListLogsRequest, context: Context) -> pb.ListLogsResponse:  # noqa: N802, ARG002
        """List the logs of this node's store."""
        return await list_logs(self._node_id, self._logs, request)

    def _metadata(self, image: MetadataImage, selection: pb.TopicSelection | None) -> pb.ClusterMetadata:
        rights, selected = RIGHTS.get(), _select(image, selection)
        if not rights.is_enforced:
            return metadata_message(image, self._controller(), selected)
        may_see = partial(rights.may, OPERATION_DESCRIBE, RESOURCE_TYPE_TOPIC)
        found = metadata_message(image, self._controller(), [topic for topic in selected if may_see(topic.name)])
        for name in dict.fromkeys(selection.names) if selection else ():
            if name and not rights.permits(OPERATION_DESCRIBE, RESOURCE_TYPE_TOPIC, name):
                found.denied_topics.append(name)
        return found


def _select(image: MetadataImage, selection: pb.TopicSelection | None) -> list[TopicInfo]:
    if selection is None:
        return list(image.topics.values())
    ids = {image.topic_ids[name] for name in selection.names if name in image.topic_ids}
    ids.update(topic_id for topic_id in selection.topic_ids if topic_id in image.topics)
    return [image.topics[topic_id] for topic_id in ids]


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
