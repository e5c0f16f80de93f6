"""The broker for tests creates topics on first use only if it is asked to."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

TEST = """
from confluent_kafka import Producer

def test_it(penstock_broker):
    topics = Producer({{"bootstrap.servers": penstock_broker.bootstrap}}).list_topics("new", 60).topics
    assert len(topics["new"].partitions) == {partitions}
"""


@pytest.mark.long
@pytest.mark.parametrize(("setting", "partitions"), [("penstock_auto_create_topics = true", 1), ("", 0)])
def test_pytests_configuration_asks_for_it(tmp_path: Path, setting: str, partitions: int) -> None:
    (tmp_path / "pytest.ini").write_text(f"[pytest]\n{setting}\n")
    (tmp_path / "test_it.py").write_text(TEST.format(partitions=partitions))
    command = [sys.executable, "-m", "pytest", "-q", "-p", "penstock.testing.plugin"]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "1 passed" in done.stdout, done.stdout
