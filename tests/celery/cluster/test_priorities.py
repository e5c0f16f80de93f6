"""Tasks go by the priorities that their program has configured, and none is stranded."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from kombu import Connection, Queue

from penstock.client.celery import feed, priorities, priority_topics
from penstock.client.celery.broker import close_brokers
from penstock.client.producer.sequencing import InFlightBatchWindow
from tests.celery.cluster.messaging import Messaging
from tests.celery.cluster.sites import LATE, Site, records
from tests.waiting import wait_until

pytestmark = pytest.mark.long
STEPS = {"priority_steps": list(range(10)), "sep": ":"}


def send(connection: Connection, *given: object, queue: Queue | None = None) -> None:
    """Send a task for each priority, which is also its body."""
    for priority in given:
        headers, declared = {"task": "work", "id": str(priority)}, [] if queue is None else [queue]
        connection.Producer().publish([priority], "jobs", headers=headers, priority=priority, declare=declared)


def taken(kombu: Messaging, count: int) -> list[Any]:
    """Take so many tasks one by one, as a worker that knows nothing of priorities."""
    kombu.await_counts(waiting=count)
    queue = Queue("jobs")(kombu.sender.default_channel)
    return [wait_until(lambda: queue.get(no_ack=True)).payload[0] for _ in range(count)]


@pytest.mark.parametrize(
    ("options", "max_priority", "expected"),
    [
        (STEPS, None, [None, 1, 4, "5", 99, 9]),
        ({"queue_order_strategy": "priority"}, None, [1, None, "5", 4, 99, 9]),
        ({}, 5, [99, "5", 9, 4, 1, None]),
    ],
    ids=["steps", "strategy", "max_priority"],
)
def test_tasks_that_wait_for_the_first_worker_are_ordered(
    kombu: Messaging, options: dict[str, Any], max_priority: int | None, expected: list[Any]
) -> None:
    send(kombu.connect(**options), 99, "5", 1, 9, None, 4, queue=Queue("jobs", max_priority=max_priority))
    assert taken(kombu, 6) == expected


def topics(kombu: Messaging) -> set[str]:
    names = [one.name.split(".") for one in kombu.admin.list_topics()]
    return {name[1] for name in names if name[0] == kombu.prefix and "-" in name[1]}


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [line.getMessage() for line in caplog.records if line.name == "penstock.client.celery"]


def test_a_program_without_the_settings_gets_no_topic_and_one_warning(
    kombu: Messaging, caplog: pytest.LogCaptureFixture
) -> None:
    send(kombu.sender, 9, 1, 5)
    assert taken(kombu, 3) == [9, 1, 5]
    assert topics(kombu) == set()
    assert not kombu.admin.describe_queue(f"{kombu.prefix}.jobs").summary.settings.include_priority_topics
    assert ["priority_steps" in line for line in warnings(caplog)] == [True]


@pytest.mark.parametrize(("options", "expected"), [({}, [9, 7, 2, 0]), (STEPS, [0, 2, 7, 9])], ids=["rabbitmq", "both"])
def test_a_sender_without_the_settings_follows_the_workers(
    kombu: Messaging, options: dict[str, Any], expected: list[int]
) -> None:
    kombu.inbox(Queue("jobs", max_priority=8), **options).connection.close()
    close_brokers()
    send(kombu.sender, 2, 9, 0, 7)
    assert taken(kombu, 4) == expected


def test_an_operators_settings_stay(kombu: Messaging) -> None:
    sender, name, own = kombu.connect(**STEPS), f"{kombu.prefix}.jobs", {f"{kombu.prefix}.tasks-low9.jobs": 50}
    send(sender, 0)
    kombu.admin.alter_queue(name, priorities=own, max_open=777)
    send(sender, 5, 9)
    assert taken(kombu, 3) == [9, 0, 5]
    assert kombu.admin.describe_queue(name).summary.settings.max_open == 777


def test_the_topics_of_priorities_are_limited(kombu: Messaging, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(priorities, "MAX_LEVELS", 3)
    send(kombu.sender, 10, 20, 25, 5, 255, queue=Queue("jobs", max_priority=255))
    assert topics(kombu) == {"tasks-high10", "tasks-high20", "tasks-high255"}
    assert taken(kombu, 5) == [255, 20, 25, 10, 5]


def test_at_a_quota_tasks_go_without_priority_until_it_is_raised(
    kombu: Messaging, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    sender = kombu.connect(**STEPS)
    kombu.admin.set_prefix_quota(f"{kombu.prefix}.", {"partitions": 7})
    send(sender, 9, 3, 0)
    kombu.send("the quota allows a second queue", queue="other")
    assert taken(kombu, 3) == [9, 3, 0]
    assert ["partitions=7" in line for line in warnings(caplog)] == [True]
    kombu.admin.set_prefix_quota(f"{kombu.prefix}.", {"partitions": 100})
    monkeypatch.setattr(priority_topics, "RETRY_S", 0)
    send(sender, 9, 3, 0)
    assert taken(kombu, 3) == [0, 3, 9]


def test_a_deleted_topic_is_made_again(kombu: Messaging) -> None:
    sender, topic = kombu.connect(**STEPS), f"{kombu.prefix}.tasks-low3.jobs"
    send(sender, 3)
    kombu.admin.delete_topic(topic)
    send(sender, 3, 0)
    assert taken(kombu, 2) == [0, 3]


def test_a_task_is_sent_again_if_its_topic_is_deleted_before_the_answer_comes(
    kombu: Messaging, monkeypatch: pytest.MonkeyPatch
) -> None:
    sender, lost = kombu.connect(**STEPS), threading.Event()
    send(sender, 3)
    with ThreadPoolExecutor(1) as pool:
        with monkeypatch.context() as patch:
            patch.setattr(InFlightBatchWindow, "appended", lambda *_: lost.set() or [])
            sending = pool.submit(send, sender, 3, 0)
            assert lost.wait(60)
        kombu.admin.delete_topic(f"{kombu.prefix}.tasks-low3.jobs")
        sending.result()
    assert taken(kombu, 2) == [0, 3]


def lose_the_setting(kombu: Messaging) -> None:
    """Delete the queue, and create it as a worker of 0.20 does."""
    kombu.admin.delete_queue(name := f"{kombu.prefix}.jobs", force=True)
    kombu.admin.create_queue(name, [f"{kombu.prefix}.{kind}.jobs" for kind in ("tasks", "delayed")])


@pytest.mark.parametrize("next_priority", [0, 2])
def test_the_next_send_repairs_a_queue_that_has_lost_its_setting(
    kombu: Messaging, monkeypatch: pytest.MonkeyPatch, next_priority: int
) -> None:
    monkeypatch.setattr(priority_topics, "CHECK_S", 0)
    send(kombu.sender, 3, 4, queue=Queue("jobs", max_priority=10))
    lose_the_setting(kombu)
    send(kombu.sender, next_priority)
    assert taken(kombu, 3) == [4, 3, next_priority]


def test_a_running_worker_repairs_it_too(kombu: Messaging, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "WATCH_S", 0)
    send(kombu.connect(**STEPS), 3)
    inbox = kombu.inbox("jobs", **STEPS)
    inbox.receive(1)
    kombu.admin.delete_queue(f"{kombu.prefix}.jobs", force=True)
    assert inbox.receive(2) == [[3], [3]]


def test_retries_and_chains_keep_their_priority(make_site: Callable[..., Site]) -> None:
    settings = {"task_default_priority": 5, "task_inherit_parent_priority": True, "task_queue_max_priority": 9}
    site = make_site(**LATE, **settings)
    work = site.app.tasks["work"]
    site.send("flaky", "retried")
    (work.si("first").set(priority=8) | work.si("second")).delay()
    site.start("a")
    site.await_all("end", "retried", "second")
    expected = {"tasks-high5": 1, "delayed-high5": 2, "tasks-high8": 2, "tasks": 0, "delayed": 0}
    assert {kind: len(records(site.cluster, f"{site.prefix}.{kind}.celery")) for kind in expected} == expected


@pytest.mark.nightly
def test_the_children_of_a_worker_warn_once_between_them(make_site: Callable[..., Site]) -> None:
    site = make_site()
    site.send("flaky", "retried", priority=5)
    site.start("a", options="--pool prefork --max-tasks-per-child 1")
    site.await_all("end", "retried")
    assert site.log("a").count("priority_steps") == 1
