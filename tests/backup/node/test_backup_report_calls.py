"""ReportBackup, ListBackupReports and UnregisterBackupLocation, with real controllers and Raft."""

from pathlib import Path
from unittest import mock

import pytest

from penstock.client.local.ports import free_ports
from penstock.protocol.backup_reports import MAX_EVERY_MS
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.view import MetadataCache
from penstock.v1.backup_service_pb2 import ReportBackupRequest, UnregisterBackupLocationRequest
from tests.backup.node.test_tier_location import CONTEXT, refusal, service
from tests.node.cluster.metadata_cluster import MetadataCluster
from tests.waiting import until

LARGEST = {"location": "/x" + "é" * 511, "ended": {"backup": "é" * 150, "failure": "😀" * 1000}}


async def report(node, **fields):
    await service(node.view, node.client).report_backup(ReportBackupRequest(**LARGEST, **fields), CONTEXT)


async def unregister(node):
    request = UnregisterBackupLocationRequest(location=LARGEST["location"])
    await service(node.view, node.client).unregister_backup_location(request, CONTEXT)


@pytest.mark.long
async def test_any_node_stores_the_largest_report_and_removes_it(tmp_path: Path) -> None:
    async with MetadataCluster(tmp_path, list(free_ports(3))) as cluster:
        last = cluster.nodes[3]
        await report(last, every_ms=MAX_EVERY_MS)
        await until(lambda: all(one.view.image.backup_reports for one in cluster.up))
        for node in cluster.up:
            await report(node)
        (stored,) = last.view.image.backup_reports.values()
        assert (stored.service.every_ms, stored.failure) == (MAX_EVERY_MS, LARGEST["ended"]["failure"])
        assert stored.service.reported_ms > 0
        await unregister(last)
        await until(lambda: not last.view.image.backup_reports)


@pytest.mark.parametrize(
    "fields",
    [
        *({"location": one} for one in ("", "relative", "s3://", "s3://key:secret@bucket/b", "/" + "é" * 512)),
        {"every_ms": -1},
        {"every_ms": MAX_EVERY_MS + 1},
        {"ended": None},
        {"ended": {"backup": "é" * 151}},
        {"ended": {"failure": "x" * 1001}},
        {"ended": None, "pruned": {"failure": "x" * 1001}},
    ],
)
async def test_an_invalid_report_is_refused_before_the_controller_is_asked(fields) -> None:
    request = ReportBackupRequest(**{"location": "/b", "ended": {}, **fields})
    assert await refusal(service(MetadataCache()).report_backup(request, CONTEXT)) is Reason.INVALID_ARGUMENT


@pytest.mark.parametrize("location", ["/", "s3://bucket", "s3://bucket/a:b", "C:\\backups"])
async def test_a_valid_report_of_a_single_run_reaches_the_controller(location: str) -> None:
    request = ReportBackupRequest(location=location, ended={})
    controller = mock.Mock(change_backup_reports=mock.AsyncMock(side_effect=PenstockError(Reason.NO_CONTROLLER, "")))
    assert await refusal(service(MetadataCache(), controller).report_backup(request, CONTEXT)) is Reason.NO_CONTROLLER
