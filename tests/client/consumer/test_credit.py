"""Credit of batches that nobody reads any more goes back to the server, or the stream would stop one day."""

import asyncio
from types import SimpleNamespace

import pytest

from penstock.client.consumer.consume_stream import LeaderConsumeStream, _ConsumeCall
from penstock.client.consumer.fetcher import ConsumerFetcher
from penstock.client.tasks import end_tasks, let_loop_run
from penstock.v1 import consumer_service_pb2 as pb
from penstock.v1 import record_pb2

BATCH = record_pb2.RecordBatch(records=b"r" * 70)
FORMS = [record_pb2.StoredBatch(batch=BATCH), record_pb2.StoredBatch(kafka_batch=b"k" * BATCH.ByteSize())]


@pytest.mark.parametrize("stored", FORMS, ids=["penstock", "kafka"])
async def test_of_an_assignment_that_has_ended(stored: record_pb2.StoredBatch) -> None:
    stream = LeaderConsumeStream("h:1", None, pb.ConsumeStart(), 1_000, None)
    session = stream._session = _ConsumeCall(None, stream)
    stream._take(session, pb.ConsumedPartition(assignment_id=9, batches=[stored]))
    assert session.credit_bytes == BATCH.ByteSize()


@pytest.mark.parametrize("stored", FORMS, ids=["penstock", "kafka"])
async def test_of_a_former_leader(stored: record_pb2.StoredBatch, monkeypatch: pytest.MonkeyPatch) -> None:
    stream = LeaderConsumeStream("h:1", None, pb.ConsumeStart(), 1_000, None)
    session = stream._session = _ConsumeCall(None, stream)
    fetcher = object.__new__(ConsumerFetcher)
    fetcher._streams = {"h:1": stream}
    monkeypatch.setattr(fetcher, "_assign", lambda _: None)
    cursor = SimpleNamespace(is_stale=lambda _: True)
    fetcher.received(cursor, pb.ConsumedPartition(batches=[stored]), session)
    assert session.credit_bytes == BATCH.ByteSize()


async def test_a_new_call_gets_only_the_credit_that_the_batches_of_former_ones_leave():
    """Otherwise each new connection would add a window to the memory of a slow consumer."""
    written = []

    async def write(request):
        written.append(request)

    stream = LeaderConsumeStream("h:1", SimpleNamespace(received=lambda *_: None), pb.ConsumeStart(), 100, None)
    former, stream._cursors[1] = _ConsumeCall(None, stream), "a cursor"
    stream._take(former, pb.ConsumedPartition(assignment_id=1, batches=[FORMS[0]] * 2))
    stream._read = lambda _: asyncio.Event().wait()
    serving = asyncio.create_task(stream._serve(_ConsumeCall(SimpleNamespace(write=write, cancel=list), stream)))
    await let_loop_run()
    stream.give_back(former, 2 * BATCH.ByteSize())
    await let_loop_run()
    await end_tasks([serving])
    assert [request.credit.bytes for request in written[1:]] == [0, 100]
