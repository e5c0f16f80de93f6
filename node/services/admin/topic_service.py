"""TopicService: changes go to the controller; reads are answered from the applied metadata.

A change is answered after this node has applied it, so that the next read on this node includes it.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from google.rpc import status_pb2

from penstock.node.cluster.controller import ControllerClient
from penstock.node.cluster.partition_admin import elect_preferred_leaders, led_by_others, reassign
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.network.api_messages import topic_message
from penstock.node.partitions import Partition
from penstock.node.process.clock import loop_s
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.queues.needed_letters import NeededLetters
from penstock.node.requests.queues.priority_topics import PriorityTopics
from penstock.node.requests.tier_searches import TierSearches
from penstock.node.requests.trims import log_trimmed
from penstock.node.requests.validation import refuse_internal
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.paging import page
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.v1 import common_pb2
from penstock.v1 import topic_service_pb2 as pb
from penstock.v1 import topic_service_pb2_grpc as services
from penstock.v1.access_service_pb2 import OPERATION_DELETE, OPERATION_DESCRIBE, RESOURCE_TYPE_TOPIC

DEFAULT_TIMEOUT_S = 30.0


class TopicService(services.TopicServiceServicer):
    """The gRPC handlers for the administration of topics."""

    def __init__(
        self,
        locator: PartitionLocator,
        reader: MetadataReader,
        controller: ControllerClient,
        priority_topics: PriorityTopics | None = None,
        needed_letters: NeededLetters | None = None,
    ) -> None:
        self._locator = locator
        self._reader = reader
        self._controller = controller
        self._priority_topics = priority_topics
        self._trim_partition = Partition.trim if needed_letters is None else needed_letters.trim
        self._tier_searches = TierSearches()

    async def CreateTopic(self, request: pb.CreateTopicRequest, context: Context) -> pb.CreateTopicResponse:  # noqa: N802
        """Create a topic. The controller places the replicas unless the request does."""
        response = await self._controller.create_topic(request, _timeout(context))
        await self._reader.shows(response.metadata_version, context)
        if self._priority_topics is not None and not request.validate_only:
            await self._priority_topics.on_created(request.name, PERMISSIONS.get(), _timeout(context))
        return response

    async def AlterTopic(self, request: pb.AlterTopicRequest, context: Context) -> pb.AlterTopicResponse:  # noqa: N802
        """Change settings of a topic."""
        response = await self._controller.alter_topic(request, _timeout(context))
        await self._reader.shows(response.metadata_version, context)
        return response

    async def AddPartitions(self, request: pb.AddPartitionsRequest, context: Context) -> pb.AddPartitionsResponse:  # noqa: N802
        """Add partitions. From then on, keys are distributed over all partitions."""
        response = await self._controller.add_partitions(request, _timeout(context))
        await self._reader.shows(response.metadata_version, context)
        return response

    async def DeleteTopic(self, request: pb.DeleteTopicRequest, context: Context) -> pb.DeleteTopicResponse:  # noqa: N802
        """Delete a topic and its data."""
        await self._check_new_topic(request)
        response = await self._controller.delete_topic(request, _timeout(context))
        await self._reader.shows(response.metadata_version, context)
        return response

    async def _check_new_topic(self, request: pb.DeleteTopicRequest) -> None:
        """Check the right to a topic that is named by id, and was not known to this node when the call began.

        The controller may know the topic, but it does not know the caller.
        """
        permissions, topic_id = PERMISSIONS.get(), request.topic_id
        if permissions.is_open or not topic_id or topic_id in self._locator.image.topics:
            return
        await self._locator.late_schemas.catch_up()
        topic = self._locator.topic_of(topic_id)
        permissions.check(OPERATION_DELETE, RESOURCE_TYPE_TOPIC, topic.name, topic_id.hex())

    async def TrimPartitions(  # noqa: N802
        self, request: pb.TrimPartitionsRequest, context: Context
    ) -> pb.TrimPartitionsResponse:
        """Delete the oldest records of partitions that this node leads. Each has its own result."""
        timeout_s = _timeout(context)
        if request.HasField("timeout"):
            timeout_s = min(timeout_s, request.timeout.ToTimedelta().total_seconds())
        if timeout_s <= 0:
            raise PenstockError(Reason.INVALID_ARGUMENT, "timeout must be greater than 0")
        began_s, found = loop_s(), await self._find_in_tiers(request.partitions, timeout_s / 2)
        timeout_s -= min(loop_s() - began_s, timeout_s / 2) if found else 0
        trims = enumerate(request.partitions)
        results = await asyncio.gather(*(self._trim(trim, timeout_s, found.get(index)) for index, trim in trims))
        trimmed = [
            (trim, result.log_start_offset)
            for trim, result in zip(request.partitions, results, strict=True)
            if not result.HasField("error")
        ]
        if trimmed and (topic := self._locator.image.topics.get(trimmed[0][0].topic_id)) is not None:
            log_trimmed(topic.name, [(trim.partition, start) for trim, start in trimmed])
        return pb.TrimPartitionsResponse(results=results)

    async def _find_in_tiers(
        self, trims: Sequence[pb.PartitionTrim], timeout_s: float
    ) -> dict[int, int | PenstockError | None]:
        """Return the offsets of the trims whose time may be in a tier, by their index."""
        searches = {}
        for index, trim in enumerate(trims):
            with suppress(PenstockError):  # `_trim` reports it
                partition = self._locator.leader_of(trim.topic_id, trim.partition)
                is_by_time = trim.HasField("before_timestamp_ms")
                if is_by_time and partition.may_search_tier(timestamp_ms=trim.before_timestamp_ms):
                    if not trim.HasField("leader_epoch"):  # the offset that is found holds only in this epoch
                        trim.leader_epoch = partition.leader_epoch
                    searches[index] = partial(_trim_position, partition, trim, trim.leader_epoch)
        return dict(zip(searches, await self._tier_searches.run([*searches.values()], timeout_s), strict=True))

    async def _trim(
        self, trim: pb.PartitionTrim, timeout_s: float, found: int | PenstockError | None
    ) -> pb.PartitionTrimResult:
        """`found` is the result of the search in the tier, if there was one."""
        epoch = trim.leader_epoch if trim.HasField("leader_epoch") else None
        try:
            refuse_internal(self._locator.topic_of(trim.topic_id))
            partition = self._locator.leader_of(trim.topic_id, trim.partition)
            if isinstance(found, PenstockError):
                raise found
            offset = await _trim_position(partition, trim, epoch) if found is None else found
            start = await self._trim_partition(partition, offset, epoch, timeout_s)
        except PenstockError as error:
            explained = self._locator.explain(error, trim.topic_id, trim.partition)
            return pb.PartitionTrimResult(error=to_status(explained))
        return pb.PartitionTrimResult(log_start_offset=start)

    async def ReassignPartitions(  # noqa: N802
        self, request: pb.ReassignPartitionsRequest, context: Context
    ) -> pb.ReassignPartitionsResponse:
        """Begin or cancel reassignments. Each partition has its own result."""
        image = await self._reader.at_least(0, context)
        answer = await reassign(
            self._controller, image, request.partitions, _timeout(context), validate_only=request.validate_only
        )
        await self._reader.shows(answer.metadata_version, context)
        results = [pb.PartitionReassignmentResult(error=_status(error)) for error in answer.errors]
        return pb.ReassignPartitionsResponse(results=results, metadata_version=answer.metadata_version)

    async def ElectPreferredLeaders(  # noqa: N802
        self, request: pb.ElectPreferredLeadersRequest, context: Context
    ) -> pb.ElectPreferredLeadersResponse:
        """Make the preferred leaders lead, of the named partitions or of all."""
        image = await self._reader.at_least(0, context)
        partitions = request.partitions or led_by_others(image)
        names = {topic_id: topic.name for topic_id, topic in image.topics.items()}
        answer = await elect_preferred_leaders(self._controller, partitions, _timeout(context))
        await self._reader.shows(answer.metadata_version, context)
        results = [
            pb.PreferredLeaderResult(
                topic_id=one.topic_id,
                partition=one.partition,
                topic=names.get(one.topic_id, ""),
                error=_status(error),
            )
            for one, error in zip(partitions, answer.errors, strict=True)
        ]
        return pb.ElectPreferredLeadersResponse(results=results, metadata_version=answer.metadata_version)

    async def ListTopics(self, request: pb.ListTopicsRequest, context: Context) -> pb.ListTopicsResponse:  # noqa: N802
        """List topics by name."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        may_describe = partial(PERMISSIONS.get().may, OPERATION_DESCRIBE, RESOURCE_TYPE_TOPIC)
        names = sorted(
            t.name
            for t in image.topics.values()
            if (request.include_internal or not t.internal) and may_describe(t.name)
        )
        page_names, token = page(names, request.page_size, request.page_token)
        topics = [topic_message(image.topics[image.topic_ids[name]]) for name in page_names]
        return pb.ListTopicsResponse(topics=topics, next_page_token=token, metadata_version=image.version)

    async def DescribeTopic(self, request: pb.DescribeTopicRequest, context: Context) -> pb.DescribeTopicResponse:  # noqa: N802
        """Describe one topic, by name or by id."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        topic, permissions = self._find(request), PERMISSIONS.get()
        if not permissions.is_open:  # check again: its id may have been unknown before
            permissions.check(OPERATION_DESCRIBE, RESOURCE_TYPE_TOPIC, topic.name, request.topic_id.hex())
        return pb.DescribeTopicResponse(topic=topic_message(topic), metadata_version=image.version)

    def _find(self, request: pb.DescribeTopicRequest) -> TopicInfo:
        kind = request.WhichOneof("topic")
        if kind == "name":
            return self._locator.topic_named(request.name)
        if kind == "topic_id":
            return self._locator.topic_of(request.topic_id)
        raise PenstockError(Reason.INVALID_ARGUMENT, "say which topic: name or topic_id")


def _status(error: PenstockError | None) -> status_pb2.Status | None:
    return None if error is None else to_status(error)


async def _trim_position(partition: Partition, trim: pb.PartitionTrim, epoch: int | None) -> int | None:
    """Return the offset that a trim names, or None for all that is committed."""
    position = trim.WhichOneof("position")
    if position == "before_offset":
        return trim.before_offset
    if position == "before_timestamp_ms":
        uncommitted = common_pb2.ISOLATION_READ_UNCOMMITTED
        return (await partition.find_timestamp(trim.before_timestamp_ms, epoch, uncommitted)).offset
    if position == "everything" and trim.everything:
        return None
    text = "position is missing: one of before_offset, before_timestamp_ms, everything (true)"
    raise PenstockError(Reason.INVALID_ARGUMENT, text)


def _timeout(context: Context) -> float:
    return min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)
