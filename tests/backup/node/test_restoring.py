"""Batches of a backup in the log of a partition: at their own offsets, committed as all others."""

import asyncio
from unittest import mock

import pytest

from penstock.internal.v1 import data_pb2 as twin
from penstock.node.requests.copied_batches import RUN_BATCHES
from penstock.node.requests.validation import MAX_SPAN, validate_restored
from penstock.node.services.admin.backup_service import _append
from penstock.protocol.batch import NOT_STAMPED, NewRecord, ProducerStamp, build, header_of, seal
from penstock.protocol.errors import PenstockError
from penstock.protocol.kafka_batch import seal_kafka
from penstock.protocol.markers import marker
from penstock.protocol.reasons import Reason
from tests.node.partitions.replica import TIMEOUT_MS, UNCOMMITTED, Replica, reason
from tests.waiting import until

EMPTY = seal(b"", header_of(build([NewRecord(None, None, 0)]))._replace(record_count=0))


def stored(base: int, last: int | None = None, content=None, **fields) -> twin.StoredBatch:
    """A batch of a backup, with one record unless `content` says otherwise."""
    content = build([NewRecord(b"k", b"v", 5)]) if content is None else content
    payload = content if isinstance(content, bytes) else content.SerializeToString()
    last = base if last is None else last
    return twin.StoredBatch(base_offset=base, last_offset=last, append_time_ms=7, batch=payload, **fields)


def refusal(batch: twin.StoredBatch) -> str:
    with pytest.raises(PenstockError) as caught:
        validate_restored(batch)
    assert caught.value.reason is Reason.INVALID_BATCH
    return caught.value.message


async def test_a_log_may_begin_above_0_and_have_gaps() -> None:
    replica, answers = Replica(leader_epoch=4), []
    for run in ([stored(0, 999, EMPTY)], [stored(1000), stored(1001, 1005)]):
        replica.partition.restore_batches(list(map(validate_restored, run)), TIMEOUT_MS, answers.append)
    assert answers == []
    replica.replicate()
    assert [answer.base_offset for answer in answers] == [0, 1000]
    read = await replica.read(UNCOMMITTED, 1000)
    found = [(batch.base_offset, batch.last_offset, batch.leader_epoch, batch.append_time_ms) for batch in read]
    assert found == [(1000, 1000, 4, 7), (1001, 1005, 4, 7)]


def test_a_batch_that_does_not_continue_the_log_is_refused() -> None:
    replica = Replica()
    for base in (1, 5):
        with pytest.raises(PenstockError) as caught:
            replica.partition.restore_batches([validate_restored(stored(base))], TIMEOUT_MS, print)
        assert caught.value.reason is Reason.EXPECTED_OFFSET_MISMATCH
        assert caught.value.metadata == {"log_end_offset": "0"}


def test_it_fails_if_the_batch_does_not_reach_the_replicas_in_time() -> None:
    replica, answers = Replica(), []
    replica.partition.restore_batches([validate_restored(stored(0))], TIMEOUT_MS, answers.append)
    replica.flush()
    replica.tick(TIMEOUT_MS)
    assert reason(answers) is Reason.OUTCOME_UNKNOWN


def test_what_a_backup_never_has_is_refused() -> None:
    records = [NewRecord(None, b"v", 0)] * 2
    of_producer = build(records, stamp=ProducerStamp(1, 0, 0))
    assert "belongs to a producer" in refusal(stored(0, 1, of_producer))
    assert "belongs to a producer" in refusal(stored(0, 0, marker(1, 0, committed=True, now_ms=0)))
    assert "2 records for 1 offsets" in refusal(stored(0, 0, build(records)))
    assert "it ends at" in refusal(stored(5, 4))
    assert "it ends at" in refusal(stored(0, MAX_SPAN))
    assert "it ends at" in refusal(stored(-1))
    assert "unknown" in refusal(stored(0, timestamp_type=9))
    assert "not a RecordBatch" in refusal(stored(0, content=b"\xff"))
    assert "CRC" in refusal(stored(0, content=build([NewRecord(None, b"v", 0)]).SerializeToString()[:-1] + b"w"))


def test_a_batch_of_a_kafka_client_stays_one() -> None:
    header = header_of(build([NewRecord(None, b"v", 0)]))
    payload = seal_kafka(header._replace(record_count=0).stamped(NOT_STAMPED), 3, b"")
    batch = validate_restored(twin.StoredBatch(base_offset=0, last_offset=3, kafka_batch=payload))
    assert batch.payload == payload


async def test_the_batch_of_a_cancelled_call_is_committed_before_its_end_is_told():
    replica = Replica()
    call = asyncio.create_task(_append(replica.partition, [validate_restored(stored(0))], 60))
    await asyncio.sleep(0)
    call.cancel()
    await asyncio.wait([call])
    with pytest.raises(PenstockError, match="not committed yet"):
        await _append(replica.partition, [], 60)
    replica.replicate()
    await _append(replica.partition, [], 60)
    assert replica.partition.high_watermark == 1


async def test_small_batches_share_their_writes_and_keep_their_offsets() -> None:
    replica, count = Replica(), RUN_BATCHES + 2
    shell, batches = replica.partition.shell, [validate_restored(stored(base)) for base in range(count)]
    with mock.patch.object(shell, "append_batches", wraps=shell.append_batches) as written:
        appending = asyncio.create_task(_append(replica.partition, batches, 60))
        await until(lambda: replica.partition.log_end_offset == count)
    assert [len(call.args[0]) for call in written.call_args_list] == [RUN_BATCHES, 2]
    assert not appending.done()
    replica.replicate()
    await appending
    assert [batch.base_offset for batch in await replica.read(UNCOMMITTED, 0)] == list(range(count))
