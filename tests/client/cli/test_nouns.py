"""A command loads only what its noun needs, and is the same as in the whole program."""

import subprocess
import sys

import pytest
import typer

from penstock.client import cli
from penstock.client.cli.nouns import NOUNS


def test_the_program_has_all_nouns() -> None:
    assert set(typer.main.get_command(cli.app).commands) == set(NOUNS)


@pytest.mark.parametrize("noun", NOUNS)
def test_a_noun_has_the_same_commands_alone_and_among_the_others(noun: str, capsys: pytest.CaptureFixture[str]) -> None:
    whole = typer.main.get_command(cli.app)
    verbs = list(getattr(whole.commands[noun], "commands", {None: None}))
    for verb in verbs:
        line = [noun, *([verb] if verb else []), "--help"]
        assert cli.run(line) == 0
        alone = capsys.readouterr().out
        assert cli.run(["--timeout", "5", *line]) == 0
        assert alone == capsys.readouterr().out


def test_a_command_does_not_wait_for_the_code_of_others() -> None:
    code = (
        "import sys\n"
        "from penstock.client.cli import run\n"
        "run(['topic', 'list', '--help'])\n"
        "others = {'tools.bench', 'tools.dev', 'records.consume', 'records.schema', 'tools.backup'}\n"
        "print(*(name for name in others if f'penstock.client.cli.{name}' in sys.modules), end='', file=sys.stderr)\n"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stderr == ""
