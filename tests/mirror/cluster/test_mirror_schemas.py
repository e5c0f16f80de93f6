"""Schemas between real clusters of one node, by gRPC and by the REST port."""

import asyncio
from contextlib import ExitStack

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.serialization import MessageField, SerializationContext

from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.schemas import PenstockSchemaCopier, RegistrySchemaCopier, RegistrySettings, release_schemas
from penstock.protocol.errors import PenstockError
from tests.cluster.conftest import CALM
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
