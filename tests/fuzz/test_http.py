"""Requests to the schema registry's HTTP API: each is answered, and none is an error of the node."""

import asyncio
import json
from typing import Any
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.node.schemas.rest.listener import SchemaRegistryListener
from penstock.node.schemas.rest.routes import RegistryRouter
from penstock.node.settings.config import Endpoint
from tests.fuzz.damage import damaged, few
from tests.node.network.http_wire import Wire
from tests.node.schemas.schema_node import INT, SchemaNode

pytestmark = pytest.mark.long

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=5,
)
REFERENCE = st.fixed_dictionaries(
    {}, optional={"name": JSON, "subject": JSON | st.just("s"), "version": JSON | st.just(1)}
)
FIELDS: dict[str, st.SearchStrategy[Any]] = {
    "schema": st.sampled_from([INT, "{", "[]", '{"type":"array","items":"R"}']),
    "schemaType": st.sampled_from(["AVRO", "JSON", "PROTOBUF", "XML"]),
    "references": st.lists(REFERENCE, max_size=2),
    "id": st.integers(-2, 5),
    "version": st.integers(-2, 5),
    "compatibility": st.sampled_from(["FULL", "none", "?"]),
    "mode": st.sampled_from(["READWRITE", "IMPORT", "?"]),
    "metadata": JSON,
}
BODIES = st.fixed_dictionaries({}, optional={name: usual | JSON for name, usual in FIELDS.items()})
SEGMENTS = st.sampled_from(["s", "1", "0", "latest", "-1", "9" * 30, "٣", ":.:", ":.:s", "", "a/b"]) | st.text(
    max_size=5
)
PARAMETERS = ("normalize", "deleted", "deletedOnly", "permanent", "offset", "limit", "subjectPrefix", "format", "force")
QUERIES = st.dictionaries(
    st.sampled_from(PARAMETERS),
    st.sampled_from(["true", "1", "-1", "9" * 30, "x", "serialized", "resolved", "٣"]),
    max_size=2,
)


async def exchange(requests: bytes) -> bytes:
    """Return what a node with a schema and a subject answers."""
    node = SchemaNode()
    await node.register("s", INT)
    wire = Wire(SchemaRegistryListener(node.registrar, Endpoint("127.0.0.1", 1)), requests)
    wire.connection.eof_received()
    await wire.ended.wait()
    return wire.received


@st.composite
def requests(draw: st.DrawFn) -> bytes:
    """A request to one of the routes, which may make no sense."""
    routes: dict[str, Any] = RegistryRouter(None)._table  # type: ignore[arg-type]  # it only makes the table
    pattern = draw(st.sampled_from(sorted(routes)))
    path = "/".join(quote(draw(SEGMENTS), safe="") if part == "*" else part for part in pattern.split("/"))
    query = "&".join(f"{name}={quote(value)}" for name, value in draw(QUERIES).items())
    body = json.dumps(draw(BODIES)).encode()
    method = draw(st.sampled_from(sorted(routes[pattern])))
    head = (
        f"{method} /{path}?{query} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    )
    return head.encode() + b"\r\n\r\n" + body


@given(requests())
@few
def test_requests_that_make_little_sense(request: bytes) -> None:
    answer = asyncio.run(exchange(request))
    assert answer.startswith(b"HTTP/1.1 ")
    assert answer[9:10] in b"24", answer


@given(damaged(requests()))
@few
def test_damaged_requests(request: bytes) -> None:
    answer = asyncio.run(exchange(request))
    assert b"HTTP/1.1 5" not in answer, answer
