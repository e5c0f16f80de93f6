"""The judge finds each kind of difference, and takes no notice of chance."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from penstock.node.kafka.differences import DIFFERENCES
from penstock.node.kafka.errors import ErrorCode
from tests.suites.programs import catalogue, contents, kept
from tests.suites.programs.catalogue import HELD
from tests.suites.programs.history import Event, History, Stage
from tests.suites.programs.judge import DELIBERATE, Deliberate, judge
from tests.suites.programs.observations import RESULT, Observation, observe

pytestmark = pytest.mark.long

PROGRAMS = {str(program): program for program in catalogue.programs()}
NOTHING = History([])
INPUT = contents.of_tick(0)


def faults(program: str, penstock: History, kafka: History = NOTHING) -> list[str]:
    one = PROGRAMS[program]
    return judge(one, observe(one, penstock), observe(one, kafka), rows=()).faults


def error(code: ErrorCode, stage: Stage, call: str = "commit") -> Event:
    return Event("", "error", stage, call=call, code=code)


def wrote(written: Sequence[str], acked: Sequence[str] = ("0",)) -> History:
    sent = [Event("", "sending", value=f"who/{name}") for name in ("0", "1", "aborted-2")]
    return History([*sent, *(Event("", "acked", value=f"who/{name}") for name in acked)], written=written)


def read(*records: tuple[str, str | None], ends: bool = True) -> History:
    return History([*(Event("", "record", key=key, value=value) for key, value in records), *[Event("", "end")] * ends])


def test_an_error_and_a_loss_that_only_penstock_gives_are_faults() -> None:
    history = History([error(ErrorCode.ILLEGAL_GENERATION, Stage.JOIN), Event("", "lost", Stage.KILL)])
    assert faults("librdkafka.commit-map", history) == [
        "only on Penstock: error commit ILLEGAL_GENERATION before the kill",
        "only on Penstock: lost after the kill",
    ]
    assert not faults("librdkafka.commit-map", NOTHING, history)


def test_counts_do_not_matter() -> None:
    events = [error(ErrorCode.ILLEGAL_GENERATION, Stage.JOIN)]
    assert not faults("java.commit-map", History(events * 9), History(events))


def test_a_trouble_of_kafka_after_the_kill_excuses_none_before_it() -> None:
    assert faults("java.commit-map", *(History([Event("", "lost", stage)]) for stage in (Stage.JOIN, Stage.KILL)))


@pytest.mark.parametrize(
    ("program", "event", "is_fault"),
    [
        ("java.commit-async", error(ErrorCode.NOT_COORDINATOR, Stage.KILL), False),
        ("java.commit-async", error(ErrorCode.NOT_COORDINATOR, Stage.JOIN), True),
        ("java.commit-async", error(ErrorCode.UNKNOWN_MEMBER_ID, Stage.KILL), True),
        ("kafkajs.transactions", error(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, Stage.KILL), False),
        (f"kafkajs.{HELD}", error(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, Stage.KILL), True),
        ("franz-go.kip848-commit-map", error(ErrorCode.STALE_MEMBER_EPOCH, Stage.JOIN), False),
        ("franz-go.kip848-commit-map", error(ErrorCode.STALE_MEMBER_EPOCH, Stage.KILL), True),
        ("sarama.search", Event("", "error", Stage.KILL, error="dial tcp 127.0.0.1:9: connection refused"), False),
        ("sarama.search", Event("", "error", Stage.KILL, error="set tcp 127.0.0.1:9: use of closed network"), False),
        ("sarama.search", Event("", "error", Stage.KILL, error="something new"), True),
        ("java.produce", Event("", "stalled", Stage.KILL), True),
    ],
)
def test_only_what_its_stage_explains_is_chance(program: str, event: Event, is_fault: bool) -> None:
    assert bool(faults(program, History([event]))) == is_fault


@pytest.mark.parametrize(
    ("program", "written", "fault"),
    [
        ("java.produce", ["0"], None),
        ("java.produce", ["0", "1"], None),
        ("java.produce", ["1"], "missing"),
        ("java.produce", ["0", "0"], "doubled"),
        ("sarama.produce", ["0", "0"], None),
        ("java.produce", ["0", "7"], "made-up"),
        ("sarama.transactions", ["0/0", "0/1", "0/2", "1/0", "1/1", "1/2"], None),
        ("sarama.transactions", [], "missing"),
        ("sarama.transactions", ["0/0", "0/1", "0/2", "1/0"], "missing"),
        ("sarama.transactions", ["0/0", "0/1", "0/2", "0/2"], "doubled"),
        ("sarama.transactions", ["0/0", "0/1", "0/2", "aborted-2/0", "aborted-2/1", "aborted-2/2"], "aborted-seen"),
    ],
)
def test_the_log_has_what_was_acknowledged(program: str, written: list[str], fault: str | None) -> None:
    right = wrote(["0"] if program.endswith("produce") else ["0/0", "0/1", "0/2"])
    assert faults(program, wrote(written), right) == ([f"only on Penstock: {fault}"] if fault else [])


def test_a_copy_is_exact() -> None:
    right = History([], ticks=1, written=INPUT)
    assert faults("java.copy", replace(right, written=INPUT[1:]), right) == ["only on Penstock: missing"]
    assert faults("java.copy", replace(right, written=INPUT * 2), right) == ["only on Penstock: doubled"]


def test_a_group_reads_and_commits_all_and_may_read_twice() -> None:
    events = [Event("", "record", value=value) for value in INPUT]
    right = History(events, ticks=1, committed={0: 1, 1: 1, 2: 1})
    assert not observe(PROGRAMS["java.commit-auto"], replace(right, events=events * 2))
    assert faults("java.commit-auto", replace(right, events=events[1:]), right) == ["only on Penstock: missing"]
    assert faults("java.commit-auto", replace(right, committed={0: 1, 1: 0}), right) == [
        "only on Penstock: uncommitted"
    ]


def test_readers_must_get_the_same_table_and_reach_the_end() -> None:
    program, table = "kafka-go.read-to-tombstone", [("a", "2"), ("d", "1")]
    kafka = read(("b", "1"), *table, ("b", None))
    assert not faults(program, read(*table), kafka)
    assert faults(program, read(*table, ("\0\0\0\1", "\0" * 6)), kafka) == ["only on Penstock: made-up"]
    assert faults(program, read(*table, ends=False), kafka) == ["only on Kafka: result reaches the end"]
    assert "only on Penstock: result has a=2 b=1 d=1" in faults(program, read(("b", "1"), *table), kafka)


def test_each_answer_to_a_search_counts() -> None:
    right, wrong = (Event("", "found", time=contents.BEGIN_MS, offset=offset) for offset in (0, 3))
    assert faults("java.search", History([right, wrong]), History([right])) == [
        "only on Penstock: result second 0 is at offset 3"
    ]


def test_an_assignor_that_is_not_called_is_a_fault() -> None:
    assert faults("java.own-assignor", NOTHING, History([Event("", "assignor")]))


def test_a_deliberate_difference_passes_only_where_its_row_says() -> None:
    rows, seen = [Deliberate("java.*", "lost *", "its-name")], {Observation("lost", "after the kill")}
    assert judge(PROGRAMS["java.copy"], seen, set(), rows) == ([], ["lost after the kill (its-name)"])
    assert judge(PROGRAMS["sarama.copy"], seen, set(), rows).faults


def test_each_deliberate_difference_is_in_the_table() -> None:
    assert {row.difference for row in DELIBERATE} <= {difference.name for difference in DIFFERENCES}


def test_the_kept_record_has_all_programs_and_each_worked_on_kafka() -> None:
    text = kept.FILE.read_text()
    seen = kept.parse(text)
    assert set(seen) == set(PROGRAMS)
    assert kept.text(seen, "").splitlines()[1:] == text.splitlines()[1:]
    assert {one.kind for observations in seen.values() for one in observations} <= {RESULT, "error", "lost"}
