"""When the reader of a Penstock leader goes on with an assignment, and when it makes a new one."""

import pytest

from penstock.client import TopicPartition
from penstock.client.consumer.stored_stream import StoredCursor
from penstock.mirror.penstock_source import reader
from penstock.mirror.source import SourcePosition
from penstock.protocol.batch import NewRecord, build
from tests.client import reference_server
from tests.mirror.reading import MIB, after, answer, at, opened, values_of

pytestmark = pytest.mark.long


@pytest.fixture
def assigned(monkeypatch):
    """The partition and offset of each assignment that a broker gets."""
    seen, assign = [], reference_server.ConsumeStream.assign

    def noted(stream, position):
        seen.append((position.partition, position.fetch_offset))
        assign(stream, position)

    monkeypatch.setattr(reference_server.ConsumeStream, "assign", noted)
    return seen


@pytest.mark.parametrize(("hold_ms", "assignments"), [(3_600_000, [(0, 0)]), (0, [(0, 0), (0, 1)])])
async def test_a_partition_that_is_left_out_is_read_again_only_after_its_time(
    cluster, assigned, monkeypatch, hold_ms, assignments
):
    monkeypatch.setattr(reader, "HOLD_MS", hold_ms)
    topic = cluster.create("t")
    for value in (b"first", b"second"):
        cluster.log("t").append(build([NewRecord(None, value, 1)]))
    async with opened(cluster.bootstrap()) as (_, source):
        position = after(await answer(source, at(topic), 1))
        assert await source.fetch(cluster.log("t").leader, [], MIB, 0) == []
        assert values_of((await answer(source, position)).batches) == [(1, b"second")]
    assert assigned == assignments


async def test_the_limit_of_assignments_counts_only_partitions_that_are_asked_for(cluster, monkeypatch):
    monkeypatch.setattr(reader, "STREAM_ASSIGNMENTS", 1)
    monkeypatch.setattr(reader, "HOLD_MS", 3_600_000)
    topic = cluster.create("t", 2)
    for partition in range(2):
        cluster.lead("t", partition, 1)
        cluster.log("t", partition).append(build([NewRecord(None, b"x", 1)]))
    async with opened(cluster.bootstrap()) as (_, source):
        positions = [after(await answer(source, at(topic, partition=partition))) for partition in range(2)]
        (read,) = await source.fetch(1, positions, MIB, 0)
    assert (read.position, "run another one" in read.fault.message) == (positions[0], True)


@pytest.mark.parametrize(("epoch", "goes_on"), [(4, True), (None, True), (2, False), (5, False)])
def test_rule_61_an_assignment_goes_on_only_with_the_epoch_that_was_checked_or_read(epoch, goes_on):
    position = SourcePosition(TopicPartition("t", 0), b"id", 1, epoch)
    assert reader._continues(StoredCursor(position.topic_id, position.partition, 1, 4), position) is goes_on
