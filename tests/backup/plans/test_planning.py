"""What backups take over from each other, and what pruning leaves: by logs that grow and lose their oldest records."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.backup.create.backup_job import _clamped
from penstock.backup.formats import backup_format
from penstock.backup.formats.backup_format import BackupSegment, GroupOffsetBackup, PartitionBackup, TopicBackup
from penstock.backup.plans.backup_plan import (
    KEPT_MS,
    ResumePosition,
    chosen,
    former_partitions,
    lasting_ends,
    pruning,
    takeover,
)
from penstock.internal.v1.data_pb2 import StoredBatch
from tests.backup.world import CONFIG, Log, backup, content_of, stored

APPENDS = st.lists(st.tuples(st.integers(1, 20), st.integers(1, 3000)), max_size=8)
STEPS = st.lists(st.tuples(APPENDS, st.floats(0, 1), st.integers(0, 3)), min_size=1, max_size=8)


@pytest.fixture(autouse=True, scope="module")
def small_segments():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(backup_format, "MIN_SEGMENT_BYTES", 2000)
        patch.setattr("penstock.backup.plans.backup_plan.MIN_SEGMENT_BYTES", 2000)
        patch.setattr(backup_format, "MEAN_SEGMENT_BYTES", 3000)
        patch.setattr(backup_format, "MAX_SEGMENT_BYTES", 8000)
        yield


@given(STEPS)
def test_each_backup_has_exactly_its_log_whatever_others_are_deleted(steps) -> None:
    log, store, kept, former = Log(), {}, [], None
    for number, (appends, trimmed, keep) in enumerate(steps):
        for records, size in appends:
            log.append(records, size)
        if number % 3 == 2:
            log.trim(trimmed)
        former, _ = backup(number, log, former, store)
        kept.append((former, [batch for batch in log.batches if batch[1] >= log.start]))
        if keep:
            plan = pruning([manifest for manifest, _ in kept], keep, stored(store), KEPT_MS)
            assert plan.backups == tuple(manifest.name for manifest, _ in kept[:-keep])
            kept = kept[-keep:]
            for name in plan.objects:
                del store[name]
            assert store.keys() == {name for manifest, _ in kept for name in manifest.objects}
        for manifest, expected in kept:
            assert content_of(manifest, store) == expected


def test_only_what_is_new_is_written() -> None:
    log, store = Log(), {}
    for _ in range(30):
        log.append(10, 1000)
    first, written = backup(1, log, None, store)
    assert written > 30_000
    assert backup(2, log, first, store)[1] == 0
    log.append(10, 1000)
    assert backup(3, log, first, store)[1] < 1100 + backup_format.MAX_SEGMENT_BYTES


def test_a_log_that_is_read_again_gives_the_same_segments() -> None:
    log, store = Log(), {}
    for _ in range(100):
        log.append(10, 1000)
    backup(1, log, None, store)
    log.trim(0.1)
    _, written = backup(2, log, None, store)
    assert written < 3 * backup_format.MAX_SEGMENT_BYTES


A, B = BackupSegment("a", 0, 10, 1, 5000), BackupSegment("b", 10, 20, 2, 5000)


@pytest.mark.parametrize(
    ("log_start", "end", "present", "kept", "position"),
    [
        (0, 20, "ab", (A, B), ResumePosition(20, 2)),
        (0, 50, "ab", (A, B), ResumePosition(20, 2)),
        (15, 50, "ab", (B,), ResumePosition(20, 2)),
        (0, 50, "a", (A,), ResumePosition(10, 1)),
        (0, 50, "b", (), ResumePosition(0)),
        (0, 15, "ab", (A,), ResumePosition(10, 1)),
        (30, 50, "ab", (), ResumePosition(30)),
    ],
)
def test_what_stays_of_the_last_backup(log_start, end, present, kept, position) -> None:
    assert takeover(PartitionBackup(0, 20, (A, B)), log_start, end, present) == (kept, position)


def test_a_little_news_is_stored_about_once_and_in_few_segments(monkeypatch) -> None:
    monkeypatch.setattr(backup_format, "MIN_SEGMENT_BYTES", 1 << 21)
    monkeypatch.setattr(backup_format, "MAX_SEGMENT_BYTES", 1 << 24)
    monkeypatch.setattr("penstock.backup.plans.backup_plan.MIN_SEGMENT_BYTES", 1 << 21)
    log, store, former = Log(), {}, None
    log.append(1000, 1_000_000)
    for number in range(288):
        former, _ = backup(number, log, former, store)
        assert len(former.topics[0].partitions[0].segments) <= 10
        log.append(1, 100)
    assert sum(map(len, store.values())) < 1_300_000


def test_a_compacted_log_is_stored_again_only_where_records_were_removed(monkeypatch) -> None:
    for name, size in (("MIN", 1 << 21), ("MEAN", 1 << 23), ("MAX", 1 << 24)):
        monkeypatch.setattr(backup_format, f"{name}_SEGMENT_BYTES", size)
    monkeypatch.setattr("penstock.backup.plans.backup_plan.MIN_SEGMENT_BYTES", 1 << 21)
    rng, sizes, segments = random.Random(1), {}, []
    batches = [rng.randbytes(16_000) for _ in range(250)]
    for _ in range(38):  # as many as the shipped service keeps
        builder = backup_format.BackupSegmentBuilder(lasting_ends(segments, len(batches), is_compacted=True))
        cuts = [builder.add(StoredBatch(base_offset=at, last_offset=at, batch=one)) for at, one in enumerate(batches)]
        cuts = [cut for cut in (*cuts, builder.finish()) if cut is not None]
        assert [one.batch for cut in cuts for one in backup_format.batches_in(cut.content)] == batches
        segments = [cut.segment for cut in cuts]
        sizes |= {one.name: one.size for one in segments}
        changed = rng.randrange(250)
        batches[changed] = batches[changed][1000:]
        batches.append(rng.randbytes(1000))
    assert (len(segments) < 50, sum(sizes.values()) < 2.5 * 4_000_000) == (True, True)


def test_a_small_last_segment_is_read_again_only_if_more_follows_than_it_has() -> None:
    small = B._replace(size=10)
    former = PartitionBackup(0, 20, (A, small))
    assert takeover(former, 0, 20, "ab").segments == takeover(former, 0, 30, "ab").segments == (A, small)
    assert takeover(former, 0, 31, "ab") == ((A,), ResumePosition(10, 1))


def test_compacted_topics_are_read_from_their_start() -> None:
    log, store = Log(), {}
    log.append(1, 1)
    manifest, _ = backup(1, log, None, store)
    assert former_partitions(manifest, "aa", compacts=False)
    assert not former_partitions(manifest, "aa", compacts=True)
    assert not former_partitions(manifest, "bb", compacts=False)
    was_compacted = TopicBackup("t", "aa", 1, CONFIG | {"cleanup_policy": "compact"}, ())
    assert not former_partitions(type(manifest)("n", 0, "c", "m", (was_compacted,), ()), "aa", compacts=False)


def test_young_objects_stay_because_a_backup_may_be_in_progress() -> None:
    old, young = f"segments/{'a' * 64}", f"segments/{'b' * 64}"
    assert pruning([], 1, stored({old: b""}) | stored({young: b""}, 1), KEPT_MS) == ((), (), (old,))


def test_topics_by_patterns() -> None:
    names = ["orders", "orders-eu", "state"]
    assert chosen(names, []) == names
    assert chosen(names, ["orders-*", "st?te"]) == ["orders-eu", "state"]


def test_no_committed_offset_is_above_what_the_backup_has() -> None:
    committed = GroupOffsetBackup("g", "t", 0, 9, "note")
    assert _clamped(committed, 9) == committed
    assert _clamped(committed, 5) == GroupOffsetBackup("g", "t", 0, 5, "note")
