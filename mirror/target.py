"""The calls of a mirror to the cluster that it copies to. Each write carries the topic's fencing token (rule 63).

The token is a part of the topic's `mirror` setting, and names the one process that may write. To "promote" a topic is
to end its mirroring and make it writable. `_caller.version` is the newest metadata version that this client has seen.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Literal

from penstock.backup.copies.retention import pause_for
from penstock.client.admin import groups, queues, quotas
from penstock.client.admin.access import Acl, acl_message
from penstock.client.admin.calls import PAGE_SIZE
from penstock.client.admin.topic_config import config_of
from penstock.client.clock import Clock
from penstock.client.errors import UnknownGroupError, is_unknown
from penstock.client.network.connection import BrokerConnection
from penstock.client.network.list_offsets import ask_leaders
from penstock.client.network.retry import CallRetryPolicy
from penstock.client.records import TopicPartition
from penstock.internal.v1 import data_pb2
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.partition import STATE_TIMEOUT_MS
from penstock.mirror.topics import TargetTopic, promoted_from, resets_for
from penstock.protocol.errors import PenstockError
from penstock.protocol.mirror_setting import CHOSEN_TOPICS, PROMOTED_AT, WITH_USERS, MirrorSetting
from penstock.protocol.prefix_quotas import KEYS
from penstock.protocol.retention_pause import RetentionPause
from penstock.protocol.topology import ClusterTopology
from penstock.v1 import group_service_pb2 as group_pb
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1 import topic_service_pb2 as topic_pb
from penstock.v1.mirror_service_pb2_grpc import MirrorServiceStub
from penstock.v1.queue_service_pb2 import (
    AlterQueueRequest,
    CopyQueueStateRequest,
    CopyQueueStateResponse,
    PauseQueueRequest,
    ResumeQueueRequest,
)

COPY_METHOD = "/penstock.v1.MirrorService/CopyBatches"
COPY_TIMEOUT_MS = 10_000
REQUEST_ITEMS = 1_000
"""The most partitions or offsets in one request."""


class MirrorTarget(MirrorAdmin):
    """An `Admin` of the cluster that is copied to, with the calls that a mirror needs. Raises the errors of `Admin`."""

    async def open(self) -> None:
        """Start, and follow the leaders of the topics that are copied."""
        await super().open()
        self._caller.open_session().start()

    @property
    def clock(self) -> Clock:
        """The client's clock."""
        return self._caller.open_session().clock

    def unique(self) -> str:
        """Return a random, unique string, for tokens and request ids."""
        return self._caller.open_session().unique()

    # ---- topics

    async def topics(self) -> dict[str, TargetTopic]:
        """Return all topics by name."""
        by_name: dict[str, TargetTopic] = {}
        request = topic_pb.ListTopicsRequest(page_size=PAGE_SIZE)
        while True:
            request.min_metadata_version = self._caller.version
            answer = await self._caller.read(lambda c: c.topics.ListTopics, request, topic_pb.ListTopicsResponse)
            by_name |= {topic.name: TargetTopic.of(topic) for topic in answer.topics}
            request.page_token = answer.next_page_token
            if not request.page_token:
                return by_name

    async def machine_count(self) -> int:
        """Return the number of the cluster's machines, which limits the replication factor."""
        brokers = await self.list_brokers()
        return ClusterTopology.of(brokers).machine_count(broker.node_id for broker in brokers)

    async def can_tier(self) -> bool:
        """Return whether copies can leave the disks: the nodes have a tier.location."""
        return bool((await self.list_tiers()).location)

    async def create_copy(self, request: topic_pb.CreateTopicRequest, setting: MirrorSetting) -> TargetTopic:
        """Create a mirrored topic."""
        request.request_id, request.config.mirror = self.unique(), str(setting)
        answer = await self._caller.change(
            lambda c: c.topics.CreateTopic, request, topic_pb.CreateTopicResponse, repeatable=True
        )
        return TargetTopic.of(answer.topic)

    async def set_mirror(self, topic: TargetTopic, setting: MirrorSetting | None) -> TargetTopic:
        """Replace the `mirror` setting, or raise MIRROR_FENCED if it has changed meanwhile. None promotes the topic."""
        wanted = "" if setting is None else str(setting)
        request = topic_pb.AlterTopicRequest(name=topic.name, expected_mirror=topic.mirror)
        if wanted:
            request.config.mirror = wanted
        else:
            # In `explicit`, the topic drops the mirror's selection, and records its origin and its end offsets.
            request.reset.extend(["mirror", CHOSEN_TOPICS, *[WITH_USERS] * topic.follows_users])
            request.config.explicit.append(promoted_from(topic.setting.origin))
            request.config.explicit.extend(one for one in topic.explicit if one.startswith(PROMOTED_AT))
            config, former = config_of(topic.config), RetentionPause.of(topic.explicit)
            if pause := await pause_for(self, topic.name, config, self.clock.wall_ms(), former=former):
                request.config.explicit.append(pause.entry)
            if topic.lineage.is_final:
                request.config.lineage = str(topic.lineage)
        try:
            return await self._alter(request)
        except PenstockError as error:
            if not is_unknown(error):
                raise
            present = (await self.topics()).get(topic.name)  # an attempt without an answer may have done it
            if present is None or (present.topic_id, present.mirror) != (topic.topic_id, wanted):
                raise
            return present

    async def set_config(
        self, topic: TargetTopic, config: topic_pb.TopicConfig, lifted: Collection[str] = ()
    ) -> TargetTopic:
        """Give a mirrored topic these settings, and the defaults for all others. See `resets_for` for `lifted`."""
        request = topic_pb.AlterTopicRequest(
            name=topic.name, config=config, reset=resets_for(config, topic, lifted), expected_mirror=topic.mirror
        )
        request.config.mirror = topic.mirror
        return await self._alter(request)

    async def _alter(self, request: topic_pb.AlterTopicRequest) -> TargetTopic:
        answer = await self._caller.change(
            lambda c: c.topics.AlterTopic, request, topic_pb.AlterTopicResponse, repeatable=True
        )
        return TargetTopic.of(answer.topic)

    async def grow(self, topic: TargetTopic, partitions: int) -> TargetTopic:
        """Give a mirrored topic at least this many partitions."""
        if partitions <= topic.partitions:
            return topic
        request = topic_pb.AddPartitionsRequest(name=topic.name, partitions=partitions, expected_mirror=topic.mirror)
        answer = await self._caller.change(
            lambda c: c.topics.AddPartitions, request, topic_pb.AddPartitionsResponse, repeatable=False
        )
        return TargetTopic.of(answer.topic)

    async def copy_quota(self, prefix: str, limits: Mapping[str, int], origin: str, *, validate_only: bool) -> None:
        """Give a prefix exactly these limits, unless it has a quota of another origin. Without limits it has none."""
        removed = [key for key in KEYS if key not in limits]
        await quotas.alter_prefix_quota(
            self._caller, prefix, limits, removed, validate_only=validate_only, mirror_origin=origin
        )

    async def copy_access(
        self, users: pb.SourceUsers, acls: Iterable[Acl], *, validate_only: bool
    ) -> pb.CopyAccessResponse:
        """Make the copies of a source's users and ACLs equal to these."""
        request = pb.CopyAccessRequest(users=users, acls=map(acl_message, acls), validate_only=validate_only)
        return await self._caller.change(
            lambda c: MirrorServiceStub(c.channel).CopyAccess, request, pb.CopyAccessResponse, repeatable=True
        )

    # ---- records

    def watch(self, topics: Iterable[str]) -> None:
        """Keep the leaders of these topics up to date from now on."""
        self._caller.open_session().metadata.want(topics)

    def leader_address(self, topic: TargetTopic, partition: int) -> str | None:
        """Return the address of the leader of a watched topic's partition, or None if it is not known yet."""
        metadata = self._caller.open_session().metadata
        known = metadata.catalog.topics.get(topic.name)
        address = None
        if known is not None and known.topic_id == topic.topic_id and partition < len(known.partitions):
            address = metadata.catalog.leader_address(known.partitions[partition])
        if address is None:
            metadata.refresh_soon()
        return address

    def refresh_leaders(self) -> None:
        """Refresh the metadata in the background, to find the successor of a leader that has failed."""
        self._caller.open_session().metadata.refresh_soon()

    async def copy_batches(
        self, address: str, request: data_pb2.CopyBatchesRequest
    ) -> Sequence[pb.CopiedBatchesResult]:
        """Send batches to the leader at `address`, without retries."""
        request.min_metadata_version = self._caller.version
        answer = await self._caller.open_session().caller.once(
            _copy_batches, request, pb.CopyBatchesResponse, address, COPY_TIMEOUT_MS, write=True
        )
        return answer.results

    async def log_ends(self, topics: Collection[TargetTopic]) -> dict[TopicPartition, int]:
        """Return the high watermarks of the partitions whose leaders answer now."""
        return await self._offsets(topics, "latest")

    async def log_starts(self, topics: Collection[TargetTopic]) -> dict[TopicPartition, int]:
        """Return the log starts of the partitions whose leaders answer now."""
        return await self._offsets(topics, "earliest")

    async def _offsets(
        self, topics: Collection[TargetTopic], position: Literal["earliest", "latest"]
    ) -> dict[TopicPartition, int]:
        session = self._caller.open_session()
        self.watch(topic.name for topic in topics)
        await session.metadata.refresh(self._caller.timeout_ms)
        partitions = [
            TopicPartition(topic.name, index)
            for topic in topics
            for index in range(topic.partitions)
            if self.leader_address(topic, index) is not None
        ]
        answer = await ask_leaders(session, dict.fromkeys(partitions, position), "read_uncommitted")
        return {partition: found.offset for partition, found in answer.found.items()}

    # ---- state and offsets

    async def update_state(self, updates: Sequence[pb.MirrorStateUpdate]) -> Sequence[pb.MirrorStateResult]:
        """Store the mirror's progress in the cluster, for up to REQUEST_ITEMS partitions."""
        answer = await self._caller.open_session().caller.call(
            lambda c: MirrorServiceStub(c.channel).UpdateMirrorState,
            pb.UpdateMirrorStateRequest(partitions=updates, min_metadata_version=self._caller.version),
            pb.UpdateMirrorStateResponse,
            CallRetryPolicy(STATE_TIMEOUT_MS, attempt_timeout_ms=STATE_TIMEOUT_MS // 2, write=True),
        )
        return answer.results

    async def committed_offsets(self, group_id: str) -> Sequence[group_pb.GroupOffset]:
        """Return the offsets of a group each with its OffsetOrigin. A group that does not exist has none."""
        request = group_pb.FetchOffsetsRequest(group_id=group_id)
        try:
            answer = await self._caller.read(lambda c: c.groups.FetchOffsets, request, group_pb.FetchOffsetsResponse)
        except UnknownGroupError:
            return ()
        return answer.offsets

    async def single_run(self, group_id: str) -> group_pb.SingleRun | None:
        """Return the only run of a group, if it is known to have been used once."""
        answer = await groups.fetch_offsets(self._caller, group_pb.FetchOffsetsRequest(group_id=group_id))
        return answer.single_run if answer.HasField("single_run") else None

    async def copy_offsets(
        self,
        group_id: str,
        offsets: Sequence[pb.CopiedOffset],
        *,
        final: bool,
        single_run: group_pb.SingleRun | None = None,
    ) -> list[pb.CopiedOffsetResult]:
        """Set offsets of a group. `final` is for the group's move to this cluster: see CopyOffsetsRequest."""
        results: list[pb.CopiedOffsetResult] = []
        for first in range(0, len(offsets), REQUEST_ITEMS):
            request = pb.CopyOffsetsRequest(
                group_id=group_id,
                offsets=offsets[first : first + REQUEST_ITEMS],
                final=final,
                single_run=single_run,
                min_metadata_version=self._caller.version,
            )
            answer = await self._caller.change(
                lambda c: MirrorServiceStub(c.channel).CopyOffsets, request, pb.CopyOffsetsResponse, repeatable=True
            )
            results += answer.results
        return results

    async def alter_queue_copy(self, name: str, *, validate_only: bool = False, **settings: Any) -> None:
        """Like `alter_queue`, but no quota refuses it."""
        request = AlterQueueRequest(
            queue=name, settings=queues.settings_message(**settings), validate_only=validate_only, is_copy=True
        )
        await queues.submit_settings(self._caller, request)

    async def copy_pause(self, name: str, *, is_paused: bool) -> None:
        """Pause or resume a queue with the source of its mirror. A pause that was made in this cluster stays."""
        if is_paused:
            await queues.pause_queue(self._caller, PauseQueueRequest(queue=name, is_copy=True))
        else:
            await queues.resume_queue(self._caller, ResumeQueueRequest(queue=name, is_copy=True))

    async def copy_queue_state(self, request: CopyQueueStateRequest) -> None:
        """Write one page of a job queue's progress."""
        await self._caller.change(lambda c: c.queues.CopyQueueState, request, CopyQueueStateResponse, repeatable=True)

    async def list_mirrors(
        self, topics: Iterable[str] = (), *, include_partitions: bool = False
    ) -> list[pb.MirroredTopic]:
        """Return these mirrored topics, or all, with how far behind they are."""
        mirrors: list[pb.MirroredTopic] = []
        request = pb.ListMirrorsRequest(
            topics=topics, include_partitions=include_partitions, include_access_details=True, page_size=PAGE_SIZE
        )
        while True:
            answer = await self._mirror_page(request)
            mirrors += answer.topics
            request.page_token = answer.next_page_token
            if not request.page_token:
                return mirrors

    async def _mirror_page(self, request: pb.ListMirrorsRequest) -> pb.ListMirrorsResponse:
        request.min_metadata_version = self._caller.version
        return await self._caller.read(
            lambda c: MirrorServiceStub(c.channel).ListMirrors, request, pb.ListMirrorsResponse
        )


def _copy_batches(connection: BrokerConnection) -> Any:
    """Return the CopyBatches method, with a request type that keeps batches as bytes."""
    return connection.channel.unary_unary(
        COPY_METHOD, data_pb2.CopyBatchesRequest.SerializeToString, pb.CopyBatchesResponse.FromString
    )
