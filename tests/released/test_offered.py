"""What released versions offered is still offered: imports, arguments, commands, settings, messages (see record.py)."""

import re
import subprocess
import sys
import tomllib
from copy import deepcopy
from pathlib import Path

import pytest

import penstock.client
from penstock.node.settings.config import NodeLimits, load
from tests.released import command_lines, messages, python_api, record
from tests.released.record import unrecorded_settings
from tests.released.releases import PROMISED, RECORDED, RELEASES, read, read_messages

pytestmark = pytest.mark.long


@pytest.mark.parametrize("release", PROMISED)
def test_every_module_and_its_names_can_be_imported(release: str) -> None:
    assert not python_api.missing_imports(read(release, "imports.json"))


@pytest.mark.parametrize("release", PROMISED)
def test_every_class_method_and_argument_is_there(release: str) -> None:
    assert not python_api.missing_api(read(release, "api.json"))


@pytest.mark.parametrize("release", PROMISED)
def test_every_command_and_flag_is_there(release: str) -> None:
    assert not command_lines.missing_commands(read(release, "commands.json"))


@pytest.mark.parametrize("release", PROMISED)
def test_every_message_field_and_call_is_there(release: str) -> None:
    assert not messages.missing_messages(read_messages(release))


@pytest.mark.parametrize("release", RELEASES)
def test_every_setting_of_a_node_is_taken(release: str, tmp_path: Path) -> None:
    file, text = tmp_path / "node.toml", (RECORDED / release / "node.toml").read_text()
    if "user_prefix" not in text:  # the changelog's step for 0.22
        text = text.replace("[security.jwt]\n", '[security.jwt]\nuser_prefix = ""\n')
    file.write_text(text)
    config = load(file)
    assert config.rack == "a"
    assert config.limits == NodeLimits(**tomllib.loads(file.read_text())["limits"])


def test_a_setting_that_the_next_record_would_lack_is_noticed() -> None:
    manual = "| `listen.peer`, `listen.admin` | none | as `other` |\nThe table `[limits]`\n| `subscribers` | 100 | |"
    assert record.unrecorded_settings(manual) == ["listen.admin"]


def test_a_folder_without_a_commit_is_not_recorded(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "tests.released.record", str(tmp_path / "nowhere")]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr.startswith("not recorded: ")


def test_the_next_record_will_have_every_setting_of_a_node() -> None:
    assert unrecorded_settings((Path(__file__).parents[2] / "docs/operations/configuration.md").read_text()) == []


def test_the_next_record_will_have_only_what_is_exported_listed_or_documented(tmp_path: Path) -> None:
    (tmp_path / "docs/adr").mkdir(parents=True)
    (tmp_path / "README.md").write_text("from penstock.client import Producer, blocking\n")
    (tmp_path / "docs/ports.md").write_text("    from penstock.client.local.ports import (\n free_ports as ports)\n")
    (tmp_path / "docs/adr/0001.md").write_text("from penstock.client.log_relay import STUCK_MS\n")
    api = python_api.record_api(tmp_path)
    modules = {name for name in (*api, *python_api.record_imports()) if not name.startswith("penstock.v1")}
    assert modules == {*python_api.PUBLIC, *python_api.PROTOCOL, *python_api.FIXTURES, "penstock.client.local.ports"}
    assert list(api["penstock.client.local.ports"]) == ["free_ports"]
    assert {name for name in api["penstock.client"] if "." not in name} == set(penstock.client.__all__)
    assert "acks=..." in api["penstock.client"]["Producer"]
    assert "Reason.TOPIC_EXISTS" in api["penstock.protocol.reasons"]
    assert "LZ4_LEVEL" not in api["penstock.protocol.compression"]
    assert "TopicServiceStub" in api["penstock.v1.topic_service_pb2_grpc"]


def test_the_next_record_can_be_made_of_the_manual_and_is_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    api = python_api.record_api(Path(__file__).parents[2])
    assert not python_api.missing_imports(python_api.record_imports())
    monkeypatch.setattr("penstock.protocol.keys.partition_of", lambda key: 0)
    assert [line.partition(":")[0] for line in python_api.missing_api(api)] == ["penstock.protocol.keys.partition_of"]


def test_a_commit_that_lacks_a_name_of_an_earlier_record_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record, "commit_of", lambda _: "0000000")
    monkeypatch.setattr(record, "record", lambda *_: pytest.fail("the commit is being recorded"))
    monkeypatch.setattr(sys, "path", sys.path.copy())
    monkeypatch.setattr("penstock.protocol.keys.partition_of", lambda key: 0)
    with pytest.raises(record.RefusedError, match=r"offered before:\n6604ffb: penstock.protocol.keys.partition_of"):
        record.add_release(Path(penstock.__file__).parents[1])


def test_every_record_is_of_a_listed_release() -> None:
    assert sorted(path.name for path in RECORDED.iterdir() if path.is_dir()) == sorted(RELEASES)


def test_the_manual_lists_every_release() -> None:
    manual = (Path(__file__).parents[2] / "docs/internals/releasing.md").read_text()
    assert tuple(re.findall(r"^\| [\d.]+ \| `(\w+)` \|", manual, re.MULTILINE)) == RELEASES


def test_what_is_taken_away_is_noticed() -> None:
    """The record names what today's code does not have: the same as code that has lost it."""
    api = deepcopy(read(PROMISED[0], "api.json"))
    client = api["penstock.client"]
    client["Admin.list_topics"] = client["Admin.list_topics"].replace("*, ", "*, prefix=..., ")
    client["Consumer.position"] = "def (topic, partition)"
    client["Producer.flush"] = "def (timeout=...)"
    client["Archive"] = "class (path)"
    assert [problem.partition(":")[0] for problem in python_api.missing_api(api)] == [
        "penstock.client.Admin.list_topics",
        "penstock.client.Consumer.position",
        "penstock.client.Producer.flush",
        "penstock.client.Archive",
    ]
    imports = {"penstock.client.errors": ["LateError"], "penstock.client.archive": []}
    assert len(python_api.missing_imports(imports)) == 2
    commands = deepcopy(read(PROMISED[0], "commands.json"))
    commands["penstock topic list"]["--prefix"] = "value"
    commands["penstock topic list"]["--watch"] = "value"
    del commands["penstock completion"]["argument 1"]
    assert command_lines.missing_commands(commands) == [
        "penstock completion argument 1: is new and required",
        "penstock topic list --prefix: was value, is gone",
        "penstock topic list --watch: was value, is flag",
    ]


@pytest.mark.parametrize(
    ("was", "now", "works"),
    [
        ("(a, b=...)", "(a, b=..., *, c=...)", True),
        ("(a, *, b=...)", "(a, b=...)", True),
        ("(a)", "(a=...)", True),
        ("(*a)", "(*a, b=...)", True),
        ("(a, b=...)", "(b=..., a=...)", False),
        ("(a, b=...)", "(a, *, b=...)", False),
        ("(a)", "(a, b)", False),
        ("(a=...)", "(a)", False),
        ("(a)", "(b)", False),
        ("(*a)", "(a)", False),
    ],
)
def test_which_signatures_take_the_calls_of_others(was: str, now: str, *, works: bool) -> None:
    assert (python_api.difference(f"def {was}", f"def {now}") is None) == works
