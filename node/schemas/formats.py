"""Finds the schema format (Avro, JSON Schema, Protobuf) for a schema type. Imports are lazy, as the largest is slow."""

from functools import cache

from penstock.node.schemas.format import SchemaFormat, SchemaParseError
from penstock.v1 import schema_service_pb2 as v1

NAMES: dict[int, str] = {v1.SCHEMA_TYPE_AVRO: "AVRO", v1.SCHEMA_TYPE_JSON: "JSON", v1.SCHEMA_TYPE_PROTOBUF: "PROTOBUF"}


@cache
def format_of(schema_type: int) -> SchemaFormat:
    """Return a format. Raises SchemaParseError if this version does not have it."""
    if schema_type == v1.SCHEMA_TYPE_AVRO:
        from penstock.node.schemas.avro import AvroFormat  # noqa: PLC0415

        return AvroFormat()
    if schema_type == v1.SCHEMA_TYPE_JSON:
        from penstock.node.schemas.json import JsonSchemaFormat  # noqa: PLC0415

        return JsonSchemaFormat()
    if schema_type == v1.SCHEMA_TYPE_PROTOBUF:
        from penstock.node.schemas.protobuf import ProtobufFormat  # noqa: PLC0415

        return ProtobufFormat()
    raise SchemaParseError(f"schemas of type {schema_type} are not supported")
