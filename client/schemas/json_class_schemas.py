"""Has pydantic make the JSON Schema of a type. Pure."""

from collections.abc import Mapping
from typing import Any

from penstock.client.schemas.codec import library
from penstock.client.schemas.json_branches import OTHER_KEYS, Node, linked


def registered_schema(adapter: Any) -> Any:
    """Return the schema that producers register for the type of a TypeAdapter."""
    return _closed(adapter.json_schema(schema_generator=_generator()))


def linked_schema(adapter: Any, *, with_other_keys: bool = True) -> Any:
    """Return that schema linked. Each class that may write other keys than its properties has `OTHER_KEYS`."""
    generator = _generator_of_other_keys() if with_other_keys else _generator()
    return linked(_closed(adapter.json_schema(schema_generator=generator)), {})


def _generator() -> Any:
    """Make pydantic's schema generator. It leaves out defaults that JSON cannot represent."""
    base = library("pydantic.json_schema", "JSON").GenerateJsonSchema

    def encode_default(self: Any, default: Any) -> Any:
        try:
            return base.encode_default(self, default)
        except UnicodeDecodeError as error:  # a default of bytes; pydantic before 2.14 does not catch this
            raise library("pydantic_core", "JSON").PydanticSerializationError(str(error)) from error

    members = {"ignored_warning_kinds": {"non-serializable-default"}, "encode_default": encode_default}
    return type("Generator", (base,), members)


def _generator_of_other_keys() -> Any:
    base = _generator()

    def model_fields_schema(self: Any, schema: Any) -> Node:
        return _with_other_keys(base.model_fields_schema(self, schema), schema, schema["fields"])

    def typed_dict_schema(self: Any, schema: Any) -> Node:
        return _with_other_keys(base.typed_dict_schema(self, schema), schema, schema["fields"])

    def dataclass_args_schema(self: Any, schema: Any) -> Node:
        fields = {field["name"]: field for field in schema["fields"]}
        return _with_other_keys(base.dataclass_args_schema(self, schema), schema, fields)

    def generate_inner(self: Any, schema: Any) -> Node:
        node: Node = base.generate_inner(self, schema)
        if "serialization" in schema and schema["type"] in ("model", "dataclass"):  # only a value shows its keys
            self.resolve_ref_schema(node).setdefault(OTHER_KEYS, [])
        return node

    methods = (model_fields_schema, typed_dict_schema, dataclass_args_schema, generate_inner)
    return type("Generator", (base,), {method.__name__: method for method in methods})


def _with_other_keys(node: Node, schema: Mapping[str, Any], fields: Mapping[str, Any]) -> Node:
    """Add `OTHER_KEYS` to the node of a class. `schema` and `fields` are from its core schema."""
    properties = node["properties"].keys()
    certain: set[str] = set()
    possible = {one.get("alias", one["property_name"]) for one in schema.get("computed_fields", ())}
    for name, field in fields.items():
        if not (field.get("serialization_exclude") or field.get("init_only")):
            is_certain = field.get("required", True) and not field.get("serialization_exclude_if")
            (certain if is_certain else possible).add(field.get("serialization_alias", name))
    if others := (properties ^ certain) | possible:
        node[OTHER_KEYS] = sorted(others)
    return node


def _closed(schema: Any) -> Any:
    """Forbid additional properties in objects that list theirs, so that later versions can add some compatibly."""
    if isinstance(schema, list):
        return [_closed(part) for part in schema]
    if not isinstance(schema, dict):
        return schema
    closed = {name: _closed(part) if name != "default" else part for name, part in schema.items()}
    if "properties" in schema and schema.get("type") == "object":
        closed.setdefault("additionalProperties", False)
    return closed
