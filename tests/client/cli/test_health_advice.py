"""What `penstock cluster health` says about each problem."""

import re

import typer

from penstock.client import HealthProblem
from penstock.client.cli import app
from penstock.client.cli.health_advice import ADVICE, advice_for, advice_lines
from tests.docs.repository import ROOT

SERVICES = ("health.py", "unfinished.py", "transaction_health.py", "coordinator_health.py", "node_conditions.py")
SERVER = "".join(
    (ROOT / "node" / name).read_text()
    for name in (*(f"services/{name}" for name in SERVICES), "cluster/vitals/conditions.py")
)


def test_there_is_advice_for_every_problem_that_nodes_report() -> None:
    assert set(re.findall(r'"([A-Z]+(?:_[A-Z]+)+)"', SERVER)) == ADVICE.keys()


def test_the_manual_names_every_problem() -> None:
    table = (ROOT / "docs/operations/monitoring.md").read_text().partition("## Problems")[2].partition("\n## ")[0]
    assert set(re.findall(r"`([A-Z]+(?:_[A-Z]+)+)`", table)) == ADVICE.keys()


def test_the_commands_exist() -> None:
    root = typer.main.get_command(app)
    named = re.findall(r"`penstock (\w+) ([\w-]+)", " ".join(advice.remedy for advice in ADVICE.values()))
    assert named
    assert not [(noun, verb) for noun, verb in named if verb not in root.commands[noun].commands]


def test_each_kind_is_told_once_with_names_that_a_shell_takes() -> None:
    problems = [
        HealthProblem("TRANSACTION_STUCK", "", {"transactional_id": "a b"}),
        HealthProblem("TRANSACTION_STUCK", "", {"transactional_id": "c"}),
        HealthProblem("FROM_THE_FUTURE", "", {}),
        HealthProblem("UNDER_MIN_ISR", "", {"topic": "t", "partition": "0"}),
    ]
    lines = advice_lines(problems)
    assert [line for line in lines if line.isupper()] == ["TRANSACTION_STUCK", "UNDER_MIN_ISR"]
    assert "`penstock transaction describe 'a b'`" in lines[3]
    assert advice_for(problems[2]) is None


def test_an_interrupted_restore_goes_on_with_the_same_backup_and_option() -> None:
    advice = advice_for(HealthProblem("RESTORE_UNFINISHED", "", {"backup": "2026-01-01 --skip-damaged"}))
    assert advice is not None
    assert advice.remedy.endswith("`penstock backup restore PLACE --backup 2026-01-01 --skip-damaged`")
