"""The RPCs that backups and restores make to a cluster, beyond those that `Admin` offers to applications.

They read and restore the cluster's metadata, and the batches of its logs as they are stored. Others manage "tiers": a
partition's segments in tiered storage, which an index object lists.
"""

from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from typing import Any, Literal

from penstock.backup.calls.leaders import BackupLeaders
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import GroupOffsetBackup
from penstock.backup.plans.backup_plan import ResumePosition
from penstock.client.admin import Admin, groups, queues, quotas
from penstock.client.admin.groups import AlteredOffset
from penstock.client.consumer.cursor import NO_EPOCH
from penstock.client.consumer.stored_stream import StoredBatchStream, StoredCursor
from penstock.client.errors import RequestTimeoutError, UnavailableError, is_retriable, is_unknown
from penstock.client.network.connection import BrokerConnection
from penstock.client.network.list_offsets import by_leader, list_offsets, refresh_leaders
from penstock.client.network.session import ClientSession
from penstock.client.records import CommitPoint, Isolation, TopicPartition
from penstock.internal.v1 import data_pb2
from penstock.protocol.backoff import Backoff
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.protocol.errors import PenstockError
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.v1 import access_service_pb2
from penstock.v1 import backup_service_pb2 as pb
from penstock.v1 import backup_service_pb2_grpc as services
from penstock.v1 import group_service_pb2 as group_pb
from penstock.v1 import queue_service_pb2 as queue_pb
from penstock.v1 import quota_service_pb2 as quota_pb
from penstock.v1 import schema_service_pb2 as schema_pb

# ---- Reading a log.

WINDOW_BYTES = 4 * 1024 * 1024
"""How many bytes the leader may send ahead of the reader."""
_CHANGED = {Reason.DIVERGED, Reason.OFFSET_BELOW_START, Reason.OFFSET_ABOVE_END}


class LogChangedError(Exception):
    """The log no longer continues what was read: retention, compaction or an unclean election has changed it."""


class LogStartMovedError(LogChangedError):
    """The records that were to be read next are deleted."""


class BackupLogReader:
    """Reads a log's batches as they are stored, and follows the partition to its new leader.

    The batches are those of a read_committed consumer: transaction markers and aborted batches arrive as empty batches.
    """

    def __init__(self, session: ClientSession, partition: TopicPartition, topic_id: bytes, timeout_ms: int) -> None:
        """`timeout_ms` is how long to wait without any progress."""
        self._session = session
        self._partition = partition
        self._topic_id = topic_id
        self._timeout_ms = timeout_ms

    async def read(
        self, position: ResumePosition, end: int, *, takes_undecided: bool = False
    ) -> AsyncGenerator[data_pb2.StoredBatch]:
        """Yield the checked batches from `position` up to the one that reaches `end`.

        Only the first batch may begin below the position's offset, and only if the position has no leader epoch. For
        `takes_undecided`, see v1.ConsumeStart. Raises LogChangedError, RequestTimeoutError and errors of the leaders.
        """
        clock, backoff = self._session.clock, Backoff(self._session.rng)
        progress_ms = clock.monotonic_ms()
        while position.offset < end:
            try:
                async with aclosing(self._read_from_leader(position, end, takes_undecided=takes_undecided)) as batches:
                    while position.offset < end:
                        batch = await anext(batches)
                        if batch.batch == EMPTY_PAYLOAD:  # it may stand for markers and aborted batches on both sides
                            if position.leader_epoch is not None:
                                batch.base_offset = max(batch.base_offset, position.offset)
                            batch.last_offset = min(batch.last_offset, end - 1)
                        # A batch that begins before the position overlaps the previous one: the log has changed.
                        if batch.base_offset != position.offset and position.leader_epoch is not None:
                            raise LogChangedError
                        yield batch
                        position = new(ResumePosition, (batch.last_offset + 1, batch.leader_epoch))
                        progress_ms = clock.monotonic_ms()
                        backoff.reset()
            except PenstockError as error:
                await self._recover(error, backoff, progress_ms + self._timeout_ms - clock.monotonic_ms())

    async def _recover(self, error: PenstockError, backoff: Backoff, left_ms: float) -> None:
        """Back off before the next attempt. Raise if the error is final or the time is up."""
        if error.reason in _CHANGED:
            raise LogStartMovedError if error.reason is Reason.OFFSET_BELOW_START else LogChangedError
        if not is_retriable(error):
            raise error
        if left_ms <= 0:
            name = f"partition {self._partition.partition} of {self._partition.topic!r}"
            raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, f"{name} cannot be read; last error: {error}")
        self._session.metadata.catalog.learn_leader(self._topic_id, self._partition.partition, error.metadata)
        await self._session.clock.sleep_ms(backoff.next_ms())
        await refresh_leaders(self._session, left_ms)

    async def _read_from_leader(
        self, position: ResumePosition, end: int, *, takes_undecided: bool
    ) -> AsyncGenerator[data_pb2.StoredBatch]:
        """Yield batches until an error is raised."""
        await self._session.metadata.topic(self._partition.topic, self._timeout_ms)
        address = next(iter(by_leader(self._session, [self._partition])), None)
        if address is None:
            raise UnavailableError(Reason.LEADER_NOT_AVAILABLE, "the partition has no leader now")
        last_epoch = NO_EPOCH if position.leader_epoch is None else position.leader_epoch
        cursor = StoredCursor(self._topic_id, self._partition, position.offset, last_epoch, bounds=(0, 0, end))
        async with aclosing(
            StoredBatchStream(self._session, address, WINDOW_BYTES, takes_undecided=takes_undecided)
        ) as stream:
            stream.assign(cursor)
            while cursor.batches or cursor.error is None:
                if not cursor.batches:
                    await stream.wait(self._timeout_ms)
                    if not cursor.batches and cursor.error is None and cursor.bounds[2] < end:
                        raise LogChangedError  # the leader has answered that its log is shorter than it was
                for batch in stream.take(cursor, WINDOW_BYTES // 4)[0]:
                    yield batch
            raise cursor.error


# ---- Restoring a log, and other calls to its leader.


RESTORE_METHOD = "/penstock.v1.BackupService/RestoreBatches"
ATTEMPT_TIMEOUT_MS = 30_000
LATE_MS = 10_000
"""For this long, a leader may not know yet that the topic is being restored from this backup."""


class LeaderCaller:
    """Makes calls to one partition's leader, and follows the partition to its new leader."""

    def __init__(self, session: ClientSession, partition: TopicPartition, topic_id: bytes, timeout_ms: int) -> None:
        """`timeout_ms` covers one call with all its attempts."""
        self._session = session
        self._partition = partition
        self._topic_id = topic_id
        self._timeout_ms = timeout_ms

    async def call[Answer](
        self,
        rpc: Callable[[BrokerConnection], object],
        request: object,
        returns: type[Answer],
        is_late: Callable[[PenstockError], bool] = lambda _: False,
    ) -> Answer:
        """Make a call that may be repeated. Raises RequestTimeoutError and errors of the leader.

        `is_late` says whether an error may mean that the leader has not heard of a change yet.
        """
        clock, backoff = self._session.clock, Backoff(self._session.rng)
        began = clock.monotonic_ms()
        while True:
            try:
                return await self._attempt(rpc, request, returns)
            except PenstockError as error:
                may_be_late = is_late(error) and clock.monotonic_ms() < began + LATE_MS
                if not (is_retriable(error) or is_unknown(error) or may_be_late):
                    raise
                left_ms = began + self._timeout_ms - clock.monotonic_ms()
                if left_ms <= 0:
                    name = f"partition {self._partition.partition} of {self._partition.topic!r}"
                    text = f"{name} did not take the request for {self._timeout_ms} ms; last error: {error}"
                    raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, text) from error
            await clock.sleep_ms(backoff.next_ms())
            await refresh_leaders(self._session, max(1, left_ms))

    async def _attempt[Answer](
        self, rpc: Callable[[BrokerConnection], object], request: object, returns: type[Answer]
    ) -> Answer:
        session = self._session
        await session.metadata.topic(self._partition.topic, self._timeout_ms)
        address = next(iter(by_leader(session, [self._partition])), None)
        if address is None:
            raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, "the partition has no leader now")
        try:
            return await session.caller.once(rpc, request, returns, address, ATTEMPT_TIMEOUT_MS, write=True)
        except PenstockError as error:
            session.metadata.catalog.learn_leader(self._topic_id, self._partition.partition, error.metadata)
            raise


class RestoreLogWriter:
    """Writes a backup's batches to a partition that is being restored, and follows the partition to its new leader."""

    def __init__(
        self, session: ClientSession, partition: TopicPartition, target: tuple[bytes, str], timeout_ms: int
    ) -> None:
        """`target` is the topic's id and the name of the backup. `timeout_ms` is how long to wait without progress."""
        self._partition = partition
        self._topic_id, self._backup = target
        self._leader = LeaderCaller(session, partition, self._topic_id, timeout_ms)

    async def write(self, batches: Sequence[data_pb2.StoredBatch]) -> int:
        """Append those of the batches that the log does not have yet. Return the log end offset.

        Raises RequestTimeoutError and errors of the leader.
        """
        while True:
            request = data_pb2.RestoreBatchesRequest(
                topic_id=self._topic_id, partition=self._partition.partition, backup=self._backup, batches=batches
            )
            try:
                answer = await self._leader.call(_restore, request, pb.RestoreBatchesResponse, _is_invalid)
            except PenstockError as error:
                if (unwritten := _left(batches, error)) is None:
                    raise
                batches = unwritten
            else:
                return answer.log_end_offset


def _is_invalid(error: PenstockError) -> bool:
    """The `is_late` of a restore: a leader with old metadata refuses the request as invalid (see LATE_MS)."""
    return error.reason is Reason.INVALID_ARGUMENT


def _left(batches: Sequence[data_pb2.StoredBatch], error: PenstockError) -> list[data_pb2.StoredBatch] | None:
    """Return the batches left to write if an earlier attempt had an effect, or None if the error has another cause."""
    if error.reason is not Reason.EXPECTED_OFFSET_MISMATCH:
        return None
    end = int(error.metadata["log_end_offset"])
    unwritten = [batch for batch in batches if batch.last_offset >= end]
    return None if len(unwritten) == len(batches) else unwritten


def _restore(connection: BrokerConnection) -> object:
    """Call RestoreBatches with messages that keep batches as bytes."""
    return connection.channel.unary_unary(
        RESTORE_METHOD, data_pb2.RestoreBatchesRequest.SerializeToString, pb.RestoreBatchesResponse.FromString
    )


# ---- Metadata and offsets.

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

    async def export_schemas(self, request: schema_pb.ExportSchemasRequest) -> schema_pb.ExportSchemasResponse:
        """Return a page of the subjects that have changed, with all that was registered before the call."""
        return await self._caller.read(lambda c: c.schemas.ExportSchemas, request, schema_pb.ExportSchemasResponse)

    async def import_schemas(self, request: schema_pb.ImportSchemasRequest) -> schema_pb.ImportSchemasResponse:
        """Add versions of another registry with their ids."""
        return await self._caller.change(
            lambda c: c.schemas.ImportSchemas, request, schema_pb.ImportSchemasResponse, repeatable=True
        )

    async def release_schemas(self) -> bool:
        """Let the schema registry assign ids again. Return whether a mirror had locked it."""
        answer = await self._caller.change(
            lambda c: c.schemas.ReleaseSchemas,
            schema_pb.ReleaseSchemasRequest(),
            schema_pb.ReleaseSchemasResponse,
            repeatable=True,
        )
        return answer.was_locked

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

    async def alter_queue_copy(self, name: str, *, validate_only: bool = False, **settings: Any) -> None:
        """Like `alter_queue`, but no quota refuses it."""
        request = queue_pb.AlterQueueRequest(
            queue=name, settings=queues.settings_message(**settings), validate_only=validate_only, is_copy=True
        )
        await queues.submit_settings(self._caller, request)

    async def copy_pause(self, name: str, *, is_paused: bool) -> None:
        """Pause or resume a queue with the source of its mirror. A pause that was made in this cluster stays."""
        if is_paused:
            await queues.pause_queue(self._caller, queue_pb.PauseQueueRequest(queue=name, is_copy=True))
        else:
            await queues.resume_queue(self._caller, queue_pb.ResumeQueueRequest(queue=name, is_copy=True))

    async def prefix_quotas(self) -> quota_pb.ListPrefixQuotasResponse:
        """Return the quotas of prefixes with their origins."""
        return await quotas.read_prefix_quotas(self._caller)

    async def restore_queue_state(self, queue: str, page: queue_pb.QueueStatePage) -> None:
        """Give a queue the next page of its state. Raises QueueInUseError."""
        await self._caller.change(
            lambda c: c.queues.RestoreQueueState,
            queue_pb.RestoreQueueStateRequest(queue=queue, state=page),
            queue_pb.RestoreQueueStateResponse,
            repeatable=True,
        )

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
            lambda c: services.BackupServiceStub(c.channel).DescribeTier, request, pb.DescribeTierResponse, _is_invalid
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

    def leaders(self) -> BackupLeaders:
        """Return what one backup needs to find its restore point."""
        return BackupLeaders(self._caller)

    def reader(self, partition: TopicPartition, topic_id: bytes) -> BackupLogReader:
        """Return a reader of a partition's log."""
        return BackupLogReader(self._caller.open_session(), partition, topic_id, self._caller.timeout_ms)

    def writer(self, partition: TopicPartition, topic_id: bytes, backup: str) -> RestoreLogWriter:
        """Return a writer for the log of a partition that is being restored."""
        return RestoreLogWriter(self._caller.open_session(), partition, (topic_id, backup), self._caller.timeout_ms)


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
