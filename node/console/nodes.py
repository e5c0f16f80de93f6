"""The calls of the web console that gather statistics from other nodes: sizes, rates, a topic's groups, node details.

A value that a node has not reported is absent from the response, never 0.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from penstock.internal.v1 import console_pb2 as pb
from penstock.internal.v1.figures_pb2 import GetFiguresRequest, GetFiguresResponse
from penstock.node.cluster.controller.restarts import holders
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.call_rules import CLUSTER, CLUSTER_NAME, DESCRIBE, GROUP, TOPIC
from penstock.node.network.api_messages import broker_message
from penstock.node.parts.stats import StatsOrError, StatsService
from penstock.node.parts.subsystems import Subsystems
from penstock.node.process.clock import monotonic_ms
from penstock.node.services.rpc.status import Context
from penstock.node.settings.config import NodeConfig
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import OFFSETS_TOPIC, MetadataImage, PartitionInfo, TopicInfo

MAX_MOVES = 100
"""How many of a node's partition moves are shown."""


class LogSizes:
    """The log sizes in bytes that the nodes have reported. None means unknown.

    They are of the disks. `with_tiers` adds the records that only the tiers have.
    """

    def __init__(self, answers: Mapping[int, StatsOrError], *, with_tiers: bool = False) -> None:
        self._logs = {
            node_id: {
                one.topic_id: dict(zip(one.partitions, (with_tiers and one.total_bytes) or one.size_bytes, strict=True))
                for one in answer.sizes
            }
            for node_id, answer in answers.items()
            if isinstance(answer, GetFiguresResponse)
        }

    def of_replica(self, topic: TopicInfo, info: PartitionInfo, node_id: int) -> int | None:
        """Return the size of a partition on one node."""
        logs = self._logs.get(node_id)
        return None if logs is None else logs.get(topic.topic_id, {}).get(info.partition, 0)

    def of_partition(self, topic: TopicInfo, info: PartitionInfo) -> int | None:
        """Return the size of one copy: the leader's, or that of another in-sync replica."""
        for node_id in (info.leader, *info.isr):
            if node_id in self._logs:
                return self.of_replica(topic, info, node_id)
        return None

    def of_topic(self, topic: TopicInfo) -> int | None:
        """Return the size of one copy of each partition."""
        return _total([self.of_partition(topic, info) for info in topic.partitions])


class ConsoleNodesService:
    """The handlers of the console's calls that gather statistics from other nodes."""

    def __init__(self, config: NodeConfig, parts: Subsystems, stats: StatsService) -> None:
        self._config, self._parts = config, parts
        self._stats = stats

    def _node_ids(self) -> list[int]:
        """Return the ids of all nodes. Before this node has any metadata, it knows only the configured voters."""
        config = self._config
        return sorted({config.node_id, *(self._parts.cluster.view.image.nodes or config.voters)})

    async def _sizes(
        self, topics: Iterable[TopicInfo], node_ids: Collection[int], *, with_tiers: bool = False
    ) -> LogSizes:
        request = GetFiguresRequest(sizes_of=[topic.topic_id for topic in topics])
        return LogSizes(await self._stats.of_nodes(node_ids, request), with_tiers=with_tiers)

    async def MeasureNodes(self, request: pb.MeasureNodesRequest, context: Context) -> pb.MeasureNodesResponse:  # noqa: N802
        """List the nodes with their statistics, also without a controller."""
        del context
        image, sees_all = self._parts.cluster.view.image, PERMISSIONS.get().may(DESCRIBE, CLUSTER, CLUSTER_NAME)
        if request.topic:
            topic_ids = [self._parts.records.locator.topic_named(request.topic).topic_id]
            stats_request = GetFiguresRequest(traffic_of=topic_ids, sizes_of=topic_ids)
        elif request.without_traffic:
            stats_request = GetFiguresRequest()
        elif sees_all:
            stats_request = GetFiguresRequest(traffic_of_all=True)
        else:
            stats_request = GetFiguresRequest(
                traffic_of=[topic.topic_id for topic in _visible(image) if not topic.internal]
            )
        answers = await self._stats.of_nodes(self._node_ids(), stats_request)
        response = pb.MeasureNodesResponse(controller=self._parts.cluster.raft.leader)
        for node_id, answer in answers.items():
            broker = broker_message(image.nodes[node_id]) if node_id in image.nodes else None
            if isinstance(answer, PenstockError):
                response.nodes.add(node_id=node_id, broker=broker)
                continue
            if not sees_all:
                answer.ClearField("usage")
            response.nodes.add(node_id=node_id, broker=broker, figures=answer)
        return response

    async def MeasureSizes(self, request: pb.MeasureSizesRequest, context: Context) -> pb.MeasureSizesResponse:  # noqa: N802
        """Return the size, with its tier, of each topic that the caller may describe."""
        del request, context
        topics = _visible(self._parts.cluster.view.image)
        sizes = await self._sizes(topics, self._node_ids(), with_tiers=True)
        size_by_topic = {topic.name: size for topic in topics if (size := sizes.of_topic(topic)) is not None}
        return pb.MeasureSizesResponse(size_bytes=size_by_topic)

    async def ListTopicGroups(  # noqa: N802
        self, request: pb.ListTopicGroupsRequest, context: Context
    ) -> pb.ListTopicGroupsResponse:
        """List the groups that have offsets in a topic, or members that subscribe to it."""
        del context
        topic, image = self._parts.records.locator.topic_named(request.topic), self._parts.cluster.view.image
        answers = await self._stats.of_nodes(self._node_ids(), GetFiguresRequest(groups_of=topic.topic_id))
        responses = [answer for answer in answers.values() if isinstance(answer, GetFiguresResponse)]
        group_ids = {group_id for answer in responses for group_id in answer.groups} | set(_subscribed(image, topic))
        offsets = image.topics.get(image.topic_ids.get(OFFSETS_TOPIC, b""))
        return pb.ListTopicGroupsResponse(
            group_ids=sorted(filter(_may_describe(GROUP), group_ids)),
            is_whole=offsets is None or sum(answer.coordinators for answer in responses) >= len(offsets.partitions),
        )

    async def DescribeNode(self, request: pb.DescribeNodeRequest, context: Context) -> pb.DescribeNodeResponse:  # noqa: N802
        """Return a node's connectivity, and its replicas and reassignments in the topics that the caller may see."""
        del context
        image, node_id = self._parts.cluster.view.image, request.node_id
        topics = _visible(image)
        moving = [(t, info) for t in topics for info in t.partitions if info.target and node_id in info.replicas]
        listed_moves = moving[:MAX_MOVES]
        node_sizes = await self._sizes(topics, {node_id} & image.nodes.keys())
        move_sizes = await self._sizes(
            (topic for topic, _ in listed_moves), {one for _, info in listed_moves for one in info.replicas}
        )
        failures = self._parts.membership.links.table.failures(monotonic_ms())
        return pb.DescribeNodeResponse(
            peer_address=str(image.nodes[node_id].peer_address) if node_id in image.nodes else "",
            links=[
                pb.NodeLinks(
                    node_id=peer,
                    outgoing=link_failure(failures, node_id, peer),
                    incoming=link_failure(failures, peer, node_id),
                )
                for peer in self._node_ids()
                if peer != node_id
            ],
            topics=[share for topic in topics if (share := _share(topic, node_id, node_sizes)).replicas],
            moves=[_move(topic, info, move_sizes) for topic, info in listed_moves],
            move_count=len(moving),
            copy_bytes_per_second=image.copy_bytes_per_second,
            restarting=sorted(holders(image)),
        )


def link_failure(failures: Mapping[int, Mapping[int, str]], caller: int, callee: int) -> str | None:
    """Return why one node cannot call another, "" if it can, or None if one of them has not reported."""
    if caller not in failures:
        return None
    return failures[caller].get(callee, "" if callee in failures else None)


def _may_describe(resource_type: int) -> Callable[[str], bool]:
    may = PERMISSIONS.get().may
    return lambda name: may(DESCRIBE, resource_type, name)


def _visible(image: MetadataImage) -> list[TopicInfo]:
    return [image.topics[image.topic_ids[name]] for name in sorted(filter(_may_describe(TOPIC), image.topic_ids))]


def _subscribed(image: MetadataImage, topic: TopicInfo) -> Iterator[str]:
    for group in image.groups.values():
        for member in group.members.values():
            by_pattern = member.pattern and any(one.topic_id == topic.topic_id for one in member.target)
            if by_pattern or topic.name in member.topics:
                yield group.group_id


def _share(topic: TopicInfo, node_id: int, sizes: LogSizes) -> pb.TopicShare:
    replicas = [info for info in topic.partitions if node_id in info.replicas]
    return pb.TopicShare(
        name=topic.name,
        replicas=len(replicas),
        leaders=sum(info.leader == node_id for info in replicas),
        out_of_sync=sum(node_id not in info.isr for info in replicas),
        size_bytes=_total([sizes.of_replica(topic, info, node_id) for info in replicas]),
    )


def _move(topic: TopicInfo, info: PartitionInfo, sizes: LogSizes) -> pb.PartitionMove:
    copies = [sizes.of_replica(topic, info, node_id) for node_id in info.adding]
    return pb.PartitionMove(
        topic=topic.name,
        partition=info.partition,
        original=info.original,
        target=info.target,
        size_bytes=sizes.of_partition(topic, info),
        copied_bytes=None if None in copies else min((size or 0 for size in copies), default=None),
    )


def _total(sizes: Sequence[int | None]) -> int | None:
    return None if None in sizes else sum(size or 0 for size in sizes)
