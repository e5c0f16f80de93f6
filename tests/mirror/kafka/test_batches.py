"""Rule 59: from a partition's part of a Fetch response to stored batches."""

import random
import struct
import zlib
from typing import NamedTuple

import google_crc32c
import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.mirror.check.records import records_of
from penstock.mirror.kafka import batches as module
from penstock.mirror.kafka.batches import AbortedTransaction, committed_batches
from penstock.mirror.source import NO_EPOCH, SourceFaultKind
from penstock.node.requests.validation import validate_restored
from penstock.protocol.batch import NewRecord, build
from penstock.protocol.kafka_batch import HEADER_BYTES, HIDDEN, kafka_prefix
from penstock.protocol.kafka_compression import compress_for_kafka
from penstock.protocol.payload import plain, times_of, to_kafka
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_APPEND
from tests.mirror.reading import values_of

pytestmark = pytest.mark.long

NOW_MS = 2_000_000
FAR = 2**62
APPEND_TIME, TRANSACTIONAL, CONTROL, DELETE_HORIZON = 0x08, 0x10, 0x20, 0x40


def framed(base, records=b"", count=0, *, span=None, attributes=0, producer=-1, times=(1_000, 1_000), epoch=3):
    stamp = (producer, -1, -1) if producer < 0 else (producer, 0, 7)
    covered = struct.pack(">hiqqqhii", attributes, (span or count) - 1, *times, *stamp, count) + records
    return struct.pack(">qiiBI", base, len(covered) + 9, epoch, 2, google_crc32c.value(covered)) + covered


def encoded(values, times=None):
    made = build(
        [NewRecord(None, value, time_ms) for value, time_ms in zip(values, times or [0] * len(values), strict=True)]
    )
    return to_kafka(made.SerializeToString(), len(values) - 1).run()[HEADER_BYTES:]


def data(base, count=1, **fields):
    return framed(base, encoded([b"%d" % (base + n) for n in range(count)]), count, **fields)


def marker(base, producer, *, commits=False, is_emptied=False):
    record = b"" if is_emptied else b"\x20\0\0\0\x08\0\0\0" + bytes([commits]) + b"\x0c" + bytes(7)
    return framed(base, record, int(not is_emptied), span=1, attributes=TRANSACTIONAL | CONTROL, producer=producer)


def convert(records, aborted=(), offset=0, stable_end=FAR):
    return committed_batches(records, [AbortedTransaction(*one) for one in aborted], offset, stable_end, NOW_MS)


def offsets(found):
    assert found.fault is None
    assert all(value == b"%d" % offset for offset, value in values_of(found.batches))
    return [offset for offset, _ in values_of(found.batches)]


class Entry(NamedTuple):
    base: int
    last: int
    content: bytes
    is_kept: bool


@st.composite
def logs(draw):
    """Return a log with transactions and gaps, its aborted ones with their markers' offsets, and its stable end."""
    entries, aborts, pending, end = [], [], {}, 0
    steps = st.tuples(st.sampled_from("wwwpicae"), st.integers(0, 2), st.integers(1, 3), st.sampled_from([0, 0, 0, 4]))
    for kind, producer, count, gap in draw(st.lists(steps, max_size=25)):
        base = end + gap
        if kind in "wpi":
            fields = {"w": {"attributes": TRANSACTIONAL, "producer": producer}, "i": {"producer": producer}, "p": {}}
            if kind == "w":
                pending.setdefault(producer, []).append(len(entries))
            entries.append(Entry(base, base + count - 1, data(base, count, **fields[kind]), kind != "w"))
        else:
            own = pending.pop(producer, [])
            for index in own:
                entries[index] = entries[index]._replace(is_kept=kind == "c")
            if own and kind != "c":
                aborts.append((producer, entries[own[0]].base, base))
            content = marker(base, producer, commits=kind == "c", is_emptied=kind == "e")
            entries.append(Entry(base, base, content, is_kept=False))
        end = entries[-1].last + 1
    return entries, aborts, min([end, *(entries[own[0]].base for own in pending.values())])


@given(logs(), st.data())
def test_each_offset_has_the_committed_record_or_nothing(log, choose):
    entries, aborts, stable_end = log
    offset = choose.draw(st.integers(0, stable_end))
    served = [entry for entry in entries if entry.last >= offset]
    whole = b"".join(entry.content for entry in served)
    size = choose.draw(st.just(len(whole)) | st.integers(0, len(whole)))
    listed = choose.draw(st.permutations([(producer, first) for producer, first, last in aborts if last >= offset]))
    found = convert(whole[:size], listed, offset, stable_end)
    expected = []
    for entry in served:
        size -= len(entry.content)
        if size >= 0 and entry.last < stable_end:
            expected.append(entry)
    assert [(one.base_offset, one.last_offset, one.leader_epoch) for one in found.batches] == [
        (entry.base, entry.last, 3) for entry in expected
    ]
    assert offsets(found) == [n for entry in expected if entry.is_kept for n in range(entry.base, entry.last + 1)]
    for batch, entry in zip(found.batches, expected, strict=True):
        validate_restored(batch)
        assert batch.kafka_batch == (plain(entry.content[16:]) if entry.is_kept else b"")


def test_a_producer_is_aborted_from_each_listed_offset_to_its_next_marker(monkeypatch):
    own = {"attributes": TRANSACTIONAL, "producer": 7}
    records = b"".join(
        [
            data(5, **own),  # its transaction began before the fetch
            data(6, attributes=TRANSACTIONAL, producer=8),
            marker(7, 8, commits=True),
            data(8, **own),
            marker(9, 7),
            marker(10, 7),  # of a transaction without records, which has no entry
            data(11, **own),
            marker(12, 7, commits=True),
            data(13, **own),
            marker(14, 7, is_emptied=True),
            data(15, **own),
        ]
    )
    assert offsets(convert(records, [(7, 13), (7, 2)], 5)) == [6, 11, 15]
    monkeypatch.setattr(module, "abort_filter", lambda _: lambda *_: False)
    assert offsets(convert(records, [(7, 13), (7, 2)], 5)) == [5, 6, 8, 11, 13, 15]


def test_a_batch_that_the_cleaner_emptied_keeps_its_offsets():
    (batch,) = convert(framed(4, span=6, producer=7)).batches
    assert (batch.base_offset, batch.last_offset, validate_restored(batch).header.record_count) == (4, 9, 0)


def test_the_marker_of_penstocks_port_within_a_batch_is_left_out():
    found = convert(data(0, 2, span=5) + kafka_prefix(4, 3, len(HIDDEN)) + HIDDEN + data(5))
    assert [(one.base_offset, one.last_offset) for one in found.batches] == [(0, 4), (5, 5)]


@pytest.mark.parametrize(
    ("attributes", "largest_ms", "expected"),
    [(0, 1_000, 1_000), (0, -1, NOW_MS), (0, NOW_MS + 5, NOW_MS), (APPEND_TIME, NOW_MS + 5, NOW_MS + 5)],
)
def test_append_times(attributes, largest_ms, expected):
    (batch,) = convert(data(0, attributes=attributes, producer=7, times=(-1, largest_ms))).batches
    assert (batch.append_time_ms, batch.timestamp_type) == (expected, TIMESTAMP_TYPE_APPEND if attributes else 0)


def test_a_delete_horizon_does_not_change_the_timestamps():
    horizon_ms = 86_400_000
    records = encoded([b"", b"1", None], [horizon_ms, 1_000, 900])[len(encoded([b""])) :]
    (batch,) = convert(
        framed(0, records, 2, span=3, attributes=DELETE_HORIZON, producer=7, times=(horizon_ms, 1_000))
    ).batches
    assert list(times_of(validate_restored(batch).payload)) == [(1, 1_000), (2, 900)]
    assert batch.append_time_ms == 1_000


def old_message(magic, offset, value, key=None, attributes=0, time_ms=5):
    fields = [struct.pack(">i", -1) if one is None else struct.pack(">i", len(one)) + one for one in (key, value)]
    body = bytes((magic, attributes)) + (struct.pack(">q", time_ms) if magic else b"") + b"".join(fields)
    return struct.pack(">qiI", offset, 4 + len(body), zlib.crc32(body)) + body


def wrapper(magic, last, inner, codec=1, attributes=0):
    packed = compress_for_kafka(inner, codec + 1)
    if (magic, codec) == (0, 3):  # with the checksum that Kafka wrote before KIP-57
        packed = bytes.fromhex("04224d1860401a") + packed[7:]
    return old_message(magic, last, packed, attributes=codec | attributes, time_ms=77)


def compared(found):
    assert found.fault is None
    assert all(validate_restored(one) and one.leader_epoch in {NO_EPOCH, 3} for one in found.batches)
    return [(one.offset, one.key, one.value, one.timestamp_ms) for batch in found.batches for one in records_of(batch)]


@pytest.mark.parametrize("codec", [1, 2, 3], ids=["gzip", "snappy", "lz4"])
@pytest.mark.parametrize("magic", [0, 1])
def test_old_messages_keep_offsets_keys_values_and_timestamps(magic, codec):
    """Compaction has left gaps. Within a wrapper, offsets are absolute in format 0 and relative in format 1."""
    wrapped = [(12, b"k", None, 9), (15, None, b"", 7), (16, b"", b"v", 8)]
    inner = b"".join(old_message(magic, n - 10 * magic, value, key, time_ms=ms) for n, key, value, ms in wrapped)
    log = old_message(magic, 4, b"plain", b"p") + wrapper(magic, 16, inner, codec) + data(20)
    expected = [(*one[:3], one[3] if magic else -1) for one in [(4, b"p", b"plain", 5), *wrapped]]
    assert compared(convert(log)) == [*expected, (20, None, b"20", 1_000)]
    assert compared(convert(log, offset=13, stable_end=20)) == expected[1:]
    for size in range(len(log)):
        assert compared(convert(log[:size])) in ([], expected[:1], expected)


def test_old_messages_keep_their_append_time():
    log = old_message(1, 0, b"a", attributes=APPEND_TIME) + wrapper(1, 1, old_message(1, 0, b"b"), 1, APPEND_TIME)
    found = convert(log)
    assert compared(found) == [(0, None, b"a", 5), (1, None, b"b", 77)]
    assert {one.timestamp_type for one in found.batches} == {TIMESTAMP_TYPE_APPEND}


def test_an_old_message_after_a_batch_comes_with_the_next_fetch():
    old = old_message(1, 1, b"1", bytes(99))
    assert (offsets(convert(data(0) + old)), offsets(convert(old + data(2), offset=1))) == ([0], [1, 2])


@pytest.mark.parametrize(
    ("bad", "kind", "words"),
    [
        pytest.param(old_message(0, 1, b"a")[:-1] + b"b", "UNAVAILABLE", "has a wrong CRC", id="old CRC"),
        pytest.param(wrapper(1, 1, old_message(1, 0, bytes(999))), "UNREADABLE", "at most 344 bytes", id="old large"),
        pytest.param(wrapper(1, 1, b""), "UNREADABLE", "cannot be converted", id="old empty"),
        pytest.param(wrapper(0, 1, struct.pack(">qi14x", 1, -12)[:17]), "UNREADABLE", "converted", id="old cut"),
        pytest.param(wrapper(0, 1, struct.pack(">qi6xi4x", 1, -12, 99)), "UNREADABLE", "converted", id="old length"),
        pytest.param(data(1)[:16] + b"\3" + data(1)[17:], "UNREADABLE", "has the format 3", id="format 3"),
        pytest.param(data(1)[:-1] + b"\x01", "UNAVAILABLE", "has a wrong CRC", id="CRC"),
        pytest.param(data(1, attributes=5), "UNREADABLE", "unknown compression 5", id="codec"),
        pytest.param(data(1, 3, span=2), "UNREADABLE", "3 records for 2 offsets", id="count"),
        pytest.param(framed(1, count=1_000_001), "UNREADABLE", "the limit is 1000000", id="many"),
        pytest.param(framed(1, bytes(300), 1), "UNREADABLE", "has 345 bytes, the limit is 344", id="large"),
        pytest.param(data(1)[:8] + b"\xff" * 4 + data(1)[12:], "UNREADABLE", "shorter than", id="length"),
    ],
)
def test_a_bad_batch_is_reported_after_those_before_it(bad, kind, words, monkeypatch):
    monkeypatch.setattr(module, "MAX_BATCH_BYTES", 344)
    assert offsets(convert(data(0) + bad + data(9))) == [0]
    batches, fault = convert(bad, offset=1)
    assert (batches, fault.kind) == ([], SourceFaultKind[kind])
    assert fault.message.startswith("the batch at offset 1 ")
    assert words in fault.message


def test_the_largest_batch_passes_and_a_larger_one_if_it_is_aborted(monkeypatch):
    monkeypatch.setattr(module, "MAX_BATCH_BYTES", 345)
    found = convert(framed(0, bytes(300), 1) + framed(1, bytes(999), 1, attributes=TRANSACTIONAL, producer=7), [(7, 1)])
    assert [len(one.kafka_batch) for one in found.batches] == [345, 0]


@pytest.mark.parametrize("seed", range(3))
def test_damaged_responses_give_batches_in_order_that_a_node_takes(seed):
    chance = random.Random(seed)
    own = {"attributes": TRANSACTIONAL, "producer": 7}
    parts = [data(0, 2), data(2, **own), marker(3, 7), data(6, 3, **own), marker(9, 7, commits=True), data(10)]
    for _ in range(1_500):
        damaged = [bytearray(part) for part in parts]
        for part in chance.sample(damaged, 2):
            part[chance.randrange(61)] = chance.choice([0, 1, 0x7F, 0x80, 0xFF, chance.randrange(256)])
            if chance.random() < 0.8:
                part[17:21] = google_crc32c.value(bytes(part[21:])).to_bytes(4)
        whole = b"".join(damaged)
        batches, fault = convert(whole[: chance.randrange(2 * len(whole))], [(7, 2)], 1)
        assert not (batches and fault)
        end = 0
        for batch in batches:
            validate_restored(batch)
            assert end <= batch.base_offset <= batch.last_offset
            end = batch.last_offset + 1
