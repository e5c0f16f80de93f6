"""The workloads of queues: where they run, their aims, and each of Penstock's clients on real nodes."""

import shutil
from dataclasses import replace

import pytest

from benchmarks import registry
from benchmarks.aims import judge
from benchmarks.client_call import measured
from benchmarks.consumers import stuck_job
from benchmarks.plan import QUICK_LEFT_OUT, can
from benchmarks.summary import Summary
from benchmarks.table import tables
from benchmarks.workloads import workloads
from tests.benchmarks.fakes import results, run
from tests.cluster.conftest import CALM

pytestmark = pytest.mark.nightly

KNOWN = {workload.name: workload for workload in workloads(short=True)}
COMPARED = ("penstock", "limit", "penstock-kafka", "kafka-synced", "jetstream-synced")
NAMES = ("queue-20", "queue-1", "tail-wait", "queue-wait")


def test_backlogs_are_compared_with_the_peers_and_waiting_with_a_consumer():
    systems = {name: [system for system in COMPARED if can(system, KNOWN[name])] for name in NAMES}
    every = ["penstock", "penstock-kafka", "kafka-synced", "jetstream-synced"]
    assert systems == {"queue-20": every, "queue-1": every, "tail-wait": ["penstock"], "queue-wait": ["penstock"]}
    assert not set(NAMES) & set(QUICK_LEFT_OUT)


def test_a_worker_and_a_consumer_wait_for_the_same_records():
    assert replace(KNOWN["queue-wait"], name="tail-wait", kind="tail", clients=1, per_take=0) == KNOWN["tail-wait"]


@pytest.mark.parametrize("short", [True, False])
def test_the_sizes_are_what_the_workers_in_go_accept(short):
    for queue in (workload for workload in workloads(short=short) if workload.kind == "queue"):
        jobs = queue.warm_records + queue.records
        assert (queue.partitions, jobs % queue.per_take, jobs % 20) == (1, 0, 0)
        assert queue.warm_records >= queue.clients * queue.per_take


def test_jobs_are_judged_against_each_peer():
    seconds = {"penstock": 1.0, "penstock-kafka": 2.0, "kafka-synced": 4.0, "jetstream-synced": 1.0}
    runs = [run(system, "queue-20", 1, rate=1000 / taken) for system, taken in seconds.items()]
    summary = Summary(results([KNOWN["queue-20"]], runs))
    assert [entry.text for entry in judge(summary) if entry.part.startswith("queue-20:")] == [
        "reached: 1.00",
        "reached: 4.00",
        "reached: 2.00",
        "not measured: no result of queue-20 on penstock-baseline",
    ]
    assert tables(summary)[1].note == "For queue-*: jobs settled a second."


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    system = registry.system("penstock-kafka")
    plan = system.plan()
    system.plan = lambda: replace(plan, limits=CALM)  # the workers of a benchmark repeat no call
    try:
        system.start(tmp_path_factory.mktemp("queues"))
        yield system
    finally:
        system.stop()


@pytest.mark.skipif(shutil.which("go") is None, reason="needs Go")
@pytest.mark.parametrize("system", ["penstock", "penstock-kafka"])
def test_workers_in_go_settle_a_backlog(nodes, system):
    queue = replace(KNOWN["queue-20"], name=f"by-{system}", clients=3, records=400, warm_records=100)
    registry.prepare_client(system, queue)
    nodes.name = system  # chooses the client
    nodes.create(queue)
    load = measured(nodes, queue).load
    assert 400 - queue.per_take < load.records <= 400


@pytest.mark.skipif(shutil.which("go") is None, reason="needs Go")
def test_workers_in_go_settle_the_jobs_of_four_priorities(nodes):
    queue = replace(KNOWN["queue-20-priorities"], clients=3, records=400, warm_records=80)
    registry.prepare_client("penstock", queue)
    nodes.name = "penstock"
    nodes.create(queue)
    assert 400 - queue.per_take < measured(nodes, queue).load.records <= 400


def test_each_job_of_a_waiting_worker_has_a_latency(nodes):
    waiting = replace(KNOWN["queue-wait"], seconds=0.4, warm_seconds=0.2)
    nodes.name = "penstock"
    nodes.create(waiting)
    load = measured(nodes, waiting).load
    assert sum(count for _, count in load.latency) == load.records == 20


async def test_the_jobs_behind_a_stuck_one_are_settled_and_written(start_cluster):
    stuck = await stuck_job.behind_a_stuck_job(start_cluster(**CALM), 3_000)
    assert stuck.sizes[0].log < stuck.sizes[-1].log
    assert str(stuck).startswith("3,000 jobs behind a stuck one")
