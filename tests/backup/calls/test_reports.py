"""When a run reports, and what, in virtual time."""

import asyncio
from contextlib import closing
from pathlib import Path

import pytest

from penstock.backup.calls.reports import RunReporter
from penstock.backup.errors import BackupError
from penstock.client.network.failures import UnknownCallError
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.backup_service_pb2 import ListTiersResponse, TierServiceReport
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.scheduler import Scheduler

EVERY_MS = 60_000
NOW_MS = 1_800_000_000_000


def in_virtual_time(test):
    """Make a plain test of an asynchronous one, which may take an hour."""

    def run():
        scheduler, tasks = Scheduler(0), []
        with closing(SimLoop(scheduler, "backup", lambda: 0.0)) as loop:
            loop.run(lambda: tasks.append(loop.create_task(test())))
            scheduler.run_until(scheduler.now + 3_600)
            assert not loop.errors
            tasks[0].result()

    return run


class Cluster:
    """A BackupAdmin whose tier.location is /tier. Its calls raise `error`, or never answer while it `hangs`."""

    def __init__(self, error=None, *, hangs=False):
        self.error, self.hangs = error, hangs
        self.tiers = ListTiersResponse(location="/tier", state={"sequence": 3, "report": {"pruned_ms": 5}})
        self.requests, self.events = [], []
        self._began_s = asyncio.get_running_loop().time()

    @property
    def elapsed_s(self):
        return round(asyncio.get_running_loop().time() - self._began_s)

    def now_ms(self):
        return NOW_MS

    async def _answer(self):
        if self.hangs:
            await asyncio.Event().wait()
        if self.error:
            raise self.error

    async def report_backup(self, request):
        await self._answer()
        self.requests.append(request)
        self.events.append((self.elapsed_s, request.WhichOneof("event")))

    async def list_tiers(self):
        await self._answer()
        return self.tiers

    async def update_tier_location(self, former_sequence, state):
        assert former_sequence == state.sequence == 3
        self.tiers.state.CopyFrom(state)


async def whole_run(reporter, *, has_tiers):
    async with reporter.running(int):
        await reporter.ended("name", "", has_tiers=has_tiers)
        await reporter.pruned("", is_done=True, has_tiers=has_tiers)


@in_virtual_time
async def test_a_long_run_reports_at_each_interval_while_it_makes_progress():
    cluster = Cluster()
    async with RunReporter(cluster, "/b", EVERY_MS).running(
        lambda: min(cluster.elapsed_s, 100) + (cluster.elapsed_s >= 500)
    ):
        await asyncio.sleep(600)
    await asyncio.sleep(600)
    assert cluster.events == [(0, "started"), (60, "progressed"), (120, "progressed"), (500, "progressed")]
    assert {(one.location, one.every_ms) for one in cluster.requests} == {("/b", EVERY_MS)}


@in_virtual_time
async def test_progress_that_was_not_delivered_is_reported_again_until_the_run_fails():
    cluster = Cluster(hangs=True)
    with pytest.raises(TimeoutError, match="of the run"):  # noqa: PT012  the error passes through the block
        async with RunReporter(cluster, "/b", EVERY_MS).running(lambda: cluster.elapsed_s):
            await asyncio.sleep(62)
            cluster.hangs = False
            await asyncio.sleep(10)
            raise TimeoutError("of the run")
    await asyncio.sleep(600)
    assert cluster.events == [(69, "progressed")]


@in_virtual_time
async def test_a_single_run_reports_only_its_ends():
    cluster = Cluster()
    await whole_run(RunReporter(cluster, "/b"), has_tiers=False)
    assert cluster.events == [(0, "ended"), (0, "pruned")]


@in_virtual_time
async def test_a_cluster_that_does_not_answer_delays_a_run_by_seconds():
    cluster = Cluster(hangs=True)
    await whole_run(RunReporter(cluster, "/b", EVERY_MS), has_tiers=False)
    assert cluster.elapsed_s == 6


@in_virtual_time
async def test_no_error_of_a_report_reaches_the_run():
    for error in (UnknownCallError(Reason.UNSUPPORTED, ""), PenstockError(Reason.NO_CONTROLLER, ""), BackupError("")):
        cluster = Cluster(error)
        await whole_run(RunReporter(cluster, "/tier", EVERY_MS), has_tiers=True)
        assert cluster.elapsed_s == 0


@in_virtual_time
async def test_locations_and_texts_are_made_fit_for_the_cluster():
    cluster = Cluster()
    for address in ("s3://bucket/b/", "b\udcff/"):
        await RunReporter(cluster, address).ended("", "\udcff" + "x" * 2_000, has_tiers=False)
    assert [one.location for one in cluster.requests] == ["s3://bucket/b", str(Path.cwd() / "b") + r"\udcff"]
    assert cluster.requests[0].ended.failure == r"\udcff" + "x" * 994


@in_virtual_time
async def test_the_report_of_the_tiers_changes_only_for_their_location_while_it_is_in_use():
    cluster = Cluster()
    await whole_run(RunReporter(cluster, "/other"), has_tiers=True)
    await whole_run(RunReporter(cluster, "/tier"), has_tiers=False)
    assert cluster.tiers.state.report == TierServiceReport(pruned_ms=5)

    reporter = RunReporter(cluster, "/tier/")
    await reporter.ended("", "f", has_tiers=True)
    await reporter.pruned("p", is_done=True, has_tiers=True)
    expected = TierServiceReport(reported_ms=NOW_MS, failure="f", prune_failure="p", pruned_ms=5)
    assert cluster.tiers.state.report == expected
    await reporter.pruned("", is_done=False, has_tiers=True)
    assert cluster.tiers.state.report == TierServiceReport(reported_ms=NOW_MS, failure="f", pruned_ms=5)
    await whole_run(reporter, has_tiers=True)
    assert cluster.tiers.state.report == TierServiceReport(reported_ms=NOW_MS, pruned_ms=NOW_MS)
