"""Finds the schema format (Avro, JSON Schema, Protobuf) for a schema type. Imports are lazy, as the largest is slow."""

from functools import cache

from penstock.node.schemas.format import SchemaFormat, SchemaParseError
from penstock.v1 import schema_service_pb2 as v1
lazy from penstock.node.schemas.avro import AvroFormat
lazy from penstock.node.schemas.json import JsonSchemaFormat
lazy from penstock.node.schemas.protobuf import ProtobufFormat

NAMES: dict[int, str] = {v1.SCHEMA_TYPE_AVRO: "AVRO", v1.SCHEMA_TYPE_JSON: "JSON", v1.SCHEMA_TYPE_PROTOBUF: "PROTOBUF"}


@cache
def format_of(schema_type: int) -> SchemaFormat:
    """Return a format. Raises SchemaParseError if this version does not have it."""
    if schema_type == v1.SCHEMA_TYPE_AVRO:
        return AvroFormat()
    if schema_type == v1.SCHEMA_TYPE_JSON:
        return JsonSchemaFormat()
    if schema_type == v1.SCHEMA_TYPE_PROTOBUF:
        return ProtobufFormat()
    raise SchemaParseError(f"schemas of type {schema_type} are not supported")
