"""ReportBackup, ListBackupReports and UnregisterBackupLocation, with real controllers and Raft."""

from pathlib import Path

import pytest

from penstock.client.local.ports import free_ports
from penstock.node.cluster.controller import core
from penstock.protocol.backup_reports import MAX_EVERY_MS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.command import BACKUP_REPORT_LEVEL
from penstock.raft.metadata.view import MetadataCache
from penstock.v1.backup_service_pb2 import ReportBackupRequest, UnregisterBackupLocationRequest
from tests.node.cluster.metadata_cluster import MetadataCluster
from tests.node.cluster.test_tier_location import CONTEXT, refusal, service
from tests.waiting import until

LARGEST = {"location": "/x" + "é" * 511, "ended": {"backup": "é" * 150, "failure": "😀" * 1000}}


async def report(node, **fields):
    await service(node.view, node.client).report_backup(ReportBackupRequest(**LARGEST, **fields), CONTEXT)


async def unregister(node):
    request = UnregisterBackupLocationRequest(location=LARGEST["location"])
    await service(node.view, node.client).unregister_backup_location(request, CONTEXT)


@pytest.mark.long
async def test_only_a_service_raises_the_level_and_only_once_the_last_node_is_upgraded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(core, "SUPPORTED_LEVEL", BACKUP_REPORT_LEVEL - 1)
    cluster = MetadataCluster(tmp_path, list(free_ports(3)))
    last = cluster.nodes[3]
    last.supported_level = BACKUP_REPORT_LEVEL - 1
    async with cluster:
        await until(lambda: len(last.view.image.nodes) == 3)
        assert await refusal(report(last, every_ms=1_000)) is Reason.UNSUPPORTED
        last.supported_level = BACKUP_REPORT_LEVEL
        last.session.register_again()
        await until(lambda: all(one.view.image.nodes[3].supported_level == BACKUP_REPORT_LEVEL for one in cluster.up))
        assert await refusal(report(last)) is Reason.UNSUPPORTED
        await unregister(last)
        assert last.view.image.feature_level == BACKUP_REPORT_LEVEL - 1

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
async def test_a_valid_report_of_a_single_run_is_refused_only_for_the_level(location: str) -> None:
    request = ReportBackupRequest(location=location, ended={})
    assert await refusal(service(MetadataCache()).report_backup(request, CONTEXT)) is Reason.UNSUPPORTED
