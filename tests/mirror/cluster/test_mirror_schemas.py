"""Schemas and ACLs between real clusters of one node, by gRPC and by the REST port."""

import asyncio
from contextlib import ExitStack

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.serialization import MessageField, SerializationContext

from penstock.cli import run
from penstock.client.admin.access import Acl
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.mirror.acls import copy_acls
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.schemas import PenstockSchemaCopier, RegistrySchemaCopier, RegistrySettings, release_schemas
from penstock.protocol.errors import PenstockError
from penstock.v1 import schema_service_pb2 as pb
from tests.cluster.conftest import CALM
from tests.mirror.schemas.registries import Registry, fixed
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

ORDER = '{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}'
PROTO = 'syntax = "proto3";\nmessage Item { string name = 1; }'
VALUE = SerializationContext("orders", MessageField.VALUE)


@pytest.fixture
def clusters(tmp_path):
    with ExitStack() as stack:
        started = []
        for name in ("source", "target"):
            ports = free_ports(3)
            plan = make_plan(ports[:2], limits={**CALM, "store_ballast_bytes": 1 << 20}).with_schemas(ports[2:])
            started.append(stack.enter_context(running(formatted(tmp_path / name, plan))))
        yield started


def url_of(cluster):
    return f"http://127.0.0.1:{cluster.plan.nodes[0].schemas_port}"


def write(cluster, schema):
    with SchemaRegistryClient({"url": url_of(cluster)}) as client:
        return AvroSerializer(client, schema)({"id": 7}, VALUE)


def read(cluster, data):
    with SchemaRegistryClient({"url": url_of(cluster)}) as client:
        return AvroDeserializer(client)(data, VALUE)


@pytest.mark.parametrize("by", ["grpc", "rest"])
async def test_programs_move_with_their_schemas(clusters, by):
    old, new = clusters
    async with MirrorAdmin(old.bootstrap) as source, MirrorAdmin(new.bootstrap) as target:
        by_rest = RegistrySchemaCopier(RegistrySettings.from_url(url_of(old)), target)
        copier = by_rest if by == "rest" else PenstockSchemaCopier(source, target)
        await copier.copy()
        item = await source.register_schema("a/b é?", PROTO, format="protobuf")
        await source.register_schema("deleted", '{"type": "string"}', format="json")
        await source.delete_schemas("deleted")
        await source.set_compatibility("a/b é?", "full")
        assert (await copier.plan()).new_versions == 2
        await copier.copy()
        data = await asyncio.to_thread(write, old, ORDER)
        await copier.copy()
        assert await target.list_subjects(include_deleted=True) == await source.list_subjects(include_deleted=True)

        assert await asyncio.to_thread(read, new, data) == {"id": 7}
        assert await asyncio.to_thread(write, new, ORDER) == data
        assert (await target.register_schema("a/b é?", PROTO, format="protobuf")).id == item.id
        changed = ORDER.replace('"Order"', '"Order", "doc": "changed"')
        with pytest.raises(SchemaRegistryError, match="promote --schemas"):
            await asyncio.to_thread(write, new, changed)
        with pytest.raises(PenstockError, match="promote --schemas"):
            await target.register_schema("orders-value", changed)

        for permanent in (False, True):
            await source.delete_schemas("orders-value", permanent=permanent)
        newer = await asyncio.to_thread(write, old, ORDER.replace('"long"', '"int"'))
        await copier.copy()
        assert newer != data
        assert [await asyncio.to_thread(read, new, one) for one in (data, newer)] == [{"id": 7}] * 2

        assert await release_schemas(target)
        late = await source.register_schema("late", '"int"')
        assert (await target.register_schema("orders-value", changed)).id > late.id
        await copier.copy()
        assert (await target.get_schema(late.id)).subject == "late"
        await by_rest.close()


async def test_acls_decide_the_same_under_the_new_names(clusters):
    class Source:
        async def acls(self):
            return await source.list_acls(), []

        async def requires_login(self):
            return False

    old, new = clusters
    async with MirrorAdmin(old.bootstrap) as source, MirrorAdmin(new.bootstrap) as target:
        await source.add_acls(
            [Acl("User:ann", "read", "topic", "*"), Acl("User:ann", "read", "topic", "pay", denies=True)]
        )
        names = {"orders": "eu.orders", "pay": "eu.pay"}
        assert (await copy_acls(Source(), target, names, validate_only=True)).added == 2
        assert await target.list_acls() == []
        first, again = [await copy_acls(Source(), target, names, validate_only=False) for _ in range(2)]
        assert (first.added, first.present, again.added, again.present) == (2, 0, 0, 2)
        assert "do not exist here: 'User:ann'" in first.notes[-2]
        checks = [await target.check_access("read", "topic", name, user="ann") for name in (*names.values(), "own")]
        assert [check.decided_by and not check.decided_by.denies for check in checks] == [True, False, None]


async def test_a_dry_run_names_the_subject_that_a_second_registry_would_replace(clusters, capsys, monkeypatch):
    old, new = clusters
    first = Registry()
    await first.import_schemas(pb.ImportSchemasRequest(last_id=100))
    await first.register("orders-value", fixed(1))
    async with MirrorAdmin(new.bootstrap) as target:
        await PenstockSchemaCopier(first, target).copy()
    write(old, ORDER)
    monkeypatch.setenv("PENSTOCK_BOOTSTRAP", new.bootstrap)
    assert await asyncio.to_thread(run, ["mirror", "run", "--from", old.bootstrap, "--dry-run"]) == 1
    assert "another registry" in " ".join("".join(capsys.readouterr()).split())
