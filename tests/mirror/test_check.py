"""What a check reports of two logs, also while they change. simulated/test_check_clusters.py has those of nodes."""

import random
import tracemalloc

import pytest

from penstock.client import TopicPartition
from penstock.client.consumer.compaction_progress import CompactionProgress
from penstock.mirror.check import CheckVerdict, PartitionPair, check_partitions, cursor
from penstock.mirror.check.last_values import COPY, SOURCE, LastValueTable
from penstock.mirror.source import CompactedSourceBounds, SourceFault, SourceFaultKind
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_APPEND
from tests.mirror.logs import MemoryLog, record

pytestmark = pytest.mark.long

T = TopicPartition("t", 0)
HEADERS = [(b"a", b"1"), (b"a", b"2"), (b"b", b"")]
RECORDS = [record(offset, b"", b"", HEADERS) for offset in range(10)]
IN_MEMORY, IN_A_FILE = 1 << 20, 1
MEMORIES = pytest.mark.parametrize("memory_bytes", [IN_MEMORY, IN_A_FILE], ids=["memory", "file"])


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(cursor, "RETRY_S", 0)


async def check(source, copy, memory_bytes=IN_MEMORY, **kind):
    (result,) = await check_partitions(source, copy, [PartitionPair(T, T, **kind)], memory_bytes=memory_bytes)
    return result


def keyed(text, **options):
    """Make a log of one word for each offset: `a1` is key a with value 1, `a-` its tombstone, and `.` a gap."""
    words = text.split()
    found = [(at, word[0].encode(), word[1:].encode()) for at, word in enumerate(words) if word != "."]
    records = [record(at, key, None if value == b"-" else value) for at, key, value in found]
    return MemoryLog(records, end=len(words), **options)


@pytest.mark.parametrize("form", [{}, {"span": 4}, {"kafka": True}], ids=["same", "other-batches", "kafka"])
async def test_the_same_records_are_equal_in_any_form(form):
    result = await check(MemoryLog(RECORDS, **form), MemoryLog(RECORDS))
    assert (result.verdict, result.equal_records, result.start, result.end) == (CheckVerdict.EQUAL, 10, 0, 10)
    assert result.sentences() == []


CHANGES = {
    "key": ({"key": b"\x1b[2J"}, r"the key is '' at the source, but '\x1b[2J' here"),
    "absent-key": ({"key": None}, "the key is '' at the source, but absent here"),
    "value": ({"value": b"x"}, "the value differs (0 bytes at the source, 1 byte here)"),
    "absent-value": ({"value": None}, "the value differs (0 bytes at the source, absent here)"),
    "order-of-headers": ({"headers": [HEADERS[1], HEADERS[0], HEADERS[2]]}, "the headers differ"),
    "repeated-header": ({"headers": HEADERS[1:]}, "the headers differ (3 at the source, 2 here)"),
    "absent-header-value": ({"headers": [*HEADERS[:2], (b"b", None)]}, "the headers differ"),
    "timestamp": ({"timestamp_ms": 1001}, "the timestamp is 1000 at the source, but 1001 here"),
}


@pytest.mark.parametrize("is_compacted", [False, True], ids=["kept", "compacted"])
@pytest.mark.parametrize("kafka", [False, True], ids=["penstock", "kafka"])
@pytest.mark.parametrize("name", CHANGES)
async def test_each_part_of_a_record_counts(name, kafka, is_compacted):
    change, text = CHANGES[name]
    changed = [one._replace(**change) if one.offset == 4 else one for one in RECORDS]
    result = await check(MemoryLog(RECORDS, kafka=kafka), MemoryLog(changed, kafka=kafka), is_compacted=is_compacted)
    assert (result.verdict, result.difference_count, result.equal_records) == (CheckVerdict.DIFFERENT, 1, 9)
    assert result.sentences()[0].startswith(f"offset 4: {text}")


@pytest.mark.parametrize(("counts", "verdict"), [(True, CheckVerdict.DIFFERENT), (False, CheckVerdict.EQUAL)])
async def test_the_time_of_the_append_counts_where_consumers_see_it(counts, verdict):
    logs = MemoryLog(RECORDS), MemoryLog(RECORDS)
    for time_ms, log in enumerate(logs):

        def stamp(batch, time_ms=time_ms):
            batch.append_time_ms = time_ms
            batch.timestamp_type = TIMESTAMP_TYPE_APPEND if counts else 0

        log.change_batch = stamp
    assert (await check(*logs)).verdict is verdict


async def test_a_record_that_one_side_lacks_is_a_difference():
    result = await check(keyed(". a1 a2 a3 a4 a5 ."), keyed("a0 a1 . a3 a4 a5 a6"))
    assert result.sentences() == [
        "offset 0: the copy has a record, and the source has none",
        "offset 2: the source has a record, and the copy has none",
        "offset 6: the copy has a record, and the source has none",
    ]


async def test_the_same_bytes_at_other_offsets_differ():
    logs = [keyed(text, span=1, kafka=True) for text in ("a1 . b1", ". a1 b1")]
    assert (await check(*logs)).difference_count == 2


async def test_only_the_first_differences_are_told():
    result = await check(MemoryLog(RECORDS), MemoryLog(end=10))
    assert [one.offset for one in result.differences] == [0, 1, 2, 3, 4]
    assert (result.difference_count, result.sentences()[-1]) == (10, "and 5 more")


async def test_a_copy_that_lags_at_both_ends_is_behind():
    result = await check(MemoryLog(RECORDS, start=4), MemoryLog(RECORDS[:8]))
    assert (result.verdict, result.behind_offsets, result.is_ok) == (CheckVerdict.BEHIND, 2, True)
    assert (result.start, result.end, result.equal_records) == (4, 8, 4)


async def test_a_mirrored_copy_must_not_begin_or_end_later_than_its_source():
    result = await check(MemoryLog(RECORDS[:8]), MemoryLog(RECORDS, start=2))
    assert result.sentences() == [
        "offset 0: the source's log begins here, but the copy only at offset 2",
        "offset 8: the source's log ends here, but the copy at offset 10",
    ]


PROMOTED = {
    "grown-here": ("a1 a2", "a1 a2 b3", CheckVerdict.EQUAL, []),
    "only-a-marker-beyond": ("a1 a2 .", "a1 a2", CheckVerdict.EQUAL, []),
    "late": ("a1 a2 . a3", "a1", CheckVerdict.LATE, ["the source has 2 records beyond the end of the promoted copy"]),
    "both-written": (
        "a1 a2 a3",
        "a1 b2 b3 b4",
        CheckVerdict.DIVERGED,
        ["from offset 1 on, the source has other records than were written here"],
    ),
    "changed": (
        "a1 a2 a3",
        "a1 b2 a3",
        CheckVerdict.DIFFERENT,
        ["offset 1: the key is 'a' at the source, but 'b' here"],
    ),
}


@pytest.mark.parametrize("name", PROMOTED)
async def test_a_promoted_copy(name):
    source, copy, verdict, first = PROMOTED[name]
    result = await check(keyed(source), keyed(copy), is_promoted=True)
    assert (result.verdict, result.sentences()[:1]) == (verdict, first)


STALE = "has a value here, but none at the source: its tombstone may have been missed"
COMPACTED = {
    "source-compacted": (". b1 a2", "a1 b1 a2", []),
    "copy-compacted": ("a1 b1 a2", ". b1 a2", []),
    "tombstone-is-absence": (". . b1", "a1 a- b1", []),
    "and-the-other-way": ("a1 a- b1", ". . b1", []),
    "newer-beyond-the-end": (". b1 a2", "a1 b1", []),
    "tombstone-beyond-the-end": (". b1 a-", "a1 b1", []),
    "missed-tombstone": (". . b1", "a1 . b1", [f"offset 0: key 'a' {STALE}"]),
    "missed-while-behind": (". . b1 c1", "a1 . b1", [f"offset 0: key 'a' {STALE}"]),
    "lost-tombstone": ("a1 a- b1", "a1 . b1", [f"offset 0: key 'a' {STALE}"]),
    "lost-key": ("a1 b1", ". b1", ["offset 0: key 'a' has a value at the source, but none here"]),
    "lost-update": (
        "a1 a2",
        "a1 .",
        ["offset 1: key 'a' has this value at the source, but an older one, of offset 0, here"],
    ),
}


@MEMORIES
@pytest.mark.parametrize("span", [1, 3])
@pytest.mark.parametrize("name", COMPACTED)
async def test_rule_68_compacted_partitions_are_compared_by_last_values(name, span, memory_bytes):
    source, copy, sentences = COMPACTED[name]
    result = await check(keyed(source, span=span), keyed(copy, span=span), memory_bytes, is_compacted=True)
    assert result.sentences() == sentences


async def test_a_promoted_copy_may_have_compacted_a_key_that_was_written_again():
    assert (await check(keyed("a1 b1"), keyed(". b1 a2"), is_compacted=True, is_promoted=True)).is_ok


async def test_compaction_does_not_excuse_a_record_without_a_key():
    result = await check(MemoryLog([record(0, None), record(1, None)]), MemoryLog([record(1, None)]), is_compacted=True)
    assert result.difference_count == 1


def moving_logs(rng, *, is_compacted):
    """Return a source and its true copy. Between any two calls they grow, and are trimmed or compacted."""
    source, copy = MemoryLog(span=rng.randint(1, 4), kafka=rng.random() < 0.3), MemoryLog(span=rng.randint(1, 4))
    trims = not is_compacted or rng.random() < 0.3
    appends = iter(range(90))

    def change():
        for _ in zip(range(rng.randint(0, 2)), appends, strict=False):
            source.append(b"%d" % rng.randrange(12), None if rng.random() < 0.3 else b"%d" % source.end)
        end = min(source.end, copy.end + rng.randint(0, 2))
        copy.records |= {at: source.records[at] for at in range(copy.end, end) if at in source.records}
        copy.end = end
        for log in (source, copy):
            if is_compacted and rng.random() < 0.15:
                log.compact(tombstones_below=copy.end)
        if trims and rng.random() < 0.1:
            copy.trim(source.start)
            source.trim(min(copy.end, source.start + rng.randint(0, 12)))

    for _ in range(40):
        change()
    source.before_call = copy.before_call = change
    return source, copy, trims


@pytest.mark.parametrize("is_compacted", [False, True], ids=["kept", "compacted"])
async def test_logs_that_change_during_the_check_raise_no_alarm(is_compacted):
    for seed in range(200):
        source, copy, _ = moving_logs(random.Random(seed), is_compacted=is_compacted)
        result = await check(source, copy, IN_MEMORY if seed % 10 else IN_A_FILE, is_compacted=is_compacted)
        assert result.sentences() == [], f"seed {seed}"


async def test_rule_68_a_stale_key_is_found_while_the_logs_change():
    found = 0
    for seed in range(60):
        source, copy, trims = moving_logs(random.Random(seed), is_compacted=True)
        gaps = [at for at in range(copy.end) if at not in source.records and at not in copy.records]
        if gaps and not trims:
            copy.records[gaps[-1]] = record(gaps[-1], b"stale")
            result = await check(source, copy, is_compacted=True)
            assert result.sentences() == [f"offset {gaps[-1]}: key 'stale' {STALE}"], f"seed {seed}"
            found += 1
    assert found > 20


def test_the_memory_for_keys_is_bounded():
    table = LastValueTable(200_000)
    tracemalloc.start()
    try:
        for number in range(10_000):
            table.note(b"%d" % number, number, *((SOURCE, COPY) if number % 4000 else (COPY,)))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert list(table.newer_on(COPY)) == [(0, -1), (4000, -1), (8000, -1)]
    table.close()
    assert peak < 200_000


@pytest.mark.parametrize("kind", [SourceFaultKind.UNAVAILABLE, SourceFaultKind.DIVERGED])
async def test_a_side_that_cannot_be_read_is_not_called_equal(monkeypatch, kind):
    monkeypatch.setattr(cursor, "PATIENCE_S", 0.01)
    source = MemoryLog(RECORDS)
    source.fault = SourceFault(kind, "why")
    result = await check(source, MemoryLog(RECORDS))
    assert (result.verdict, result.is_ok) == (CheckVerdict.UNCHECKED, False)
    assert result.problem == "the source cannot be read at offset 0: why"


async def test_a_topic_that_was_made_again_is_not_compared():
    result = await check(MemoryLog(RECORDS), MemoryLog(RECORDS), source_topic_id=b"former")
    assert (result.verdict, result.equal_records) == (CheckVerdict.UNCHECKED, 0)


async def test_progress_rises_to_the_total():
    told = []
    logs, pairs = (MemoryLog(RECORDS, start=1), MemoryLog(RECORDS)), [PartitionPair(T, T)] * 2
    await check_partitions(*logs, pairs, memory_bytes=IN_MEMORY, on_progress=lambda *both: told.append(both))
    assert told == sorted(told)
    assert (told[0], told[-1]) == ((0, 18), (18, 18))
    assert len(set(told)) > 4


async def test_rule_110_a_key_that_stays_ahead_of_the_check_is_no_difference():
    class BusyLog(MemoryLog):
        def _read(self, position):
            read = super()._read(position)
            bounds = CompactedSourceBounds(*read.bounds)
            bounds.compaction = CompactionProgress(compacted_below=self.end)
            return read._replace(bounds=bounds)

    def write_and_compact():
        source.append(b"k", b"v")
        source.compact()

    source = BusyLog([record(0)])
    source.before_call = write_and_compact
    result = await check(source, MemoryLog([record(0)]), is_compacted=True)
    assert not result.differences
    assert "compacted faster" in result.problem
