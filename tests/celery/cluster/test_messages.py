"""kombu's calls on a real node: settling, prefetching, routing, mailboxes, and what is refused or warned of."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from decimal import Decimal
from itertools import islice
from typing import Any

import pytest
from kombu import Connection, Exchange, Queue
from kombu.exceptions import ChannelError, OperationalError

from penstock.client import blocking
from penstock.client.celery import mailboxes
from tests.celery.cluster.messaging import Inbox, Messaging
from tests.celery.cluster.sites import TRANSPORT, records, url_of
from tests.refusing import REFUSING
from tests.waiting import wait_until

pytestmark = pytest.mark.long

nightly = pytest.mark.nightly


def test_a_message_is_done_requeued_or_rejected(kombu: Messaging) -> None:
    kombu.send("done", "requeued", "rejected")
    inbox = kombu.inbox("jobs")
    assert inbox.receive(3) == ["done", "requeued", "rejected"]
    inbox.messages[0].ack()
    inbox.messages[1].requeue()
    inbox.messages[2].reject()
    assert inbox.receive(4)[3] == "requeued"
    assert [message.delivery_info["redelivered"] for message in inbox.messages] == [False, False, False, True]
    (letter,) = kombu.dead(1)
    assert (letter.key, json.loads(letter.value)["body"]) == (b"rejected", '"rejected"')
    kombu.await_counts(done=1, leased=1, given_up=1)


def test_closing_keeps_the_acks_and_gives_the_rest_back_uncounted(kombu: Messaging) -> None:
    kombu.send(1, 2, 3)
    inbox = kombu.inbox("jobs", lease_ms=3_600_000)
    inbox.receive(3)
    inbox.messages[1].ack(multiple=True)
    inbox.connection.close()
    open_jobs = kombu.admin.list_leases(f"{kombu.prefix}.jobs", all_open=True)
    assert [(job.offset, job.state, job.deliveries) for job in open_jobs] == [(2, "waiting", 0)]


def test_a_consumer_takes_no_more_than_its_prefetch_count(kombu: Messaging) -> None:
    kombu.send(*range(5))
    first = kombu.inbox("jobs", prefetch=2)
    assert first.receive(2) == [0, 1]
    assert kombu.inbox("jobs").receive(3) == [2, 3, 4]
    kombu.send(5)
    first.messages[0].ack()
    kombu.await_counts(done=1, leased=5)


def test_exchanges_route_by_the_bindings_of_other_processes(kombu: Messaging) -> None:
    media, everybody = Exchange("media", "topic"), Exchange("everybody", "fanout")
    queues = [Queue("images", media, "image.*"), Queue("all media", media, "#"), Queue("copies", everybody)]
    producer = kombu.sender.Producer(serializer="json")
    producer.publish("too early", exchange="media", routing_key="image.png")
    other = kombu.connect(lease_ms=60_000).default_channel  # other settings, so it shares nothing with the sender
    for queue in queues:
        queue(other).declare()
    producer.publish("image", exchange="media", routing_key="image.png")
    producer.publish("copy", exchange="everybody", routing_key="any")
    queues[0](other).unbind_from(media, "image.*")
    producer.publish("late image", exchange="media", routing_key="image.png")

    def bodies(queue: Queue) -> list[str]:
        topic = kombu.sender.default_channel._broker.cluster.names.tasks(queue.name)
        return [json.loads(json.loads(record.value)["body"]) for record in records(kombu.cluster, topic)]

    assert [bodies(queue) for queue in queues] == [["image"], ["image", "late image"], ["copy"]]


def test_each_mailbox_gets_what_is_bound_and_leaves_no_queue(kombu: Messaging) -> None:
    events = Exchange("events", "topic", delivery_mode="transient")
    workers = kombu.inbox(Queue("one", events, "worker.#", exclusive=True))
    everything = kombu.inbox(Queue("two", events, "#", exclusive=True), lease_ms=60_000)
    for key in ("task.sent", "worker.online"):
        kombu.sender.Producer().publish(key, exchange=events, routing_key=key)
    assert everything.receive(2) == ["task.sent", "worker.online"]
    assert workers.receive(1) == ["worker.online"]
    kombu.sender.Producer().publish("by name", routing_key="two")
    assert everything.receive(3)[2] == "by name"
    everything.messages[0].requeue()
    assert everything.receive(4)[3] == "task.sent"
    assert not [queue for queue in kombu.admin.list_queues() if queue.name.startswith(kombu.prefix)]


def test_a_transient_message_finds_the_queue_that_its_sender_has_just_bound(kombu: Messaging) -> None:
    exchange, producer = Exchange("events", delivery_mode="transient"), kombu.sender.Producer()
    producer.publish("too early", exchange=exchange, routing_key="key")
    producer.publish("bound", exchange=exchange, routing_key="key", declare=[Queue("jobs", exchange, "key")])
    assert len(records(kombu.cluster, f"{kombu.prefix}.tasks.jobs")) == 1


def test_what_is_not_honoured_is_warned_of_once(kombu: Messaging, caplog: pytest.LogCaptureFixture) -> None:
    channel = kombu.connect(visibility_timeout=3600).default_channel
    Queue("jobs", max_length=10, auto_delete=True)(channel).declare()
    kombu.send(1, 2, priority=9)
    kombu.sender.Producer().publish(3, routing_key="jobs", expiration=1)
    kombu.sender.Producer().publish(4, exchange="unbound", routing_key="jobs")
    kombu.sender.Producer().publish("a command before the first worker", exchange="celery.pidbox")
    lines = [line.getMessage() for line in caplog.records if line.name == "penstock.client.celery"]
    expected = ["visibility_timeout", "x-max-length, auto_delete", "priorities", "expiration", "no queue is bound"]
    assert [text for line, text in zip(lines, expected, strict=True) if text not in line] == []
    with pytest.raises(NotImplementedError, match="has type 'headers'"):
        Exchange("matching", "headers")(channel).declare()


@nightly
@pytest.mark.parametrize(
    ("body", "options"),
    [
        ({"text": "größe \U0001f600", "price": Decimal("1.10")}, {}),
        (bytes(range(256)), {"serializer": "raw"}),
        ("x" * 2_000_000, {"compression": "zlib"}),
        ("y" * 2_000_000, {}),
    ],
    ids=["json", "bytes", "compressed", "large"],
)
def test_a_body_arrives_as_it_was_sent(kombu: Messaging, body: object, options: dict[str, Any]) -> None:
    inbox = kombu.inbox("jobs")
    kombu.sender.Producer().publish(body, routing_key="jobs", **options)
    assert inbox.receive(1) == [body]


@nightly
def test_a_record_that_is_no_message_becomes_a_dead_letter(kombu: Messaging) -> None:
    inbox = kombu.inbox("jobs")
    no_base64 = {"body": "a", "properties": {"delivery_info": {}, "body_encoding": "base64"}}
    junk = [None, b"\xff", b"[]", b'{"properties": 1}', json.dumps(no_base64).encode()]
    with blocking.Producer(kombu.cluster.bootstrap) as producer:
        for value in junk:
            producer.send_and_wait(f"{kombu.prefix}.tasks.jobs", value)
    kombu.send("good")
    assert inbox.receive(1) == ["good"]
    assert {letter.value for letter in kombu.dead(len(junk))} == set(junk)


@nightly
def test_queues_are_counted_purged_and_deleted(kombu: Messaging) -> None:
    queue = Queue("jobs")(kombu.sender.default_channel)
    with pytest.raises(ChannelError, match="NOT_FOUND"):
        queue.queue_declare(passive=True)
    kombu.send(1, 2, 3)
    assert wait_until(lambda: queue.get(no_ack=True)).payload == 1
    wait_until(lambda: queue.queue_declare(passive=True).message_count == 2)
    queue.delete(if_empty=True)
    assert queue.purge() == 2
    assert queue.get() is None
    queue.delete()
    with pytest.raises(ChannelError, match="NOT_FOUND"):
        queue.queue_declare(passive=True)


@nightly
def test_a_cancelled_consumer_leaves_the_messages_to_others(kombu: Messaging) -> None:
    cancelled = kombu.inbox("jobs", lease_ms=3_600_000)
    kombu.send(1, 2)
    kombu.await_counts(leased=2)
    cancelled.consumer.cancel()
    assert sorted(kombu.inbox("jobs").receive(2)) == [1, 2]
    assert cancelled.drain() == []


@nightly
def test_senders_and_consumers_go_on_after_an_operator_has_deleted_all(kombu: Messaging) -> None:
    inbox, box = kombu.inbox("jobs"), kombu.inbox(Queue("box", Exchange("all", "fanout"), exclusive=True))
    kombu.send("before")
    inbox.receive(1)
    kombu.admin.delete_queue(f"{kombu.prefix}.jobs", force=True)
    for name in ("tasks.jobs", "broadcast.all"):
        kombu.admin.delete_topic(f"{kombu.prefix}.{name}")
    kombu.send("after")
    wait_until(inbox.drain, lambda bodies: "after" in bodies)
    assert kombu.admin.describe_queue(f"{kombu.prefix}.jobs").summary.settings.dead_letter_topic
    kombu.sender.Producer().publish("broadcast", exchange="all", retry=True)
    assert box.receive(1) == ["broadcast"]


@nightly
def test_mailboxes_and_their_messages_are_limited(
    kombu: Messaging, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(mailboxes, "MAX_MESSAGES", 2)
    monkeypatch.setattr(mailboxes, "MAX_MAILBOXES", 2)
    used = kombu.inbox(Queue("used", exclusive=True))
    old, new = (Queue(name, exclusive=True)(kombu.sender.default_channel) for name in ("old", "new"))
    old.declare()
    new.declare()
    with pytest.raises(ChannelError, match="NOT_FOUND"):
        old.queue_declare(passive=True)
    kombu.send(1, 2, 3, queue="used")
    assert Queue("used")(kombu.sender.default_channel).queue_declare(passive=True).message_count == 2
    assert used.drain() == [2, 3]
    assert "drops one for each new one" in caplog.text


@nightly
def test_the_acks_of_a_script_that_does_not_close_count(kombu: Messaging) -> None:
    kombu.send("once")
    script = f"""
import kombu
connection = kombu.Connection({url_of(kombu.cluster, kombu.prefix)!r}, transport={TRANSPORT!r})
connection.SimpleQueue("jobs").get(timeout=200).ack()
"""
    subprocess.run([sys.executable, "-c", script], check=True, timeout=250)
    assert kombu.admin.list_leases(f"{kombu.prefix}.jobs", all_open=True) == []


def test_any_of_several_addresses_will_do(kombu: Messaging) -> None:
    url = f"penstock://{REFUSING};{url_of(kombu.cluster, kombu.prefix)}"
    kombu.send("found")
    with Connection(url, transport=TRANSPORT) as connection:
        connection.maybe_switch_next()  # as after an error: kombu then looks the transport up by the scheme
        with connection.clone() as clone:
            assert Inbox(clone, [Queue("jobs")], None).receive(1) == ["found"]


@nightly
def test_without_a_cluster_sending_fails_as_with_any_broker() -> None:
    with Connection(f"penstock://{REFUSING}", transport=TRANSPORT) as connection, pytest.raises(OperationalError):
        connection.ensure_connection(max_retries=1, interval_start=0)


def test_the_suspects_of_two_kills_are_handed_out_together_with_the_tasks_of_all_queues(kombu: Messaging) -> None:
    for queue in ("jobs", "others"):
        kombu.send(*(f"{queue}-{number}" for number in range(4)), queue=queue)
        for _ in range(2):
            topics = [f"{kombu.prefix}.tasks.{queue}"]
            with blocking.Consumer(kombu.cluster.bootstrap, queue=f"{kombu.prefix}.{queue}", topics=topics) as killed:
                assert len(list(islice(killed, 4))) == 4
    kombu.send("new")
    assert len(set(kombu.inbox("jobs", "others").receive(9))) == 9


@contextmanager
def a_task_that_kills_its_worker(kombu: Messaging, inbox: Inbox) -> Iterator[None]:
    """Another worker takes the next task of `jobs`, and fails at the end of the block."""
    inbox.consumer.cancel_by_queue("jobs")
    kombu.send("suspect")
    with suppress(ZeroDivisionError), kombu.connect() as killed:
        Inbox(killed, [Queue("jobs")], None).receive(1)
        yield
        raise ZeroDivisionError
    inbox.consumer.add_queue(Queue("jobs"))
    inbox.consumer.consume()


def test_a_last_delivery_waits_for_the_tasks_of_other_queues_and_says_so(
    kombu: Messaging, caplog: pytest.LogCaptureFixture
) -> None:
    inbox = kombu.inbox("jobs", "others", max_deliveries=2)
    with a_task_that_kills_its_worker(kombu, inbox):
        kombu.send("innocent", queue="others")
        inbox.receive(1)
    wait_until(lambda: len(inbox.drain()) == 2 or "-Q jobs" in caplog.text, what="it has come again")
    assert inbox.drain() == ["innocent"]
    inbox.messages[0].ack()
    assert inbox.receive(2)[1] == "suspect"
    assert caplog.text.count("-Q jobs") == 1


@nightly
def test_a_suspect_that_waits_at_one_worker_reaches_a_free_one(
    kombu: Messaging, caplog: pytest.LogCaptureFixture
) -> None:
    busy = kombu.inbox("jobs", "others", max_deliveries=2)
    with a_task_that_kills_its_worker(kombu, busy):
        kombu.send("long", queue="others")
        busy.receive(1)
    wait_until(lambda: "-Q jobs" in caplog.text, what="the busy worker waits to be idle")
    assert kombu.inbox("jobs").receive(1) == ["suspect"]
