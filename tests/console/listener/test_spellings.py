"""The keys that a search looks up in the index are those that the console shows as its text."""

import json

import pytest

from penstock.client.text.encoding import InputEncoder
from penstock.internal.v1 import console_records_pb2 as pb
from penstock.node.console.records.worker.schemas import TaskSchemas
from penstock.v1.schema_service_pb2 import SCHEMA_TYPE_AVRO, SCHEMA_TYPE_JSON


def record(**fields):
    return {"type": "record", "name": "Key", "fields": [{"name": name, "type": kind} for name, kind in fields.items()]}


def schemas_of(kind, schema):
    return TaskSchemas({1: pb.TaskSchema(type=kind, text=json.dumps(schema))})


@pytest.mark.parametrize(
    ("kind", "schema", "values"),
    [
        (SCHEMA_TYPE_AVRO, "string", ["Zürich", "17", '"quoted"', "{}"]),
        (SCHEMA_TYPE_AVRO, "long", [17, -(2**63)]),
        (SCHEMA_TYPE_AVRO, ["null", "string"], [None, "null"]),
        (SCHEMA_TYPE_AVRO, {"type": "enum", "name": "Side", "symbols": ["left", "true"]}, ["left", "true"]),
        (
            SCHEMA_TYPE_AVRO,
            record(id="int", shop=["null", "string"]),
            [{"id": 1, "shop": None}, {"id": 1, "shop": "ü"}],
        ),
        (SCHEMA_TYPE_JSON, {"type": ["string", "integer"]}, ["customer-17", "17", 17]),
    ],
)
def test_a_key_is_among_the_spellings_of_what_is_shown(kind, schema, values):
    schemas = schemas_of(kind, schema)
    for value in values:
        key = InputEncoder(1, schemas._source(1).schema_text()).of_json(json.dumps(value).encode())
        answer = schemas.spell(pb.SpellTask(schema_ids=[1], text=schemas.decode(key).text))
        assert (key in answer.spellings, answer.has_other_spellings) == (True, False), value


@pytest.mark.parametrize(
    ("kind", "schema", "text"),
    [
        (SCHEMA_TYPE_AVRO, record(tags={"type": "map", "values": "int"}), '{"tags": {"a": 1, "b": 2}}'),
        (SCHEMA_TYPE_AVRO, record(id=["int", "long"]), '{"id": 1}'),
        (SCHEMA_TYPE_AVRO, "bytes", "00ff"),
        (SCHEMA_TYPE_JSON, {"type": "object"}, '{"id": 1}'),
        (SCHEMA_TYPE_JSON, {"type": "string"}, "Zürich"),
    ],
)
def test_a_text_that_other_bytes_may_show_too_needs_a_scan(kind, schema, text):
    assert schemas_of(kind, schema).spell(pb.SpellTask(schema_ids=[1], text=text)).has_other_spellings


def test_a_schema_that_the_user_may_not_read_needs_a_scan():
    schemas = TaskSchemas({1: pb.TaskSchema(problem="you may not READ")})
    assert schemas.spell(pb.SpellTask(schema_ids=[1], text="a")).has_other_spellings
