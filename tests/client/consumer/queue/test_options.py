"""What a queue's worker refuses without asking a broker, and what it needs of its queue."""

import inspect
from datetime import UTC, datetime, timedelta

import pytest

from penstock.client import (
    Consumer,
    DeadLetter,
    InvalidRequestError,
    Job,
    RebalanceListener,
    Record,
    RequestTimeoutError,
    Retry,
    Stop,
    Timestamp,
    TopicPartition,
    blocking,
    not_before,
)
from penstock.client.consumer.processing.queue_run import needs_of
from penstock.client.consumer.queue.jobs import Lease
from penstock.client.consumer.queue.options import QueueConfig, check_fits
from penstock.v1 import queue_service_pb2 as pb
from tests.refusing import REFUSING

WORKER = {"queue": "mailing", "topics": ["mails"]}
P0 = TopicPartition("mails", 0)
FIELDS = ("mails", 0, 7, 0, None, b"v", (), -1)
FACES = pytest.mark.parametrize("face", [Consumer, blocking.Consumer], ids=["asyncio", "blocking"])


@FACES
def test_each_setting_arrives(face):
    given = {"client_id": "ada", "max_poll_interval_ms": 101, "lease_ms": 1_001, "ordered": True, "start": "latest"}
    assert face(REFUSING, **WORKER, **given).queue_config == QueueConfig("mailing", ("mails",), **given)
    assert face(REFUSING, **WORKER).queue_config == QueueConfig("mailing", ("mails",))


@pytest.mark.parametrize(
    ("settings", "why"),
    [
        ({"queue": ""}, "not 1 to 249 characters"),
        ({"queue": "q" * 250}, "not 1 to 249 characters"),
        ({"topics": []}, "needs topics"),
        ({"group": "billing"}, "group or queue, not both"),
        ({"pattern": "m.*"}, "pattern cannot be set for a queue"),
        ({"listener": RebalanceListener(), "auto_commit": False}, "auto_commit, listener cannot be set for a queue"),
        ({"instance_id": "a"}, "instance_id cannot"),
        ({"session_timeout_ms": 500}, "session_timeout_ms cannot"),
        ({"check_crc": False}, "check_crc cannot"),
        ({"client_id": ""}, "client_id is ''"),
        ({"lease_ms": 30}, "lease_ms is 30, not between 1000 and"),
        ({"ordered": "yes"}, "ordered is 'yes'"),
        ({"start": "-2h"}, "'earliest' or 'latest'"),
        ({"queue": None, "ordered": False, "lease_ms": 5_000}, "lease_ms, ordered can be set for a queue only"),
    ],
)
def test_a_setting_that_cannot_work_is_refused(settings, why):
    with pytest.raises(InvalidRequestError, match=why):
        Consumer(REFUSING, **WORKER | settings)


OF_PARTITIONS = {
    "assign": ([P0], 0),
    "assign_topics": (["mails"], 0),
    "seek": (P0, 0),
    "pause": (P0,),
    "resume": (P0,),
    "paused": (),
    "position": (P0,),
    "poll_batches": (),
    "lag": (),
    "subscribe": (["other"],),
    "commit": ({P0: 1},),
    "commit_soon": (),
    "committed": ([P0],),
    "staged_offsets": (),
}


async def finished(result):
    return await result if inspect.isawaitable(result) else result


@FACES
async def test_methods_of_partitions_and_wrong_jobs_are_refused(face):
    consumer, foreign = face(REFUSING, **WORKER), Job(*FIELDS)
    foreign.lease = Lease("queue", b"receipt", FIELDS[:3], "another", 1_000, 0)
    await finished(consumer.open())
    try:
        for name, arguments in OF_PARTITIONS.items():
            with pytest.raises(InvalidRequestError, match=rf"({name}\(\).*|a transaction) is not for the worker of a"):
                await finished(getattr(consumer, name)(*arguments))
        for name in ("done", "again", "give_up", "extend"):
            for wrong in (Record(*FIELDS), Job(*FIELDS), [None], "job", 7):
                with pytest.raises(TypeError, match="is no job of a queue"):
                    await finished(getattr(consumer, name)(wrong))
            with pytest.raises(InvalidRequestError, match="mails-0 offset 7 was taken by another consumer"):
                await finished(getattr(consumer, name)(foreign))
        with pytest.raises(InvalidRequestError, match="delay_ms is -1"):
            consumer.again(foreign, delay_ms=-1)
        with pytest.raises(TypeError, match="reason is a KeyError"):
            consumer.give_up(foreign, reason=KeyError())
        with pytest.raises(InvalidRequestError, match="max_records is 0"):
            await finished(consumer.poll(0))
    finally:
        await finished(consumer.close())


async def test_only_a_worker_settles():
    async with Consumer(REFUSING) as consumer:
        with pytest.raises(InvalidRequestError, match="the consumer has no queue"):
            consumer.done(Record(*FIELDS))


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"commit_interval_ms": 5}, "commit_interval_ms cannot be set for a queue"),
        ({"job_timeout_ms": 30}, "job_timeout_ms is 30, not between 100 and"),
        ({"stop_timeout_ms": -1}, "stop_timeout_ms is -1, not between 0 and"),
        ({"on_failure": Retry(attempts=10_001)}, "for a queue, attempts is 10001"),
        ({"on_failure": Retry(max_backoff_ms=1 << 40)}, "for a queue, max_backoff_ms"),
        ({"on_failure": DeadLetter("dead", producer=object())}, "leave out the producer"),
        ({"on_failure": Retry(then=DeadLetter("mails"))}, "from which the queue takes no jobs"),
    ],
)
async def test_process_refuses_what_no_queue_can_do(options, why):
    async with Consumer(REFUSING, **WORKER) as consumer:
        with pytest.raises(InvalidRequestError, match=why):
            await consumer.process(print, **options)


async def test_a_cluster_that_was_never_reached_is_an_error():
    async with Consumer(REFUSING, **WORKER) as consumer:
        with pytest.raises(RequestTimeoutError, match="refuse"):
            await consumer.process(print)


def test_the_settings_with_which_a_queue_is_created():
    plain = QueueConfig("it's", ("mails",), ordered=False, start="earliest")
    assert [needs_of(plain, policy).settings() for policy in (Stop(), Retry(attempts=5))] == [None] * 2
    needs = needs_of(QueueConfig("it's", ("mails",), ordered=True, start="latest"), Retry(9, then=DeadLetter("dead")))
    expected = pb.QueueSettings(max_deliveries=9, dead_letter_topic="dead", ordered=True, start=pb.QUEUE_START_LATEST)
    assert needs.settings() == expected
    options = "--dead-letter-topic dead --max-deliveries 9 --ordered --start latest"
    assert needs.command("it's") == f"""penstock queue create 'it'"'"'s' {options}"""


def test_a_start_matters_only_in_topics_that_are_new_to_the_queue():
    config = QueueConfig("mailing", ("mails", "news"), start="latest")
    settings = pb.QueueSettings(start=pb.QUEUE_START_EARLIEST, max_deliveries=5)
    check_fits(config, config.needs, pb.QueueSummary(settings=settings, topics=["mails", "news"]))
    with pytest.raises(InvalidRequestError, match="would not begin in topic 'news' at the latest record"):
        check_fits(config, config.needs, pb.QueueSummary(settings=settings, topics=["mails"]))


def test_the_header_of_a_delay():
    assert not_before(Timestamp(5)) == ("penstock.not-before", b"5")
    assert not_before(datetime(2030, 1, 1, 0, 0, 0, 500, UTC))[1] == b"1893456000001"
    assert not_before(datetime(1971, 1, 1, tzinfo=UTC))[1] == b"0"
    earliest_ms = int(datetime.now(UTC).timestamp() * 1000) + 60_000
    assert earliest_ms - 1 <= int(not_before(timedelta(minutes=1))[1]) < earliest_ms + 60_000
    for wrong, why in (
        (datetime.fromisoformat("2030-01-01"), "no time zone"),
        (60, "no timedelta"),
        (Timestamp(-1), "not between"),
        (Timestamp(1_893_456_000), "looks like a time in seconds"),
    ):
        with pytest.raises(InvalidRequestError, match=why):
            not_before(wrong)
