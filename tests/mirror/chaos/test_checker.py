"""The checker of runs with two clusters: a history for each anomaly, and for what only looks like one."""

import pytest

from penstock.chaos.history import HistoryError
from penstock.chaos.mirror.checker import KINDS, check, has_mirror
from tests.mirror.chaos.histories import COMPACTED, ORDERS, PROMOTE_AT, TRANSFERS, TRIMMED, History, failover, row

pytestmark = pytest.mark.long

BROKEN = []
"""A function that spoils a history, what it begins with, and the kinds of anomalies that it must have then."""
ALLOWED = []


def shows(*kinds, start=History):
    def register(spoil):
        (BROKEN if kinds else ALLOWED).append(pytest.param(spoil, start, set(kinds), id=spoil.__name__))

    return register


@shows("lost-record")
def an_acknowledged_record_is_missing(history):
    del history.target[ORDERS][0]


@shows("lost-record")
def the_last_transaction_is_missing(history):
    history.target[TRANSFERS].pop()
    history.copy_ends[TRANSFERS] = 4


@shows("lost-record")
def an_added_partition_is_missing(history):
    history.call(3, "source/send1.0", "send", result={"offset": 0}, topic=ORDERS, partition=1, value=4)


@shows("lost-record")
def a_record_of_unknown_outcome_is_only_at_the_source(history):
    history.transaction(14, None, "info")
    history.source[TRANSFERS].append(row(5, 14))


@shows("lost-record")
def the_last_value_of_a_key_is_missing(history):
    del history.target[COMPACTED][1]


@shows("lost-record")
def more_is_trimmed_than_was_asked(history):
    history.target[TRIMMED], history.target_start = [], 2


@shows("lost-record", start=failover)
def the_target_loses_its_own_record(history):
    history.send(55, "target", TRANSFERS, 101, 6)


@shows("not-a-prefix", start=failover)
def the_copy_has_a_hole(history):
    del history.target[TRANSFERS][0]


@shows("not-a-prefix", start=failover)
def the_copy_is_longer_than_the_source(history):
    history.copy_ends[TRANSFERS] = 9


@shows("shifted-record")
def the_gap_of_an_abort_is_closed(history):
    history.target[TRANSFERS][1][0] = 1


@shows("changed-record")
def another_key(history):
    history.target[ORDERS][0][2] = "k"


@shows("changed-record")
def other_bytes(history):
    history.target[ORDERS][0][3] += 1


@shows("changed-record")
def other_headers(history):
    history.target[ORDERS][0][4] = []


@shows("changed-record", start=failover)
def another_timestamp(history):
    history.target[ORDERS][0][5] += 1


@shows("uncommitted-record")
def an_aborted_record_is_copied(history):
    history.target[TRANSFERS].insert(1, row(2, 12))


@shows("uncommitted-record", start=failover)
def an_open_transaction_is_copied(history):
    history.transaction(14, None, "info")
    history.target[TRANSFERS].append(row(5, 14))


@shows("uncommitted-record")
def a_record_that_nobody_sent(history):
    history.target[TRANSFERS].append(row(5, -1))


@shows("doubled-record", "shifted-record")
def a_record_is_copied_twice(history):
    history.target[TRANSFERS].append(row(5, 13))


@shows("deleted-key-lives", "lost-record")
def a_tombstone_is_missing(history):
    history.target[COMPACTED].pop()


@shows("trimmed-record-lives")
def a_trim_is_not_followed(history):
    history.target[TRIMMED].insert(0, row(0, 20))
    history.target_start = 0


@shows("group-skips")
def a_group_goes_on_too_far_ahead(history):
    history.got_at_target = [(3, 100)]


@shows("group-skips", start=failover)
def a_group_skips_a_new_record_at_an_offset_that_it_had_read_at_the_source(history):
    history.poll(41, "source", [(2, 3)])
    history.got_at_target = []


@shows("group-repeats")
def a_moved_group_goes_on_below_its_commit(history):
    history.got_at_target.insert(0, (1, 2))


@shows("group-repeats", start=failover)
def a_commit_at_the_target_is_replaced(history):
    history.commit(54, "target", 3)
    history.poll(55, "target", [(2, 100)])


@shows("early-write")
def a_probe_is_acknowledged_before_the_promotion(history):
    history.call(
        PROMOTE_AT - 1, "target/probe1.0", "probe", result={"offset": 6}, topic=TRANSFERS, partition=0, value=99
    )
    history.target[TRANSFERS].append(row(6, 99))


@shows("early-write")
def a_probe_takes_an_offset_of_the_source_during_the_promotion(history):
    history.call(PROMOTE_AT, "target/probe1.0", "probe", "info", topic=TRANSFERS, partition=0, value=99)
    history.target[TRANSFERS].append(row(5, 99))


@shows("untrue-statement", start=failover)
def another_end_is_stated(history):
    history.stated = {"end": 3}


@shows("untrue-statement", start=failover)
def an_end_is_stated_that_the_source_never_had(history):
    history.stated = {"source_end": 4}


@shows("untrue-statement", start=failover)
def the_copy_is_older_than_stated(history):
    history.stated = {"complete_s": 9.0}


@shows("untrue-statement", start=failover)
def an_old_transaction_is_missing(history):
    history.target[TRANSFERS].pop()
    history.copy_ends[TRANSFERS] = 2
    history.stated = {"topic": TRANSFERS, "end": 2, "complete_s": 11.0}


@shows("needless-stop")
def a_partition_stops(history):
    history.line(15, "target/watch1.0", "mirror_stopped", topic=ORDERS, problem="the source has lost records")


@shows("mirror-crash")
def a_traceback(history):
    history.line(15, "runner", "mirror_ended", log="mirror-1-run.log", code=1, crashed=True)


@shows()
def a_replaced_mirror_ends(history):
    history.line(15, "runner", "mirror_ended", log="mirror-1-run.log", code=11, crashed=False)


@shows()
def the_target_has_compacted_further(history):
    del history.target[COMPACTED][0]


@shows()
def the_target_has_compacted_less(history):
    history.target[COMPACTED].insert(0, row(0, 30, "a"))


@shows()
def a_key_is_written_again_at_the_target(history):
    history.send(55, "target", COMPACTED, 101, 4, key="a")
    history.target[COMPACTED] = [row(3, 33, "b", tombstone=True), row(4, 101, "a")]


@shows()
def a_transaction_of_unknown_outcome_is_on_both_sides_or_on_none(history):
    history.transaction(14, None, "info")
    history.transaction(15, None, "info")
    history.source[TRANSFERS].append(row(5, 14))
    history.target[TRANSFERS].append(row(5, 14))


@shows()
def a_trim_of_unknown_outcome(history):
    history.call(9, "source/trim1.0", "trim", "info", topic=TRIMMED, partition=0, before=2)
    history.target[TRIMMED], history.target_start = [], 2


@shows()
def a_group_repeats_what_it_may_not_have_committed(history):
    history.poll(21, "source", [(2, 3)])
    history.commit(22, "source", 3, "info")


@shows()
def a_probe_gets_through_at_the_end_of_the_promotion(history):
    history.call(PROMOTE_AT, "target/probe1.0", "probe", result={"offset": 6}, topic=TRANSFERS, partition=0, value=99)
    history.target[TRANSFERS].append(row(6, 99))
    history.copy_ends[TRANSFERS] = 7


@shows(start=failover)
def a_tombstone_is_lost_with_the_source(history):
    history.target[COMPACTED].pop()
    history.copy_ends[COMPACTED] = 3


@shows(start=failover)
def a_true_statement(history):
    history.stated = {"source_end": 3, "complete_s": 11.0}


@pytest.mark.parametrize(("change", "start", "kinds"), BROKEN + ALLOWED)
def test_a_history_has_exactly_its_anomalies(change, start, kinds, tmp_path):
    history = start()
    change(history)
    verdict = history.verdict(tmp_path)
    assert set(verdict.found) == kinds, verdict.anomalies
    assert verdict.valid is (not kinds), verdict.reasons


@pytest.mark.parametrize(("cluster", "kinds"), [("source", {"false-green"}), ("target", set())])
def test_the_health_of_each_cluster_is_held_against_its_own_clients(cluster, kinds, tmp_path):
    history = History()
    for at in range(7, 48):
        history.send(at, "source", ORDERS, 1_000 + at, None, "fail")
        history.line(at, f"{cluster}/health1.0", "health", node=1, healthy=True, reasons=[], named=[])
    assert set(history.verdict(tmp_path).found) == kinds


def test_each_anomaly_has_a_history():
    assert set().union(*(case.values[2] for case in BROKEN)) == set(KINDS)


def test_records_that_may_be_absent_are_counted(tmp_path):
    assert History().verdict(tmp_path).allowed == {"trimmed": 1, "compacted": 1}
    assert failover().verdict(tmp_path).allowed == {"trimmed": 1, "compacted": 1, "lost with the source": 1}


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"copied": (2, 2)}, "nothing was copied while faults happened"),
        ({"is_hit": False}, "nothing was copied while faults happened"),
        ({"without": ("fault",)}, "nothing was copied while faults happened"),
        ({"without": ("group_ended",)}, "group g has not read to the end at the target"),
        ({"without": ("final_read", "final_log")}, "the final reading of the target is incomplete"),
    ],
    ids=["no progress", "no effect", "no fault", "group", "final reading"],
)
def test_a_run_that_proves_nothing_is_not_valid(changes, reason, tmp_path):
    verdict = History(**changes).verdict(tmp_path)
    assert verdict.valid is None, verdict.anomalies
    assert reason in verdict.reasons


def test_a_run_without_a_promotion_is_not_valid(tmp_path):
    verdict = History(without=("promote",)).verdict(tmp_path)
    assert not verdict.valid
    assert "the topics were not promoted" in verdict.reasons


def test_other_histories_are_told_apart_or_refused(tmp_path):
    History().verdict(tmp_path)
    path = tmp_path / "history.jsonl"
    assert has_mirror(path)
    first = path.read_text().partition("\n")[0]
    path.write_text(f'{first}\n{{"time":1,"process":"source/send1.0","type":"ok","f":"send","op":7}}\n')
    with pytest.raises(HistoryError, match="line 2"):
        check(path)
    path.write_text('{"time":0,"process":"runner","type":"info","f":"phase"}\n')
    assert not has_mirror(path)
