"""The judge of the frameworks fails what is worse than on Kafka, from the output and the logs of a program."""

from dataclasses import replace

import pytest

from tests.suites.frameworks.catalogue import Framework, Membership, Program, programs
from tests.suites.frameworks.judge import judge, result
from tests.suites.frameworks.observations import History, Observation, observe
from tests.suites.results import Outcome, Result

pytestmark = pytest.mark.long

STREAMS = Program(Framework.STREAMS, Membership.STATIC)
REACTOR = Program(Framework.REACTOR, Membership.DYNAMIC)
GOOD = Observation(records=100, pause_s=10.0)
SIX = History({number: float(number) for number in range(6)}, stalled=False, log="")
COUNTED = [("0 1", 0.5), ("1 1", 1.5), ("2 1", 2.5), ("3 2", 3.5), ("4 2", 4.5), ("5 2", 5.5)]
LOG = """program: started
10:00:00.000 WARN reactor.kafka.receiver.internals.ConsumerEventLoop Commit failed
org.apache.kafka.clients.consumer.RetriableCommitFailedException: Offset commit failed
\tat somewhere
Caused by: org.apache.kafka.common.errors.CoordinatorLoadInProgressException: loading
10:00:01.000 INFO reactor.kafka.receiver.internals.ConsumerEventLoop Only a remark
java.io.IOException: harmless
10:00:02.000 WARN org.apache.kafka.clients.NetworkClient Error connecting
java.net.ConnectException: refused
program: error ProducerFencedException
program: error ProducerFencedException
program: ended TransactionAbortableException
"""


def test_a_program_that_fares_as_on_kafka_passes():
    seen = observe(STREAMS, SIX, COUNTED)
    assert seen == Observation(records=6, pause_s=0.5)
    assert judge(STREAMS, seen, seen) == []


@pytest.mark.parametrize(
    ("output", "fault"),
    [
        (COUNTED[:-1], "1 of 6 records are missing"),
        ([*COUNTED, ("2 1", 300.0)], "1 of 6 records are repeated"),
        ([*COUNTED[:-1], ("5 3", 5.5)], "1 of 6 records are wrong"),
    ],
)
def test_a_wrong_total_fails_even_if_kafka_has_it_too(output, fault):
    seen = observe(STREAMS, SIX, output)
    assert judge(STREAMS, seen, GOOD) == [fault]
    assert judge(STREAMS, seen, seen) == [fault]


def test_the_records_of_other_days_do_not_count():
    assert observe(STREAMS, SIX, [*COUNTED, ("6 9", 50.0), ("6 9", 51.0)]) == observe(STREAMS, SIX, COUNTED)


def test_the_pause_of_one_partition_counts_while_the_others_flow():
    late = [*COUNTED[1:3], *COUNTED[4:], ("0 1", 20.0), ("3 2", 20.5)]
    assert observe(STREAMS, SIX, late).pause_s == 20.0


def test_working_off_a_backlog_is_no_pause():
    backlog = History(dict.fromkeys(range(30), 0.0), stalled=False, log="")
    assert observe(REACTOR, backlog, [(str(number), number + 1.0) for number in range(30)]).pause_s == 3.0


def test_a_pause_may_be_twice_kafkas_and_five_seconds():
    assert judge(STREAMS, replace(GOOD, pause_s=25.0), GOOD) == []
    assert judge(STREAMS, replace(GOOD, pause_s=25.1), GOOD) == ["it paused for 25.1 s, and on Kafka for 10.0 s"]


def test_a_stall_fails_on_penstock_and_leaves_nothing_to_compare_on_kafka():
    stalled = replace(GOOD, stalled=True)
    for kafka in (GOOD, stalled):
        assert result("day", STREAMS, stalled, kafka) == Result(
            "day", Outcome.FAILED, "it did not work again by itself"
        )
    assert result("day", STREAMS, GOOD, stalled).outcome is Outcome.SKIPPED
    assert result("day", STREAMS, GOOD, GOOD).outcome is Outcome.PASSED


def test_only_spring_may_be_told_to_abort_and_only_where_kafka_fences_it():
    spring = Program(Framework.SPRING, Membership.STATIC)
    told = replace(GOOD, errors=["error TransactionAbortableException"])
    fenced = replace(GOOD, logged={"ProducerFencedException": 3})
    assert judge(spring, told, fenced) == []
    assert judge(spring, told, GOOD) == judge(STREAMS, told, fenced) != []


def test_a_day_without_records_fails():
    assert judge(STREAMS, Observation(records=0), GOOD) == ["it got no records"]


def test_at_least_once_may_repeat_records_but_not_far_more_than_on_kafka():
    kafka = replace(GOOD, repeated=5)
    assert judge(REACTOR, replace(GOOD, repeated=40), kafka) == []
    assert judge(REACTOR, replace(GOOD, repeated=41), kafka) == ["it repeated 41 records, and on Kafka 5"]


def test_a_log_tells_what_the_program_was_told_and_what_its_framework_logged():
    seen = observe(STREAMS, replace(SIX, log=LOG), COUNTED)
    assert seen.errors == ["ended TransactionAbortableException", "error ProducerFencedException"]
    assert seen.logged == {"RetriableCommitFailedException": 1}


def test_only_an_error_that_kafka_does_not_give_fails():
    kafka = replace(GOOD, errors=["error Fenced", "error Timeout"])
    assert judge(STREAMS, replace(GOOD, errors=["error Fenced"]), kafka) == []
    assert judge(STREAMS, replace(GOOD, errors=["ended Fenced"]), kafka) == [
        "ended Fenced, which Kafka does not give it"
    ]


def test_an_exception_that_is_logged_again_and_again_fails():
    assert judge(REACTOR, replace(GOOD, logged={"Failed": 10}), GOOD) == []
    assert judge(REACTOR, replace(GOOD, logged={"Failed": 11}), GOOD) == [
        "it logged Failed 11 times, and on Kafka 0 times"
    ]


def test_programs_are_selected_by_framework_and_membership():
    assert len(programs()) == 8
    assert programs(["streams"], ["static"]) == [STREAMS]
