"""Records of several partitions on pages, in one order."""

import random

import pytest

from penstock.internal.v1 import console_records_pb2 as pb
from penstock.node.console.records.paging import MAX_PAGE_BYTES, Order, Scanned

pytestmark = pytest.mark.long


def pages(times, order, *, limit=3, window=2, at_once=2, wanted=lambda _: True, size=0):
    """Yield pages as (partition, offset), when each call scans `window` records of `at_once` partitions."""
    spans = [pb.RecordSpan(partition=number, end=len(log)) for number, log in enumerate(times) if log]
    while spans:
        spans.sort(key=order.rank)
        scanned = []
        for span in spans[:at_once]:
            offsets, log = range(span.start, span.end), times[span.partition]
            read, left = (
                (offsets[::-1][:window], offsets[:-window])
                if order.newest_first
                else (offsets[:window], offsets[window:])
            )
            found = [
                pb.ShownRecord(partition=span.partition, offset=at, timestamp_ms=log[at], value={"data": bytes(size)})
                for at in read
                if wanted(log[at])
            ]
            scanned.append(Scanned(span, found, left, log[read[-1]]))
        page = order.page(scanned, spans[at_once:], limit)
        spans = spans[at_once:] + [span for span in page.left if span.start < span.end]
        yield [(one.partition, one.offset) for one in page.records]


@pytest.mark.parametrize("newest_first", [False, True])
@pytest.mark.parametrize("every", [1, 7])
def test_all_partitions_are_merged_by_time_though_a_call_reads_only_some(newest_first, every):
    for seed in range(30):
        chance = random.Random(seed)
        times = [sorted(chance.choices(range(200), k=chance.randrange(12))) for _ in range(chance.randrange(1, 12))]
        listed = [one for page in pages(times, Order(newest_first), wanted=lambda ms: ms % every == 0) for one in page]
        expected = sorted((ms for log in times for ms in log if ms % every == 0), reverse=newest_first)
        assert [times[partition][offset] for partition, offset in listed] == expected, seed
        assert len(set(listed)) == len(listed), seed


@pytest.mark.parametrize("newest_first", [False, True])
def test_a_partition_keeps_its_order_where_its_times_do_not(newest_first):
    for seed in range(30):
        chance = random.Random(seed)
        times = [chance.choices(range(-50, 50), k=9) for _ in range(5)]
        listed = [one for page in pages(times, Order(newest_first)) for one in page]
        for partition in range(5):
            assert [at for p, at in listed if p == partition] == sorted(range(9), reverse=newest_first), seed


def test_live_waits_for_no_other_partition():
    assert next(pages([[5], [1]], Order(newest_first=False, waits=False), at_once=1)) == [(0, 0)]


def test_a_page_has_a_limited_size_but_at_least_one_record():
    assert list(pages([[1, 2]], Order(newest_first=False), size=MAX_PAGE_BYTES)) == [[(0, 0)], [(0, 1)]]
