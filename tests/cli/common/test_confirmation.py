"""Who is asked before a node loses its partitions or its vote."""

from typing import Any

import pytest
import typer

from penstock.cli.common.arguments import confirm_on_terminal
from penstock.cli.nodes.cluster import _warn_of_two
from penstock.cli.settings import Settings
from penstock.client import BrokerDescription, ClusterDescription

pytestmark = pytest.mark.long


@pytest.mark.parametrize(("terminal", "yes", "asked"), [(True, False, 1), (True, True, 0), (False, False, 0)])
def test_people_are_asked_and_programs_are_not(
    terminal: bool, yes: bool, asked: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    questions: list[str] = []
    monkeypatch.setattr("sys.stdin.isatty", lambda: terminal, raising=False)
    monkeypatch.setattr(typer, "confirm", lambda text, **_: questions.append(text))
    confirm_on_terminal(Settings(yes=yes), "Move 3 partitions?")
    assert len(questions) == asked


@pytest.mark.parametrize(
    ("voters", "removed", "told"),
    [((1, 2, 3), 3, True), ((1, 2, 3, 4), 3, False), ((1, 2), 1, False), ((1, 2), 3, False)],
)
def test_two_voters_that_are_left_are_pointed_out(
    voters: tuple[int, ...],
    removed: int,
    told: bool,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("sys.stdin.isatty", lambda: False, raising=False)
    brokers: Any = tuple(
        BrokerDescription(
            **dict.fromkeys(BrokerDescription.__dataclass_fields__) | {"node_id": one, "voter": one in voters}
        )
        for one in range(1, 5)
    )
    _warn_of_two(Settings(), ClusterDescription("c", 1, 1, 1, brokers, ()), removed)
    assert ("the whole cluster stops" in capsys.readouterr().err) is told
