"""Serves this node's statistics to any node's web console, and fetches those of other nodes.

The names of the internal service and of its messages say "figures".
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable

import grpc

from penstock.internal.v1 import figures_pb2 as pb
from penstock.internal.v1 import figures_pb2_grpc as services
from penstock.node.cluster.forwarding import Effect, Owner
from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.partitions.sizes import total_bytes
from penstock.node.parts.subsystems import Subsystems
from penstock.node.process.clock import loop_s, monotonic_ms
from penstock.node.services.coordination.lag_stats import MEASURE_S
from penstock.node.services.rpc.status import Context
from penstock.node.settings.config import NodeConfig
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.cluster_service_pb2 import GetBrokerUsageResponse

TIMEOUT_S = 2.0
"""How long a console page waits for a frozen node."""
LAGS_TIMEOUT_S = MEASURE_S + TIMEOUT_S

StatsOrError = pb.GetFiguresResponse | PenstockError


class StatsService(services.FiguresServiceServicer):
    """Reports log sizes, traffic rates and the groups that read a topic, even while the node serves no clients."""

    def __init__(self, config: NodeConfig, parts: Subsystems, usage: Callable[[], GetBrokerUsageResponse]) -> None:
        self._config, self._parts = config, parts
        self._usage = usage

    async def GetFigures(self, request: pb.GetFiguresRequest, context: Context) -> pb.GetFiguresResponse:  # noqa: N802
        """Return this node's statistics."""
        del context
        return self._own(request)

    async def GetGroupLags(self, request: pb.GetGroupLagsRequest, context: Context) -> pb.GetGroupLagsResponse:  # noqa: N802
        """Return the lags of groups that this node coordinates."""
        del context
        return await self._parts.groups.lag_stats.measure(request)

    async def group_lags(self, node_id: int, request: pb.GetGroupLagsRequest) -> pb.GetGroupLagsResponse:
        """Ask a node for the lags of its groups. Raises PenstockError, at the latest after LAGS_TIMEOUT_S."""

        def send(channel: grpc.aio.Channel, left_s: float) -> Awaitable[pb.GetGroupLagsResponse]:
            return services.FiguresServiceStub(channel).GetGroupLags(request, timeout=left_s)

        if node_id == self._config.node_id:
            return await self._parts.groups.lag_stats.measure(request)
        return await self._parts.cluster.readers_forwarder.call(
            Owner(node_id, "a coordinator"), send, loop_s() + LAGS_TIMEOUT_S, Effect.NONE
        )

    async def of_nodes(self, node_ids: Collection[int], request: pb.GetFiguresRequest) -> dict[int, StatsOrError]:
        """Ask these nodes concurrently."""
        answers = await asyncio.gather(*(self._ask(node_id, request) for node_id in node_ids))
        return dict(zip(node_ids, answers, strict=True))

    async def _ask(self, node_id: int, request: pb.GetFiguresRequest) -> StatsOrError:
        def send(channel: grpc.aio.Channel, left_s: float) -> Awaitable[pb.GetFiguresResponse]:
            return services.FiguresServiceStub(channel).GetFigures(request, timeout=left_s)

        parts = self._parts
        if node_id == self._config.node_id:
            return self._own(request)
        node = parts.cluster.view.image.nodes.get(node_id)
        if node is not None and node.fenced and node_id not in parts.membership.links.table.running(monotonic_ms()):
            return PenstockError(Reason.NOT_SERVING, f"node {node_id} is down")
        try:
            return await parts.cluster.readers_forwarder.call(
                Owner(node_id, "a node"), send, loop_s() + TIMEOUT_S, Effect.NONE
            )
        except PenstockError as error:
            return error

    def _own(self, request: pb.GetFiguresRequest) -> pb.GetFiguresResponse:
        response = pb.GetFiguresResponse(serving=self._parts.membership.is_serving(), usage=self._usage())
        if request.traffic_of or request.traffic_of_all:
            response.traffic.extend(self._traffic(request))
        if request.sizes_of:
            response.sizes.extend(self._sizes(request.sizes_of))
        for coordinator in self._parts.groups.coordinators.all() if request.groups_of else ():
            if coordinator.state is CoordinatorState.ACTIVE:
                response.groups.extend(coordinator.groups_in(request.groups_of))
                response.coordinators += 1
        return response

    def _traffic(self, request: pb.GetFiguresRequest) -> list[pb.TrafficStep]:
        topics, history = self._parts.cluster.view.image.topics, self._parts.health.traffic
        if request.traffic_of_all:
            steps = history.of_all(without=[topic.name for topic in topics.values() if topic.internal])
        else:
            steps = history.of([topics[topic_id].name for topic_id in request.traffic_of if topic_id in topics])
        return [pb.TrafficStep(missed=True) if step is None else pb.TrafficStep(**step._asdict()) for step in steps]

    def _sizes(self, topic_ids: Iterable[bytes]) -> list[pb.LogSizes]:
        sizes_by_topic = {topic_id: pb.LogSizes(topic_id=topic_id) for topic_id in topic_ids}
        for log in self._parts.storage.store.logs():
            if (sizes := sizes_by_topic.get(log.key.topic_id)) is not None:
                size, partition = log.state.size_bytes, self._parts.partitions.replicas.find(log.key)
                sizes.partitions.append(log.key.partition)
                sizes.size_bytes.append(size)
                sizes.total_bytes.append(size if partition is None else total_bytes(partition, size))
        return [sizes for sizes in sizes_by_topic.values() if sizes.partitions]
