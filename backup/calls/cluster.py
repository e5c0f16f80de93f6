"""The admin calls that backups and restores make to a cluster, beyond those that `Admin` offers to applications.

They read and restore the cluster's metadata, offsets and queues. Others manage "tiers": a partition's segments in
tiered storage, which an index object lists. The records themselves pass through `log_reader` and `log_writer`.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal

from penstock.backup.calls.leader_caller import LeaderCaller, is_invalid
from penstock.backup.calls.leaders import BackupLeaders
from penstock.backup.calls.log_reader import BackupLogReader, LogChangedError
from penstock.backup.calls.log_writer import RestoreLogWriter
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import GroupOffsetBackup
from penstock.client.admin import Admin, groups, queues
from penstock.client.admin.groups import AlteredOffset
from penstock.client.network.list_offsets import list_offsets
from penstock.client.records import CommitPoint, Isolation, TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason
from penstock.v1 import access_service_pb2
from penstock.v1 import backup_service_pb2 as pb
from penstock.v1 import backup_service_pb2_grpc as services
from penstock.v1 import group_service_pb2 as group_pb
from penstock.v1 import queue_service_pb2 as queue_pb
from penstock.v1 import schema_service_pb2 as schema_pb

ENTRIES = 200
"""The number of metadata entries in one request."""
ENTRIES_BYTES = 4 * 1024 * 1024


class BackupAdmin(Admin):
    """The admin calls that backups and restores need beyond those of `Admin`. Raises the errors of `Admin`."""

    async def check_administrator(self) -> None:
        """Raise BackupError unless the user may see everything. A partial backup would look like a complete one."""
        request = access_service_pb2.GetIdentityRequest()
        identity = await self._caller.read(
            lambda c: c.access.GetIdentity, request, access_service_pb2.GetIdentityResponse
        )
        if identity.access_control and not identity.administrator:
            text = f"user {identity.user!r} is no administrator, and might not see everything"
            command = command_line("penstock user alter", identity.user, options="--administrator")
            raise BackupError(f"{text}: an administrator can run `{command}`")

    async def check_own_addresses(self) -> None:
        """Raise InvalidRequestError if all nodes advertise one address. Each leader must be reached directly."""
        session = self._caller.open_session()
        session.connections.needs_each_node = True
        await session.metadata.refresh(self._caller.timeout_ms)
        session.metadata.catalog.check_own_addresses()

    def now_ms(self) -> int:
        """Return the time, in ms since the Unix epoch."""
        return self._caller.open_session().clock.wall_ms()

    # ---- logs

    async def offsets(
        self, partitions: Mapping[str, int], position: Literal["earliest", "latest"], isolation: Isolation
    ) -> dict[TopicPartition, int]:
        """Return offsets of all partitions at about the same time. `partitions` has each topic's partition count."""
        session = self._caller.open_session()
        session.metadata.want(partitions)
        await self._caller.refresh_topics(partitions)
        wanted = {
            TopicPartition(topic, index): position for topic, count in partitions.items() for index in range(count)
        }
        listed = await list_offsets(session, wanted, isolation, self._caller.timeout_ms)
        return {partition: one.offset for partition, one in listed.items()}

    def leaders(self) -> BackupLeaders:
        """Return what one backup needs to find its restore point."""
        return BackupLeaders(self._caller)

    def reader(self, partition: TopicPartition, topic_id: bytes) -> BackupLogReader:
        """Return a reader of a partition's log."""
        return BackupLogReader(self._caller.open_session(), partition, topic_id, self._caller.timeout_ms)

    def writer(self, partition: TopicPartition, topic_id: bytes, backup: str) -> RestoreLogWriter:
        """Return a writer for the log of a partition that is being restored."""
        return RestoreLogWriter(self._caller.open_session(), partition, (topic_id, backup), self._caller.timeout_ms)

    # ---- users, ACLs, limits and schemas

    async def read_metadata(self) -> Sequence[bytes]:
        """Return users, ACLs, limits and schemas as entries for `restore_metadata`."""
        answer = await self._caller.read(
            lambda c: services.BackupServiceStub(c.channel).ReadMetadata,
            pb.ReadMetadataRequest(min_metadata_version=self._caller.version),
            pb.ReadMetadataResponse,
        )
        return answer.entries

    async def latest_metadata(self) -> pb.ReadMetadataResponse:
        """Return the entries with all that was committed before the call."""
        return await self._caller.read(
            lambda c: services.BackupServiceStub(c.channel).ReadMetadata,
            pb.ReadMetadataRequest(min_metadata_version=self._caller.version, is_latest=True),
            pb.ReadMetadataResponse,
        )

    async def restore_metadata(self, entries: Iterable[bytes], *, validate_only: bool) -> list[str]:
        """Add the entries that the cluster lacks. Return those that it already has with different content."""
        kept: list[str] = []
        for portion in _portions(entries):
            answer = await self._caller.change(
                lambda c: services.BackupServiceStub(c.channel).RestoreMetadata,
                pb.RestoreMetadataRequest(entries=portion, validate_only=validate_only),
                pb.RestoreMetadataResponse,
                repeatable=True,
            )
            kept += answer.kept
        return kept

    async def import_schemas(self, request: schema_pb.ImportSchemasRequest) -> schema_pb.ImportSchemasResponse:
        """Add versions of another registry with their ids."""
        return await self._caller.change(
            lambda c: c.schemas.ImportSchemas, request, schema_pb.ImportSchemasResponse, repeatable=True
        )

    # ---- groups and queues

    async def offsets_to_save(self, group_id: str) -> list[GroupOffsetBackup]:
        """Return the committed offsets of a group, by topic and partition."""
        answer = await groups.fetch_offsets(self._caller, group_pb.FetchOffsetsRequest(group_id=group_id))
        run = (answer.single_run.first_ms, answer.single_run.last_ms) if answer.HasField("single_run") else None
        return [
            GroupOffsetBackup(group_id, one.topic, one.partition, one.committed.offset, one.committed.metadata, run)
            for one in sorted(answer.offsets, key=lambda one: (one.topic, one.partition))
        ]

    async def restore_offsets(
        self, group_id: str, offsets: Mapping[TopicPartition, CommitPoint], single_run: group_pb.SingleRun | None
    ) -> list[AlteredOffset]:
        """Like `alter_offsets`, for topics that are being restored."""
        return await groups.alter_offsets(self._caller, group_id, offsets, single_run)

    async def read_queue_state(self, queue: str) -> list[queue_pb.QueueStatePage]:
        """Return how far a queue has read each partition, and its unfinished jobs. Raises UnknownQueueError."""
        pages: list[queue_pb.QueueStatePage] = []
        request = queue_pb.ReadQueueStateRequest(queue=queue)
        while True:
            answer = await self._caller.read(
                lambda c: c.queues.ReadQueueState, request, queue_pb.ReadQueueStateResponse
            )
            pages.append(answer.state)
            request.page_token = answer.next_page_token
            if not request.page_token:
                return pages

    async def create_queue_copy(self, name: str, *, validate_only: bool = False, **settings: Any) -> None:
        """Like `create_queue`, but no quota refuses it."""
        request = queue_pb.CreateQueueRequest(
            queue=name, settings=queues.settings_message(**settings), validate_only=validate_only, is_copy=True
        )
        await queues.submit_settings(self._caller, request)

    async def restore_queue_state(self, queue: str, page: queue_pb.QueueStatePage) -> None:
        """Give a queue the next page of its state. Raises QueueInUseError."""
        await self._caller.change(
            lambda c: c.queues.RestoreQueueState,
            queue_pb.RestoreQueueStateRequest(queue=queue, state=page),
            queue_pb.RestoreQueueStateResponse,
            repeatable=True,
        )

    # ---- tiers

    async def list_tiers(self, *, is_latest: bool = False) -> pb.ListTiersResponse:
        """Return the tiers of all partitions."""
        return await self._caller.read(
            lambda c: services.BackupServiceStub(c.channel).ListTiers,
            pb.ListTiersRequest(is_latest=is_latest, min_metadata_version=self._caller.version),
            pb.ListTiersResponse,
        )

    async def describe_tier(self, partition: TopicPartition, topic_id: bytes) -> pb.DescribeTierResponse:
        """Return what the partition's leader knows of its tier and its log."""
        leader = LeaderCaller(self._caller.open_session(), partition, topic_id, self._caller.timeout_ms)
        request = pb.DescribeTierRequest(topic_id=topic_id, partition=partition.partition)
        return await leader.call(
            lambda c: services.BackupServiceStub(c.channel).DescribeTier, request, pb.DescribeTierResponse, is_invalid
        )

    async def attach_tier(self, partition: TopicPartition, request: pb.AttachTierRequest) -> None:
        """Point the partition's tier at a new index. Raises LogChangedError if the tier or the log has changed."""
        leader = LeaderCaller(self._caller.open_session(), partition, request.topic_id, self._caller.timeout_ms)
        try:
            await leader.call(
                lambda c: services.BackupServiceStub(c.channel).AttachTier, request, pb.AttachTierResponse
            )
        except PenstockError as error:
            if error.reason is Reason.EXPECTED_OFFSET_MISMATCH:
                raise LogChangedError(error.message) from error
            raise

    async def update_tier_location(self, former_sequence: int, state: pb.TierLocationState) -> None:
        """Commit a catalog, or replace the report. Raises BackupError if another backup has committed one."""
        try:
            await self._caller.change(
                lambda c: services.BackupServiceStub(c.channel).UpdateTierLocation,
                pb.UpdateTierLocationRequest(former_sequence=former_sequence, state=state),
                pb.UpdateTierLocationResponse,
                repeatable=True,
            )
        except PenstockError as error:
            if error.reason is Reason.EXPECTED_OFFSET_MISMATCH:
                raise BackupError("another backup writes to this location: run only one at a time") from error
            raise

    # ---- reports of runs

    async def report_backup(self, request: pb.ReportBackupRequest) -> None:
        """Tell the cluster how a run is going. Only `RunReporter` does that."""
        await self._caller.change(
            lambda c: services.BackupServiceStub(c.channel).ReportBackup,
            request,
            pb.ReportBackupResponse,
            repeatable=True,
        )

    async def list_backup_reports(self) -> Sequence[pb.BackupReport]:
        """Return the reports of all locations."""
        answer = await self._caller.read(
            lambda c: services.BackupServiceStub(c.channel).ListBackupReports,
            pb.ListBackupReportsRequest(),
            pb.ListBackupReportsResponse,
        )
        return answer.reports

    async def unregister_location(self, location: str) -> None:
        """Remove the report of a location, if it has one."""
        await self._caller.change(
            lambda c: services.BackupServiceStub(c.channel).UnregisterBackupLocation,
            pb.UnregisterBackupLocationRequest(location=location),
            pb.UnregisterBackupLocationResponse,
            repeatable=True,
        )


def _portions(entries: Iterable[bytes]) -> Iterable[list[bytes]]:
    """Split the entries into requests of at most ENTRIES entries, and about ENTRIES_BYTES."""
    portion: list[bytes] = []
    for entry in entries:
        if len(portion) >= ENTRIES or sum(map(len, portion)) + len(entry) > ENTRIES_BYTES:
            yield portion
            portion = []
        portion.append(entry)
    if portion:
        yield portion
