"""The share consumer of confluent-kafka, unchanged, on three nodes."""

import asyncio
import time
from collections import Counter

from confluent_kafka import AcknowledgeType, ShareConsumer

from penstock.protocol.limits import UNSETTLED_REASON
from tests.cluster.queues.queueing import AGAIN, PATIENCE_S, raw_queue, seconds


def share_consumer(kafka, queue, **settings):
    consumer = ShareConsumer({"bootstrap.servers": kafka.bootstrap, "group.id": queue.name, **settings})
    consumer.subscribe([queue.topic])
    return consumer


def polled(consumer):
    """Yield what each poll has brought."""
    end = time.monotonic() + PATIENCE_S
    while time.monotonic() < end:
        messages = list(consumer.poll(0.2))
        assert [message.error() for message in messages if message.error()] == []
        yield messages
    raise TimeoutError


async def test_it_shares_a_queue_with_a_worker_by_grpc(kafka):
    def work(count):
        values = []
        with share_consumer(kafka, queue) as consumer:
            for messages in polled(consumer):
                values += [message.value() for message in messages]
                if len(values) >= count:
                    assert not any(consumer.commit_sync().values())
                    return values
        return values

    async with raw_queue(kafka, partitions=6) as queue:
        sent = [b"%d" % number for number in range(300)]
        for partition in range(6):
            await queue.send(*sent[partition::6], partition=partition)
        held = await queue.take_exactly(70, lease=seconds(600))
        values = await asyncio.to_thread(work, 230)
        assert sorted(values + [job.value for job in held]) == sorted(sent)
        await queue.until(done=230, leased=70, waiting=0)


async def test_it_accepts_releases_and_rejects(kafka):
    kinds = {b"good": AcknowledgeType.ACCEPT, b"later": AcknowledgeType.RELEASE, b"bad": AcknowledgeType.REJECT}

    def work():
        seen = Counter()
        with share_consumer(kafka, queue, **{"share.acknowledgement.mode": "explicit"}) as consumer:
            for messages in polled(consumer):
                for message in messages:
                    seen[message.value()] += 1
                    assert message.delivery_count() == seen[message.value()]
                    assert (message.key(), message.headers()) == (b"k", [("h", b"v")])
                    consumer.acknowledge(message, kinds[message.value()])
                assert not any(consumer.commit_sync().values())
                if seen.total() >= 5:
                    break
        return seen

    async with raw_queue(kafka, max_deliveries=3) as queue:
        await queue.send(*kinds, key=b"k", headers=[("h", b"v")])
        assert await asyncio.to_thread(work) == {b"good": 1, b"later": 3, b"bad": 1}
        assert sorted(letter.value for letter in await queue.letters(2)) == [b"bad", b"later"]
        await queue.until(done=1, given_up=2, open=0, expired=0)


async def test_it_puts_back_what_it_has_when_it_closes(kafka):
    def work():
        with share_consumer(kafka, queue, **{"share.acknowledgement.mode": "explicit"}) as consumer:
            next(filter(None, polled(consumer)))

    async with raw_queue(kafka, lease=seconds(600)) as queue:
        await queue.send(b"unfinished")
        await asyncio.to_thread(work)
        assert [job.deliveries for job in await queue.take_exactly(1)] == [2]


async def test_the_records_of_a_poll_outlive_consumers_that_fail_on_one_of_them(kafka):
    def fail():
        with share_consumer(kafka, queue, **{"share.acknowledgement.mode": "explicit"}) as consumer:
            return len(next(filter(None, polled(consumer))))

    async with raw_queue(kafka, lease=seconds(600), max_deliveries=2) as queue:
        await queue.send(*[b"job"] * 8)
        await queue.settle(await queue.take_exactly(8), AGAIN, reason=UNSETTLED_REASON)
        assert [await asyncio.to_thread(fail) for _ in range(2)] == [8, 2]
        await queue.until(given_up=0, waiting=8)
