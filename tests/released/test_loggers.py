"""Operators filter logs by the names of loggers, so a logger keeps its name when its module moves."""

import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
FOLDERS = ("client", "node", "raft", "storage", "testing")


def test_loggers_have_the_listed_names() -> None:
    """A new logger gets a line in loggers.txt. No line is ever changed."""
    source = "".join(file.read_text() for folder in FOLDERS for file in (ROOT / folder).rglob("*.py"))
    assert source.count("getLogger(__name__)") == 0
    names = set(re.findall(r'getLogger\("(penstock[\w.]*)"\)', source))
    assert names == set(Path(__file__).with_name("loggers.txt").read_text().split())
