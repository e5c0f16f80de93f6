"""How `penstock mirror` learns its source, and what it refuses before it asks anyone."""

import re
import shlex

import pytest
import typer

from penstock import cli
from penstock.cli.mirror.source_options import source_of
from tests.docs.repository import ROOT
from tests.refusing import REFUSING

pytestmark = pytest.mark.long

OF_TARGET = {"PENSTOCK_TOKEN": "ours", "PENSTOCK_TLS_CA": "ours.pem", "PENSTOCK_TLS_CERTIFICATE": "me.pem"}
OF_SOURCE = {"PENSTOCK_MIRROR_FROM": "a:1", "PENSTOCK_MIRROR_FROM_TOKEN": "theirs"}


@pytest.fixture(autouse=True)
def _nobody_is_asked(tmp_path, monkeypatch):
    monkeypatch.setenv("PENSTOCK_HOME", str(tmp_path))
    monkeypatch.setenv("PENSTOCK_BOOTSTRAP", REFUSING)


@pytest.mark.parametrize(
    ("line", "told"),
    [
        ("run", "name the source"),
        ("check", "name the source"),
        ("move-group g", "name the source"),
        ("promote t", "name the source"),
        ("run --from HERE --from-kafka HERE", "cannot be used together"),
        ("run --from somewhere", "not host:port"),
        ("run --from HERE --command-config f", "goes with --from-kafka"),
        ("run --command-config f --from-token-file f", "use --command-config"),
        ("run --from HERE --unverified", "goes with --from-kafka"),
        ("run --from-kafka HERE --from-token-file f", "use --command-config"),
        ("run --from HERE --from-address-map x", "--from-address-map"),
        ("run --from HERE --memory much", "not a number of bytes"),
        ("run --from HERE --memory 256", "less than 1.0 MiB"),
        ("run --from HERE --rename a", "--rename"),
        ("run --from HERE --rename a=c --rename b=c", "the same name"),
        ("run --from HERE --rename a=b/c", "b/c"),
        ("run --from HERE --config colour=red", "'colour' is unknown"),
        ("run --from HERE --replication-factor 0", "--replication-factor"),
        ("status --from HERE", "--from"),
        ("status --wait --watch", "cannot be used together"),
        ("move-group --from HERE", "GROUP"),
        ("promote --from HERE", "--all"),
        ("promote t --all --from HERE", "--all"),
        ("promote t --from HERE --quiet-time -1", "--quiet-time"),
        ("promote t --from HERE --quiet-time nan", "--quiet-time"),
        ("promote t --force --quiet-time 1", "do not apply to --force"),
    ],
)
def test_wrong_usage_is_named(line, told, capsys):
    assert cli.run(["mirror", *line.replace("HERE", REFUSING).split()]) == 2
    assert told in capsys.readouterr().err


def test_the_source_has_only_its_own_credentials():
    assert source_of({"from_": "a:1"}, OF_TARGET).credentials == {}
    assert source_of({}, OF_TARGET | OF_SOURCE).credentials == {"PENSTOCK_TOKEN": "theirs"}
    assert "theirs" not in repr(source_of({}, OF_SOURCE))


def test_the_variables_of_one_source_do_not_count_for_another():
    assert source_of({"from_": "b:1"}, OF_SOURCE).credentials == {}
    assert source_of({"from_kafka": "a:1"}, OF_SOURCE).credentials == {}
    assert source_of({"from_": "a:1"}, OF_SOURCE).credentials == {"PENSTOCK_TOKEN": "theirs"}
    assert source_of({"from_": "b:1"}, {"PENSTOCK_MIRROR_FROM_TOKEN": "t"}).credentials == {"PENSTOCK_TOKEN": "t"}


def test_a_file_with_a_token_replaces_the_variable():
    assert source_of({"from_token_file": "f"}, OF_SOURCE).credentials == {"PENSTOCK_TOKEN_FILE": "f"}


def test_a_wrong_variable_is_called_by_its_name():
    kafka = {"PENSTOCK_MIRROR_FROM_KAFKA": "a:1"}
    assert not source_of({}, kafka | {"PENSTOCK_MIRROR_UNVERIFIED": "False"}).unverified
    with pytest.raises(typer.BadParameter) as raised:
        source_of({}, kafka | {"PENSTOCK_MIRROR_UNVERIFIED": "maybe"})
    assert "PENSTOCK_MIRROR_UNVERIFIED" in raised.value.format_message()


def test_each_command_of_the_manual_gets_as_far_as_the_cluster(monkeypatch):
    pages = "".join(page.read_text() for page in [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))])
    blocks = "".join(re.findall(r"^ *```\w*\n(.*?)^ *```", pages, re.MULTILINE | re.DOTALL))
    lines = set(re.findall(r"^ *penstock (mirror .*?)(?: +#.*)?$", blocks, re.MULTILINE))
    monkeypatch.setenv("PENSTOCK_MIRROR_FROM", REFUSING)

    class ConnectingError(Exception):
        pass

    def connect(*_):
        raise ConnectingError

    monkeypatch.setattr("penstock.cli.settings.Settings.admin", connect)
    assert len(lines) > 20
    for line in sorted(lines):
        with pytest.raises(ConnectingError):
            pytest.fail(f"`penstock {line}` ends with {cli.run(shlex.split(line))}")
