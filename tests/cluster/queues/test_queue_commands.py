"""`penstock queue` and the queues of `Admin`, on a real node."""

import asyncio
import random
import re
import shlex
import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import grpc
import pytest

from penstock.client import (
    InvalidRequestError,
    OutcomeUnknownError,
    PenstockError,
    QueueSettings,
    RetriedJobs,
    TopicPartition,
    UnknownPartitionError,
    blocking,
    not_before,
)
from penstock.client.admin import queues
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.health_advice import advice_for
from penstock.protocol.held_keys import holds_keys
from penstock.v1.queue_service_pb2 import TakeRequest
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from tests.cluster.conftest import CALM
from tests.cluster.queues.operating_queues import FEW_PARTITIONS, Jobs, lost_answer, tapped
from tests.cluster.queues.queueing import AGAIN, GIVE_UP, seconds
from tests.commands import Commands
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def bootstrap(tmp_path_factory):
    plan = make_plan(free_ports(2), limits=CALM | FEW_PARTITIONS)
    with running(formatted(tmp_path_factory.mktemp("node"), plan)) as cluster:
        yield cluster.bootstrap


@pytest.fixture(scope="module")
def admin(bootstrap):
    with blocking.Admin(bootstrap) as opened:
        yield opened


@pytest.fixture
def jobs(bootstrap):
    with grpc.insecure_channel(bootstrap) as channel:
        yield Jobs(bootstrap, channel)


@pytest.fixture
def shell(capsys, bootstrap):
    return Commands(capsys, bootstrap)


def test_a_queue_from_creation_to_deletion(shell, admin, jobs):
    create = ("queue", "create", jobs.queue, "--topic", jobs.topic, "--dead-letter-topic", jobs.dead, "--ordered")
    assert f"penstock topic create {jobs.topic}" in shell.refusal(*create)
    admin.create_topic(jobs.topic, 2)
    admin.create_topic(jobs.dead, 1)
    assert shell(*create, "--dry-run")["dry_run"]
    assert "penstock queue list" in shell.refusal("queue", "describe", jobs.queue)
    out = shell.run(*create, "--lease", "1m30s", "--start", "-2h").out
    assert f"lease 90s, max deliveries 5, dead letters to {jobs.dead}, ordered by key, start -2h" in out
    assert "penstock queue alter" in shell.refusal(*create)
    assert shell(*create, "--if-not-exists")["settings"]["lease_ms"] == 90_000
    assert shell("queue", "alter", jobs.queue, "--max-open", 7, "--dry-run")["settings"]["max_open"] == 7
    shell("queue", "alter", jobs.queue, "--max-deliveries", 2, "--no-dead-letter-topic", "--start", "latest")
    summary = admin.describe_queue(jobs.queue).summary
    assert (summary.settings, summary.topics) == (
        QueueSettings(90_000, 2, None, ordered=True, start="latest", start_duration_ms=None, max_open=100_000),
        (jobs.topic,),
    )
    assert shell("queue", "retry", jobs.queue)["retried"] == 0
    assert shell("cluster", "status")["queues"] == len(admin.list_queues())
    jobs.send(1)
    jobs.take(1)
    assert "stop them" in shell.refusal("queue", "delete", jobs.queue, "--yes")
    assert shell("queue", "delete", jobs.queue, "--force", "--dry-run")["deleted"] == []
    assert shell("queue", "delete", jobs.queue, "none", "--force", "--if-exists", "--yes")["deleted"] == [jobs.queue]
    assert jobs.queue not in [one.name for one in admin.list_queues()]


def test_counts_workers_and_leases(shell, admin, jobs, monkeypatch):
    taken = jobs.create(admin, 20).take(10, "first")
    jobs.settle(taken[:4])
    jobs.settle(taken[4:5], GIVE_UP)
    jobs.settle(taken[5:7], AGAIN, delay=seconds(3600))
    jobs.take(2, "evil\x1b[2J\nname")
    jobs.until(waiting=10, given_up=1, dying=0)
    assert re.search(rf"{jobs.queue} +{jobs.topic} +2 +10 +5 +2 +2 +4 +1 +\d", shell.run("queue", "list").out)
    out = shell.run("queue", "describe", jobs.queue).out
    assert "now: 10 waiting (2 put back, 2 delayed), 5 taken, the oldest is" in out
    assert re.search(r"^evil\\x1b\[2J\\nname +2 ", out, re.MULTILINE)
    (found,) = [one for one in shell("queue", "describe", "--all")["queues"] if one["queue"] == jobs.queue]
    assert [(one["start_offset"], one["end_offset"], one["leased"]) for one in found["partitions"]] == [(5, 20, 5)]
    head, row = shell.run("queue", "describe", jobs.queue, "--format", "tsv").out.splitlines()
    assert int(dict(zip(head.split("\t"), row.split("\t"), strict=True))["oldest"]) >= found["oldest_age_ms"]
    monkeypatch.setattr(queues, "PAGE_SIZE", 2)
    listed = shell("queue", "leases", jobs.queue, "--limit", 4)
    assert ([one["offset"] for one in listed["leases"]], listed["more"]) == ([7, 8, 9, 10], True)
    assert [one.offset for one in admin.list_leases(jobs.queue, worker="first")] == [7, 8, 9]
    assert "holds no job" in shell.run("queue", "leases", jobs.queue, "--worker", "third").out


def test_a_queue_that_stands_still_says_why(shell, admin, jobs):
    taken = jobs.create(admin, 5, max_open=3).take(3)
    admin.delete_topic(jobs.dead)
    jobs.settle(taken[:1], GIVE_UP)
    wait_until(lambda: admin.describe_queue(jobs.queue).summary.dead_letter_error)
    _, out, err = shell.run("queue", "list")
    assert "full, dead letters stuck" in out
    assert f"penstock queue describe {jobs.queue}" in err
    out = shell.run("queue", "describe", jobs.queue).out
    assert "full: 3 jobs open (2 taken, 1 given up), and the limit is 3" in out
    assert "1 dead letter cannot be written" in out
    assert f"penstock topic create {jobs.dead}" in out
    assert shell("queue", "describe", jobs.queue)["queues"][0]["dead_letter_error"]["reason"] == "UNKNOWN_TOPIC"


def test_retry(shell, admin, jobs):
    jobs.settle(jobs.create(admin, 6).take(6), GIVE_UP)
    jobs.until(given_up=6, dying=0)
    assert shell("queue", "retry", jobs.queue, "--dry-run")["retried"] == 6
    assert "1 job of queue" in shell.run("queue", "retry", jobs.queue, "--max-jobs", 1).out
    admin.alter_queue(jobs.queue, max_open=3)
    assert "run it again" in shell.run("queue", "retry", jobs.queue, code=1).out
    assert jobs.take_all(3) == [(0, 1), (1, 1), (2, 1)]
    admin.alter_queue(jobs.queue, max_open=10)
    assert admin.retry_jobs(jobs.queue) == RetriedJobs(3, 0, more=False)
    assert "no dead letters" in shell.run("queue", "retry", jobs.queue).out


def test_a_retry_goes_on_while_jobs_may_open_and_ends_although_jobs_fail_again(bootstrap, admin, jobs):
    jobs.settle(jobs.create(admin, 5).take(5), GIVE_UP)
    jobs.until(given_up=5, dying=0)
    admin.alter_queue(jobs.queue, max_open=2)
    calls = []

    def fail(count):
        jobs.settle(jobs.take(count), GIVE_UP)
        jobs.until(open=0)

    async def tap(_, request, call):
        answer = await call()
        if not request.validate_only:
            calls.append(answer.retried)
            await asyncio.to_thread(fail, answer.retried)
        return answer

    with tapped(blocking.Admin(bootstrap), tap) as own:
        assert own.retry_jobs(jobs.queue).retried == 5
    assert calls == [2, 2, 1]


def test_purge_drops_what_was_confirmed(shell, admin, jobs, monkeypatch):
    jobs.create(admin, 5)
    assert "confirm with --yes" in shell.refusal("queue", "purge", jobs.queue, code=2)
    assert "no jobs from a topic 'other'" in shell.refusal("queue", "purge", jobs.queue, "--topic", "other")
    assert shell("queue", "purge", jobs.queue, "--topic", jobs.topic, "--dry-run")["purged"] == 5
    monkeypatch.setattr("penstock.cli.queues.jobs.confirm", lambda *_: jobs.send(2))
    assert shell("queue", "purge", jobs.queue)["purged"] == 5
    assert jobs.take_all(2) == [(5, 1), (6, 1)]


def test_a_purge_whose_answer_is_lost_spares_newer_jobs(bootstrap, admin, jobs):
    jobs.create(admin, 3)
    purges = []

    async def tap(_, request, call):
        answer = await call()
        purges.extend([] if request.validate_only else [answer.purged])
        if purges == [3]:
            await asyncio.to_thread(jobs.send, 1)
            raise lost_answer()
        return answer

    with tapped(blocking.Admin(bootstrap), tap) as own:
        own.purge_queue(jobs.queue)
    assert purges == [3, 0]
    assert jobs.take_all(1) == [(3, 1)]


def test_single_jobs_are_found_dropped_retried_and_released(shell, admin, jobs):
    def change(action, *offsets, worker=(), code=0):
        named = (f"{jobs.topic}:0:{offset}" for offset in offsets)
        done = shell.run("queue", "job", action, jobs.queue, *named, *worker, "--format", "json", code=code)
        found = done.json["jobs"]
        return [(one["offset"], one["state"], one["changed"]) for one in found]

    taken = sorted(jobs.create(admin, 7).take(7, "ada"), key=lambda job: job.offset)
    jobs.settle(taken[:3], GIVE_UP)
    jobs.settle(taken[3:5], AGAIN, delay=seconds(3600))
    jobs.until(given_up=3, dying=0)
    listed = shell("queue", "leases", jobs.queue, "--all")["leases"]
    assert [(one["state"], bool(one["due_ms"])) for one in listed] == [("delayed", True)] * 2 + [("leased", False)] * 2
    assert re.search(r" 3 +1 +- +delayed +20\S+Z", shell.run("queue", "leases", jobs.queue, "--all").out)
    assert change("drop", 0, 3, 5, code=1) == [(0, "dead", True), (3, "delayed", True), (5, "leased", False)]
    assert change("retry", 1, 4) == [(1, "dead", True), (4, "delayed", True)]
    assert "name the worker" in shell.refusal("queue", "job", "release", jobs.queue, f"{jobs.topic}:0:5")
    assert change("release", worker=("--worker", "ada")) == [(5, "leased", True), (6, "leased", True)]
    assert change("release", worker=("--worker", "ada"), code=1) == []
    assert jobs.take_all(4) == [(1, 1), (4, 2), (5, 2), (6, 2)]
    assert change("retry", 0, 1, 7, code=1) == [(0, "finished", False), (1, "finished", False), (7, "unread", False)]
    assert admin.retry_jobs(jobs.queue) == RetriedJobs(1, 2, more=False)
    assert jobs.take_all(1) == [(2, 1)]
    jobs.until(done=5, given_up=3, purged=1, expired=2, waiting=0, open=0)


def test_a_producer_cancels_a_delayed_job_that_the_queue_has_not_read(bootstrap, admin, jobs):
    jobs.create(admin, 3, max_open=5)
    with blocking.Producer(bootstrap) as producer:
        sent = producer.send(jobs.topic, b"later", headers=[not_before(timedelta(days=1))]).result()
    jobs.send(3)
    job, far = (jobs.topic, sent.partition, sent.offset), (jobs.topic, 0, 6)
    assert [one[1:] for one in admin.change_jobs(jobs.queue, "drop", [job, far])] == [
        ("delayed", True),
        ("unread", False),
    ]
    assert [one[1:] for one in admin.change_jobs(jobs.queue, "drop", [job])] == [("finished", False)]
    jobs.settle(first := jobs.take(3))
    assert (sorted(one.offset for one in first), jobs.take_all(3)) == ([0, 1, 2], [(4, 1), (5, 1), (6, 1)])
    jobs.until(done=6, purged=1, waiting=0)


def test_a_job_whose_letter_is_too_large_is_dropped_and_frees_its_key(bootstrap, shell, admin, jobs):
    jobs.create(admin, ordered=True)
    admin.alter_topic(jobs.dead, {"max_batch_bytes": 128 * 1024})
    with blocking.Producer(bootstrap) as producer:
        for value in (random.Random(1).randbytes(200_000), b"next"):
            producer.send_and_wait(jobs.topic, value, key=b"k")
    jobs.settle(jobs.take(1), GIVE_UP)
    wait_until(lambda: admin.list_leases(jobs.queue, all_open=True), lambda found: found[0].state == "oversized")
    drop = "queue", "job", "drop", jobs.queue, f"{jobs.topic}:0:0"
    assert "dry run: no job was changed" in shell.run(*drop, "--dry-run").err
    assert shell(*drop)["jobs"][0]["state"] == "oversized"
    assert jobs.take_all(1) == [(1, 1)]
    jobs.until(done=1, given_up=1, dying=0, open=0)


def test_a_job_that_is_taken_is_not_dropped_without_its_worker_and_the_command_says_so(shell, admin, jobs):
    jobs.create(admin, 1)
    jobs.take(1)
    assert "only with --worker" in shell.run("queue", "job", "drop", jobs.queue, f"{jobs.topic}:0:0", code=1).err


def test_bad_requests_for_single_jobs_change_nothing(shell, admin, jobs):
    jobs.create(admin, 1)
    good = jobs.topic, 0, 0
    for text, action, named in (
        ("not drop, retry or release", "cancel", [good]),
        ("name the jobs", "drop", None),
        ("takes no jobs from", "drop", [good, (jobs.dead, 0, 0)]),
        ("partitions 0 to 0", "drop", [good, (jobs.topic, 1, 0)]),
        ("created again", "drop", [(*good, b"x" * 16)]),
        ("the limit is 10000", "drop", [(jobs.topic, 0, offset) for offset in range(10_001)]),
    ):
        with pytest.raises(PenstockError, match=text):
            admin.change_jobs(jobs.queue, action, named)
    assert "mails:0:17" in shell.refusal("queue", "job", "drop", jobs.queue, f"{jobs.topic}:0", code=2)
    assert jobs.take_all(1) == [(0, 1)]


@pytest.mark.parametrize(
    ("method", "more"), [("retry_jobs", ()), ("reset_queue", ("latest-1",)), ("change_jobs", ("drop", []))]
)
def test_retry_and_reset_are_not_repeated(bootstrap, admin, jobs, method, more):
    jobs.create(admin, 3)
    changes = []

    async def tap(_, request, call):
        answer = await call()
        if request.validate_only:
            return answer
        changes.append(request)
        raise lost_answer()

    with tapped(blocking.Admin(bootstrap), tap) as own, pytest.raises(OutcomeUnknownError):
        getattr(own, method)(jobs.queue, *more)
    assert len(changes) == 1


def test_reset(shell, admin, jobs):
    jobs.create(admin, 10, partitions=2).send(4, partition=1)
    reset = ("queue", "reset", jobs.queue)

    def offsets(*words):
        return [(one["partition"], one["offset"]) for one in shell(*reset, *words)["partitions"]]

    assert offsets("--to", "latest", "--dry-run") == [(0, 10), (1, 4)]
    assert offsets("--to", "latest-6", "--dry-run") == [(0, 4), (1, 0)]
    assert offsets("--to", "-1h", "--dry-run") == [(0, 0), (1, 0)]
    assert "above the end 4" in shell.refusal(*reset, "--to", 7, "--yes")
    assert "has no partition 2" in shell.refusal(*reset, "--to", 0, "--topic", f"{jobs.topic}:2")
    assert "confirm with --yes" in shell.refusal(*reset, "--to", "latest", code=2)
    jobs.until(waiting=14)
    assert shell(*reset, "--forget", "--topic", jobs.topic, "--yes")["forgotten"] == [jobs.topic]
    assert "name one with --topic" in shell.refusal(*reset, "--to", "latest")
    assert [one.offset for one in admin.reset_queue(jobs.queue, "latest", topics=[jobs.topic])] == [10, 4]
    assert admin.reset_queue(jobs.queue, "earliest", topics=[]) == []
    assert offsets("--to", 8, "--topic", f"{jobs.topic}:0", "--yes") == [(0, 8)]
    assert jobs.take_all(2) == [(8, 1), (9, 1)]
    assert "stop them" in shell.refusal(*reset, "--to", "earliest", "--yes")


def test_consume_works_a_queue_off(shell, admin, jobs):
    jobs.settle(jobs.create(admin, 250).take(1), AGAIN, delay=seconds(3600))
    consume = ("consume", jobs.topic, "--queue", jobs.queue)
    assert shell.run(*consume, "--max-records", 3).out.split() == ["1", "2", "3"]
    jobs.until(done=3, leased=0, put_back=1)
    assert sorted(map(int, shell.run(*consume, "--exit-at-end").out.split())) == list(range(4, 250))
    jobs.until(done=249, leased=0, waiting=1)
    assert len(shell.run("consume", jobs.topic, "--queue", f"{jobs.queue}-new", "--exit-at-end").out.split()) == 250


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs a device that is always full")
def test_jobs_that_consume_cannot_print_lose_no_delivery(bootstrap, admin, jobs):
    jobs.create(admin, 3)
    command = [
        Path(sys.executable).with_name("penstock"),
        "-b",
        bootstrap,
        "consume",
        jobs.topic,
        "--queue",
        jobs.queue,
    ]
    with Path("/dev/full").open("wb") as full:
        ended = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, timeout=120, check=False)
    assert (ended.returncode, ended.stderr) == (1, "penstock: the output cannot be written: No space left on device\n")
    assert jobs.take_all(3) == [(0, 1), (1, 1), (2, 1)]


def test_what_admin_refuses(admin, jobs):
    jobs.create(admin)
    place = TopicPartition(jobs.topic, 0)
    for told, call in {
        "lease_ms is 5, not between": lambda: admin.alter_queue(jobs.queue, lease_ms=5),
        "not an integer": lambda: admin.alter_queue(jobs.queue, max_open="7"),
        "not one of earliest": lambda: admin.create_queue("new", start="soon"),
        "goes with": lambda: admin.create_queue("new", start="latest", start_duration_ms=5),
        "a list of names": lambda: admin.create_queue("new", jobs.topic),
        "limit is 0": lambda: admin.list_leases(jobs.queue, limit=0),
        "max_jobs is 0": lambda: admin.retry_jobs(jobs.queue, max_jobs=0),
        "an offset is -1": lambda: admin.reset_queue(jobs.queue, {place: -1}),
        "whole topics": lambda: admin.reset_queue(jobs.queue, "forget", partitions=[place]),
        "not both": lambda: admin.purge_queue(jobs.queue, topics=[], below=[]),
    }.items():
        with pytest.raises(InvalidRequestError, match=told):
            call()
    with pytest.raises(UnknownPartitionError):
        admin.reset_queue(jobs.queue, {TopicPartition(jobs.topic, 9): 0})


def test_finished_records_go_on_request_and_describe_says_what_keeps_the_rest(admin, jobs, shell):
    jobs.create(admin, 5)
    taken = sorted(jobs.take(5), key=lambda job: job.offset)
    jobs.settle(taken[:2])
    jobs.settle(taken[2:3], GIVE_UP)
    jobs.settle(taken[4:])
    setting = "--config", "finished_retention_ms=0"
    assert "no effect" in shell.refusal("topic", "alter", jobs.topic, *setting, "--config", "cleanup_policy=compact")
    assert "what its queues have finished" in shell.run("topic", "alter", jobs.topic, *setting).err
    why = f"partition 0 is kept from offset 3: queue {jobs.queue!r} has not finished the job there"
    wait_until(lambda: shell.run("topic", "describe", jobs.topic).out, lambda text: why in text)
    wait_until(lambda: admin.list_logs(topics=[jobs.topic])[0].logs[0].log_start_offset == 3)
    assert admin.retry_jobs(jobs.queue).retried == 1


def test_commands_that_can_let_records_go_say_so(admin, jobs, shell):
    jobs.create(admin, 1)
    forget = "reset", "--topic", jobs.topic, "--forget"
    warning = "finished_retention_ms or a default retention deletes"
    for verb, *options in (("purge",), ("reset", "--to", "latest"), forget, ("delete",)):
        assert warning in shell.refusal("queue", verb, jobs.queue, *options, code=2)


def test_a_named_topic_can_be_named_again_but_not_left_while_its_letters_wait(admin, jobs, shell):
    jobs.settle(jobs.create(admin, 1).take(1), GIVE_UP)
    jobs.until(dead=1)
    shell("queue", "alter", jobs.queue, "--dead-letter-topic", jobs.dead)
    assert "has 1 dead letter," in shell.run("queue", "alter", jobs.queue, "--no-dead-letter-topic", code=1).err


def test_a_queue_becomes_ordered_while_no_job_is_open_and_repeats_none(admin, jobs, shell):
    admin.create_topic(jobs.topic, 1)
    admin.create_queue(jobs.queue, [jobs.topic], lease_ms=600_000)
    with blocking.Producer(jobs.bootstrap) as producer:
        for value in (b"first", b"second", b"third"):
            producer.send(jobs.topic, value, key=b"ada")
    first = jobs.take(1)
    refusal = shell.run("queue", "alter", jobs.queue, "--ordered", code=1).err
    assert "has 1 open job" in refusal
    assert "let its workers run it empty" in refusal
    jobs.settle(first)
    assert shell("queue", "alter", jobs.queue, "--ordered")["settings"]["ordered"]
    request = TakeRequest(queue=jobs.queue, topics=[jobs.topic], max_jobs=10)
    for value in (b"second", b"third"):
        with grpc.insecure_channel(jobs.bootstrap) as channel:
            taken = QueueServiceStub(channel).Take(request, timeout=60)
        assert ([job.value for job in taken.jobs], taken.holds_keys) == ([value], True)
        jobs.settle(taken.jobs)
    assert not shell("queue", "alter", jobs.queue, "--no-ordered")["settings"]["ordered"]


def test_a_queue_knows_whether_its_deliveries_were_named(admin, jobs, shell):
    assert holds_keys(admin.create_queue(jobs.queue, ordered=True))
    assert not holds_keys(admin.alter_queue(jobs.queue, max_deliveries=5))
    assert not holds_keys(admin.alter_queue(jobs.queue, lease_ms=5_000))
    assert "holds it" in shell.run("queue", "alter", jobs.queue, "--no-max-deliveries").out
    assert not holds_keys(admin.create_queue(f"{jobs.queue}-named", ordered=True, max_deliveries=5))


def test_health_names_a_job_that_holds_its_key_and_its_advice_works(admin, jobs, shell):
    def warning():
        return next((one for one in admin.health().warnings if one.metadata.get("queue") == jobs.queue), None)

    admin.create_topic(jobs.topic, 1)
    admin.create_queue(jobs.queue, [jobs.topic], ordered=True, lease_ms=600_000)
    with blocking.Producer(jobs.bootstrap) as producer:
        for value in (b"old", b"new"):
            producer.send(jobs.topic, value, key=b"ada")
    for delay_s in (0, 0, 0, 0, 600):
        jobs.settle(jobs.take(1), AGAIN, delay=seconds(delay_s))
    found = wait_until(warning)
    assert (found.reason, f"{jobs.topic}:0:0, which has failed 5 times" in found.message) == ("JOBS_HOLD_KEYS", True)
    retry, drop = (shlex.split(one) for one in re.findall(r"`penstock (.*?)`", advice_for(found).remedy))
    shell(*retry)
    (old,) = jobs.take(1)
    assert (old.value, old.deliveries) == (b"old", 6)
    jobs.settle([old], AGAIN, delay=seconds(600))
    shell(*drop)
    assert jobs.take_all(1) == [(1, 1)]
    wait_until(lambda: not warning())
