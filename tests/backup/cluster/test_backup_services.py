"""What runs of backups report to real nodes: in health, in the metrics, and until `penstock backup unregister`."""

import asyncio
import json
import shlex
from urllib.request import urlopen

import pytest
import typer
from prometheus_client.parser import text_string_to_metric_families

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.calls.reports import RunReporter
from penstock.backup.errors import BackupError
from penstock.cli.tools.backup_reports import register_unregister
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.health_advice import advice_for
from tests.cluster.conftest import CALM
from tests.nodes import formatted, running
from tests.waiting import until

pytestmark = pytest.mark.long

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    ports, home = free_ports(9), tmp_path_factory.mktemp("reports")
    plan = make_plan(ports[:6], limits=CALM, tier_location=str(home / "tiers")).with_metrics(ports[6:])
    with running(formatted(home / "nodes", plan)) as cluster:
        yield cluster


@pytest.fixture
async def admin(cluster):
    async with BackupAdmin(cluster.bootstrap, timeout_ms=60_000) as admin:
        yield admin


@pytest.fixture(autouse=True)
def _patient_reports(monkeypatch):
    """On a busy machine, a report would be dropped."""
    monkeypatch.setattr("penstock.backup.calls.reports.TIMEOUT_S", 60)


def samples(cluster, location):
    """Return what all nodes export about a location."""
    found = []
    for node in cluster.plan.nodes:
        with urlopen(f"http://127.0.0.1:{node.metrics_port}/metrics") as answer:
            families = text_string_to_metric_families(answer.read().decode())
            found += [one for family in families for one in family.samples if one.labels.get("location") == location]
    return sorted((one.name.removeprefix("penstock_backup_"), one.value) for one in found)


async def warnings_become(admin, location, *reasons):
    """Wait until these are the warnings about a location and about tiers, and return them."""

    async def look():
        health = await admin.health()
        assert not [one for one in health.problems if one.reason.startswith("BACKUP_")]
        of_tiers = [one for one in health.warnings if one.reason.startswith("TIER_") and "tiers" in location]
        return of_tiers + [one for one in health.warnings if one.metadata.get("location") == location]

    return await until(look, lambda found: tuple(one.reason for one in found) == reasons)


async def unregister(cluster, *arguments):
    app = typer.Typer()
    register_unregister(app)
    command, options = typer.main.get_command(app), ["-b", cluster.bootstrap, "--timeout", "60", "--format", "json"]
    return await asyncio.to_thread(command.main, [*arguments, *options], standalone_mode=False, obj={})


async def test_a_failing_service_is_a_warning_that_no_single_run_ends(cluster, admin):
    location = "/backups/failing"
    service = RunReporter(admin, location, HOUR_MS)
    async with service.running(int):
        await service.ended("", "no room", has_tiers=False)
        await service.pruned("denied", is_done=False, has_tiers=False)
    expected = [("failed", 1), ("interval_seconds", 3_600), ("prune_failed", 1), ("time_seconds", 0)]
    await until(lambda: asyncio.to_thread(samples, cluster, location), expected.__eq__)

    await RunReporter(admin, location).ended("by hand", "", has_tiers=False)
    await admin.list_backup_reports()
    failed, _ = await warnings_become(admin, location, "BACKUP_FAILED", "BACKUP_NOT_PRUNED")
    assert failed.message.endswith(": no room")

    await service.ended("name", "", has_tiers=False)
    await service.pruned("", is_done=True, has_tiers=False)
    await warnings_become(admin, location)


async def test_single_runs_have_metrics_and_no_warning(cluster, admin):
    location, began_ms = "/backups/cron", admin.now_ms()
    await RunReporter(admin, location).ended("name", "", has_tiers=False)
    await RunReporter(admin, location).ended("", "no room", has_tiers=False)
    found = await until(lambda: asyncio.to_thread(samples, cluster, location), lambda found: ("failed", 1) in found)
    assert dict(found)["interval_seconds"] == 0
    assert began_ms / 1000 <= dict(found)["time_seconds"] <= admin.now_ms() / 1000
    await warnings_become(admin, location)


async def test_a_service_that_hangs_is_a_warning_until_the_advice_is_followed(cluster, admin, capsys):
    location = "/backups/it's retired"
    async with RunReporter(admin, location, 1_000).running(int):
        (warning,) = await warnings_become(admin, location, "BACKUP_SERVICE_SILENT")
    *command, place = shlex.split(advice_for(warning).remedy.split("`")[-2])
    assert command == ["penstock", "backup", "unregister"]
    assert await unregister(cluster, place) == 0
    assert json.loads(capsys.readouterr().out) == {"unregistered": location}
    await warnings_become(admin, location)
    await until(lambda: asyncio.to_thread(samples, cluster, location), [].__eq__)
    with pytest.raises(BackupError, match="the cluster has no report of"):
        await unregister(cluster, place)


async def test_a_failure_at_the_location_of_the_tiers_is_said_once(cluster, admin):
    await admin.create_topic("tiered", 1, 3, {"remote_storage": True})
    location = cluster.plan.tier_location
    service = RunReporter(admin, location, HOUR_MS)
    await service.ended("", "no room", has_tiers=True)
    await service.pruned("denied", is_done=False, has_tiers=True)
    (report,) = [one for one in await admin.list_backup_reports() if one.location == location]
    assert (report.service.failure, report.service.prune_failure) == ("no room", "denied")
    await warnings_become(admin, location, "TIER_NOT_SAVED", "TIER_NOT_PRUNED")
