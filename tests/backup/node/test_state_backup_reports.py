"""The metadata has one report for each location of backups."""

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.apply_backup_reports import MAX_LOCATIONS
from penstock.raft.metadata.command import BACKUP_REPORT_LEVEL
from penstock.raft.metadata.records import decode_image, encode_image
from penstock.v1.backup_service_pb2 import BackupReport
from tests.raft.metadata.golden import report_backup
from tests.raft.metadata.metadata_world import World

EVERY_MS = 300_000


@pytest.fixture
def world() -> World:
    return World.with_nodes(1)


def test_a_failed_run_keeps_the_last_complete_backup(world: World) -> None:
    report_backup(world, "/b", 10, ended={"backup": "whole"})
    report_backup(world, "/b", 20, ended={"backup": "partial", "failure": "no leader"})
    expected = BackupReport(location="/b", reported_ms=20, completed_ms=10, backup="whole", failure="no leader")
    assert world.image.backup_reports == {"/b": expected}


@pytest.mark.parametrize("event", [{"ended": {"backup": "b"}}, {"ended": {"failure": "typo"}}, {"pruned": {}}])
def test_a_single_run_changes_nothing_of_the_service(world: World, event: dict[str, object]) -> None:
    report_backup(world, "/b", 10, EVERY_MS, pruned={"failure": "denied"})
    report_backup(world, "/b", 10, EVERY_MS, ended={"failure": "full"})
    before = world.image.backup_reports["/b"]
    report_backup(world, "/b", 20, **event)
    after = world.image.backup_reports["/b"]
    assert (after.service, after.reported_ms, before.reported_ms) == (before.service, 20, 10)


def test_pruning_by_hand_creates_no_report(world: World) -> None:
    assert not report_backup(world, "/b", 10, pruned={}).refusal
    assert not world.image.backup_reports


def test_a_failure_of_pruning_lasts_until_the_service_has_left_pruning_out(world: World) -> None:
    report_backup(world, "/b", 10, EVERY_MS, pruned={"failure": "denied"})
    failures = []
    for ended in ({"backup": "one"}, {"backup": "one"}, {"failure": "full"}, {"backup": "two"}):
        report_backup(world, "/b", 20, EVERY_MS, ended=ended)
        failures.append(world.image.backup_reports["/b"].service.prune_failure)
    assert failures == ["denied", "denied", "denied", ""]


def test_runs_that_never_end_are_counted_once_each(world: World) -> None:
    counts = []
    for event in (*({"started": {"run_id": one}} for one in (1, 1, 2, 3)), {"progressed": {}}, {"ended": {}}):
        report_backup(world, "/b", 10, EVERY_MS, **event)
        counts.append(world.image.backup_reports["/b"].service.unended_runs)
    assert counts == [1, 1, 2, 3, 1, 0]


def test_the_oldest_location_without_a_service_gives_way_also_after_a_snapshot(world: World) -> None:
    for number in range(MAX_LOCATIONS - 2):
        report_backup(world, f"/service-{number}", 10, EVERY_MS, ended={})
    for location in ("/a", "/b", "/a"):
        report_backup(world, location, 20, ended={})
    restored = decode_image(encode_image(world.image))
    assert [*restored.backup_reports.items()] == [*world.image.backup_reports.items()]
    report_backup(world, "/c", 30, ended={})
    assert [*world.image.backup_reports][MAX_LOCATIONS - 2 :] == ["/a", "/c"]


def test_a_service_gives_way_only_when_it_is_unregistered(world: World) -> None:
    for number in range(MAX_LOCATIONS):
        report_backup(world, f"/{number}", 10, EVERY_MS, ended={})
    assert report_backup(world, "/new", 20, EVERY_MS, ended={}).refusal == pb.REFUSAL_LIMIT
    assert not report_backup(world, "/0", 20, EVERY_MS, ended={}).refusal
    for _ in range(2):
        assert not world.do(alter_backup_reports=pb.AlterBackupReports(unregister="/0")).refusal
    assert not report_backup(world, "/new", 20, EVERY_MS, ended={}).refusal


def test_reports_need_their_feature_level() -> None:
    world = World.with_nodes(1, level=BACKUP_REPORT_LEVEL - 1)
    assert report_backup(world, "/b", 10, EVERY_MS, ended={}).refusal == pb.REFUSAL_UNSUPPORTED
