"""The calls of the web console that show and change the settings of a topic."""

from penstock.internal.v1 import console_pb2 as pb
from penstock.node.console.setting_plans import plan, shown_settings
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.admin.topic_service import TopicService
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicInfo


class ConsoleSettingsService:
    """The handlers of the console's calls about settings."""

    def __init__(self, locator: PartitionLocator, reader: MetadataReader, topics: TopicService) -> None:
        self._locator = locator
        self._reader = reader
        self._topics = topics

    async def ListSettings(self, request: pb.ListSettingsRequest, context: Context) -> pb.ListSettingsResponse:  # noqa: N802
        """Return the settings of a topic as text."""
        await self._reader.at_least(0, context)
        topic = self._locator.topic_named(request.topic)
        return pb.ListSettingsResponse(topic_id=topic.topic_id, settings=shown_settings(topic))

    async def ChangeSetting(self, request: pb.ChangeSettingRequest, context: Context) -> pb.ChangeSettingResponse:  # noqa: N802
        """Say what a change would do, or make it if it still does what was previewed."""
        await self._reader.at_least(0, context)
        text = request.text if request.HasField("text") else None
        alter, planned = plan(self._topic(request), request.name, text)
        if request.validate_only:
            alter.validate_only = True
            await self._topics.AlterTopic(alter, context)  # this node then has the controller's metadata
            return plan(self._topic(request), request.name, text)[1]
        if planned.changes and planned != request.previewed:
            message = "the topic's settings have changed meanwhile: press again to see what this change does now"
            raise PenstockError(Reason.INVALID_CONFIG, message)
        await self._topics.AlterTopic(alter, context)
        return planned

    def _topic(self, request: pb.ChangeSettingRequest) -> TopicInfo:
        topic = self._locator.topic_named(request.topic)
        if topic.topic_id != request.topic_id:
            raise PenstockError(Reason.UNKNOWN_TOPIC, f"topic {topic.name!r} was deleted and created again")
        return topic
