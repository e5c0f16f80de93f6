"""docs/kafka.md has the APIs and versions that a node offers."""

from pathlib import Path

import pytest

from penstock.node.kafka.server.versions import APIS
from tests.kafka.listener.generated import SCHEMAS

pytestmark = pytest.mark.long

TEXT = (Path(__file__).parents[2] / "docs" / "kafka.md").read_text()


def test_the_table_of_apis_is_the_nodes() -> None:
    rows = [f"| {api.name} | {api.key} | {api.first} to {api.last} |" for api in APIS.values()]
    table = TEXT.partition("<!-- kafka apis")[2].partition("<!-- end of kafka apis -->")[0].splitlines()[3:]
    assert table == rows, "docs/kafka.md should have:\n" + "\n".join(rows)


def test_every_api_has_the_oldest_version_that_kafka_4_serves() -> None:
    """So a program that is too old for a node, as kaf's `group commit` is, fails with Kafka too."""
    kafkas = {api.name: SCHEMAS[f"{api.name}Request"].versions.first for api in APIS.values()}
    assert {api.name: api.first for api in APIS.values()} == kafkas
