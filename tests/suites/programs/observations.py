"""Sums up a program's history as a set of observations, which say nothing of counts or times. Pure.

| kind | detail | meaning |
| --- | --- | --- |
| `result` | what it is | what the program is for. It must be the same on both systems |
| `error` | the call, the error, and when | an error that chance.py does not explain |
| `lost` | when | likewise, a member was told that it has lost its partitions |
| `stalled` | the stage | the program did not go on |
| `missing` | | an acknowledged record, or a part of a transaction, is not in the log; or a group skipped one |
| `doubled` | | a record is twice in the log, although its producer is idempotent |
| `made-up` | | a record that nobody wrote |
| `aborted-seen` | | a record of an aborted transaction |
| `uncommitted` | | a group that has read all and closed has not committed all |

Members may read a record twice on both systems, so that is no observation.
"""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from tests.suites.programs import contents
from tests.suites.programs.catalogue import IDEMPOTENT, Program, Role
from tests.suites.programs.chance import AFTER_THE_KILL, error_name, is_chance
from tests.suites.programs.history import History

RESULT = "result"


class Observation(NamedTuple):
    """Something that a program has seen once or more."""

    kind: str
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.detail}".strip()


def observe(program: Program, history: History) -> frozenset[Observation]:
    """Return what a program has seen."""
    found = set(_OF_ROLE[program.role](program, history))
    for event in history.events:
        when = "after the kill" if event.stage in AFTER_THE_KILL else "before the kill"
        if event.kind == "error" and not is_chance(program, event):
            found.add(Observation("error", f"{event.call} {error_name(event)} {when}"))
        elif event.kind == "lost" and not is_chance(program, event):
            found.add(Observation("lost", when))
        elif event.kind == "stalled":
            found.add(Observation("stalled", event.stage))
        elif event.kind == "assignor":
            found.add(Observation(RESULT, "its assignor is called"))
    if history.committed is not None and set(history.committed.values()) != {history.ticks}:
        found.add(Observation("uncommitted"))
    return frozenset(found)


def _values(history: History, kind: str) -> set[str]:
    return {(event.value or "").partition("/")[2] for event in history.events if event.kind == kind}


def _input(history: History) -> set[str]:
    return {value for tick in range(history.ticks) for value in contents.of_tick(tick)}


def _compare(seen: list[str], needed: set[str], allowed: set[str], *, once: bool) -> Iterator[Observation]:
    aborted = {value for value in seen if value.startswith(contents.ABORTED)}
    faults = {
        "missing": needed - set(seen),
        "made-up": set(seen) - allowed - aborted,
        "aborted-seen": aborted,
        "doubled": once and max(Counter(seen).values(), default=0) > 1,
    }
    return (Observation(kind) for kind, found in faults.items() if found)


def _of_produce(program: Program, history: History) -> Iterator[Observation]:
    acked, sent = _values(history, "acked"), _values(history, "sending")
    return _compare(list(history.written), acked, sent, once=program.client in IDEMPOTENT)


def _of_consume(_: Program, history: History) -> Iterator[Observation]:
    read = [event.value or "" for event in history.events if event.kind == "record"]
    return _compare(read, _input(history), _input(history), once=False)


def _of_transact(program: Program, history: History) -> Iterator[Observation]:
    def records(transactions: set[str]) -> set[str]:
        return {f"{name}/{partition}" for name in transactions for partition in range(contents.PARTITIONS)}

    acked, visible = _values(history, "acked"), {value.partition("/")[0] for value in history.written}
    yield from _compare(
        list(history.written), records(acked | visible), records(_values(history, "sending")), once=True
    )
    if acked:
        yield Observation(RESULT, "commits")


def _of_copy(_: Program, history: History) -> Iterator[Observation]:
    return _compare(list(history.written), _input(history), _input(history), once=True)


def _of_search(_: Program, history: History) -> Iterator[Observation]:
    for event in history.events:
        if event.kind == "found":
            yield Observation(RESULT, f"second {(event.time - contents.BEGIN_MS) // 1000} is at offset {event.offset}")


def _of_read(program: Program, history: History) -> Iterator[Observation]:
    """The result is the table that the records make: how much compaction has left of older values is chance."""
    table: dict[str | None, str | None] = {}
    for event in history.events:
        if event.kind == "end":
            yield Observation(RESULT, "reaches the end")
        elif event.kind != "record":
            continue
        elif (event.key, event.value) not in contents.WRITTEN[program.settings["topic"]]:
            yield Observation("made-up")
        elif (event.value or "").startswith(contents.ABORTED):
            yield Observation("aborted-seen")
        else:
            table[event.key] = event.value
    yield Observation(RESULT, "has " + " ".join(f"{key}={value}" for key, value in sorted(table.items()) if value))


_OF_ROLE = {
    Role.PRODUCE: _of_produce,
    Role.CONSUME: _of_consume,
    Role.TRANSACT: _of_transact,
    Role.COPY: _of_copy,
    Role.SEARCH: _of_search,
    Role.READ: _of_read,
}
