"""The registry's `SchemaFormat` for JSON Schema. Pure."""

import json
from collections.abc import Sequence

from penstock.node.schemas.format import CompatibilityProblem, ParsedSchema, ReferencedSchema, SchemaParseError
from penstock.node.schemas.json.compatibility import compare
from penstock.node.schemas.json.nodes import JsonSchemaNode
from penstock.node.schemas.json.parsing import JsonSchemaParser, finish
from penstock.node.schemas.json_text import check_size, read_json, write_json


class JsonSchemaFormat:
    """The `SchemaFormat` of JSON Schema."""

    def parse(self, text: str, references: Sequence[ReferencedSchema]) -> ParsedSchema:
        """Parse a schema. A reference's name is the URI, or its end, by which a `$ref` names it."""
        check_size([text, *(reference.text for reference in references)])
        schema = read_json(text)
        nodes = JsonSchemaParser(schema, [(reference.name, _read(reference)) for reference in references]).read()
        finish(nodes)
        return ParsedSchema(
            text=write_json(schema),
            normalized=json.dumps(schema, ensure_ascii=False, separators=(",", ":"), sort_keys=True),
            content=nodes[0],
        )

    def problems(self, reader: ParsedSchema, writer: ParsedSchema) -> Sequence[CompatibilityProblem]:
        """Return why a value that is valid by the writer's schema may be invalid by the reader's."""
        return compare(_content(reader), _content(writer))


def _read(reference: ReferencedSchema) -> object:
    try:
        return read_json(reference.text)
    except SchemaParseError as error:
        raise SchemaParseError(f"In the reference {reference.name}: {error}") from None


def _content(schema: ParsedSchema) -> JsonSchemaNode:
    if not isinstance(schema.content, JsonSchemaNode):
        raise TypeError("This schema was not parsed as JSON Schema")
    return schema.content
