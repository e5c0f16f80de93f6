"""The limits of the schema registry in docs/operations/schema-registry.md are those of the code."""

from pathlib import Path

import pytest

from penstock.node.network.http_server import MAX_BODY_BYTES
from penstock.node.schemas.rest.listener import MAX_CONNECTIONS
from penstock.protocol import limits

pytestmark = pytest.mark.long

TEXT = (Path(__file__).parents[2] / "docs/operations/schema-registry.md").read_text()


def test_the_limits_of_the_schema_registry_are_the_codes() -> None:
    for row in (
        f"| text of a schema | {limits.MAX_SCHEMA_BYTES >> 20} MiB,",
        f"| schemas that a schema uses, directly or not | {limits.MAX_SCHEMA_REFERENCES:,} |",
        f"| name of a subject | {limits.MAX_SUBJECT_NAME:,} characters |",
        f"| body of an HTTP request | {MAX_BODY_BYTES >> 20} MiB |",
        f"| HTTP connections of a node | {MAX_CONNECTIONS} |",
    ):
        assert row in TEXT, row
