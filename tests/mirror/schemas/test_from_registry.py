"""Schemas from registries with Confluent's API. tests/mirror/cluster/test_mirror_schemas.py reads a real one."""

import asyncio
import base64
import ssl
from contextlib import aclosing
from types import SimpleNamespace

import pytest
import trustme

from penstock.mirror.errors import MirrorError, SchemaConflictError, SourceUnavailableError
from penstock.mirror.schemas import RegistrySchemaCopier, RegistrySettings, registry_http, release_schemas
from penstock.mirror.schemas.from_registry import AWAITED_S
from penstock.v1 import schema_service_pb2 as pb
from tests.mirror.schemas.foreign_registry import DIALECTS, ForeignRegistry
from tests.mirror.schemas.registries import Registry, fixed, user_of
from tests.refusing import REFUSING

pytestmark = pytest.mark.long


class Copier(RegistrySchemaCopier):
    def __init__(self, settings):
        self.target, self.told, self.now_s = Registry(), [], 0.0
        super().__init__(settings, self.target, tell=self.told.append, monotonic_s=lambda: self.now_s)

    aclose = RegistrySchemaCopier.close

    async def copy_after_a_whole_reading(self):
        self.now_s += 1000
        await self.copy()
        await asyncio.wait([self._reading])
        await self.copy()


@pytest.fixture
def source(request):
    with ForeignRegistry(getattr(request, "param", "confluent")) as source:
        yield source


@pytest.fixture
async def copier(source):
    async with aclosing(Copier(RegistrySettings.from_url(source.url))) as copier:
        yield copier


def reference(subject, version=1):
    return [{"name": "F", "subject": subject, "version": version}]


def fill(source, count):
    for number in range(1, count + 1):
        source.add(f"s{number}", 1, number, fixed(number))


@pytest.mark.parametrize("source", DIALECTS, indirect=True)
async def test_everything_arrives(source, copier):
    source.add("z/base", 4, 100_001, fixed(1))
    source.add("a", 1, 7, user_of("F"), references=reference("z/base", 4))
    source.add("b", 1, 8, user_of("F"), references=reference("z/base", -1))
    source.add("same id", 1, 100_001, fixed(1), deleted=True)
    source.add("same id", 2, 100_001, fixed(1))
    source.add("same text", 1, 50, fixed(1))
    source.add("proto", 1, 60, 'syntax = "proto3"; /* one */ message M {}', schemaType="PROTOBUF")
    source.add("proto", 2, 61, 'syntax = "proto3"; /* two */ message M {}', schemaType="PROTOBUF")
    source.levels |= {"": "FULL", "z/base": "NONE"}
    assert (await copier.plan()).new_versions == 8
    await copier.copy()
    assert copier.target.versions == {
        "z/base": [(4, 100_001, False)],
        "a": [(1, 7, False)],
        "b": [(1, 8, False)],
        "same id": [(1, 100_001, True), (2, 100_001, False)],
        "same text": [(1, 50, False)],
        "proto": [(1, 60, False), (2, 61, False)],
    }
    image = copier.target.image
    levels = {name: one.compatibility for name, one in image.subjects.items() if one.compatibility}
    assert (image.compatibility, levels) == (pb.COMPATIBILITY_FULL, {"z/base": pb.COMPATIBILITY_NONE})
    assert await copier.target.register("z/base", fixed(1)) == (100_001, 4)
    assert await copier.target.register("same text", fixed(1)) == (50, 1)
    assert len(copier.told) == (source.dialect == "plain")


@pytest.mark.parametrize("source", DIALECTS, indirect=True)
async def test_nothing_new_is_one_request_and_a_new_id_is_there_at_once(source, copier):
    await copier.copy()
    assert not copier.target.image.locked
    fill(source, 2)
    await copier.copy()
    source.paths, copier.target.calls = [], []
    await copier.copy()
    assert (len(source.paths), copier.target.calls) == (1, [])
    source.add("s1", 2, 3, fixed(3))
    await copier.copy()
    assert source.dialect == "plain" or not any(path.startswith("/schemas?") for path in source.paths)
    source.add("known id", 1, 1, fixed(1))
    source.add("user", 1, 4, user_of("F"), references=reference("known id"))
    await copier.copy()
    assert sorted(copier.target.image.schemas) == [1, 2, 3, 4]


@pytest.mark.parametrize("schema_id", [5, 100_000])
async def test_a_jump_of_the_ids_is_seen_at_once_also_when_the_known_schema_is_gone(source, copier, schema_id):
    fill(source, 1)
    await copier.copy()
    source.add("far", 1, schema_id, fixed(2))
    await copier.copy()
    assert schema_id in copier.target.image.schemas
    source.versions.clear()
    source.add("next", 1, schema_id + 2, fixed(3))
    await copier.copy()
    assert sorted(copier.target.image.schemas) == [1, schema_id, schema_id + 2]


@pytest.mark.parametrize("source", ["plain"], indirect=True)
async def test_an_id_of_another_context_is_not_found_again_and_again(source, copier):
    fill(source, 1)
    source.add(":.other:s", 1, 2, fixed(2))
    for _ in range(3):
        source.paths.clear()
        await copier.copy()
    assert source.paths == ["/schemas/ids/3"]


@pytest.mark.parametrize("is_first_copy", [True, False])
async def test_an_id_that_is_counted_before_it_is_stored_is_not_missed(source, copier, is_first_copy):
    fill(source, 1)
    if not is_first_copy:
        await copier.copy()
    source.max_id = 3
    await copier.copy()
    source.add("late", 1, 2, fixed(2))
    await copier.copy()
    assert (sorted(copier.target.image.schemas), copier.target.image.last_schema_id) == ([1, 2], 3)
    copier.now_s += AWAITED_S
    await copier.copy_after_a_whole_reading()
    source.paths.clear()
    await copier.copy()
    assert len(source.paths) == 1


@pytest.mark.parametrize("source", DIALECTS, indirect=True)
async def test_what_has_no_new_id_follows_with_the_next_whole_reading(source, copier):
    fill(source, 2)
    await copier.copy()
    source.versions[0]["deleted"] = True
    source.add("other", 1, 2, fixed(2))
    source.levels["s2"] = "FULL"
    await copier.copy_after_a_whole_reading()
    assert copier.target.versions == {"s1": [(1, 1, True)], "s2": [(1, 2, False)], "other": [(1, 2, False)]}
    assert copier.target.image.subjects["s2"].compatibility == pb.COMPATIBILITY_FULL


@pytest.mark.parametrize("listing", ["true", "false"])
async def test_deletions_between_two_pages_hide_no_other_version(source, copier, listing):
    def delete_once(path):
        if f"deleted={listing}&offset=2" in path and len(source.versions) == 7:
            del source.versions[:2]

    fill(source, 7)
    source.max_id, source.before = 7, delete_once
    await copier.copy()
    assert len(source.versions) == 5
    assert all(copier.target.versions[f"s{number}"] == [(1, number, False)] for number in range(3, 8))


async def test_what_cannot_move_as_it_is_is_named_once_and_keeps_its_id(source, copier):
    source.add("broken", 1, 1, '{"type": "nothing"}')
    source.add("contract", 1, 2, fixed(2), ruleSet={"domainRules": [{"name": "encrypt"}]})
    source.add("huge", 1, 3, fixed(3) + " " * 2**20)
    source.add("lost", 1, 4, user_of("F"), references=reference("gone"))
    source.add("odd\x1b[2J", 1, 5, fixed(5))
    source.add("xml", 1, 6, "<a/>", schemaType="XML")
    source.add(":.other:context", 1, 1, fixed(7))
    plan = await copier.plan()
    await copier.copy()
    await copier.copy_after_a_whole_reading()
    assert (plan.conflicts, list(plan.notes[:-1])) == ((), copier.told)
    expected = ["data contract", "BACKWARD is not copied", "other contexts", "'broken' (schema 1) is copied unchecked"]
    expected += [f"(schema {number}) is left out" for number in (3, 4, 5, 6)]
    assert all(part in told and told.isprintable() for part, told in zip(expected, copier.told, strict=True))
    assert {n: one.text for n, one in copier.target.image.schemas.items()} == {1: '{"type": "nothing"}', 2: fixed(2)}
    assert copier.target.image.compatibility == 0
    assert await copier.target.register("broken", '{"type": "nothing"}') == (1, 1)
    await release_schemas(copier.target)
    assert (await copier.target.register("new", fixed(9)))[0] > 6


async def test_an_id_that_is_left_out_must_not_mean_another_schema_here(source, copier):
    source.add("xml", 1, 1, "<a/>", schemaType="XML")
    await copier.target.register("own", fixed(1))
    with pytest.raises(SchemaConflictError, match="this id has another schema here"):
        await copier.copy()


@pytest.mark.parametrize(
    ("answer", "kind", "says"),
    [
        ((401, {}, b'{"message": "hunter2"}'), MirrorError, "check basic.auth.user.info"),
        ((403, {}, b""), MirrorError, "read all subjects"),
        ((307, {"Location": "/elsewhere"}, b""), MirrorError, "redirect"),
        ((404, {}, b""), MirrorError, "no schema registry at"),
        ((200, {}, b"<html>"), MirrorError, "not with JSON"),
        ((200, {}, b"{}"), MirrorError, "lacks a list of schemas"),
        ((200, {}, b'[{"subject": "s", "version": 1, "id": -1, "schema": "1"}]'), MirrorError, "lacks an id"),
        ((200, {}, b'[{"schema": "\\ud800"}]'), MirrorError, "whole characters"),
        ((200, {}, b" " * 2**20 + b"[]"), MirrorError, "above 1 MiB"),
        ((200, {"Content-Length": 99}, b"[]"), SourceUnavailableError, "without sending complete message body"),
        ((429, {}, b""), SourceUnavailableError, "status 429"),
        ((500, {}, b'{"message": "store\\u001b"}'), SourceUnavailableError, "status 500: store"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_a_bad_answer_is_an_error_that_says_so(source, monkeypatch, answer, kind, says):
    monkeypatch.setattr(registry_http, "MAX_ANSWER_BYTES", 2**20)
    source.before = lambda _: answer
    async with aclosing(Copier(RegistrySettings.from_url(source.url.replace("//", "//ann:hunter2@")))) as copier:
        with pytest.raises(MirrorError, match=says) as raised:
            await copier.copy()
    assert isinstance(raised.value, SourceUnavailableError) == (kind is SourceUnavailableError)
    assert "hunter2" not in str(raised.value)
    assert str(raised.value).isprintable()
    assert "/elsewhere" not in source.paths
    assert copier.target.calls == []


async def test_the_next_address_is_used_when_one_fails(source):
    fill(source, 1)
    async with aclosing(Copier(RegistrySettings.from_url(f"http://{REFUSING}, {source.url}/"))) as copier:
        await copier.copy()
    assert copier.target.versions == {"s1": [(1, 1, False)]}


async def test_a_request_is_repeated_if_the_server_closes_its_connection(source, copier):
    fill(source, 1)
    source.before = lambda _: () if len(source.paths) == 2 else None
    await copier.copy()
    assert copier.target.versions == {"s1": [(1, 1, False)]}
    assert source.paths[1] == source.paths[2]


def basic(text):
    return "Basic " + base64.b64encode(text.encode()).decode()


@pytest.mark.parametrize(
    ("properties", "header"),
    [
        ({"basic.auth.credentials.source": "USER_INFO", "basic.auth.user.info": "ann:é:x "}, basic("ann:é:x")),
        ({"schema.registry.basic.auth.user.info": "ann:b"}, basic("ann:b")),
        ({"basic.auth.credentials.source": "URL", "basic.auth.user.info": "no:no"}, basic("in:u/rl")),
        ({"bearer.auth.token": "abc"}, "Bearer abc"),
    ],
)
async def test_credentials_come_from_the_properties_of_confluents_clients(source, properties, header):
    url = source.url.replace("//", "//in:u%2Frl@")
    settings = RegistrySettings.from_properties({"schema.registry.url": url, **properties})
    async with aclosing(Copier(settings)) as copier:
        await copier.copy()
    assert source.authorizations == {header}
    assert header[-4:] not in repr(settings)


@pytest.mark.parametrize(
    ("properties", "says"),
    [
        ({"schema.registry.url": "127.0.0.1:1"}, "is not http"),
        ({"schema.registry.url": "http://ann:hunter2/x@127.0.0.1"}, "is not http"),
        ({"schema.registry.url": "http://ann:1#hunter2@127.0.0.1"}, "is not http"),
        ({"schema.registry.url": "http://127.0.0.1/a b"}, "is not http"),
        ({"schema.registry.url": ","}, "1 to 20 URLs"),
        ({"basic.auth.user.info": "hunter2"}, "not USER:PASSWORD"),
        ({"bearer.auth.token": "hunter2\nX: y"}, "line break"),
        ({"bearer.auth.token": "hunter2", "basic.auth.user.info": "a:b"}, "give one"),
        ({"bearer.auth.credentials.source": "OAUTHBEARER"}, "use STATIC_TOKEN"),
        ({"basic.auth.credentials.source": "USER_INFO"}, "is not set"),
        ({"schema.registry.ssl.truststore.certificates": "none"}, "schema.registry.ssl.truststore.certificates"),
    ],
)
def test_bad_properties_are_refused_without_their_secrets(properties, says):
    with pytest.raises(MirrorError, match=says) as raised:
        RegistrySettings.from_properties({"schema.registry.url": "https://127.0.0.1:1", **properties})
    assert "hunter2" not in str(raised.value)


def test_properties_without_a_url_name_no_registry():
    assert RegistrySettings.from_properties({"security.protocol": "SSL"}) is None


async def test_tls_with_the_stores_of_the_properties(tmp_path):
    ca, files = trustme.CA(), SimpleNamespace(ca=tmp_path / "ca.pem", own=tmp_path / "own.pem")
    ca.cert_pem.write_to_path(files.ca)
    ca.issue_cert("mirror").private_key_and_cert_chain_pem.write_to_path(files.own)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("127.0.0.1").configure_cert(tls)
    ca.configure_trust(tls)
    tls.verify_mode = ssl.CERT_REQUIRED
    stores = {
        "schema.registry.ssl.truststore.location": str(files.ca),
        "schema.registry.ssl.keystore.location": str(files.own),
    }
    with ForeignRegistry(tls=tls) as source:
        fill(source, 1)
        async with aclosing(Copier(RegistrySettings.from_url(source.url))) as copier:
            with pytest.raises(MirrorError, match=r"certificate .* is not accepted"):
                await copier.copy()
        async with aclosing(Copier(RegistrySettings.from_properties(stores, source.url))) as copier:
            await copier.copy()
    assert copier.target.versions == {"s1": [(1, 1, False)]}


async def test_what_refers_to_a_replacement_that_is_left_out_is_not_bound_to_the_former_version(source, copier):
    source.add("common", 1, 1, fixed(4))
    await copier.copy()
    source.versions.clear()
    source.add("common", 1, 2, user_of("M"), references=reference(":.shared:money"))
    source.add("orders-value", 1, 3, user_of("F"), references=reference("common"))
    await copier.copy()
    assert sorted(copier.target.image.schemas) == [1]
    assert any("(schema 3) is left out" in one for one in copier.told)
