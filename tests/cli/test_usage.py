"""What the program refuses before it asks anyone."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock import __version__
from penstock._build import with_commit
from penstock.cli import main, run

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def _nobody_is_asked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """If a command line is accepted after all, it reaches a port of this test, never a cluster of this machine."""
    monkeypatch.setenv("PENSTOCK_HOME", str(tmp_path))
    with socket.socket() as bound:  # and not listening
        bound.bind(("127.0.0.1", 0))
        monkeypatch.setenv("PENSTOCK_BOOTSTRAP", f"127.0.0.1:{bound.getsockname()[1]}")
        yield


@pytest.mark.parametrize(
    ("line", "told"),
    [
        ("topic create", "name one topic"),
        ("topic create a --topic b", "name one topic"),
        ("topic create a --partitions many", "--partitions"),
        ("topic create a --partitions 0", "--partitions"),
        ("topic create a --config x", "KEY=VALUE"),
        ("topic create a --config =x", "KEY=VALUE"),
        ("topic create a --replica-assignment 1:x", "1:2:3,2:3:1"),
        ("topic list --dry-run", "--dry-run"),
        ("topic list --timeout 0", "above 0"),
        ("topic alter a", "nothing to change"),
        ("topic delete", "name the topics"),
        ("topic delete a", "--yes"),
        ("topic make", "make"),
        ("--watch produce t", "--watch does not apply"),
        ("--yes topic list", "--yes does not apply"),
        ("-b x:1 dev status", "--bootstrap-server does not apply"),
        ("produce", "name one topic"),
        ("produce a --acks most", "most"),
        ("produce a --compression rar", "rar"),
        ("produce a --property parse.keys=true", "parse.key"),
        ("produce a --property parse.key=true --key k", "cannot be used together"),
        ("consume", "name the topics"),
        ("consume a b --partition 1", "one topic"),
        ("consume a --offset 7", "--partition"),
        ("consume a --offset soon", "soon"),
        ("consume a --until soon", "--until"),
        ("consume a --until 7", "--partition"),
        ("consume a --offset 7 --until 7 --partition 1", "is not after"),
        ("consume a --offset -1h --until -2h", "is not after"),
        ("consume a --group g --until latest", "--group"),
        ("consume a --offset latest --from-beginning", "cannot be used together"),
        ("consume a --isolation none", "none"),
        ("consume a --property print.key=true", "does not apply"),
        ("consume a --queue q --group g", "cannot be used together"),
        ("consume a --queue q --from-beginning", "penstock queue reset"),
        ("consume a --queue q --partition 1", "--queue"),
        ("consume a --queue q --commit none", "--group only"),
        ("dev up --nodes 0", "--nodes"),
        ("group describe", "--all"),
        ("group describe g --all", "--all"),
        ("group members", "name one group"),
        ("group members a --group b", "name one group"),
        ("group history g --limit 0", "--limit"),
        ("group seek g", "exactly one target"),
        ("group seek g --to 1 --to-latest", "exactly one target"),
        ("group seek g --to soon", "soon"),
        ("group seek g --to @soon", "soon"),
        ("group seek g --to 1 --topic a:x", "orders:0,1"),
        ("group seek g --to-datetime soon", "--to-datetime"),
        ("group list --yes", "--yes"),
        ("group delete", "name the groups to delete"),
        ("group delete a", "--yes"),
        ("queue describe", "--all"),
        ("queue describe q --all", "--all"),
        ("queue leases q --limit 0", "--limit"),
        ("queue create", "QUEUE"),
        ("queue create q --lease 30", "like 30s"),
        ("queue create q --lease 13h", "1s to 12h"),
        ("queue create q --start 2h", "-2h"),
        ("queue create q --max-deliveries 0", "--max-deliveries"),
        ("queue alter q", "nothing to change"),
        ("queue alter q --max-deliveries 3 --no-max-deliveries", "cannot be used together"),
        ("queue alter q --dead-letter-topic d --no-dead-letter-topic", "cannot be used together"),
        ("queue delete", "name the queues"),
        ("queue delete q", "--yes"),
        ("queue retry q --max-jobs 0", "--max-jobs"),
        ("queue reset q", "either --to"),
        ("queue reset q --to latest --forget", "either --to"),
        ("queue reset q --to soon", "soon"),
        ("queue reset q --forget", "name the topics"),
        ("queue reset q --forget --topic a:1", "without partitions"),
        ("user create", "USER"),
        ("user create a --password --password-file x", "not both"),
        ("user create a --password-file /nowhere", "/nowhere"),
        ("user create a --password-file /dev/null", "only line"),
        ("user alter a", "what to change"),
        ("user alter a --role b --no-roles", "opposite"),
        ("user delete a", "--yes"),
        ("user token create a --expires soon", "90d"),
        ("user token create a --expires 2001-01-01", "in the future"),
        ("user token revoke a", "--yes"),
        ("acl add", "for whom"),
        ("acl add alice", "say what"),
        ("acl add alice --read orders", "topic:NAME"),
        ("acl add alice --read topic:a --dry-run", "--dry-run"),
        ("acl add alice --topic a --operation eat", "eat"),
        ("acl add alice --topic a --resource-pattern-type any", "literal or prefixed"),
        ("acl remove", "say which"),
        ("acl check alice eat topic:a", "eat"),
        ("acl check alice read a", "topic:NAME"),
        ("whoami --dry-run", "--dry-run"),
    ],
)
def test_wrong_usage_is_exit_code_2_and_says_what(
    line: str, told: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin.isatty", lambda: False, raising=False)
    assert run([*line.split(), "--format=json"]) == 2
    out, err = capsys.readouterr()
    error = json.loads(out)["error"]
    assert error["reason"] == "USAGE"
    assert told in error["message"]
    assert err == ""


@pytest.mark.parametrize("line", ["topic list --format csv", "--format csv topic list", "--format jsonl produce a"])
def test_formats_of_records_are_for_records(line: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(line.split()) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert line.split()[line.split().index("--format") + 1] in err


def test_wrong_usage_for_people(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["topic", "create"]) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert "penstock topic create --help" in err


@pytest.mark.parametrize("line", ["--help", "topic --help", "produce -h", "dev up --help", "--version"])
def test_help_and_version(line: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(line.split()) == 0
    assert "penstock" in capsys.readouterr().out


def test_grpcs_own_log_lines_do_not_reach_the_terminal_unless_asked_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["penstock", "--help"])
    for asked, then in ((None, "ERROR"), ("DEBUG", "DEBUG")):
        monkeypatch.setenv("GRPC_VERBOSITY", asked or "")
        if asked is None:
            monkeypatch.delenv("GRPC_VERBOSITY")
        with pytest.raises(SystemExit):
            main()
        assert os.environ["GRPC_VERBOSITY"] == then


def test_ctrl_c_during_the_imports_exits_with_130_and_no_traceback() -> None:
    code = """
import signal, sys
from penstock.__main__ import main
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.addaudithook(lambda event, about: event == "import" and about[0] == "typer" and signal.raise_signal(signal.SIGINT))
main()
"""
    done = subprocess.run([sys.executable, "-c", code, "--help"], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")


def test_the_version_needs_no_other_import() -> None:
    code = """
import sys
from penstock.__main__ import main
sys.argv = ["penstock", "--version"]
main()
print(*sorted(name for name in sys.modules if name.partition(".")[0] in ("penstock", "grpc", "typer", "asyncio")))
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == [
        f"penstock {with_commit(__version__)}",
        "penstock penstock.__main__ penstock._build",
    ]


@pytest.mark.parametrize(
    ("command", "is_eager"),
    [("consume t", True), ("mirror run", True), ("topic describe t --watch", True), ("topic describe t", False)],
)
def test_a_command_that_may_run_for_long_loads_its_code_first(command: str, is_eager: bool, tmp_path: Path) -> None:
    (tmp_path / "of_others.py").write_text("lazy import not_installed")
    code = f"""
import atexit, sys
from penstock.__main__ import main
atexit.register(lambda: print(__import__("of_others") and "penstock.client.admin.groups" in sys.modules))
sys.argv = ["penstock", *{command.split()}, "--no-such-option"]
main()
"""
    done = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout.splitlines()[-1] == str(is_eager)
