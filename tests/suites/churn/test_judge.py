"""The judge of a churn, on histories that are written by hand."""

import pytest

from tests.suites.churn.history import History
from tests.suites.churn.judge import Findings, Wait, complaints, examine, table

pytestmark = pytest.mark.long

BEGINNING = """\
-3 g x start t
-3 g y start t
-1 g x assigned t-0
-1 g y assigned t-1
"""


def found(events: str = "") -> Findings:
    """Judge 100 s of a group in which x and y began with a partition each. `events`: "time member kind...; ..."."""
    lines = "".join(event.strip().replace(" ", " g ", 1) + "\n" for event in events.split(";") if event)
    return examine(History.parse(f"{BEGINNING}{lines}100 end"), "g", ["t-0", "t-1"])


def handovers(*seconds: float) -> Findings:
    """x gives up its partition every 20 s, and has it again so much later."""
    return found(";".join(f"{20 * n} x revoked t-0; {20 * n + s} x assigned t-0" for n, s in enumerate(seconds)))


def test_a_partition_waits_from_the_end_of_one_owner_to_the_next() -> None:
    findings = found("10 x close; 11 x revoked t-0; 12 x closed; 14 y assigned t-0")
    assert findings.waits == [Wait(3, 11, "t-0")]
    assert (findings.longest.seconds, findings.total_s) == (3, 1.5)
    assert complaints(findings, findings) == []


def test_a_member_that_closes_without_a_callback_owns_nothing() -> None:
    assert found("10 x close; 12 x closed; 14 y assigned t-0").waits == [Wait(2, 12, "t-0")]


def test_two_owners_fail_whatever_kafka_does() -> None:
    findings = found("10 y assigned t-0; 10.001 x revoked t-0; 11 x close")
    assert complaints(findings, findings) == ["at 10.0 s x and y owned t-0"]


@pytest.mark.parametrize(("seconds", "passes"), [(12.0, True), (12.1, False)])
def test_the_longest_wait_may_be_half_as_long_again_plus_two_heartbeats(seconds: float, *, passes: bool) -> None:
    said = complaints(handovers(seconds), handovers(4, 4))
    expected = "from 0.0 s on, t-0 had no owner for 12.1 s; the longest wait with Kafka was 4.0 s"
    assert said == ([] if passes else [expected])


def test_many_short_waits_fail_by_their_sum() -> None:
    said = complaints(handovers(6, 6, 6), handovers(2))
    assert said == ["an average partition had no owner for 9.0 s, with Kafka 1.0 s"]


def test_a_wait_that_never_ends_counts_until_the_end() -> None:
    findings = found("97 x close; 98 x revoked t-0")
    assert findings.longest == Wait(2, 98, "t-0")
    assert complaints(findings, found()) == ["t-0 has no owner at the end"]


def test_a_run_of_kafka_that_did_not_settle_excuses_nothing() -> None:
    (said,) = complaints(handovers(15), found("10 x close; 10 x revoked t-0"))
    assert said.startswith("there is nothing to compare with")


@pytest.mark.parametrize(("topic", "unsettled"), [("t", ["z has no partition at the end"]), ("other", [])])
def test_a_coordinator_that_moves_nothing_fails(topic: str, unsettled: list[str]) -> None:
    assert found(f"1 x close; 1 x closed; 2 y assigned t-0; 3 z start {topic}").unsettled == unsettled


def test_a_member_may_have_nothing_if_there_is_too_little() -> None:
    assert found("3 z start t").unsettled == []


def test_a_healthy_member_must_not_lose_its_partitions_or_give_up() -> None:
    assert complaints(found("10 x lost t-0; 11 x assigned t-0"), found()) == ["at 10.0 s x lost: t-0"]
    assert found("10 x close; 11 x failed it was fenced").removals == ["at 11.0 s x failed: it was fenced"]


def test_a_member_that_is_leaving_may_call_its_partitions_lost() -> None:
    assert found("10 x close; 10 x lost t-0").removals == []


def test_a_member_that_polls_late_loses_its_partitions_before_it_knows() -> None:
    findings = found("10 x stalled; 25 y assigned t-0; 27 x resumed; 28 x assigned t-1; 29 x lost t-0 t-1; 30 x close")
    assert findings.waits == [Wait(3, 22, "t-0")]
    assert complaints(findings, findings) == []


def test_a_late_poll_excuses_nothing_before_its_time_or_long_after() -> None:
    assert found("10 x stalled; 21 y assigned t-0").overlaps == ["at 21.0 s x and y owned t-0"]
    assert found("10 x stalled; 25 y assigned t-0; 27 x resumed").overlaps == ["at 40.0 s x and y owned t-0"]
    assert found("10 x stalled; 27 x resumed; 41 x lost t-0").removals == ["at 41.0 s x lost: t-0"]


def test_a_history_is_read_as_it_was_written() -> None:
    history = History.parse(f"{BEGINNING}2.5 other z closed\n7.25 end")
    assert (len(history.events), history.end) == (5, 7.25)
    assert History.parse(history.text()) == history


def test_the_table_has_penstocks_statistics_before_kafkas() -> None:
    _, row = table({"g": (handovers(6, 2), handovers(3))}).splitlines()
    assert " ".join(row.split()) == "g 2 / 1 6.0 / 3.0 4.0 / 1.5 0 / 0 0 / 0"
