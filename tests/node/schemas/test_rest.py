"""The HTTP API of the schema registry: answers and codes as Confluent's registry has them."""

import json
from collections.abc import AsyncIterator
from typing import Any
from urllib.parse import quote

import pytest

from penstock.client.local.ports import free_ports
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.network import http_server
from penstock.node.schemas.rest.listener import SchemaRegistryListener
from penstock.node.settings.config import Endpoint
from penstock.protocol.limits import MAX_SCHEMA_BYTES
from penstock.raft.metadata.quotas import QuotaEntity
from tests.node.schemas.http_client import Answer, HttpClient
from tests.node.schemas.schema_node import INT, LONG, STRING, SchemaNode, record


class Rest:
    """A client of a registry."""

    def __init__(self, http: HttpClient, node: SchemaNode) -> None:
        self.http = http
        self.node = node

    async def __call__(self, method: str, target: str, body: object = None, **headers: str) -> Answer:
        return await self.http.request(method, target, body, **headers)

    async def ok(self, method: str, target: str, body: object = None) -> Any:
        answer = await self(method, target, body)
        assert answer.status == 200, answer
        return answer.json

    async def code(self, method: str, target: str, body: object = None, **headers: str) -> tuple[int, int]:
        answer = await self(method, target, body, **headers)
        assert answer.json["message"]
        return answer.status, answer.json["error_code"]

    async def add(self, subject: str, text: str, **more: object) -> int:
        return (await self.ok("POST", f"/subjects/{subject}/versions", {"schema": text} | more))["id"]


@pytest.fixture
async def rest() -> AsyncIterator[Rest]:
    node, (port,) = SchemaNode(), free_ports(1)
    listener = SchemaRegistryListener(node.registrar, Endpoint("127.0.0.1", port))
    await listener.start()
    http = HttpClient(port)
    yield Rest(http, node)
    await http.close()
    await listener.stop(1.0)


async def test_what_serializers_do(rest: Rest) -> None:
    text = record("x")
    assert await rest.ok("POST", "/subjects/t-value/versions?normalize=False", {"schema": text}) == {"id": 1}
    assert await rest.ok("GET", "/schemas/ids/1?subject=t-value") == {"schema": text}
    version = {"subject": "t-value", "id": 1, "version": 1, "schema": text}
    assert await rest.ok("POST", "/subjects/t-value?normalize=False&deleted=False", {"schema": text}) == version
    for number in ("1", "latest", "-1"):
        assert await rest.ok("GET", f"/subjects/t-value/versions/{number}") == version
    more = {"Confluent-Accept-Unknown-Properties": "true"}
    answer = await rest("POST", "/subjects/t-value/versions", {"schema": text}, **more)
    assert answer.json == {"id": 1, "version": 1, "schema": text}


async def test_lists(rest: Rest) -> None:
    for subject, text in (("b", INT), ("a", INT), ("a", LONG), ("c", STRING)):
        await rest.add(subject, text)
    await rest.ok("DELETE", "/subjects/c")
    assert await rest.ok("GET", "/subjects") == ["a", "b"]
    assert await rest.ok("GET", "/subjects?deleted=true") == ["a", "b", "c"]
    assert await rest.ok("GET", "/subjects?deletedOnly=true") == ["c"]
    assert await rest.ok("GET", "/subjects?subjectPrefix=b") == ["b"]
    assert await rest.ok("GET", "/subjects?offset=1&limit=1") == ["b"]
    assert await rest.ok("GET", "/subjects/a/versions") == [1, 2]
    assert await rest.ok("GET", "/schemas/types") == ["AVRO", "JSON", "PROTOBUF"]
    listed = await rest.ok("GET", "/schemas?latestOnly=true")
    assert [(one["subject"], one["version"], one["schema"]) for one in listed] == [("a", 2, LONG), ("b", 1, INT)]
    assert await rest.ok("GET", "/schemas?subjectPrefix=nothing") == []
    assert await rest.ok("GET", "/schemas/ids/1/subjects") == ["a", "b"]
    assert await rest.ok("GET", "/schemas/ids/3/subjects") == []
    assert await rest.ok("GET", "/schemas/ids/3/versions?deleted=true") == [{"subject": "c", "version": 1}]
    assert await rest.ok("GET", "/schemas/ids/1/schema") == "int"
    assert await rest.ok("GET", "/subjects/a/versions/2/schema") == "long"
    assert (await rest.ok("GET", "/schemas/ids/1?fetchMaxId=true"))["maxId"] == 3


async def test_codes(rest: Rest) -> None:
    await rest.add("a", record("x"))
    schema = {"schema": record("y")}
    expected = {
        ("GET", "/subjects/no/versions"): (404, 40401),
        ("GET", "/subjects/no/versions/1"): (404, 40401),
        ("GET", "/subjects/a/versions/2"): (404, 40402),
        ("GET", "/schemas/ids/9"): (404, 40403),
        ("DELETE", "/subjects/no"): (404, 40401),
        ("DELETE", "/subjects/a?permanent=true"): (404, 40405),
        ("DELETE", "/subjects/a/versions/1?permanent=true"): (404, 40407),
        ("GET", "/config/a"): (404, 40408),
        ("GET", "/mode/a"): (404, 40409),
        ("DELETE", "/config/a"): (404, 40401),
        ("DELETE", "/mode/a"): (404, 40401),
        ("GET", "/subjects/a/versions/0"): (422, 42202),
        ("GET", "/subjects/a/versions/two"): (422, 42202),
        ("GET", "/nothing"): (404, 404),
        ("PATCH", "/subjects"): (405, 405),
        ("GET", "/subjects/%ff/versions"): (400, 400),
    }
    assert {call: await rest.code(*call) for call in expected} == expected
    assert await rest.code("POST", "/subjects/a/versions", schema) == (409, 40901)
    assert await rest.code("POST", "/subjects/a", schema) == (404, 40403)
    assert await rest.code("POST", "/subjects/no", schema) == (404, 40401)
    assert await rest.code("PUT", "/config", {"compatibility": "SOME"}) == (422, 42203)
    assert await rest.code("PUT", "/mode", {"mode": "SOME"}) == (422, 42204)
    assert await rest.code("POST", "/subjects/%3A.other%3Ax/versions", {"schema": INT}) == (422, 42208)


async def test_bad_schemas(rest: Rest) -> None:
    bodies = (
        {"schema": "{"},
        {"schema": ""},
        {"schema": 1},
        {},
        {"schema": INT, "schemaType": "XML"},
        {"schema": INT, "references": [{"name": "a", "subject": "b", "version": 1}]},
        {"schema": INT, "references": [1]},
        {"schema": "[" * 100_000},
    )
    for body in bodies:
        assert await rest.code("POST", "/subjects/a/versions", body) == (422, 42201), str(body)[:100]
    assert await rest.code("POST", "/subjects/a/versions", {"schema": " " * (MAX_SCHEMA_BYTES + 1)}) == (422, 42209)
    assert await rest.code("POST", "/subjects/a/versions", {"schema": "x" * 10_000_000}) == (422, 42209)
    with_rules = {"schema": INT, "ruleSet": {"domainRules": [{}]}}
    assert await rest.code("POST", "/subjects/a/versions", with_rules) == (422, 42205)
    assert await rest.ok("GET", "/subjects") == []


async def test_deletion_in_two_steps(rest: Rest) -> None:
    for text in (INT, LONG):
        await rest.add("a", text)
    assert await rest.ok("DELETE", "/subjects/a/versions/1") == 1
    assert await rest.code("DELETE", "/subjects/a/versions/1") == (404, 40406)
    assert await rest.ok("GET", "/schemas/ids/1") == {"schema": INT}
    assert await rest.ok("GET", "/subjects/a/versions/1?deleted=true")
    assert await rest.ok("DELETE", "/subjects/a") == [2]
    assert await rest.code("DELETE", "/subjects/a") == (404, 40404)
    assert await rest.ok("DELETE", "/subjects/a?permanent=true") == [1, 2]
    assert await rest.code("GET", "/schemas/ids/1") == (404, 40403)


async def test_references(rest: Rest) -> None:
    await rest.add("base", record("x", name="Base"))
    reference = {"name": "Base", "subject": "base", "version": 1}
    text = '{"type":"array","items":"Base"}'
    schema_id = await rest.add("a", text, references=[reference])
    assert await rest.ok("GET", f"/schemas/ids/{schema_id}") == {"references": [reference], "schema": text}
    assert await rest.ok("GET", "/subjects/base/versions/1/referencedby") == [schema_id]
    assert await rest.code("DELETE", "/subjects/base") == (422, 42206)


async def test_rules(rest: Rest) -> None:
    assert await rest.ok("GET", "/config") == {"compatibilityLevel": "BACKWARD_TRANSITIVE"}
    assert await rest.ok("PUT", "/config", {"compatibility": "full"}) == {"compatibility": "FULL"}
    assert await rest.ok("PUT", "/config/a", {"compatibility": "NONE"}) == {"compatibility": "NONE"}
    assert await rest.ok("GET", "/config/a") == {"compatibilityLevel": "NONE"}
    assert await rest.ok("GET", "/config/b?defaultToGlobal=true") == {"compatibilityLevel": "FULL"}
    assert await rest.ok("DELETE", "/config/a") == {"compatibilityLevel": "NONE"}
    assert await rest.ok("DELETE", "/config") == {"compatibilityLevel": "FULL"}
    assert await rest.ok("GET", "/config") == {"compatibilityLevel": "BACKWARD_TRANSITIVE"}
    assert await rest.code("PUT", "/config", {"compatibility": "FULL", "alias": "b"}) == (422, 42205)
    assert await rest.ok("GET", "/mode") == {"mode": "READWRITE"}
    await rest.add("a", INT)
    assert await rest.code("PUT", "/mode/a", {"mode": "IMPORT"}) == (422, 42205)
    assert await rest.ok("PUT", "/mode/a", {"mode": "READONLY"}) == {"mode": "READONLY"}
    assert await rest.code("POST", "/subjects/a/versions", {"schema": LONG}) == (422, 42205)
    await rest.ok("PUT", "/mode/b", {"mode": "IMPORT"})
    assert await rest.add("b", STRING, id=700, version=3) == 700


async def test_compatibility(rest: Rest) -> None:
    await rest.add("a", record("x"))
    path, body = "/compatibility/subjects/a/versions", {"schema": record("y")}
    assert await rest.ok("POST", f"{path}/latest", body) == {"is_compatible": False}
    verbose = await rest.ok("POST", f"{path}?verbose=true", body)
    assert "version 1" in verbose["messages"][0]
    assert await rest.ok("POST", f"{path}/1?verbose=true", {"schema": record("x")}) == {
        "is_compatible": True,
        "messages": [],
    }
    assert await rest.code("POST", f"{path}/7", body) == (404, 40402)


async def test_an_invalid_schema_is_an_answer_for_who_asks_for_messages(rest: Rest) -> None:
    path, body = "/compatibility/subjects/a/versions", {"schema": '"nothing"'}
    assert await rest.code("POST", path, body) == (422, 42201)
    answer = await rest.ok("POST", f"{path}?verbose=true", body)
    assert not answer["is_compatible"]
    assert "'nothing' is not defined" in answer["messages"][0]


async def test_a_schema_fits_a_subject_that_has_none(rest: Rest) -> None:
    """Pipelines ask before the first version is registered, or after all were deleted."""
    await rest.add("deleted", INT)
    await rest.ok("DELETE", "/subjects/deleted")
    for subject in ("new", "deleted"):
        path, body = f"/compatibility/subjects/{subject}/versions", {"schema": STRING}
        for version in ("", "/latest", "/-1"):
            assert await rest.ok("POST", path + version, body) == {"is_compatible": True}
        assert await rest.code("POST", f"{path}/1", body) == (404, 40402)


@pytest.mark.parametrize("subject", ["a/b", "a b", "ä€𝄞", "a%2Fb", "a?b#c&d=e", "+", ".."])
async def test_names_that_need_escaping(rest: Rest, subject: str) -> None:
    await rest.add(quote(subject, safe=""), INT)
    assert await rest.ok("GET", "/subjects") == [subject]
    assert await rest.ok("GET", f"/subjects/{quote(subject, safe='')}/versions") == [1]


async def test_content_types(rest: Rest) -> None:
    """A page of another site can make a browser send the refused ones."""
    for media_type in ("text/plain", "application/x-www-form-urlencoded", ""):
        sent = await rest.code("POST", "/subjects/a/versions", {"schema": INT}, **{"Content-Type": media_type})
        assert sent == (415, 415)
    versioned = "application/vnd.schemaregistry.v1+json; charset=utf-8"
    for media_type in ("application/json", "application/octet-stream", versioned):
        answer = await rest("POST", "/subjects/a/versions", {"schema": INT}, **{"Content-Type": media_type})
        assert answer.status == 200
        assert not any(name.startswith("access-control") for name in answer.headers)
    assert (await rest("GET", "/subjects", Accept="application/json")).headers["content-type"] == "application/json"


async def test_bodies_that_are_no_object(rest: Rest) -> None:
    for body in (b"{", b"[]", b"\xff", b"[" * 1_000_000, b'{"schema": "\\ud800"}'):
        assert await rest.code("POST", "/subjects/a/versions", body) == (400, 400)


@pytest.mark.parametrize("part", [b"[],", b"1,", b'{"a":""},', b'\\"', b'"', b"  "])
async def test_a_body_of_many_small_parts_is_refused_before_it_is_parsed(rest: Rest, part: bytes) -> None:
    """Parsing it would hold the node for a second."""
    body = b'{"a":[' + part * (1_500_000 // len(part))
    answer = await rest("POST", "/subjects/a/versions", body)
    assert answer.status == 400
    assert ("too many" in answer.json["message"]) == (part != b'\\"')


async def test_a_large_list_is_sent_in_parts(rest: Rest) -> None:
    for number in range(20):
        await rest.add(f"s{number}", json.dumps({"type": "string", "doc": "x" * 50_000, "n": number}))
    assert len(await rest.ok("GET", "/schemas")) == 20


async def test_requests_follow_each_other_on_one_connection(rest: Rest) -> None:
    for target in ("/subjects", "/schemas/ids/9", "/nothing", "/subjects"):
        await rest("GET", target)
    assert rest.http.connections == 1
    assert (await rest("HEAD", "/subjects")).body == b""


async def test_slow_and_malformed_requests_end_their_connection(rest: Rest, monkeypatch: pytest.MonkeyPatch) -> None:
    assert b" 400 " in await rest.http.raw(b"nonsense\r\n\r\n")
    assert b" 431 " in await rest.http.raw(b"GET /" + b"a" * 100_000 + b" HTTP/1.1\r\n")
    monkeypatch.setattr(http_server, "HEAD_S", 0.05)
    assert await rest.http.raw(b"GET /subjects HTTP/1.1\r\n") == b""
    monkeypatch.setattr(http_server, "BODY_S", 0.05)
    head = b"POST /subjects/a HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n"
    assert await rest.http.raw(head + b"{") == b""
    assert await rest.ok("GET", "/subjects") == []


async def test_an_address_has_no_more_connections_than_it_may() -> None:
    table = {QuotaEntity(ip="127.0.0.1"): {"connections": 1.0}}
    node, (port,) = SchemaNode(), free_ports(1)
    listener = SchemaRegistryListener(node.registrar, Endpoint("127.0.0.1", port), quotas=QuotaManager(lambda: table))
    await listener.start()
    first, second = HttpClient(port), HttpClient(port)
    assert (await first.request("GET", "/subjects")).status == 200
    assert await second.raw(b"GET /subjects HTTP/1.1\r\nHost: x\r\n\r\n") == b""
    table = {QuotaEntity(ip="127.0.0.1"): {"connections": 2.0}}
    assert (await second.request("GET", "/subjects")).status == 200
    for client in (first, second):
        await client.close()
    await listener.stop(1.0)
