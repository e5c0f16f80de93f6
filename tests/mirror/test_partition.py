"""The core of a partition's copy, and what it makes of batches."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client import TopicPartition
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.mirror.batches import RUN_BATCHES, runs_of, without_records_below
from penstock.mirror.lag import SAMPLES, MirrorLagTracker
from penstock.mirror.partition import AppendBatches, MirrorCoverage, PartitionMirrorCore, SaveState, stop_of
from penstock.mirror.source import SourceBounds, SourceFault, SourceFaultKind, SourceRead
from penstock.protocol.batch import NewRecord, build, read
from penstock.protocol.payload import check_payload, record_batch_of, to_kafka
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1 import record_pb2


def batch(base, end, epoch=0, *, kafka=False):
    """Each record has its offset as its value, and a time that falls."""
    records = [NewRecord(b"k", b"%d" % at, 10_000 - at, [("h", None)]) for at in range(base, end)]
    payload = build(records, record_pb2.COMPRESSION_ZSTD).SerializeToString()
    content = {"kafka_batch": to_kafka(payload, end - base - 1).run()} if kafka else {"batch": payload}
    return StoredBatch(base_offset=base, last_offset=end - 1, leader_epoch=epoch, append_time_ms=7, **content)


def records_of(batches):
    found = []
    for stored in batches:
        payload = stored.kafka_batch or stored.batch
        if check_payload(payload).record_count:
            whole = record_batch_of(payload)
            found += [
                (
                    stored.base_offset + one.offset_delta,
                    int(one.value),
                    whole.base_timestamp_ms + one.timestamp_delta_ms,
                )
                for one in read(whole)
            ]
    return found


def spans(batches):
    return [(one.base_offset, one.last_offset + 1) for one in batches]


class Copy:
    """A core, and a target that does what it is asked."""

    def __init__(self, end=0, state=None, *, accepts_gap=False):
        self.core = PartitionMirrorCore(TopicPartition("t", 0), b"id", accepts_gap=accepts_gap)
        self.end, self.start, self.now_ms = end, 0, 1_000_000
        self.state = state or pb.MirrorPartitionState()
        self.log = []
        assert self.flush() == ["end?", "state?"]

    def step(self):
        request = self.core.next_request(self.now_ms, 1000)
        if isinstance(request, SaveState):
            self.state.MergeFrom(request.state or pb.MirrorPartitionState())
            self.core.on_saved(self.state)
            return "state?" if request.state is None else f"epoch {self.state.source_epoch}"
        if request is None:
            return None
        for one in request.batches:
            assert one.base_offset == self.end
            self.end = one.last_offset + 1
        self.log += request.batches
        self.start = max(self.start, min(request.log_start_offset, self.end))
        self.core.on_appended(self.end, self.start)
        return spans(request.batches) or "end?"

    def flush(self):
        return list(iter(self.step, None))

    def fetch(self, *batches, start=0, fault=None):
        end = batches[-1].last_offset + 1 if batches else max(start, self.end)
        fault = fault and SourceFault(fault, "so it says")
        self.core.on_fetched(SourceRead(self.core.position, batches, SourceBounds(start, end, end), fault), self.now_ms)

    def inspect(self, end, start=0):
        self.core.on_inspected(SourceRead(self.core.position, (), SourceBounds(start, end, end)), self.now_ms)

    @property
    def progress(self):
        return self.core.state(self.now_ms, 1000).progress


def test_an_epoch_is_stored_after_all_earlier_batches_and_before_its_own():
    copy = Copy()
    copy.fetch(batch(0, 2, 3), batch(2, 3, 3), batch(5, 6, 4))
    assert copy.flush() == ["epoch 3", [(0, 2), (2, 3)], "epoch 4", [(3, 5), (5, 6)]]
    assert [offset for offset, _, _ in records_of(copy.log)] == [0, 1, 2, 5]
    assert (copy.core.position.offset, copy.core.position.leader_epoch, copy.core.queued_bytes) == (6, 4, 0)


def test_a_new_process_reads_on_from_the_end_with_the_stored_epoch():
    copy = Copy(40, pb.MirrorPartitionState(source_epoch=9))
    copy.fetch(batch(40, 41, 8))
    assert copy.flush() == [[(40, 41)]]
    assert copy.core.position[2:] == (41, 9)


def test_an_answer_without_batches_proves_no_gap():
    copy = Copy()
    copy.inspect(100)
    assert (copy.flush(), copy.core.position.offset, copy.core.has_caught_up) == ([], 0, False)


def test_an_answer_for_a_former_position_is_ignored():
    copy = Copy()
    late = SourceRead(copy.core.position, [batch(0, 2)])
    copy.fetch(batch(0, 1))
    copy.core.on_fetched(late, 0)
    assert copy.flush() == ["epoch 0", [(0, 1)]]


def test_the_first_copy_begins_at_the_sources_start_also_inside_a_batch():
    copy = Copy()
    copy.fetch(start=2**31 + 3, fault=SourceFaultKind.BELOW_START)
    assert copy.flush() == [[(0, 2**31), (2**31, 2**31 + 3)]]
    copy.fetch(batch(2**31, 2**31 + 5), start=2**31 + 3)
    copy.flush()
    assert [offset - 2**31 for offset, _, _ in records_of(copy.log)] == [3, 4]
    assert (copy.start, copy.core.skipped_below) == (2**31 + 3, 0)


@pytest.mark.parametrize("begun", ["records", "caught up while empty"])
def test_a_source_that_has_run_away_stops_the_partition_and_nothing_is_deleted(begun):
    copy = Copy()
    if begun == "records":
        copy.fetch(batch(0, 2))
    copy.flush()
    copy.inspect(copy.end)
    copy.fetch(start=10, fault=SourceFaultKind.BELOW_START)
    assert (copy.flush(), copy.start, copy.core.position) == ([], 0, None)
    assert copy.progress.stop_cause == pb.MIRROR_STOP_CAUSE_GAP
    assert f"offsets {copy.end} to 9" in copy.progress.problem
    assert "--accept-gap" in copy.progress.problem


@pytest.mark.parametrize("has_caught_up", [True, False])
def test_a_gap_that_is_accepted_or_in_the_first_copy_is_stored_before_it_is_filled(has_caught_up):
    progress = pb.MirrorProgress(has_caught_up=has_caught_up)
    copy = Copy(2, pb.MirrorPartitionState(source_epoch=0, progress=progress), accepts_gap=has_caught_up)
    copy.fetch(start=10, fault=SourceFaultKind.BELOW_START)
    copy.step()
    assert (copy.state.skipped_below, copy.end) == (10, 2)
    assert (copy.flush(), copy.start) == ([[(2, 10)]], 10)


def test_the_start_follows_an_idle_source():
    copy = Copy(20, pb.MirrorPartitionState(source_epoch=0))
    copy.inspect(20, start=15)
    assert not copy.core.has_reached(SourceBounds(15, 20, 20))
    assert (copy.flush(), copy.start) == (["end?"], 15)
    assert copy.core.has_reached(SourceBounds(15, 20, 20))


def fail_append(copy):
    assert isinstance(copy.core.next_request(0, 1000), AppendBatches)
    assert copy.core.next_request(0, 1000) is None
    copy.core.on_failed("no answer")


@pytest.mark.parametrize("end", [0, 2, 4])
def test_after_a_failure_it_goes_on_from_whatever_end_the_target_has(end):
    copy = Copy(0, pb.MirrorPartitionState(source_epoch=1))
    copy.fetch(batch(0, 2, 1), batch(2, 4, 1))
    fail_append(copy)
    assert (copy.core.position, copy.core.queued_bytes) == (None, 0)
    assert "no answer" in copy.progress.problem
    copy.end = end
    assert copy.flush() == ["end?"]
    assert copy.core.position.offset == end


@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize("is_nothing_left", [False, True])
def test_a_failure_with_records_is_reported_until_records_pass_or_none_are_left(side, is_nothing_left):
    copy = Copy(0, pb.MirrorPartitionState(source_epoch=0))
    for count in (1, 2):
        copy.fetch(fault=SourceFaultKind.UNAVAILABLE) if side == "source" else copy.fetch(batch(0, 2))
        if side == "target":
            fail_append(copy)
        copy.flush()
        copy.inspect(2)
        assert copy.progress.problem
        assert copy.core.failed_fetches + copy.core.failed_appends == count
    if is_nothing_left:
        copy.inspect(0)
    else:
        copy.fetch(batch(0, 2))
        copy.flush()
    assert (copy.progress.problem, copy.core.failed_fetches, copy.core.failed_appends) == ("", 0, 0)


def test_a_newer_epoch_below_what_may_still_arrive_stops_the_partition():
    copy = Copy(0, pb.MirrorPartitionState(source_epoch=1))
    copy.fetch(batch(0, 4, 1))
    fail_append(copy)
    copy.flush()
    copy.fetch(batch(0, 6, 2))
    assert (copy.flush(), copy.progress.stop_cause) == ([], pb.MIRROR_STOP_CAUSE_DIVERGED)


def test_a_stop_is_reported_on_by_the_next_process_until_the_source_answers():
    progress = pb.MirrorProgress(stop_cause=pb.MIRROR_STOP_CAUSE_GAP, problem="as it was")
    copy = Copy(5, pb.MirrorPartitionState(source_epoch=0, progress=progress))
    copy.fetch(fault=SourceFaultKind.UNAVAILABLE)
    assert copy.progress.problem == "as it was"
    copy.inspect(5)
    assert (copy.progress.stop_cause, copy.progress.problem) == (0, "")


def test_a_long_cause_does_not_cut_off_the_next_step():
    assert stop_of(pb.MIRROR_STOP_CAUSE_DIVERGED, "x" * 5000).problem.endswith("promote --force`")


@pytest.mark.parametrize(
    ("behind_ms", "retention_ms", "base", "is_flagged"),
    [(40_000, 50_000, 7, True), (39_000, 50_000, 7, False), (60_000, None, 7, False), (60_000, 50_000, 5, False)],
)
def test_tombstones_may_be_missing_if_an_overdue_copy_meets_a_gap(behind_ms, retention_ms, base, is_flagged):
    """The stored report may have been 10 s on its way."""
    progress = pb.MirrorProgress(behind_ms=behind_ms // 2, age_ms=behind_ms // 2, has_caught_up=True)
    copy = Copy(5, pb.MirrorPartitionState(source_epoch=0, progress=progress))
    copy.core.tombstone_retention_ms = retention_ms
    copy.fetch(batch(base, 9))
    copy.step()
    assert (copy.state.may_lack_tombstones, copy.end) == ((True, 5) if is_flagged else (False, 9))


def test_schemas_are_needed_for_what_is_newer_than_their_last_copy():
    copy = Copy()
    first = SourceRead(copy.core.position, [batch(0, 2)], SourceBounds(0, 10, 10))
    assert copy.core.needs_schemas(first)
    copy.core.on_schemas_copied(first)
    copy.core.on_fetched(first, 0)
    asked = [batch(2, 10), batch(2, 11), batch(2, 10, 1)]
    assert [copy.core.needs_schemas(SourceRead(copy.core.position, [one])) for one in asked] == [False, True, True]


def test_many_small_batches_are_sent_in_several_requests():
    copy = Copy(0, pb.MirrorPartitionState(source_epoch=0))
    copy.fetch(*(batch(at, at + 1) for at in range(RUN_BATCHES + 5)))
    assert list(map(len, copy.flush())) == [RUN_BATCHES, 5]


@pytest.mark.parametrize("kafka", [False, True])
def test_a_batch_that_is_cut_keeps_offsets_and_times(kafka):
    cut = without_records_below(batch(10, 15, kafka=kafka), 13)
    assert records_of([cut]) == [(13, 13, 9987), (14, 14, 9986)]
    assert (spans([cut]), check_payload(cut.batch).max_timestamp_ms, cut.append_time_ms) == ([(13, 15)], 9987, 7)


@given(st.lists(st.tuples(st.integers(0, 3), st.integers(1, 4), st.integers(0, 1)), min_size=1), st.integers(0, 6))
def test_runs_continue_the_log_and_have_each_record_at_its_offset(shapes, offset):
    batches, end, epoch = [], 0, 0
    for gap, count, newer in shapes:
        epoch, end = epoch + newer, end + gap + count
        batches.append(batch(end - count, end, epoch, kafka=bool(count % 2)))
    batches = [one for one in batches if one.last_offset >= offset]
    sent = [one for run in runs_of(batches, offset) for one in run.batches]
    assert [base for base, _ in spans(sent)] == [offset, *(end for _, end in spans(sent))][: len(sent)]
    assert records_of(sent) == [one for one in records_of(batches) if one[0] >= offset]


@given(st.lists(st.integers(0, 5), min_size=1, max_size=4 * SAMPLES), st.integers(0, 500))
def test_the_lag_is_never_less_than_the_true_one(growth, copied):
    lag, end, reached_ms = MirrorLagTracker(0, has_caught_up=False), 0, 0
    for now_ms, more in enumerate(growth, start=1):
        end += more
        lag.on_source_end(now_ms, end)
        reached_ms = now_ms if end <= copied else reached_ms
    lag.on_copied(copied)
    assert lag.behind_ms(1000) >= 1000 - reached_ms
    lag.on_copied(end)
    assert (lag.behind_ms(1000), lag.has_caught_up) == (1000 - len(growth), True)


def test_rule_79_only_an_inspection_lowers_the_end_of_the_source():
    copy = Copy()
    copy.inspect(20)
    copy.fetch(batch(0, 5))  # from a new leader, whose high watermark lags
    assert copy.progress.source_end_offset == 20
    copy.inspect(15)
    assert copy.progress.source_end_offset == 15


def test_rule_79_offsets_have_caught_up_only_after_a_round_that_knew_the_partition():
    copy = Copy()
    copy.core.coverage = MirrorCoverage(offsets_ms=copy.now_ms - 1)
    assert not copy.progress.offsets_have_caught_up
    copy.core.coverage.offsets_ms, copy.now_ms = copy.now_ms + 1, copy.now_ms + 5
    successor = Copy(state=pb.MirrorPartitionState(progress=copy.progress))
    for progress in (copy.progress, successor.progress):
        assert (progress.offsets_have_caught_up, progress.offsets_behind_ms) == (True, 4)
