"""Compares what an application has delivered with what it was given. Pure."""

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any

from tests.suites.results import Outcome, Result

SHOWN_VALUES = 3
SHOWN_CHARACTERS = 200


def result(test: str, complaints: Sequence[str]) -> Result:
    """Return the result of a test, which has passed if there is no complaint."""
    return Result(test, Outcome.FAILED if complaints else Outcome.PASSED, "\n".join(complaints))


def exactly_once(expected: Iterable[Hashable], found: Iterable[Hashable]) -> list[str]:
    """Complain of each value that is missing, repeated or unexpected. The order does not matter."""
    wanted, seen = Counter(expected), Counter(found)
    extra = list(seen - wanted)
    return [
        *complaint("missing", list(wanted - seen)),
        *complaint("repeated", [value for value in extra if value in wanted]),
        *complaint("unexpected", [value for value in extra if value not in wanted]),
    ]


def in_order(expected: Iterable[tuple[Hashable, Hashable]], found: Iterable[tuple[Hashable, Hashable]]) -> list[str]:
    """As `exactly_once` for pairs of a key and a value, and the values of each key must keep their order."""
    wanted, seen = list(expected), list(found)
    if complaints := exactly_once(wanted, seen):
        return complaints
    right, actual = _by_key(wanted), _by_key(seen)
    return complaint("keys out of order", [key for key in right if right[key] != actual[key]])


def settings(expected: Mapping[str, str], found: Mapping[str, str]) -> list[str]:
    """Complain of each expected setting that has another value."""
    return [f"{name} is {found.get(name)}, not {value}" for name, value in expected.items() if found.get(name) != value]


def complaint(what: str, values: Sequence[Any]) -> list[str]:
    """Return a line with the number of these values and the first of them, or no line if there are none."""
    shown = ", ".join(repr(value)[:SHOWN_CHARACTERS] for value in values[:SHOWN_VALUES])
    return [f"{len(values)} {what}: {shown}{', ...' if len(values) > SHOWN_VALUES else ''}"] if values else []


def _by_key(pairs: Iterable[tuple[Hashable, Hashable]]) -> dict[Hashable, list[Hashable]]:
    values: dict[Hashable, list[Hashable]] = {}
    for key, value in pairs:
        values.setdefault(key, []).append(value)
    return values
