"""What the stream of a backup or a mirror holds, and the credit that it gives. The test plays the leader."""

import asyncio
import random
from contextlib import aclosing
from types import SimpleNamespace

import pytest

from penstock.client import TopicPartition
from penstock.client.clock import SystemClock
from penstock.client.consumer.stored_stream import StoredBatchStream, StoredCursor
from penstock.client.errors import UnavailableError
from penstock.internal.v1.data_pb2 import ConsumedPartition, ConsumeResponse, StoredBatch
from penstock.protocol.batch import NO_PRODUCER, NewRecord, ProducerStamp, build
from penstock.protocol.payload import check_payload, to_kafka
from penstock.protocol.reasons import Reason
from tests.waiting import until

EPOCH = 5
PAYLOAD = build([NewRecord(None, bytes(1000), 0, [])], stamp=ProducerStamp(7, 0, 0)).SerializeToString()
SIZE = len(PAYLOAD)
WINDOW = 4 * SIZE


class Leader:
    """A session with one Consume call."""

    def __init__(self):
        self.connections, self.clock, self.rng = self, SystemClock(), random.Random(1)
        self.requests, self.responses = [], asyncio.Queue()

    async def ready(self, address):
        return SimpleNamespace(channel=SimpleNamespace(stream_stream=lambda *_, **__: lambda: self))

    async def write(self, request):
        self.requests.append(request)

    async def __aiter__(self):
        while (response := await self.responses.get()) is not None:
            yield response
            self.responses.task_done()

    def done(self):
        return False

    def cancel(self): ...

    def add_done_callback(self, callback): ...

    @property
    def credit(self):
        return sum(request.credit.bytes for request in self.requests)

    async def assign(self, stream, partition=0):
        cursor = StoredCursor(b"id", TopicPartition("t", partition), 0, leader_epoch=EPOCH)
        stream.assign(cursor)
        await until(lambda: any(at.partition == partition for one in self.requests for at in one.assign.positions))
        return cursor

    async def send(self, payloads, assignment_id=1, leader_epoch=EPOCH, field="batch"):
        batches = [
            StoredBatch(base_offset=offset, last_offset=offset, leader_epoch=2, **{field: payload})
            for offset, payload in enumerate(payloads)
        ]
        consumed = ConsumedPartition(assignment_id=assignment_id, leader_epoch=leader_epoch, batches=batches)
        self.responses.put_nowait(ConsumeResponse(partitions=[consumed]))
        await self.responses.join()


@pytest.fixture
async def reading():
    leader = Leader()
    async with aclosing(StoredBatchStream(leader, "leader", WINDOW)) as stream:
        yield leader, stream, await leader.assign(stream)


async def test_credit_comes_back_only_for_what_is_taken_or_dropped(reading):
    leader, stream, cursor = reading
    await leader.send([PAYLOAD] * 4)
    batches, size = stream.take(cursor, SIZE + 1)
    assert ([batch.batch for batch in batches], size, cursor.fetch_offset) == ([PAYLOAD] * 2, 2 * SIZE, 2)
    await until(lambda: leader.credit == WINDOW + 2 * SIZE)
    stream.unassign(cursor.partition)
    await leader.send([PAYLOAD] * 2)  # they were on their way
    await until(lambda: leader.credit == WINDOW + 6 * SIZE)
    assert not stream.ready


async def test_a_smaller_window_holds_credit_back_and_a_larger_one_gives_it_at_once(reading):
    leader, stream, cursor = reading
    await leader.send([PAYLOAD] * 4)
    stream.resize(SIZE)
    stream.take(cursor, 2 * SIZE)
    await leader.assign(stream, 1)  # the writer has had its turn
    assert leader.credit == WINDOW
    stream.take(cursor, 2 * SIZE)
    await until(lambda: leader.credit == WINDOW + SIZE)
    stream.resize(100 * SIZE)
    await until(lambda: leader.credit == WINDOW + 100 * SIZE)


async def test_a_cursor_that_had_its_turn_comes_last(reading):
    leader, stream, first = reading
    second = await leader.assign(stream, 1)
    for assignment_id in (1, 2):
        await leader.send([PAYLOAD] * 2, assignment_id)
    stream.take(first, 1)
    assert list(stream.ready) == [second, first]


@pytest.mark.parametrize(("checked", "highest"), [(1, 2), (4, 4)])
async def test_a_cursor_has_the_highest_epoch_that_was_checked_or_taken(reading, checked, highest):
    leader, stream, cursor = reading
    cursor.last_epoch = checked
    await leader.send([PAYLOAD])
    stream.take(cursor, SIZE)
    assert cursor.last_epoch == highest


async def test_rule_61_batches_of_another_leadership_are_not_taken(reading):
    leader, stream, cursor = reading
    await leader.send([PAYLOAD], leader_epoch=EPOCH + 1)
    assert (stream.take(cursor, SIZE), cursor.error.reason) == (([], 0), Reason.STALE_LEADER_EPOCH)


async def test_a_damaged_batch_is_an_error_after_those_before_it(reading):
    leader, stream, cursor = reading
    await leader.send([PAYLOAD, PAYLOAD[:-1] + b"x", PAYLOAD])
    await leader.send([PAYLOAD])
    assert [batch.base_offset for batch in stream.take(cursor, WINDOW)[0]] == [0]
    assert "offset 1 is damaged" in cursor.error.message
    await until(lambda: leader.credit == WINDOW + 4 * SIZE)


async def test_a_break_ends_the_cursors_and_drops_their_batches(reading):
    leader, stream, cursor = reading
    await leader.send([PAYLOAD])
    leader.responses.put_nowait(None)
    await until(lambda: cursor.error is not None)
    assert (stream.take(cursor, SIZE), cursor.fetch_offset) == (([], 0), 0)
    assert cursor.error.message == "the stream from leader has ended: the broker has closed it"


@pytest.mark.parametrize("error", [UnavailableError(Reason.NOT_SERVING, "node 1 is down"), KeyError("node 1 is down")])
async def test_a_cursor_tells_why_no_call_was_made(error):
    async def ready(address):
        raise error

    leader, cursor = Leader(), StoredCursor(b"id", TopicPartition("t", 0), 0)
    leader.ready = ready
    async with aclosing(StoredBatchStream(leader, "leader", WINDOW)) as stream:
        stream.assign(cursor)
        await stream.wait()
    assert "node 1 is down" in cursor.error.message


async def test_a_kafka_batch_stays_one_and_loses_its_producer():
    leader = Leader()
    async with aclosing(StoredBatchStream(leader, "leader", WINDOW, strip=True)) as stream:
        cursor = await leader.assign(stream)
        await leader.send([to_kafka(PAYLOAD, 0).run()], field="kafka_batch")
        (batch,), _ = stream.take(cursor, SIZE)
    assert (batch.batch, batch.leader_epoch, check_payload(batch.kafka_batch).producer_id) == (b"", 2, NO_PRODUCER)
