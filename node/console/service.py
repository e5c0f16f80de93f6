"""ConsoleService: the calls that the web console needs beside the public API, for rights and lists of topics."""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from operator import attrgetter

import penstock
from penstock.internal.v1 import console_pb2 as pb
from penstock.node.console.offsets import EARLIEST, LATEST, ask_leaders
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.call_rules import CLUSTER_NAME
from penstock.node.partitions.cleanup.cleaner import retention_of
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.offset_lookup import LeaderOffsetFetcher, OffsetOrError, query_of
from penstock.node.services.health.problems import partition_problem
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.v1 import access_service_pb2 as access

MAX_MEASURED = 2_000
"""The maximum number of partitions in a request that measures several topics."""
_OPERATIONS = (
    access.OPERATION_READ,
    access.OPERATION_WRITE,
    access.OPERATION_CREATE,
    access.OPERATION_DELETE,
    access.OPERATION_ALTER,
    access.OPERATION_DESCRIBE,
    access.OPERATION_ALTER_CONFIGS,
)


@dataclass(frozen=True, slots=True)
class ConsoleDependencies:
    """The parts of the node that the console's service calls."""

    node_id: int
    locator: PartitionLocator
    leaders: LeaderOffsetFetcher


class ConsoleService:
    """The handlers of ConsoleService, except those for logins and those that other modules here have."""

    def __init__(self, parts: ConsoleDependencies) -> None:
        self._parts = parts

    async def GetConsole(self, request: pb.GetConsoleRequest, context: Context) -> pb.GetConsoleResponse:  # noqa: N802
        """Return the caller's identity, and which node and cluster it has reached."""
        del request, context
        permissions = PERMISSIONS.get()
        return pb.GetConsoleResponse(
            cluster_id=self._parts.locator.image.cluster_id,
            node_id=self._parts.node_id,
            version=penstock.__version__,
            user=permissions.identity.user if permissions.identity.is_known else "",
            access_control=permissions.is_enforced,
            has_session=permissions.identity.method not in {"", "certificate"},
            may_create_topics=permissions.may_some(access.OPERATION_CREATE, access.RESOURCE_TYPE_TOPIC),
            may_describe_cluster=permissions.may(access.OPERATION_DESCRIBE, access.RESOURCE_TYPE_CLUSTER, CLUSTER_NAME),
        )

    async def ListOwnRights(self, request: pb.ListOwnRightsRequest, context: Context) -> pb.ListOwnRightsResponse:  # noqa: N802
        """List what the caller may do with a resource."""
        del context
        permissions = PERMISSIONS.get()
        allowed = [one for one in _OPERATIONS if permissions.may(one, request.resource_type, request.resource_name)]
        return pb.ListOwnRightsResponse(operations=allowed)

    # ---- topics

    async def SummarizeTopics(  # noqa: N802
        self, request: pb.SummarizeTopicsRequest, context: Context
    ) -> pb.SummarizeTopicsResponse:
        """List topics by name."""
        del context
        self._parts.locator.check_serving()
        may = partial(PERMISSIONS.get().may, access.OPERATION_DESCRIBE, access.RESOURCE_TYPE_TOPIC)
        topics = sorted(
            (topic for topic in self._parts.locator.image.topics.values() if may(topic.name)), key=attrgetter("name")
        )
        listed = [_summary(topic) for topic in topics if request.include_internal or not topic.internal]
        return pb.SummarizeTopicsResponse(topics=listed, nodes=_shares(topics))

    async def MeasureTopics(self, request: pb.MeasureTopicsRequest, context: Context) -> pb.MeasureTopicsResponse:  # noqa: N802
        """Ask the leaders where the logs begin and end."""
        del context
        topics = [self._parts.locator.topic_named(name) for name in request.topics]
        partitions = sum(len(topic.partitions) for topic in topics)
        if len(topics) > 1 and partitions > MAX_MEASURED:
            text = f"the topics have {partitions} partitions, the limit is {MAX_MEASURED}: ask for fewer topics"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        queries = [
            query_of(topic.topic_id, info.partition, **end)
            for topic in topics
            for end in (EARLIEST, LATEST)
            for info in topic.partitions
        ]
        offsets = iter([_offset(found) for found in await ask_leaders(self._parts.leaders, queries)])
        return pb.MeasureTopicsResponse(topics=[_measure(topic, offsets) for topic in topics])


def _shares(topics: Iterable[TopicInfo]) -> list[pb.NodeShare]:
    """Count leaders and replicas by node."""
    partitions = [info for topic in topics for info in topic.partitions]
    leaders = Counter(info.leader for info in partitions)
    replicas = Counter(node_id for info in partitions for node_id in info.replicas)
    return [pb.NodeShare(node_id=one, leaders=leaders[one], replicas=replicas[one]) for one in sorted(replicas)]


def _summary(topic: TopicInfo) -> pb.TopicSummary:
    problems = [partition_problem(topic, info) for info in topic.partitions]
    offline = problems.count("OFFLINE_PARTITION")
    retention = retention_of(topic.config)
    return pb.TopicSummary(
        name=topic.name,
        partitions=len(topic.partitions),
        replication_factor=len(topic.partitions[0].settled),
        offline=offline,
        under_replicated=len(problems) - problems.count(None) - offline,
        compacted=topic.config.compacts,
        internal=topic.internal,
        retention_ms=retention.retention_ms,
        retention_bytes=retention.retention_bytes or None,
        finished_retention_ms=topic.config.finished_retention_ms if topic.config.deletes_finished else None,
    )


def _measure(topic: TopicInfo, offsets: Iterator[int]) -> pb.TopicMeasure:
    """Take a topic's start offsets, and then its end offsets."""
    starts, ends = _taken(offsets, len(topic.partitions)), _taken(offsets, len(topic.partitions))
    records = sum(max(0, end - start) for start, end in zip(starts, ends, strict=True))
    return pb.TopicMeasure(
        name=topic.name,
        starts=starts,
        ends=ends,
        records=None if -1 in starts or -1 in ends else records,
        problems=[partition_problem(topic, info) or "" for info in topic.partitions],
    )


def _offset(found: OffsetOrError) -> int:
    return -1 if isinstance(found, PenstockError) else found.offset


def _taken(offsets: Iterator[int], count: int) -> list[int]:
    return [next(offsets) for _ in range(count)]
