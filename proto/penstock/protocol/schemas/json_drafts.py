"""The drafts of JSON Schema, their keywords, and which draft applies to a schema. Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from penstock.protocol.schemas import SchemaParseError

_VALUES = ("type", "enum", "multipleOf", "maximum", "exclusiveMaximum", "minimum", "exclusiveMinimum")
_STRINGS = ("maxLength", "minLength", "pattern", "format")
_ARRAYS = ("items", "additionalItems", "maxItems", "minItems", "uniqueItems")
_OBJECTS = ("properties", "required", "patternProperties", "additionalProperties", "maxProperties", "minProperties")
_OTHERS = ("dependencies", "definitions", "allOf", "anyOf", "oneOf", "not", "$ref")
_OLDEST = frozenset((*_VALUES, *_STRINGS, *_ARRAYS, *_OBJECTS, *_OTHERS))
_DRAFT_6 = _OLDEST | {"const", "contains", "propertyNames"}
_DRAFT_7 = _DRAFT_6 | {"if", "then", "else", "contentEncoding", "contentMediaType"}
_DRAFT_2019 = (_DRAFT_7 - {"dependencies", "contentEncoding", "contentMediaType"}) | {
    "$defs",
    "$recursiveRef",
    "dependentRequired",
    "dependentSchemas",
    "maxContains",
    "minContains",
    "unevaluatedItems",
    "unevaluatedProperties",
}
_DRAFT_2020 = (_DRAFT_2019 - {"additionalItems", "$recursiveRef"}) | {"prefixItems", "$dynamicRef"}


@dataclass(frozen=True, slots=True)
class JsonSchemaDraft:
    """A version of the specification."""

    uri: str
    keywords: frozenset[str]
    ref_stands_alone: bool
    """Whatever stands beside a `$ref` is ignored."""


DEFAULT = JsonSchemaDraft("http://json-schema.org/draft-07/schema#", _DRAFT_7, ref_stands_alone=True)
DRAFTS = (
    JsonSchemaDraft("http://json-schema.org/draft-04/schema#", _OLDEST, ref_stands_alone=True),
    JsonSchemaDraft("http://json-schema.org/draft-06/schema#", _DRAFT_6, ref_stands_alone=True),
    DEFAULT,
    JsonSchemaDraft("https://json-schema.org/draft/2019-09/schema", _DRAFT_2019, ref_stands_alone=False),
    JsonSchemaDraft("https://json-schema.org/draft/2020-12/schema", _DRAFT_2020, ref_stands_alone=False),
)


def _plain(uri: str) -> str:
    return uri.rstrip("#").removeprefix("https://").removeprefix("http://")


_BY_URI: Mapping[str, JsonSchemaDraft] = {_plain(draft.uri): draft for draft in DRAFTS}
_LATER = (_DRAFT_2019 | _DRAFT_2020) - _DRAFT_7 - {"$defs"}


def draft_of(schema: object, default: JsonSchemaDraft = DEFAULT) -> JsonSchemaDraft:
    """Return the draft by which a schema is read. Nothing is ever fetched. Raises SchemaParseError.

    Snowplow's dialect extends draft 4. Other dialects are read as draft 7, as in Confluent's registry, unless that
    would ignore keywords of later drafts.
    """
    if not isinstance(schema, dict) or "$schema" not in schema:
        return default
    uri = _plain(str(schema["$schema"]))
    if uri in _BY_URI or uri.startswith("iglucentral.com/schemas/com.snowplowanalytics.self-desc/"):
        return _BY_URI.get(uri, DRAFTS[0])
    later = min((keyword for inner in objects_in(schema) for keyword in _LATER & inner.keys()), default="")
    if later or uri.startswith("json-schema.org/draft") or not isinstance(schema["$schema"], str):
        known, why = ", ".join(draft.uri for draft in DRAFTS), later and f", but draft 7 lacks `{later}`"
        raise SchemaParseError(f"`$schema` is {str(schema['$schema'])[:80]!r}{why}; it can be one of {known}")
    return DEFAULT


def dialect_note(schema: object) -> str:
    """Return a note for a schema whose `$schema` names no draft, or else nothing. Raises SchemaParseError."""
    if not isinstance(schema, dict) or _plain(uri := str(schema.get("$schema", DEFAULT.uri))) in _BY_URI:
        return ""
    return f"`$schema` is {uri[:100]!r}, which is no draft: the schema is read as {draft_of(schema).uri}"


def objects_in(value: object) -> Iterator[dict[str, Any]]:
    """Yield all objects in a JSON value."""
    waiting = [value]
    while waiting:
        value = waiting.pop()
        if isinstance(value, dict):
            yield value
            waiting += value.values()
        elif isinstance(value, list):
            waiting += value
