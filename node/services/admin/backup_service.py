"""BackupService: the gRPC calls that backup and restore need besides the ordinary API.

They read and restore users, ACLs, quotas and schemas, append records at their original offsets, and manage tiers. A
tier is a partition's records in remote storage, which backups write. Its pointer in the metadata names its index.
Runs of backups also report here how they are going.

Restored batches are appended, replicated and synced as those of producers are.
"""

import asyncio
import re
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from pathlib import PureWindowsPath

import grpc
from google.protobuf.message import Message

from penstock.internal.v1 import data_pb2 as twin
from penstock.internal.v1.controller_pb2 import ChangeBackupReportsRequest
from penstock.internal.v1.metadata_pb2 import AlterBackupReports
from penstock.node.cluster.controller.calls import ControllerClient
from penstock.node.cluster.forwarding import after_write
from penstock.node.cluster.metadata_restore import MetadataRestorer
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.service_logins import ServiceLoginTable
from penstock.node.partitions import AppendResult, Partition
from penstock.node.partitions.tier.manager import TierManager
from penstock.node.process.clock import monotonic_ms
from penstock.node.requests.copied_batches import runs_of
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.validation import validate_restored
from penstock.node.services.health.restore_activity import RestoreActivityTracker
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.status import Context
from penstock.protocol.backup_reports import (
    MAX_BACKUP_NAME_BYTES,
    MAX_EVERY_MS,
    MAX_FAILURE_CHARACTERS,
    MAX_LOCATION_BYTES,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_MESSAGE_BYTES
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.command import encode
from penstock.raft.metadata.recreation import commands_of
from penstock.storage import LogBatch
from penstock.v1 import backup_service_pb2 as pb

SERVICE = "penstock.v1.BackupService"
DEFAULT_TIMEOUT_S = 30.0
MAX_REPORT_CHARACTERS = 2_000
"""The limit for each text in the report of a backup."""
MAX_NAME_BYTES = 300
"""The limit for each name and each cursor in the state of the tiers' location."""
MAX_DAMAGED_NAMES = 64
MAX_CATALOG_SEQUENCE = 10**9 - 1
MAX_TIME_MS = 253_402_300_799_999
"""The end of the year 9999. Health shows the times of a report as dates."""


class BackupService:
    """The gRPC handlers for backups and restores."""

    def __init__(  # noqa: PLR0913  the parts that its calls use
        self,
        locator: PartitionLocator,
        reader: MetadataReader,
        restorer: MetadataRestorer,
        activity: RestoreActivityTracker,
        tiers: TierManager,
        controller: ControllerClient,
        *,
        logins: ServiceLoginTable | None = None,
    ) -> None:
        self._logins = logins
        self._controller = controller
        self._tiers = tiers
        self._locator = locator
        self._reader = reader
        self._restorer = restorer
        self._activity = activity

    async def read_metadata(self, request: pb.ReadMetadataRequest, context: Context) -> pb.ReadMetadataResponse:
        """Return the commands that recreate the metadata."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        if request.is_latest:
            image = await self._reader.latest(context)
        answer = pb.ReadMetadataResponse(
            entries=map(encode, commands_of(image)),
            deleted_topic_ids=[one.topic_id for one in image.requests.values() if one.topic_id not in image.topics],
            has_removed_rights=image.has_removed_rights,
            supports_prefix_quotas=True,
        )
        if answer.ByteSize() >= MAX_MESSAGE_BYTES:
            text = f"users, ACLs, limits and schemas have {answer.ByteSize()} bytes, the limit is {MAX_MESSAGE_BYTES}"
            raise PenstockError(Reason.UNSUPPORTED, text)
        return answer

    async def restore_metadata(
        self, request: pb.RestoreMetadataRequest, context: Context
    ) -> pb.RestoreMetadataResponse:
        """Restore the backup's metadata entries that the cluster does not have yet."""
        await self._reader.at_least(0, context)
        timeout_s = _timeout(context)
        with after_write(may_have_written=not request.validate_only):
            kept = await self._restorer.restore(request.entries, timeout_s, validate_only=request.validate_only)
        return pb.RestoreMetadataResponse(kept=kept)

    async def restore_batches(self, request: twin.RestoreBatchesRequest, context: Context) -> pb.RestoreBatchesResponse:
        """Append batches, and answer when all in-sync replicas have them."""
        topic = self._locator.topic_of(request.topic_id)
        if not request.backup or topic.config.restoring != request.backup:
            text = f"topic {topic.name!r} is not being restored from backup {request.backup!r}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        self._activity.note(self._reader.view.image, topic.topic_id, request.backup, monotonic_ms())
        batches = [validate_restored(stored) for stored in request.batches]
        if any(previous.last_offset + 1 != batch.base_offset for previous, batch in pairwise(batches)):
            raise PenstockError(Reason.INVALID_ARGUMENT, "a batch does not begin where the one before it ends")
        try:
            partition = self._locator.leader_of(request.topic_id, request.partition)
            await _append(partition, batches, _timeout(context))
        except PenstockError as error:
            raise self._locator.explain(error, request.topic_id, request.partition) from error
        return pb.RestoreBatchesResponse(log_end_offset=partition.log_end_offset)

    async def list_tiers(self, request: pb.ListTiersRequest, context: Context) -> pb.ListTiersResponse:
        """Return the tier pointers of all partitions, from one version of the metadata."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        if request.is_latest:
            image = await self._reader.latest(context)
        return pb.ListTiersResponse(
            cluster_uuid=image.cluster_uuid,
            location=self._tiers.location,
            tiers=[tier for tiers in image.tiers.values() for tier in tiers.values()],
            topic_ids=image.topics,
            is_restoring=any(topic.config.restoring for topic in image.topics.values()),
            state=image.tier_location,
            is_attaching=any(topic.config.is_attaching for topic in image.topics.values()),
        )

    async def describe_tier(self, request: pb.DescribeTierRequest, context: Context) -> pb.DescribeTierResponse:
        """Return what a backup needs to continue a partition's tier. This node must lead the partition."""
        del context
        return self._tiers.describe(self._locator.leader_of(request.topic_id, request.partition))

    async def attach_tier(self, request: pb.AttachTierRequest, context: Context) -> pb.AttachTierResponse:
        """Point a partition's tier to a new index, and answer once that is committed. This node must be the leader."""
        try:
            partition = self._locator.leader_of(request.topic_id, request.partition)
            await self._tiers.attach(partition, request, _timeout(context))
        except PenstockError as error:
            raise self._locator.explain(error, request.topic_id, request.partition) from error
        return pb.AttachTierResponse()

    async def update_tier_location(
        self, request: pb.UpdateTierLocationRequest, context: Context
    ) -> pb.UpdateTierLocationResponse:
        """Commit a catalog or replace the report, and answer once this node's metadata shows it."""
        request.DiscardUnknownFields()  # no limit would apply to them
        _check_sizes(request)
        _check_times(request.state)
        await self._reader.at_least(0, context)
        version = await self._controller.update_tier_location(request, _timeout(context))
        await self._reader.shows(version, context)
        return pb.UpdateTierLocationResponse()

    async def report_backup(self, request: pb.ReportBackupRequest, context: Context) -> pb.ReportBackupResponse:
        """Store what a run reports."""
        request.DiscardUnknownFields()  # no limit would apply to them
        _check_report(request)
        await self._reader.at_least(0, context)
        await self._change_reports(AlterBackupReports(report=request), context)
        if request.every_ms and self._logins is not None:
            self._logins.note([request.location], PERMISSIONS.get().identity)
        return pb.ReportBackupResponse()

    async def list_backup_reports(
        self, request: pb.ListBackupReportsRequest, context: Context
    ) -> pb.ListBackupReportsResponse:
        """Return the reports of all locations."""
        del request
        await self._reader.at_least(0, context)
        return pb.ListBackupReportsResponse(reports=(await self._reader.latest(context)).backup_reports.values())

    async def unregister_backup_location(
        self, request: pb.UnregisterBackupLocationRequest, context: Context
    ) -> pb.UnregisterBackupLocationResponse:
        """Remove the report of a location."""
        _check_location(request.location)
        await self._reader.at_least(0, context)
        await self._change_reports(AlterBackupReports(unregister=request.location), context)
        return pb.UnregisterBackupLocationResponse()

    async def _change_reports(self, change: AlterBackupReports, context: Context) -> None:
        request = ChangeBackupReportsRequest(change=change)
        answer = await self._controller.change_backup_reports(request, _timeout(context))
        await self._reader.shows(answer.metadata_version, context)

    def handler(self) -> grpc.GenericRpcHandler:
        """Return the service for a server. RestoreBatches uses `twin`: the public messages, with batches as bytes."""
        respond: Callable[[Message], bytes] = lambda message: message.SerializeToString()  # noqa: E731
        unary = grpc.unary_unary_rpc_method_handler
        return grpc.method_handlers_generic_handler(
            SERVICE,
            {
                "ReadMetadata": unary(self.read_metadata, pb.ReadMetadataRequest.FromString, respond),
                "RestoreMetadata": unary(self.restore_metadata, pb.RestoreMetadataRequest.FromString, respond),
                "RestoreBatches": unary(self.restore_batches, twin.RestoreBatchesRequest.FromString, respond),
                "ListTiers": unary(self.list_tiers, pb.ListTiersRequest.FromString, respond),
                "DescribeTier": unary(self.describe_tier, pb.DescribeTierRequest.FromString, respond),
                "AttachTier": unary(self.attach_tier, pb.AttachTierRequest.FromString, respond),
                "UpdateTierLocation": unary(
                    self.update_tier_location, pb.UpdateTierLocationRequest.FromString, respond
                ),
                "ReportBackup": unary(self.report_backup, pb.ReportBackupRequest.FromString, respond),
                "ListBackupReports": unary(self.list_backup_reports, pb.ListBackupReportsRequest.FromString, respond),
                "UnregisterBackupLocation": unary(
                    self.unregister_backup_location, pb.UnregisterBackupLocationRequest.FromString, respond
                ),
            },
        )


def _check_sizes(request: pb.UpdateTierLocationRequest) -> None:
    """Raise INVALID_ARGUMENT if a part is above its limit. Every node keeps the state in memory and in snapshots."""
    state, report = request.state, request.state.report
    sizes = (
        ("former_sequence", request.former_sequence, MAX_CATALOG_SEQUENCE),
        ("sequence", state.sequence, MAX_CATALOG_SEQUENCE),
        ("the size of catalog", len(state.catalog.encode()), MAX_NAME_BYTES),
        ("the length of failure", len(report.failure), MAX_REPORT_CHARACTERS),
        ("the length of prune_failure", len(report.prune_failure), MAX_REPORT_CHARACTERS),
        ("the size of verify_cursor", len(report.verify_cursor), MAX_NAME_BYTES),
        ("the size of list_cursor", len(report.list_cursor.encode()), MAX_NAME_BYTES),
        ("the number of names in damaged", len(report.damaged), MAX_DAMAGED_NAMES),
        *(
            ("the size of a name in damaged", len(one.encode()), MAX_NAME_BYTES)
            for one in report.damaged[:MAX_DAMAGED_NAMES]
        ),
    )
    _check_limits(sizes)


def _check_location(location: str) -> None:
    """Raise INVALID_ARGUMENT unless it is a location. One with a user is not, since health would show its keys."""
    _check_limits([("the size of location", len(location.encode()), MAX_LOCATION_BYTES)])
    if not (re.match(r"/|s3://[^/:@]+(/|\Z)", location) or PureWindowsPath(location).is_absolute()):
        raise PenstockError(Reason.INVALID_ARGUMENT, "location is neither an absolute path nor s3://BUCKET/PREFIX")


def _check_report(request: pb.ReportBackupRequest) -> None:
    """Raise INVALID_ARGUMENT if a part is missing, or above its limit."""
    _check_location(request.location)
    if request.WhichOneof("event") is None:
        raise PenstockError(Reason.INVALID_ARGUMENT, "the report has no event")
    if request.every_ms < 0:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"every_ms is {request.every_ms}, and must not be negative")
    sizes = (
        ("every_ms", request.every_ms, MAX_EVERY_MS),
        ("the size of backup", len(request.ended.backup.encode()), MAX_BACKUP_NAME_BYTES),
        ("the length of failure", len(request.ended.failure or request.pruned.failure), MAX_FAILURE_CHARACTERS),
    )
    _check_limits(sizes)


def _check_limits(sizes: Iterable[tuple[str, int, int]]) -> None:
    for what, size, limit in sizes:
        if size > limit:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"{what} is {size}, the limit is {limit}")


def _check_times(state: pb.TierLocationState) -> None:
    report = state.report
    for time_ms in (
        state.created_ms,
        state.name_ms,
        report.reported_ms,
        report.pruned_ms,
        report.verified_ms,
        report.verify_began_ms,
    ):
        if not 0 <= time_ms <= MAX_TIME_MS:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"the time {time_ms} ms is not in the years 1970 to 9999")


async def _append(partition: Partition, batches: Sequence[LogBatch], timeout_s: float) -> None:
    """Append the batches in runs. These are answered in order, so the last one says how it went."""
    if not batches and partition.high_watermark < partition.log_end_offset:  # a restore relies on the end that it gets
        text = f"partition {partition.name}: the batches of an earlier call are not committed yet; try again"
        raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
    answers: list[asyncio.Future[AppendResult | PenstockError]] = []
    deadline_ms = monotonic_ms() + int(timeout_s * 1000)
    for run in runs_of(batches):
        answers.append(asyncio.get_running_loop().create_future())
        partition.restore_batches(run, deadline_ms, answers[-1].set_result)
    outcome = await asyncio.shield(answers[-1]) if answers else None  # the partition answers a cancelled call too
    if isinstance(outcome, PenstockError):
        raise outcome


def _timeout(context: Context) -> float:
    """Return the call's timeout, less some time for sending the answer."""
    return min(DEFAULT_TIMEOUT_S, 0.8 * (context.time_remaining() or DEFAULT_TIMEOUT_S))
