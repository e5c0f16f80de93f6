"""The client for Go logs in by each mechanism, and says at once that a password is wrong."""

from pathlib import Path

import pytest

from penstock.node.guard.access.call_rules import GROUP, READ, TOPIC, WRITE
from tests.kafka.access.users import PASSWORD, Users
from tests.kafka.clients import programs

pytestmark = [pytest.mark.nightly, programs.FETCHES]


def test_franz_go(users: Users, tmp_path: Path) -> None:
    with users.connect() as root:
        root.call("CreateTopics", topics=[("orders", 1, 1, [], [])], timeout_ms=30_000)
    users.add("alice", (WRITE, TOPIC, "orders"), (READ, TOPIC, "orders"), (READ, GROUP, "orders"))
    program = programs.go_program("login", tmp_path)
    for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"):
        assert programs.run([*program, users.bootstrap, mechanism, "alice", PASSWORD, "orders"]) == "true\n"
    with pytest.raises(AssertionError, match="the user does not exist, or has another password"):
        programs.run([*program, users.bootstrap, "SCRAM-SHA-256", "alice", "wrong", "orders"])
