"""How the client starts gRPC."""

import os

import pytest

from penstock.client.network import forks, grpc_copy

pytestmark = pytest.mark.long


@pytest.mark.parametrize("setting", [None, "1"])
def test_only_the_first_connection_of_a_copy_changes_the_environment(monkeypatch, setting) -> None:
    monkeypatch.setattr(forks, "_process", forks._ForkState())
    monkeypatch.delenv(forks.FORK_SUPPORT, raising=False)
    if setting:
        monkeypatch.setenv(forks.FORK_SUPPORT, setting)
    library, seen = grpc_copy.GrpcLibrary(grpc_copy.INSTALLED.extension), []
    for _ in range(2):
        with forks.starting_grpc(library):
            seen.append(os.environ.get(forks.FORK_SUPPORT))
    assert seen == ["0", setting]
    assert os.environ.get(forks.FORK_SUPPORT) == setting


def test_fork_support_is_off_while_a_copy_loads(monkeypatch) -> None:
    """grpcio 1.80 and 1.84 read the variable then."""
    monkeypatch.setattr(forks, "_process", forks._ForkState())
    monkeypatch.delenv(forks.FORK_SUPPORT, raising=False)
    monkeypatch.setattr(grpc_copy, "load", lambda: os.environ.get(forks.FORK_SUPPORT))
    assert forks._copy() == "0"
    assert forks.FORK_SUPPORT not in os.environ


def test_a_file_that_was_replaced_since_the_import_is_not_loaded(monkeypatch) -> None:
    monkeypatch.setattr(forks, "_process", forks._ForkState())
    monkeypatch.setattr(grpc_copy, "_IMPORTED", (0, 0))
    assert forks.library_for() is grpc_copy.INSTALLED
