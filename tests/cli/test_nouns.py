"""A command loads only what its noun needs, and is the same as in the whole program."""

import subprocess
import sys

import pytest
import typer

from penstock import cli
from penstock.cli.nouns import NOUNS, SUMMARIES

pytestmark = pytest.mark.long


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
        assert whole(args=line, prog_name="penstock", standalone_mode=False) == 0
        assert alone == capsys.readouterr().out


def test_the_help_lists_all_nouns() -> None:
    assert sorted(SUMMARIES) == sorted(NOUNS)


def test_the_help_loads_no_client_and_a_command_loads_only_its_own() -> None:
    code = """
import sys
from penstock.cli import run

def loaded(line, *prefixes):
    run(line.split())
    print(*(one for one in sys.modules if one.removeprefix("penstock.client.").startswith(prefixes)), file=sys.stderr)

loaded("--help", "grpc", "google.protobuf", "asyncio", "rich", "errors", "cli.settings")
loaded("-b a:1 topic list --help", "producer", "consumer.consumer", "cli.tools", "cli.records", "cli.topics.copy")
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stderr.split() == []
    assert all(f"\n  {noun} " in done.stdout for noun in NOUNS)


AS_PROGRAM = """
import asyncio, gc, sys
from penstock.__main__ import main

def instead(work, **_):
    work.close()
    print(gc.isenabled(), gc.get_freeze_count() > 0, "penstock.client.admin.queues" in sys.modules)
    sys.exit()

asyncio.run = instead
main()
"""


def test_a_command_runs_with_the_garbage_collector_and_without_parts_of_the_admin_that_it_does_not_use() -> None:
    command = [sys.executable, "-c", AS_PROGRAM, "topic", "list", "-b", "127.0.0.1:1"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["True", "True", "False"]


def test_other_programs_load_the_whole_admin_where_they_name_it() -> None:
    code = "import sys; from penstock.client import Admin; print('penstock.client.admin.queues' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "True\n"
