"""The generated messages against kio, a codec of Kafka's protocol that others keep and test against Kafka itself."""

import importlib
import io

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kio.schema.index import schema_name_map
from kio.serial import entity_reader, entity_writer
from kio.static.constants import EntityType

from penstock.node.kafka.schemas import generate
from penstock.node.kafka.schemas.layouts import FieldSpec, MessageSpec
from penstock.node.kafka.wire import KafkaDecodeError, WriteBuffer
from tests.kafka.listener.generated import MESSAGES, SCHEMAS, both_ways, committed

pytestmark = pytest.mark.long

RANGES = {"int8": 7, "int16": 15, "int32": 31, "int64": 63}
TEXT = st.sampled_from(["", "a", "grün", "x" * 126, "x" * 127, "ü" * 64, "y" * 300])


def their_class(name: str, version: int):
    kind = EntityType.request if name.endswith("Request") else EntityType.response
    api = generate.snake(name.removesuffix("Request").removesuffix("Response"))
    if name.startswith("ConsumerProtocol"):
        kind = EntityType.data
    module, _, found = schema_name_map[api][version][kind].partition(":")
    return getattr(importlib.import_module(module), found)


def primitive(field: FieldSpec) -> st.SearchStrategy:
    if "error_code" in field.name:
        return st.integers(0, 100)  # kio knows the codes by name
    if field.name.endswith("_ms") or "timestamp" in field.name:
        return st.integers(0, 10**9)  # kio makes dates and durations of them
    if field.item in RANGES:
        return st.integers(-(2 ** RANGES[field.item]), 2 ** RANGES[field.item] - 1)
    simple = {"string": TEXT, "bytes": st.binary(max_size=200), "bool": st.booleans()}
    simple["float64"] = st.floats(allow_nan=False)
    simple["uuid"] = st.binary(min_size=16, max_size=16)
    simple["records"] = st.binary(min_size=1, max_size=200)
    return simple[field.item]


def values(message: MessageSpec, struct: str, version: int, classes: dict) -> st.SearchStrategy:
    """Messages of a version; fields that it lacks have their defaults."""

    def one(field: FieldSpec) -> st.SearchStrategy:
        if version not in field.versions:
            return st.just(classes[struct]._field_defaults[field.name])
        nested = field.item in message.structs
        item = values(message, field.item, version, classes) if nested else primitive(field)
        if field.item == "records":
            item = item.map(lambda records: [records])
        found = st.lists(item, max_size=3) if field.is_array else item
        return st.none() | found if version in field.nullable else found

    return st.tuples(*map(one, message.structs[struct])).map(classes[struct]._make)


def plain(value):
    """Lists, tuples and views as what they hold, for a comparison. Records are written as a list of buffers."""
    if isinstance(value, list | tuple):
        return tuple(map(plain, value))
    return (bytes(value),) if isinstance(value, memoryview) else value


def written(layouts, version: int, message) -> bytes:
    out = WriteBuffer()
    layouts.writers[version](out, message)
    return b"".join(out.buffers())


@pytest.mark.hypothesis
@pytest.mark.parametrize("name", MESSAGES)
def test_each_message_there_and_back(name):
    """Ours to kio and back: the same bytes, and the same message in them."""
    schema, layouts, ours = SCHEMAS[name], both_ways(name), committed(name)
    classes = layouts.readers[schema.versions.last].__globals__
    functions = {**layouts.readers, **layouts.writers}
    versions = sorted({function: version for version, function in functions.items()}.values())  # one of each layout

    cases = st.one_of([st.tuples(st.just(v), values(schema, name, v, classes)) for v in versions])

    @settings(max_examples=3 * len(versions), deadline=None, database=None)
    @given(cases)
    def compare(drawn):
        version, message = drawn
        frame = written(ours if version in ours.writers else layouts, version, message)
        theirs = their_class(name, version)
        entity, end = entity_reader(theirs)(frame, 0)
        assert end == len(frame)
        buffer = io.BytesIO()
        entity_writer(theirs)(buffer, entity)
        assert buffer.getvalue() == frame
        if version in ours.readers:
            assert plain(ours.read(version, memoryview(frame))) == plain(message)
            for end in {len(frame) // 2, len(frame) - 1} - {len(frame), -1}:
                with pytest.raises(KafkaDecodeError):
                    ours.read(version, memoryview(frame[:end]))

    compare()
