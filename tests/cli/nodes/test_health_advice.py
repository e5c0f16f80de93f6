"""What `penstock cluster health` says about each problem."""

import re
import subprocess

import pytest
import typer

from penstock.cli import app
from penstock.cli.nodes.health import advice_lines
from penstock.client import HealthProblem
from penstock.protocol.health_advice import ADVICE, CONDITIONS, advice_for
from tests.docs.repository import ROOT

pytestmark = pytest.mark.long

SERVICES = (
    "health/problems.py",
    "health/spread.py",
    "health/cluster_health.py",
    "health/queue_health.py",
    "health/held_records.py",
    "health/mirror_health.py",
    "health/tier_health.py",
    "health/location_health.py",
    "health/backup_health.py",
    "health/progress.py",
    "health/flapping.py",
    "health/links.py",
    "health/access_health.py",
    "health/quota_health.py",
    "coordination/transaction_service.py",
)
SERVER = "".join(
    (ROOT / "node" / name).read_text()
    for name in (
        *(f"services/{name}" for name in SERVICES),
        "cluster/vitals/conditions.py",
        "cluster/vitals/identities.py",
        "../cli/nodes/health.py",
    )
)


def test_there_is_advice_for_every_problem_that_nodes_report() -> None:
    subsystems = "".join(path.read_text() for path in (ROOT / "node/parts").glob("*.py"))
    of_subsystems = re.findall(r'HealthCondition\(\s*"(\w+)"', subsystems)
    assert {*re.findall(r'"([A-Z]+(?:_[A-Z]+)+)"', SERVER), *of_subsystems} == ADVICE.keys()


def test_the_manual_names_every_problem() -> None:
    table = (ROOT / "docs/operations/monitoring.md").read_text().partition("## Problems")[2].partition("\n## ")[0]
    assert set(re.findall(r"`([A-Z]+(?:_[A-Z]+)+)`", table)) == ADVICE.keys()


def test_the_commands_exist() -> None:
    root = typer.main.get_command(app)
    rows = [one for row in CONDITIONS.values() for one in (row, *row.cases.values())]
    named = re.findall(r"`penstock (\w+) ([\w-]+)", " ".join(row.remedy for row in rows))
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


NAMES = ["x --yes", "--help", "-", "a'; echo b #", "a` then `echo b", "$(echo b)\n\x1b'\\ü", "{topic}"]


def _arguments(reason: str, at: int = -2, **names: str) -> list[str]:
    """Return what bash makes of the command at this place between the backquotes of an advice: by default the last."""
    advice = advice_for(HealthProblem(reason, "", names))
    assert advice is not None
    assert advice.remedy.isprintable()
    assert advice.remedy.count("`") == ADVICE[reason].remedy.count("`")
    script = "penstock() { printf '%s\\0' \"$@\"; }; " + advice.remedy.split("`")[at]
    return subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout.decode().split("\0")[:-1]


@pytest.mark.parametrize("name", NAMES)
def test_the_name_of_a_backup_adds_nothing_to_the_command(name: str) -> None:
    assert _arguments("RESTORE_UNFINISHED", backup=name) == ["backup", "restore", "PLACE", "--backup", name]


@pytest.mark.parametrize("name", NAMES)
def test_a_name_is_the_argument_of_the_command_and_no_option(name: str) -> None:
    noun, verb, *rest = _arguments("TRANSACTION_STUCK", transactional_id=name)
    command = typer.main.get_command(app).commands[noun].commands[verb]
    assert command.make_context(verb, rest).params["names"] == [name]


@pytest.mark.parametrize("name", NAMES)
def test_the_owner_of_a_token_is_the_argument_of_the_command(name: str) -> None:
    _, _, verb, *rest = _arguments("TOKEN_EXPIRING", at=1, user=name)
    command = typer.main.get_command(app).commands["user"].commands["token"].commands[verb]
    assert name in command.make_context(verb, rest).params.values()


@pytest.mark.parametrize("name", NAMES)
def test_a_queue_and_its_job_are_the_arguments_of_the_command(name: str) -> None:
    _, _, *rest = _arguments("JOBS_HOLD_KEYS", queue=name, job="-mails:0:7")
    params = typer.main.get_command(app).commands["queue"].commands["job"].make_context("job", rest).params
    assert (params["action"], params["name"], list(params["jobs"])) == ("drop", name, ["-mails:0:7"])


def test_options_come_before_a_topic_that_looks_like_one() -> None:
    (reason,) = [reason for reason, advice in ADVICE.items() if "topic alter {topic}" in advice.remedy]
    assert _arguments(reason, topic="--yes") == [
        "topic",
        "alter",
        "--config",
        "unclean_leader_election=true",
        "--",
        "--yes",
    ]
