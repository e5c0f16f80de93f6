"""What other implementations say: fastavro reads what is declared compatible, and Avro's own checker agrees."""

import io
import json

import avro.compatibility
import avro.schema
import fastavro
import pytest
from hypothesis import event, given, reject, settings
from hypothesis import strategies as st

from penstock.node.schemas.avro import AvroFormat
from penstock.node.schemas.format import SchemaParseError
from tests.node.schemas.avro.generated import change, named_types, value_of

pytestmark = pytest.mark.long

SETTINGS = {"deadline": None, "database": None}


def parsed(change):
    try:
        return [AvroFormat().parse(json.dumps(schema), ()) for schema in change]
    except SchemaParseError:
        reject()  # few: a change put a type into a union that has it


@settings(max_examples=200, **SETTINGS)
@given(st.randoms(use_true_random=True))
def test_what_is_compatible_decodes(random):
    writer, reader = change(random)
    written, read = parsed((writer, reader))
    compatible = not AvroFormat().problems(read, written)
    event(f"compatible: {compatible}, changed: {writer != reader}")
    for _ in range(5 if compatible else 0):
        file = io.BytesIO()
        fastavro.schemaless_writer(file, writer, value_of(writer, random, named_types(writer, {})))
        file.seek(0)
        fastavro.schemaless_reader(file, writer, reader)
        assert file.read() == b""


@settings(max_examples=200, **SETTINGS)
@given(st.randoms(use_true_random=True))
def test_avros_own_checker_agrees(random):
    schemas = change(random)
    theirs = [avro.schema.parse(json.dumps(schema)) for schema in schemas]
    for reader, writer in ((0, 1), (1, 0)):
        ours = parsed(schemas)
        compatible = not AvroFormat().problems(ours[reader], ours[writer])
        found = avro.compatibility.ReaderWriterCompatibilityChecker().get_compatibility(theirs[reader], theirs[writer])
        assert (found.compatibility.name == "compatible") == compatible
