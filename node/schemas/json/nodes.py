"""The parsed form of a JSON Schema: a graph with one node for each subschema, and every `$ref` resolved. Pure.

A node is compared by identity: a recursive schema contains itself. Nodes do not change after parsing. A value "fits" a
node if it is valid by that subschema.
"""

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from fractions import Fraction

KINDS = frozenset(("null", "boolean", "integer", "fraction", "string", "array", "object"))
"""The kinds of values. A `number` is an integer or a fraction."""

type Bound = tuple[Fraction, bool]
"""The least value, and whether it is excluded. A greater tuple is a narrower bound."""


@dataclass(frozen=True, eq=False, slots=True)
class JsonSchemaBranch:
    """One case of a JsonSchemaChoice: the value fits all schemas in `fits`, and none in `fails`."""

    fits: Sequence[JsonSchemaNode]
    fails: Sequence[JsonSchemaNode] = ()


@dataclass(frozen=True, eq=False, slots=True)
class JsonSchemaChoice:
    """Alternatives: a value is in exactly one case (`oneOf`, `if`), or in at least one (`anyOf`)."""

    keyword: str
    cases: Sequence[JsonSchemaBranch]


@dataclass(eq=False, slots=True)
class JsonSchemaNode:
    """What one schema object demands. None, and an empty collection, demand nothing."""

    kinds: frozenset[str] = KINDS
    values: Mapping[Hashable, object] | None = None
    """The values that `enum` and `const` allow, keyed by `identity`."""
    exact: bool = False
    """Whether only one value fits, which the other fields describe."""

    least: Bound | None = None
    most: Bound | None = None
    """The upper bound, stored negated."""
    multiple_of: Fraction | None = None

    min_length: int = 0
    max_length: int | None = None
    texts: frozenset[tuple[str, str]] = frozenset()
    """Patterns, formats and encodings: keyword and text."""

    prefix: Sequence[JsonSchemaNode] = ()
    rest: JsonSchemaNode | None = None
    """The schema of the items after the prefix."""
    min_items: int = 0
    max_items: int | None = None
    unique: bool = False
    contains: tuple[JsonSchemaNode, int, int | None] | None = None
    """The schema, and how many items at least and at most fit it."""

    properties: Mapping[str, JsonSchemaNode] = field(default_factory=dict)
    patterns: Mapping[str, JsonSchemaNode] = field(default_factory=dict)
    """The schemas of `patternProperties`, keyed by the text of the regular expression, which is never run."""
    additional: JsonSchemaNode | None = None
    names: JsonSchemaNode | None = None
    required: frozenset[str] = frozenset()
    min_properties: int = 0
    max_properties: int | None = None
    dependent_required: Mapping[str, frozenset[str]] = field(default_factory=dict)
    dependent_schemas: Mapping[str, JsonSchemaNode] = field(default_factory=dict)

    only_combines: bool = False
    """Whether the node demands nothing beyond the fields below."""
    all_of: Sequence[JsonSchemaNode] = ()
    """The schemas of `allOf`, and the target of `$ref`."""
    groups: Sequence[JsonSchemaChoice] = ()
    excluded: Sequence[JsonSchemaNode] = ()
    """The schemas of `not`."""
    unevaluated_items: JsonSchemaNode | None = None
    unevaluated_properties: JsonSchemaNode | None = None
    unjudged: Mapping[str, JsonSchemaNode] = field(default_factory=dict)
    """By keyword, the subschemas whose effect depends on their context. They can only be compared for equality."""


ANYTHING = JsonSchemaNode()
NOTHING = JsonSchemaNode(kinds=frozenset())


def kind_of(value: object) -> str:
    """Return which of KINDS a value is."""
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "boolean"
    if isinstance(value, int | float):
        return "integer" if value == int(value) else "fraction"
    if isinstance(value, str):
        return "string"
    return "array" if isinstance(value, list) else "object"


def identity(value: object) -> Hashable:
    """Return a key that is equal for equal JSON values: 1 equals 1.0, but not true."""
    if isinstance(value, bool):
        return ("boolean", value)
    if isinstance(value, list):
        return ("array", *map(identity, value))
    if isinstance(value, dict):
        return frozenset((key, identity(item)) for key, item in value.items())
    return value if value is None or isinstance(value, int | float | str) else repr(value)


def fraction(number: object) -> Fraction:
    """Return a JSON number exactly as it is written."""
    return Fraction(repr(number))
