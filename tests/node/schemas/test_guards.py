"""Schemas that clients might send by mistake or on purpose: each is refused clearly, or handled in time.

Work is counted in calls of functions: no busy machine changes that.
"""

import itertools
import json
import sys

import pytest

from penstock.node.schemas.avro import AvroFormat, compatibility
from penstock.node.schemas.format import ReferencedSchema, SchemaParseError
from penstock.node.schemas.json import JsonSchemaFormat
from penstock.node.schemas.json import compatibility as comparison
from penstock.node.schemas.json_text import MAX_NESTING, MAX_SCHEMA_BYTES

pytestmark = pytest.mark.long

FORMATS = [AvroFormat(), JsonSchemaFormat()]
DRAFT = "https://json-schema.org/draft/2020-12/schema"


def calls(action):
    """Run an action, and return how many functions it called."""
    count = 0

    def trace(_frame, event, _argument):
        nonlocal count
        count += event in ("call", "c_call")

    sys.setprofile(trace)
    try:
        action()
    finally:
        sys.setprofile(None)
    return count


@pytest.mark.parametrize("format_", FORMATS)
@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            '{"type":"string","doc":"' + "a" * MAX_SCHEMA_BYTES + '"}',
            "bytes together with what it refers to; the limit is",
        ),
        ("[" * 500_000, f"nested more than {MAX_NESTING} levels deep at character {MAX_NESTING}"),
        ('{"a":' * 100_000, f"nested more than {MAX_NESTING} levels deep"),
        ('"' + '\\"' * 500_000, "not valid JSON"),
        ("9" * 500_000, "not valid JSON"),
        ('{"type": 1e999}', "the number 1e999 is too large"),
        ('{"type": NaN}', "NaN is no JSON number"),
        ("\ud800", "half of a surrogate pair at character 0"),
        ("", "not valid JSON"),
    ],
)
def test_a_text_above_a_limit_is_refused(format_, text, message):
    def parse():
        with pytest.raises(SchemaParseError, match=message):
            format_.parse(text, ())

    assert calls(parse) < 10_000


@pytest.mark.parametrize("format_", FORMATS)
def test_references_count_for_the_size(format_):
    half = json.dumps({"type": "string", "title": "a" * (MAX_SCHEMA_BYTES // 2)})
    format_.parse('"string"' if isinstance(format_, AvroFormat) else "{}", [ReferencedSchema("a", half)])
    with pytest.raises(SchemaParseError, match="the limit is"):
        format_.parse(half, [ReferencedSchema("a", half)])


@pytest.mark.parametrize("depth", [MAX_NESTING - 1, MAX_NESTING + 1])
def test_the_deepest_schemas_are_read_and_compared(depth):
    for format_, inner in ((FORMATS[0], "string"), (FORMATS[1], {})):
        schema = inner
        for _ in range(depth if inner else depth - 1):
            schema = {"type": "array", "items": schema}
        if depth > MAX_NESTING:
            with pytest.raises(SchemaParseError, match="nested more than"):
                format_.parse(json.dumps(schema), ())
        else:
            parsed = format_.parse(json.dumps(schema), ())
            assert format_.problems(parsed, format_.parse(parsed.normalized, ())) == []


def avro_types(count, last):
    """Records that use each other: each one those before it, and the last one a type of its own."""
    types = []
    for number in range(count):
        used = {f"r{step}": ["null", f"T{number - step}"] for step in (1, 2, 7, 50) if step <= number}
        fields = {f"p{index}": "string" for index in range(10)} | used | ({"end": last} if not number else {})
        types.append(
            {"type": "record", "name": f"T{number}", "fields": [{"name": n, "type": t} for n, t in fields.items()]}
        )
    return json.dumps([*types, {"type": "record", "name": "Top", "fields": [{"name": "f", "type": f"T{count - 1}"}]}])


def json_types(count, last):
    definitions = {}
    for number in range(count):
        used = {
            f"r{step}": {"anyOf": [{"$ref": f"#/$defs/T{(number + step) % count}"}, {"type": "null"}]}
            for step in (1, 2, 7)
        }
        texts = {f"p{index}": {"type": "string", "title": f"P{number}"} for index in range(10)}
        definitions[f"T{number}"] = {"type": "object", "properties": texts | used | ({} if number else {"end": last})}
    return json.dumps({"$schema": DRAFT, "$defs": definitions, "$ref": "#/$defs/T1"})


@pytest.mark.parametrize(
    ("format_", "types", "ends", "rule"),
    [
        (FORMATS[0], avro_types, ("int", "long"), "type_mismatch"),
        (FORMATS[1], json_types, ({"type": "integer"}, {"type": "number"}), "type_narrowed"),
    ],
)
def test_the_work_grows_with_the_number_of_types_and_no_faster(format_, types, ends, rule):
    def work(count):
        old, new = (format_.parse(types(count, end), ()) for end in ends)
        assert format_.problems(new, old) == []
        assert [problem.rule for problem in format_.problems(old, new)] == [rule]

    few, many = (calls(lambda count=count: work(count)) for count in (10, 40))
    assert many < 5 * few
    work(300)


def test_a_long_chain_of_types_needs_no_recursion():
    count = sys.getrecursionlimit() + 100
    records = [{"type": "record", "name": f"T{n}", "fields": []} for n in range(count)]
    for before, record in itertools.pairwise(records):
        record["fields"] = [{"name": "next", "type": before["name"]}]
    definitions = {f"T{n}": {"anyOf": [{"$ref": f"#/$defs/T{n + 1}"}, {"type": "null"}]} for n in range(count)}
    nested = {"$schema": DRAFT, "$defs": {**definitions, f"T{count}": {}}, "$ref": "#/$defs/T0"}
    for format_, schema in ((FORMATS[0], records), (FORMATS[1], nested)):
        first, second = (format_.parse(json.dumps(schema), ()) for _ in range(2))
        assert format_.problems(first, second) == []


def avro_circle(length):
    """Types that contain each other in a circle, all with the same unqualified name."""
    inner = "n0.T"
    for number in reversed(range(length)):
        fields = [{"name": "next", "type": ["null", inner]}]
        inner = {"type": "record", "name": f"n{number}.T", "fields": fields}
    return inner


def json_circle(length):
    definitions = {
        f"T{number}": {"properties": {"next": {"$ref": f"#/$defs/T{(number + 1) % length}"}}}
        for number in range(length)
    }
    return {"$schema": DRAFT, "$defs": definitions, "$ref": "#/$defs/T0"}


@pytest.mark.parametrize(
    ("format_", "circle", "module"), [(FORMATS[0], avro_circle, compatibility), (FORMATS[1], json_circle, comparison)]
)
def test_a_comparison_that_would_take_too_long_is_refused(monkeypatch, format_, circle, module):
    # Two circles of 11 and 13 types meet in 143 pairs.
    reader, writer = (format_.parse(json.dumps(circle(length)), ()) for length in (11, 13))
    assert format_.problems(reader, writer) == []
    monkeypatch.setattr(module, "MAX_STEPS", 140)
    assert [problem.rule for problem in format_.problems(reader, writer)] == ["too_complex"]
