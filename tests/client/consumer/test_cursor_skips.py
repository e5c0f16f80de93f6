"""A cursor that skips deleted records does not know the leader epoch of the record before its new position."""

from penstock.client import TopicPartition
from penstock.client.consumer.cursor import PartitionCursor


def test_the_epoch_of_the_last_record_read_is_not_claimed_for_the_position_after_a_skip():
    cursor = PartitionCursor(bytes(16), TopicPartition("events", 0), 79)
    cursor.expect_after(0)
    unread = PartitionCursor(bytes(16), cursor.partition, 123)
    cursor.skip_to(123)
    assert (cursor.position, cursor.given_epoch) == (123, None)
    cursor.rewind()
    assert (cursor.fetch_offset, cursor.last_epoch) == (123, unread.last_epoch)
