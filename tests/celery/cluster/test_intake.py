"""How a consumer takes its tasks: in which order, with watches, and when their leases have ended."""

import asyncio
import shutil
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from kombu import Connection, Queue

from benchmarks.peers.redis_server import PROGRAM, redis_server
from penstock.client.celery.feed import Taken
from penstock.client.consumer.queue.coordinator import QueueCoordinatorClient
from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.messaging import Inbox, Messaging, open_messaging
from tests.celery.cluster.sites import LATE, Site
from tests.waiting import PATIENCE_S, wait_until

pytestmark = pytest.mark.long
TASKS = {"c": [6, 0, 3, 0], "a": [3, 0, 9], "b": [0, 3, 3, 6]}
"""The priorities of each queue's tasks, as they are sent. The queues are consumed in this order."""
ORDERS = {
    "priority": "c1 c3 a1 b0 c2 a0 b1 b2 c0 b3 a2",
    "sorted": "a1 b0 c1 c3 a0 b1 b2 c2 b3 c0 a2",
    "round_robin": "c1 a1 b0 c3 a0 b1 c2 b2 c0 b3 a2",
}


def order_at(connection: Connection) -> str:
    for queue, priorities in TASKS.items():
        Queue(queue)(connection.default_channel).declare()
        for number, priority in enumerate(priorities):
            connection.Producer().publish(f"{queue}{number}", routing_key=queue, priority=priority)
    inbox = Inbox(connection, [Queue(queue) for queue in TASKS], prefetch=1)
    for _ in range(sum(map(len, TASKS.values()))):
        connection.drain_events(timeout=PATIENCE_S)
        inbox.messages[-1].ack()
    return " ".join(message.payload for message in inbox.messages)


@pytest.mark.parametrize("strategy", ORDERS)
def test_steps_and_queues_are_served_in_order(kombu: Messaging, strategy: str) -> None:
    assert order_at(kombu.connect(queue_order_strategy=strategy)) == ORDERS[strategy]


@pytest.mark.skipif(shutil.which(PROGRAM) is None, reason=f"{PROGRAM} is not installed")
@pytest.mark.parametrize("strategy", ORDERS)
def test_redis_has_the_same_order(tmp_path: Path, strategy: str) -> None:
    options = {"queue_order_strategy": strategy}
    with redis_server(tmp_path) as redis, Connection(redis.url, transport_options=options) as connection:
        assert order_at(connection) == ORDERS[strategy]


def test_a_worker_with_one_slot_prefers_its_first_queue_from_its_first_task(make_site: Callable[..., Site]) -> None:
    options = {"queue_order_strategy": "priority"}
    site = make_site(**LATE, worker_prefetch_multiplier=1, broker_transport_options=options)
    names = [f"{queue}-{number}" for queue in ("urgent", "usual", "bulk") for number in range(5)]
    for name in sorted(names):
        site.send("work", name, queue=name.partition("-")[0])
    site.start("a", options="--pool threads --concurrency 1 --queues urgent,empty,usual,bulk")
    site.await_all("end", *names)
    assert [line["name"] for line in site.lines("start")] == names


def test_backlogs_of_preferred_queues_put_nothing_back(kombu: Messaging, monkeypatch: pytest.MonkeyPatch) -> None:
    outcomes, settle = list[str](), Taken.settle
    monkeypatch.setattr(Taken, "settle", lambda job, outcome: (outcomes.append(outcome), settle(job, outcome)))
    kombu.send(*range(10, 20), queue="others")
    kombu.send(*range(10))
    inbox = kombu.inbox("jobs", "others", prefetch=1, queue_order_strategy="priority")
    for count in range(1, 21):
        inbox.receive(count)
        inbox.messages[-1].ack()
    assert (inbox.drain(), outcomes) == (list(range(20)), ["done"] * 20)


class Watches:
    """The queues at which a watch waits."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.waiting, take = list[str](), QueueCoordinatorClient.take

        async def noted(client: QueueCoordinatorClient, request: Any, timeout_ms: int) -> Any:
            name, began_s = request.queue if request.watch else "", time.monotonic()
            self.waiting.append(name)
            try:
                response = await take(client, request, timeout_ms)
                if name and self.are_frozen:
                    await asyncio.Event().wait()
                return response
            finally:
                self.waiting.remove(name)
                self.ended += bool(name)
                self.have_run_out |= bool(name) and time.monotonic() >= began_s + request.wait.seconds

        self.ended, self.have_run_out, self.are_frozen = 0, False, False
        monkeypatch.setattr(QueueCoordinatorClient, "take", noted)

    def await_count(self, count: int) -> None:
        wait_until(lambda: sum(map(bool, self.waiting)) == count, what=f"{count} watches")


@pytest.fixture
def polls(monkeypatch: pytest.MonkeyPatch) -> Watches:
    return Watches(monkeypatch)


def test_a_watch_delays_no_new_priority_no_cancel_and_no_close(kombu: Messaging, polls: Watches) -> None:
    inbox = kombu.inbox("jobs", "cancelled", "closed", priority_steps=[0, 5])
    polls.await_count(3)
    kombu.connect(priority_steps=[0, 5]).Producer().publish("first of its step", routing_key="jobs", priority=5)
    assert inbox.receive(1) == ["first of its step"]
    inbox.consumer.cancel_by_queue("cancelled")
    polls.await_count(1)
    inbox.connection.close()
    assert (polls.waiting, polls.have_run_out) == ([], False)


def test_a_watch_brings_a_full_consumer_nothing_to_keep(
    kombu: Messaging, polls: Watches, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.client.celery.prefetch.SURPLUS_S", 10 * PATIENCE_S)
    busy = kombu.inbox("jobs", "others", prefetch=1)
    polls.await_count(2)
    kombu.send("long", queue="others")
    busy.receive(1)
    kombu.send("surplus")
    wait_until(lambda: f"{kombu.prefix}.jobs" not in polls.waiting)
    free = kombu.inbox("jobs")
    assert free.receive(1) == ["surplus"]
    assert not free.messages[0].delivery_info["redelivered"]


def test_a_worker_that_never_reads_the_end_of_its_watch_holds_up_nothing(kombu: Messaging, polls: Watches) -> None:
    kombu.inbox("jobs")
    polls.await_count(1)
    polls.are_frozen = True
    kombu.send("task")
    other = kombu.inbox("jobs")
    assert other.receive(1) == ["task"]
    assert not other.messages[0].delivery_info["redelivered"]


def test_a_suspect_does_not_wait_for_the_watch_of_another_queue(kombu: Messaging, polls: Watches) -> None:
    inbox = kombu.inbox("jobs", "others", lease_ms=1_000, max_deliveries=100)
    inbox.consumer.cancel_by_queue("jobs")
    polls.await_count(1)
    kombu.send("suspect")
    for _ in range(2):
        with suppress(ZeroDivisionError), kombu.connect() as killed:
            Inbox(killed, [Queue("jobs")], None).receive(1)
            raise ZeroDivisionError
    inbox.consumer.add_queue(Queue("jobs"))
    inbox.consumer.consume()
    assert (inbox.receive(1), polls.have_run_out) == (["suspect"], False)


def test_a_ready_job_whose_lease_has_ended_is_not_handed_out(
    start_cluster: Callable[..., DevCluster], caplog: pytest.LogCaptureFixture
) -> None:
    cluster = start_cluster(1)
    with open_messaging(cluster) as kombu:
        kombu.send("task")
        inbox = kombu.inbox("jobs", lease_ms=2_000, max_deliveries=100)
        wait_until(lambda: inbox.consumer.channel._intake._prefetch.has_ready)
        cluster.signal(1, signal.SIGSTOP)
        try:
            wait_until(lambda: "raise lease_ms in broker_transport_options" in caplog.text)
            assert inbox.drain() == []
        finally:
            cluster.signal(1, signal.SIGCONT)
        assert inbox.receive(1) == ["task"]
        assert "done()" not in caplog.text


@pytest.mark.nightly
def test_watches_leave_a_frozen_node(start_cluster: Callable[..., DevCluster], polls: Watches) -> None:
    cluster, queues = start_cluster(3), [f"jobs-{number}" for number in range(8)]
    with open_messaging(cluster) as kombu:
        inbox = kombu.inbox(*queues)
        polls.await_count(len(queues))
        cluster.signal(1, signal.SIGSTOP)
        try:
            wait_until(lambda: polls.ended >= len(queues), what="all watches have ended")
            assert not polls.have_run_out
            for queue in queues:
                kombu.send(queue, queue=queue)
            assert sorted(inbox.receive(len(queues))) == queues
        finally:
            cluster.signal(1, signal.SIGCONT)
