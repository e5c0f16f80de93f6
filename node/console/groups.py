"""The calls of the web console that give the lags of consumer groups, by the rules of `penstock group lag`.

Only groups and topics that the caller may describe are shown or counted. A lag that is unknown is absent, never 0.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import NamedTuple, cast

from penstock.internal.v1 import console_pb2 as pb
from penstock.internal.v1.figures_pb2 import GetFiguresRequest, GetFiguresResponse, GetGroupLagsRequest, MeasuredGroup
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.call_rules import DESCRIBE, GROUP, TOPIC
from penstock.node.parts.stats import StatsService
from penstock.node.parts.subsystems import Subsystems
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.node.services.coordination.group_messages import summary
from penstock.node.services.coordination.group_service import GroupService
from penstock.node.services.coordination.lag_stats import lag_message, partition_message
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import NO_LEADER, MetadataImage
from penstock.v1.group_service_pb2 import DescribeGroupRequest

MAX_WITH_PARTITIONS = 1_000
"""The most groups whose partitions a request may ask for."""
DESCRIBE_S = 10.0
"""How long a group's coordinator may take. The page waits longer, so that it learns which node is silent."""
NAME_ITEMS = 5
"""The work for a group or topic, in the units of LoopWorkBudget."""


class _Deadline(NamedTuple):
    """As much of a call's context as a call to a coordinator uses."""

    seconds: float

    def time_remaining(self) -> float:
        return self.seconds


class ConsoleGroupsService:
    """The handlers of the console's calls about lags."""

    def __init__(self, parts: Subsystems, groups: GroupService, stats: StatsService) -> None:
        self._parts, self._groups, self._stats = parts, groups, stats
        self._pace = LoopWorkBudget()

    async def MeasureGroup(self, request: pb.MeasureGroupRequest, context: Context) -> pb.MeasureGroupResponse:  # noqa: N802
        """Describe a group. Raises the errors of DescribeGroup."""
        del context
        described = await self._groups.DescribeGroup(
            DescribeGroupRequest(group_id=request.group_id, include_lag=True), cast("Context", _Deadline(DESCRIBE_S))
        )
        response = pb.MeasureGroupResponse(lag=lag_message(described.partitions))
        image = self._parts.cluster.view.image
        response.lag.may_lack_topics = _lacks_topics(await self._topic_ids("", image), image)
        for row in described.partitions:
            await self._pace.admit(NAME_ITEMS)
            response.partitions.append(partition_message(row))
        described.ClearField("partitions")
        response.description.CopyFrom(described)
        return response

    async def MeasureGroups(self, request: pb.MeasureGroupsRequest, context: Context) -> pb.MeasureGroupsResponse:  # noqa: N802
        """List all groups with their lags. Each coordinator is called once. Raises NOT_SERVING, UNKNOWN_TOPIC."""
        del context
        if len(request.with_partitions) > MAX_WITH_PARTITIONS:
            text = f"with_partitions names {len(request.with_partitions)} groups, the limit is {MAX_WITH_PARTITIONS}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        self._parts.records.locator.check_serving()
        silent = await self._silent_nodes()
        image = self._parts.cluster.view.image
        common = GetGroupLagsRequest(topic_ids=await self._topic_ids(request.topic, image), silent_nodes=silent)
        group_ids = await self._visible(GROUP, sorted(image.groups))
        asked = {node: ids for node, ids in (await self._by_node(group_ids, image)).items() if node not in silent}
        first = set(request.with_partitions)
        answers = await asyncio.gather(*(self._ask(node, ids, first, common) for node, ids in asked.items()))
        silent += [node_id for node_id, answer in zip(asked, answers, strict=True) if answer is None]
        measured = {one.group.group_id: one for answer in answers for one in answer or ()}
        response = pb.MeasureGroupsResponse(silent_nodes=sorted(silent))
        lacks_topics = not request.topic and _lacks_topics(common.topic_ids, image)
        for group_id in group_ids:
            await self._pace.admit(NAME_ITEMS)
            found = measured.get(group_id)
            if lacks_topics and found is not None and found.HasField("lag"):
                found.lag.may_lack_topics = True
            response.groups.append(found or MeasuredGroup(group=summary(image.groups[group_id], image)))
        return response

    async def _silent_nodes(self) -> list[int]:
        """Ask each node a cheap question first. Otherwise a frozen one would cost the time allowed for measuring."""
        answers = await self._stats.of_nodes(list(self._parts.cluster.view.image.nodes), GetFiguresRequest())
        return [node for node, one in answers.items() if not (isinstance(one, GetFiguresResponse) and one.serving)]

    async def _topic_ids(self, topic: str, image: MetadataImage) -> list[bytes]:
        if topic:
            return [self._parts.records.locator.topic_named(topic).topic_id]
        return [image.topic_ids[name] for name in await self._visible(TOPIC, list(image.topic_ids))]

    async def _visible(self, resource_type: int, names: Sequence[str]) -> list[str]:
        may, visible = PERMISSIONS.get().may, []
        for name in names:
            await self._pace.admit(NAME_ITEMS)
            if may(DESCRIBE, resource_type, name):
                visible.append(name)
        return visible

    async def _by_node(self, group_ids: Sequence[str], image: MetadataImage) -> Mapping[int, list[str]]:
        """Return the groups of each coordinator."""
        by_node: dict[int, list[str]] = {}
        for group_id in group_ids:
            await self._pace.admit(1)
            if (info := image.offsets_partition(group_id)) is not None and info.leader != NO_LEADER:
                by_node.setdefault(info.leader, []).append(group_id)
        return by_node

    async def _ask(
        self, node_id: int, group_ids: Sequence[str], first: set[str], common: GetGroupLagsRequest
    ) -> Sequence[MeasuredGroup] | None:
        """Return what a coordinator has measured, or None if it does not answer."""
        request = GetGroupLagsRequest(
            group_ids=sorted(group_ids, key=lambda group_id: group_id not in first),
            with_partitions=len(first.intersection(group_ids)),
        )
        request.MergeFrom(common)
        try:
            return (await self._stats.group_lags(node_id, request)).groups
        except PenstockError:
            return None


def _lacks_topics(visible: Sequence[bytes], image: MetadataImage) -> bool:
    return any(not image.topics[topic_id].internal for topic_id in image.topics.keys() - set(visible))
