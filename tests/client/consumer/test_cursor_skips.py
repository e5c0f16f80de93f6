"""A cursor that skips deleted records does not know the leader epoch of the record before its new position."""

import pytest

from penstock.client import TopicPartition
from penstock.client.consumer.cursor import NO_EPOCH, PartitionCursor
from penstock.protocol.batch import NewRecord, build
from penstock.v1.consumer_service_pb2 import ConsumedPartition
from penstock.v1.record_pb2 import StoredBatch


def test_the_epoch_of_the_last_record_read_is_not_claimed_for_the_position_after_a_skip():
    cursor = PartitionCursor(bytes(16), TopicPartition("events", 0), 79)
    cursor.expect_after(0)
    unread = PartitionCursor(bytes(16), cursor.partition, 123)
    cursor.skip_to(123)
    assert (cursor.position, cursor.given_epoch) == (123, None)
    cursor.rewind()
    assert (cursor.fetch_offset, cursor.last_epoch) == (123, unread.last_epoch)


@pytest.mark.parametrize("take", [lambda cursor: cursor.take(5), PartitionCursor.take_batch], ids=["records", "batch"])
def test_the_position_passes_deleted_records_once_those_before_them_are_given_out(take):
    """Else a program that reads until the end waits for ever, if no record follows."""
    cursor = PartitionCursor(bytes(16), TopicPartition("events", 0), 7)
    stored = StoredBatch(base_offset=7, last_offset=8, leader_epoch=3, batch=build([NewRecord(None, b"v", 0)] * 2))
    cursor.accept(ConsumedPartition(batches=[stored], leader_epoch=3), None, check_crc=True)
    cursor.skip_to(20)
    cursor.skip_to(30)
    assert cursor.position == 7
    take(cursor)
    assert (cursor.position, cursor.given_epoch) == (30, None)
    assert cursor.again(30).last_epoch == NO_EPOCH
    cursor.rewind()
    assert (cursor.fetch_offset, cursor.last_epoch) == (30, NO_EPOCH)
