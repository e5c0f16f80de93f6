"""Each command says soon that nobody listens at the address, whichever client it uses."""

from pathlib import Path

import pytest

from penstock.cli import run
from penstock.cli.settings import Settings
from tests.refusing import REFUSING

pytestmark = pytest.mark.long

COMMANDS = [
    ("topic", "list"),
    ("produce", "orders"),
    ("consume", "orders"),
    ("consume", "orders", "--group", "billing", "--exit-at-end"),
    ("group", "list"),
    ("broker", "list"),
    ("cluster", "health"),
    ("bench", "produce"),
]


@pytest.fixture(autouse=True)
def _no_dev_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PENSTOCK_HOME", str(tmp_path))
    monkeypatch.delenv("PENSTOCK_BOOTSTRAP", raising=False)


@pytest.mark.parametrize("command", COMMANDS, ids=" ".join)
def test_a_refused_port(
    command: tuple[str, ...], capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.client.network.retry.REFUSED_TIMEOUT_MS", 0)
    assert run([*command, "--bootstrap-server", REFUSING]) == 1
    error = capsys.readouterr().err  # `cluster health` adds what to do first
    assert error.startswith(f"penstock: NOT_SERVING: {REFUSING} refuses connections: is the broker running?\n")


def test_a_dev_cluster_whose_processes_run_is_starting(monkeypatch: pytest.MonkeyPatch) -> None:
    settings = Settings()
    assert not settings.admin().waits_for_start
    monkeypatch.setattr("penstock.cli.settings._running_dev_cluster", lambda: ("dev.test:1", {}))
    assert settings.admin().waits_for_start
    assert Settings(timeout=5).admin().waits_for_start
    assert not Settings(bootstrap=REFUSING).admin().waits_for_start
