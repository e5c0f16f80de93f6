"""What a stream from a Penstock source holds, and the credit that it gives."""

from penstock.client import TopicPartition
from penstock.client.mirror.penstock_source.window import FORGET_MS, HOLD_MS, FetchWindow
from penstock.client.mirror.source import SourceFaultKind, SourcePosition
from penstock.internal.v1.data_pb2 import ConsumedPartition, StoredBatch
from penstock.protocol.batch import NO_PRODUCER, NewRecord, ProducerStamp, build
from penstock.protocol.payload import check_payload, to_kafka

EPOCH = 5
PAYLOAD = build([NewRecord(None, bytes(1000), 0, [])], stamp=ProducerStamp(7, 0, 0)).SerializeToString()
SIZE = len(PAYLOAD)


def at(partition, offset=0, epoch=None):
    return SourcePosition(TopicPartition("t", partition), b"id", offset, epoch)


def assigned(*positions):
    window = FetchWindow()
    for position in window.select(positions, 0):
        window.assign(position, EPOCH)
    window.requests()
    return window


def sent(assignment_id, payloads, leader_epoch=EPOCH, field="batch"):
    batches = [
        StoredBatch(base_offset=offset, last_offset=offset, leader_epoch=2, **{field: payload})
        for offset, payload in enumerate(payloads)
    ]
    return ConsumedPartition(assignment_id=assignment_id, leader_epoch=leader_epoch, batches=batches)


def kinds(window):
    return [request.WhichOneof("request") for request in window.requests()]


def test_credit_comes_back_only_for_what_is_taken_or_dropped():
    window = assigned(at(0))
    assert (window.credit(4 * SIZE), window.credit(4 * SIZE)) == (4 * SIZE, 0)
    window.receive(sent(1, [PAYLOAD] * 4))
    assert window.credit(4 * SIZE) == 0
    assert len(window.take(2 * SIZE)[0].batches) == 2
    assert window.credit(4 * SIZE) == 2 * SIZE
    assert window.select([at(0, 9)], 0) == [at(0, 9)]
    window.receive(sent(1, [PAYLOAD] * 2))  # they were on their way
    assert (window.take(SIZE), window.credit(4 * SIZE)) == ([], 4 * SIZE)


def test_a_partition_that_is_left_out_is_paused_and_keeps_its_batches():
    window = assigned(at(0))
    window.receive(sent(1, [PAYLOAD]))
    window.select([], 0)
    window.make_room(SIZE, HOLD_MS - 1)
    assert (window.take(SIZE), kinds(window)) == ([], ["pause"])
    assert (window.select([at(0)], 1), kinds(window)) == ([], ["resume"])
    assert len(window.take(SIZE)[0].batches) == 1


def test_a_paused_partition_gives_up_a_full_window_and_later_its_assignment():
    window = assigned(at(0), at(1))
    window.receive(sent(1, [PAYLOAD]))
    window.select([], 0)
    window.make_room(SIZE, HOLD_MS)
    assert (len(window), window.credit(SIZE + 1)) == (1, 2 * SIZE + 1)
    window.select([], FORGET_MS)
    assert len(window) == 0


def test_the_stream_goes_on_only_with_the_highest_epoch_that_was_checked_or_read():
    for epoch, goes_on in ((4, True), (2, False), (5, False)):
        window = assigned(at(0, 0, 4))
        window.receive(sent(1, [PAYLOAD]))
        window.take(SIZE)
        assert (window.select([at(0, 1, epoch)], 0) == []) is goes_on


def test_batches_of_another_leadership_are_not_taken():
    window = assigned(at(0))
    window.receive(sent(1, [PAYLOAD], EPOCH + 1))
    (read,) = window.take(SIZE)
    assert (read.batches, read.fault.kind) == ((), SourceFaultKind.UNAVAILABLE)


def test_a_damaged_batch_is_a_fault_after_those_before_it():
    window = assigned(at(0))
    window.receive(sent(1, [PAYLOAD, PAYLOAD[:-1] + b"x", PAYLOAD]))
    assert [batch.base_offset for batch in window.take(9 * SIZE)[0].batches] == [0]
    (read,) = window.take(9 * SIZE)
    assert read.fault.kind is SourceFaultKind.UNAVAILABLE
    assert "offset 1 is damaged" in read.fault.message


def test_a_kafka_batch_stays_one_and_loses_its_producer():
    window = assigned(at(0))
    window.receive(sent(1, [to_kafka(PAYLOAD, 0).run()], field="kafka_batch"))
    (batch,) = window.take(SIZE)[0].batches
    assert (batch.batch, batch.leader_epoch, check_payload(batch.kafka_batch).producer_id) == (b"", 2, NO_PRODUCER)
