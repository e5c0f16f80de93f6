"""Changes of JSON Schemas, and which of them break readers: those after which a value of the writer may be invalid."""

import json

import pytest

from penstock.node.schemas.json import JsonSchemaFormat

pytestmark = pytest.mark.long


def order(*required, closed=None, **properties):
    """An object. `closed`: its `additionalProperties`."""
    schema = {"type": "object", "properties": properties}
    return (
        schema
        | ({"required": required} if required else {})
        | ({} if closed is None else {"additionalProperties": closed})
    )


def one(keyword, *schemas):
    return {keyword: schemas}


def tree(**value):
    """A recursive schema."""
    node = order(value=value, next={"anyOf": [{"$ref": "#/$defs/Node"}, {"type": "null"}]})
    return {"$schema": "https://json-schema.org/draft/2020-12/schema", "$defs": {"Node": node}, "$ref": "#/$defs/Node"}


TEXT, NUMBER, INTEGER, NULL = ({"type": name} for name in ("string", "number", "integer", "null"))

# name: old schema, new schema, BACKWARD (the new one takes old values), FORWARD (the old one takes new values).
# What is refused has the path and the rule that the refusal names.
OK = None
CHANGES = {
    "nothing changes": (order(id=TEXT), order(id=TEXT), OK, OK),
    "titles and defaults change": (order(id={**TEXT, "title": "a"}), order(id={**TEXT, "default": "b"}), OK, OK),
    "an optional property is added to an open model": (
        order(id=TEXT),
        order(id=TEXT, tax=NUMBER),
        ("tax", "property_added_to_open"),
        OK,
    ),
    "an optional property is added to a closed model": (
        order(id=TEXT, closed=False),
        order(id=TEXT, tax=NUMBER, closed=False),
        OK,
        ("tax", "property_removed_from_closed"),
    ),
    "a property with any value is added to an open model": (order(id=TEXT), order(id=TEXT, tax={}), OK, OK),
    "a property that the partly open model covers is added": (
        order(closed=INTEGER),
        order(tax=NUMBER, closed=INTEGER),
        OK,
        ("tax", "type_narrowed"),
    ),
    "a property that the partly open model does not cover is added": (
        order(closed=INTEGER),
        order(tax=TEXT, closed=INTEGER),
        ("tax", "type_narrowed"),
        ("tax", "type_narrowed"),
    ),
    "a required property is added": (
        order(id=TEXT, closed=False),
        order("tax", id=TEXT, tax=NUMBER, closed=False),
        ("tax", "required_property_added"),
        ("tax", "property_removed_from_closed"),
    ),
    "a property becomes required": (order(id=TEXT), order("id", id=TEXT), ("id", "required_property_added"), OK),
    "a property becomes required and has a default": (
        order(id=TEXT),
        order("id", id={**TEXT, "default": ""}),
        ("id", "required_property_added"),
        OK,
    ),
    "a closed model becomes open": (order(id=TEXT, closed=False), order(id=TEXT), OK, ("{}", "closed_for_property")),
    "a partly open model becomes open": (order(closed=TEXT), order(), OK, ("{}", "property_added_to_open")),
    "integer becomes number": (order(id=INTEGER), order(id=NUMBER), OK, ("id", "type_narrowed")),
    "string becomes number": (order(id=TEXT), order(id=NUMBER), ("id", "type_narrowed"), ("id", "type_narrowed")),
    "null is added to the types": (TEXT, {"type": ["string", "null"]}, OK, ("", "type_narrowed")),
    "a string may be longer": ({**TEXT, "maxLength": 5}, {**TEXT, "maxLength": 9}, OK, ("", "max_length_decreased")),
    "a string must be longer": ({**TEXT, "minLength": 5}, {**TEXT, "minLength": 9}, ("", "min_length_increased"), OK),
    "a pattern is added": (TEXT, {**TEXT, "pattern": "^a"}, ("", "pattern_changed"), OK),
    "a format is added": (TEXT, {**TEXT, "format": "date"}, ("", "format_changed"), OK),
    "a maximum rises": ({**NUMBER, "maximum": 5}, {**NUMBER, "maximum": 5.5}, OK, ("", "maximum_narrowed")),
    "a minimum becomes exclusive": (
        {**NUMBER, "minimum": 0},
        {**NUMBER, "exclusiveMinimum": 0},
        ("", "minimum_narrowed"),
        OK,
    ),
    "the same limit for integers": ({**INTEGER, "minimum": 1}, {**INTEGER, "exclusiveMinimum": 0}, OK, OK),
    "multiples of fewer numbers": (
        {**NUMBER, "multipleOf": 0.01},
        {**NUMBER, "multipleOf": 0.1},
        ("", "multiple_of_narrowed"),
        OK,
    ),
    "a value is added to an enum": ({"enum": ["S"]}, {"enum": ["S", "XL"]}, OK, ("", "enum_narrowed")),
    "an enum becomes a string": ({"enum": ["S"]}, TEXT, OK, ("", "enum_added")),
    "a constant becomes an enum": ({"const": 1}, {"enum": [1.0, 2]}, OK, ("", "enum_narrowed")),
    "items change": ({"items": INTEGER}, {"items": NUMBER}, OK, ("[]", "type_narrowed")),
    "more items are needed": ({"minItems": 1}, {"minItems": 2}, ("", "min_items_increased"), OK),
    "items must be unique": (
        {"type": "array"},
        {"uniqueItems": True},
        ("", "unique_items_added"),
        ("", "type_narrowed"),
    ),
    "an item is added to an open tuple": (
        {"items": [TEXT]},
        {"items": [TEXT, TEXT]},
        ("[1]", "item_added_to_open"),
        OK,
    ),
    "an item is added to a closed tuple": (
        {"items": [TEXT], "additionalItems": False},
        {"items": [TEXT, TEXT], "additionalItems": False},
        OK,
        ("[1]", "item_removed_from_closed"),
    ),
    "an alternative is added": (
        one("anyOf", TEXT, NULL),
        one("anyOf", TEXT, NULL, INTEGER),
        OK,
        ("", "any_of_narrowed"),
    ),
    "a schema becomes one of several": (TEXT, one("oneOf", NULL, TEXT), OK, ("", "type_narrowed")),
    "an alternative that overlaps is added to oneOf": (
        one("oneOf", TEXT),
        one("oneOf", TEXT, {**TEXT, "maxLength": 5}),
        ("", "one_of_narrowed"),
        OK,
    ),
    "one of several types changes, and a property tells which it is": (
        one("oneOf", order("is", **{"is": {"const": "a"}}, size=INTEGER), order("is", **{"is": {"const": "b"}})),
        one("oneOf", order("is", **{"is": {"const": "a"}}, size=NUMBER), order("is", **{"is": {"const": "b"}})),
        OK,
        ("size", "type_narrowed"),
    ),
    "no value fits exactly one of two equal alternatives": (
        TEXT,
        one("oneOf", TEXT, TEXT),
        ("", "one_of_narrowed"),
        OK,
    ),
    "alternatives change places": (one("oneOf", TEXT, NULL), one("oneOf", NULL, TEXT), OK, OK),
    "a demand is added to allOf": (
        one("allOf", TEXT),
        one("allOf", TEXT, {"maxLength": 5}),
        ("", "max_length_decreased"),
        OK,
    ),
    "fewer values are excluded": (
        {"not": {"type": ["string", "null"]}},
        {"not": NULL},
        OK,
        ("", "not_extended"),
    ),
    "a schema moves to definitions": (
        order(id=TEXT),
        {**order(id={"$ref": "#/definitions/Id"}), "definitions": {"Id": TEXT}},
        OK,
        OK,
    ),
    "a recursive schema changes": (tree(type="integer"), tree(type="number"), OK, ("value", "type_narrowed")),
    "a demand that depends on another property": (
        {"dependencies": {"card": ["name"]}},
        {"dependencies": {"card": ["name", "address"]}},
        ("card", "dependent_required_added"),
        OK,
    ),
    "a condition takes more": (
        {"if": {"required": ["a"]}, "then": {"maxProperties": 2}},
        {"if": {"required": ["a"]}, "then": {"maxProperties": 3}},
        OK,
        ("", "max_properties_decreased"),
    ),
}


@pytest.mark.parametrize("name", CHANGES)
def test_a_change_is_compatible_or_names_path_and_rule(name):
    old, new, backward, forward = CHANGES[name]
    formats = JsonSchemaFormat()
    old, new = (formats.parse(json.dumps(schema), ()) for schema in (old, new))
    assert [(problem.path, problem.rule) for problem in formats.problems(new, old)] == ([backward] if backward else [])
    assert [(problem.path, problem.rule) for problem in formats.problems(old, new)] == ([forward] if forward else [])
