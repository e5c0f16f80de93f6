"""What is declared compatible is valid: values of one schema, checked by jsonschema with another one."""

import json
from random import Random

import jsonschema
import pytest
from hypothesis import event, given, reject, settings
from hypothesis import strategies as st

from penstock.node.schemas.format import SchemaParseError
from penstock.node.schemas.json import JsonSchemaFormat
from tests.node.schemas.json.generated import Drawing, change

pytestmark = pytest.mark.long

VALUES = [Drawing(Random(number)).value() for number in range(100)]


@settings(max_examples=200, deadline=None, database=None)
@given(st.randoms(use_true_random=True), st.booleans())
def test_values_of_a_compatible_writer_are_valid(random, forward):
    formats = JsonSchemaFormat()
    writer, reader = reversed(change(random)) if forward else change(random)
    try:
        written, read = (formats.parse(json.dumps(schema), ()) for schema in (writer, reader))
    except SchemaParseError:
        reject()  # a reference to itself
    compatible = not formats.problems(read, written)
    event(f"compatible: {compatible}, changed: {writer != reader}")
    if compatible and writer != reader:
        valid = filter(jsonschema.Draft202012Validator(writer).is_valid, VALUES)
        check = jsonschema.Draft202012Validator(reader)
        assert [value for value in valid if not check.is_valid(value)] == []
