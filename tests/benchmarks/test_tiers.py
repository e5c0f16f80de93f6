"""The benchmark of old tiers counts what a real service does, on a history that the product accepts as its own."""

import pytest

from benchmarks.storage.tier_aims import CHECK_REQUESTS, NODE, SERVICE, measure_seek, measure_service
from benchmarks.storage.tier_bucket import PAGE_OBJECTS, BucketObject, CountingBucket, RequestKind
from benchmarks.storage.tier_history import HistorySize
from penstock.backup.locations.index_tree import FANOUT
from penstock.backup.plans.pack_plan import MERGED_RUNS, MERGES

pytestmark = pytest.mark.long


def test_pages_have_stored_and_generated_objects_in_one_order():
    bucket, rests = CountingBucket(), sorted(f"{number}.a" for number in range(700))
    for prefix in ("tier/2.", "tier/1.", "tier/10."):
        bucket.put_series(prefix, [(rest, BucketObject(0, bytes)) for rest in rests])
    stored = ["tier/1.5.index", "tier/shared.1"]
    for name in ("spare/1", *stored, "unrelated"):
        bucket.put(name, b"")
    listed = [""]
    while page := bucket.page("tier/", listed[-1])[:PAGE_OBJECTS]:
        listed += [name for name, _ in page]
    assert listed[1:] == sorted([*stored, *(f"tier/{at}.{rest}" for at in (1, 2, 10) for rest in rests)])
    assert [bucket.delete(name) for name in ("tier/1.5.index", "tier/1.5.a")] == [True, False]


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_the_generated_history_is_the_steady_state_of_the_service():
    stats = measure_service(HistorySize(MERGES, FANOUT + 10, 2_000), with_commands=True)
    requests = stats.service.traffic.requests
    # One partition leaves the packs, with a day's records. So the cycle has uploaded each record three times.
    assert [requests[RequestKind(SERVICE, "PUT", kind)] for kind in ("segments", "indexes")] == [1, 1]
    assert requests[RequestKind(SERVICE, "PUT", "packs")] == MERGED_RUNS + 1
    assert 3 < stats.ratio("PUT") < 4
    assert requests[RequestKind(NODE, "GET", "catalogs")] >= MERGED_RUNS
    counted = sum(map(stats.requests, ("GET", "PUT", "LIST", "DELETE"))) - CHECK_REQUESTS
    assert counted * MERGED_RUNS == pytest.approx(requests.total())


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_the_consumer_searches_the_bucket():
    assert measure_seek(2).traffic.requests[RequestKind(NODE, "GET", "packs")] > 0
