"""Parses a JSON Schema and its references into a graph of nodes. Pure: a `$ref` is looked up in these, never fetched.

A node (see `nodes`) has the constraints of one subschema. A value "fits" it if it is valid by them. A draft is a
version of JSON Schema. Nodes are read from a queue, so a long chain of definitions needs no recursion.
"""

import json
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from fractions import Fraction
from functools import lru_cache
from typing import Any
from urllib.parse import urljoin

from referencing import Registry
from referencing.exceptions import Unresolvable
from referencing.jsonschema import specification_with

from penstock.node.schemas.format import SchemaParseError
from penstock.node.schemas.json.nodes import (
    ANYTHING,
    KINDS,
    NOTHING,
    Bound,
    JsonSchemaBranch,
    JsonSchemaChoice,
    JsonSchemaNode,
    fraction,
    identity,
    kind_of,
)
from penstock.node.schemas.json_text import write_json
from penstock.protocol.schemas.json_drafts import JsonSchemaDraft, draft_of, objects_in
from penstock.protocol.schemas.json_meta import check

# ---- keywords
#
# What the keywords of a schema object demand.
#
# The schema is valid by its meta-schema: here every keyword has a value of the right form.

type Child = Callable[[object, str], JsonSchemaNode]
"""Returns the node of a subschema, given the subschema and its path."""

_LIMITS = ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf", "minLength", "maxLength")
SIMPLE = frozenset((*_LIMITS, "type", "enum", "const", "pattern", "format", "required", "minItems", "maxItems"))
"""Keywords without schemas in them."""

_COMBINATIONS = frozenset(("$ref", "allOf", "anyOf", "oneOf", "not", "if", "then", "else", "definitions", "$defs"))
_TEXTS = ("pattern", "format", "contentEncoding", "contentMediaType")


def fill(node: JsonSchemaNode, schema: Mapping[str, Any], child: Child) -> None:
    """Set a node's constraints from a schema object. `schema` has only keywords of its draft."""
    node.only_combines = schema.keys() <= _COMBINATIONS
    _fill_type_and_values(node, schema)
    if "multipleOf" in schema:
        node.multiple_of = fraction(schema["multipleOf"])
    node.least = _bound(schema, "minimum", "exclusiveMinimum", 1)
    node.most = _bound(schema, "maximum", "exclusiveMaximum", -1)
    node.min_length, node.max_length = _limits(schema, "Length")
    node.texts = frozenset((keyword, schema[keyword]) for keyword in _TEXTS if keyword in schema)
    _fill_array(node, schema, child)
    _fill_object(node, schema, child)
    _fill_combinations(node, schema, child)


def _fill_type_and_values(node: JsonSchemaNode, schema: Mapping[str, Any]) -> None:
    if "type" in schema:
        names = [schema["type"]] if isinstance(schema["type"], str) else schema["type"]
        kinds = frozenset(names) | ({"integer", "fraction"} if "number" in names else frozenset())
        node.kinds = kinds & KINDS
    if "enum" in schema:
        node.values = {identity(value): value for value in schema["enum"]}
    if "const" in schema:
        key = identity(schema["const"])
        node.values = {key: schema["const"]} if node.values is None or key in node.values else {}


def _bound(schema: Mapping[str, Any], plain: str, exclusive: str, sign: int) -> Bound | None:
    """Return the narrower of two keywords as (value * sign, is exclusive), so that a greater tuple is always narrower.

    In draft 4 the second keyword is a boolean that belongs to the first.
    """
    strict = schema.get(exclusive)
    if isinstance(strict, bool):
        return (sign * fraction(schema[plain]), strict) if plain in schema else None
    bounds = [(sign * fraction(schema[plain]), False)] if plain in schema else []
    if strict is not None:
        bounds.append((sign * fraction(strict), True))
    return max(bounds, default=None)


def _limits(schema: Mapping[str, Any], suffix: str) -> tuple[int, int | None]:
    most = schema.get(f"max{suffix}")
    return int(schema.get(f"min{suffix}", 0)), None if most is None else int(most)


def _fill_array(node: JsonSchemaNode, schema: Mapping[str, Any], child: Child) -> None:
    node.min_items, node.max_items = _limits(schema, "Items")
    node.unique = schema.get("uniqueItems", False)
    items = schema.get("items")
    if isinstance(items, list):
        node.prefix = [child(item, f"items/{index}") for index, item in enumerate(items)]
        if "additionalItems" in schema:
            node.rest = child(schema["additionalItems"], "additionalItems")
    else:
        prefix = enumerate(schema.get("prefixItems", ()))
        node.prefix = [child(item, f"prefixItems/{index}") for index, item in prefix]
        if items is not None:
            node.rest = child(items, "items")
    if "contains" in schema:
        most = schema.get("maxContains")
        least = int(schema.get("minContains", 1))
        node.contains = (child(schema["contains"], "contains"), least, None if most is None else int(most))


def _fill_object(node: JsonSchemaNode, schema: Mapping[str, Any], child: Child) -> None:
    def children(keyword: str) -> dict[str, JsonSchemaNode]:
        return {name: child(inner, f"{keyword}/{name}") for name, inner in schema.get(keyword, {}).items()}

    node.min_properties, node.max_properties = _limits(schema, "Properties")
    node.required = frozenset(schema.get("required", ()))
    node.properties = children("properties")
    node.patterns = children("patternProperties")
    if "additionalProperties" in schema:
        node.additional = child(schema["additionalProperties"], "additionalProperties")
    if "propertyNames" in schema:
        node.names = child(schema["propertyNames"], "propertyNames")
    dependencies = schema.get("dependencies", {})
    lists = {name: names for name, names in dependencies.items() if isinstance(names, list)}
    node.dependent_required = {
        name: frozenset(names) for name, names in {**schema.get("dependentRequired", {}), **lists}.items()
    }
    node.dependent_schemas = children("dependentSchemas") | {
        name: child(inner, f"dependencies/{name}") for name, inner in dependencies.items() if name not in lists
    }


def _fill_combinations(node: JsonSchemaNode, schema: Mapping[str, Any], child: Child) -> None:
    def children(keyword: str) -> list[JsonSchemaNode]:
        return [child(inner, f"{keyword}/{index}") for index, inner in enumerate(schema.get(keyword, ()))]

    node.all_of = [*node.all_of, *children("allOf")]
    groups = []
    if "anyOf" in schema:
        groups.append(JsonSchemaChoice("anyOf", [JsonSchemaBranch([branch]) for branch in children("anyOf")]))
    if "oneOf" in schema:
        branches = children("oneOf")
        # Exclude by index: two equal branches are one node, and no value fits exactly one of them.
        cases = [
            JsonSchemaBranch([branch], branches[:index] + branches[index + 1 :])
            for index, branch in enumerate(branches)
        ]
        groups.append(JsonSchemaChoice("oneOf", cases))
    if "if" in schema:
        condition = child(schema["if"], "if")
        then = child(schema["then"], "then") if "then" in schema else ANYTHING
        otherwise = child(schema["else"], "else") if "else" in schema else ANYTHING
        groups.append(
            JsonSchemaChoice("if", [JsonSchemaBranch([condition, then]), JsonSchemaBranch([otherwise], [condition])])
        )
    node.groups = groups
    if "not" in schema:
        node.excluded = [child(schema["not"], "not")]
    if "unevaluatedItems" in schema:
        node.unevaluated_items = child(schema["unevaluatedItems"], "unevaluatedItems")
    if "unevaluatedProperties" in schema:
        node.unevaluated_properties = child(schema["unevaluatedProperties"], "unevaluatedProperties")


def exactly(value: object) -> JsonSchemaNode:
    """Return a node that only one value fits, with all that can be said of it."""
    kind = kind_of(value)
    node = JsonSchemaNode(kinds=frozenset((kind,)), values={identity(value): value}, exact=True)
    if isinstance(value, str):
        node.min_length = node.max_length = len(value)
    elif isinstance(value, list):
        node.prefix = [exactly(item) for item in value]
        node.min_items = node.max_items = len(value)
        node.unique = len(set(map(identity, value))) == len(value)
    elif isinstance(value, dict):
        node.properties = {name: exactly(item) for name, item in value.items()}
        node.required = frozenset(value)
        node.min_properties = node.max_properties = len(value)
    elif kind in ("integer", "fraction"):
        number = fraction(value)
        node.least, node.most, node.multiple_of = (number, False), (-number, False), abs(number) or Fraction(0)
    return node


# ---- the parser

MAX_NODES = 100_000
"""The maximum number of subschemas in a schema, including those that it uses of its references."""

type _Resolver = Any  # referencing.Resolver, whose type says nothing about schemas


class JsonSchemaParser:
    """The parser of one schema. The references are named as in its `$ref`s."""

    def __init__(self, schema: object, references: Sequence[tuple[str, object]]) -> None:
        self._schema = schema
        self._draft = draft_of(schema)
        self._drafts: dict[int, JsonSchemaDraft] = {}  # of schema objects in references that have another draft
        self._checked: set[int] = set()
        self._nodes: dict[int, JsonSchemaNode] = {}
        self._queue: deque[tuple[JsonSchemaNode, Mapping[str, Any], _Resolver, str]] = deque()
        check(schema, self._draft, "#")
        for name, value in references:
            self._read_reference(name, value)
        self._documents = [schema, *(value for _, value in references)]
        self._anchors: Counter[str] | None = None
        self._resolver = self._registry(references).resolver(_id_of(schema, self._draft))

    def read(self) -> Sequence[JsonSchemaNode]:
        """Return all nodes; the first one is the schema. Raises SchemaParseError for a `$ref` that leads nowhere."""
        root = self._node(self._schema, self._resolver, "#")
        while self._queue:
            self._fill(*self._queue.popleft())
        return [root, *self._nodes.values()]

    def _read_reference(self, name: str, value: object) -> None:
        draft = draft_of(value, self._draft)
        check(value, draft, f"{name}#")
        if draft is not self._draft:
            self._drafts.update((id(inner), draft) for inner in objects_in(value))

    def _registry(self, references: Sequence[tuple[str, object]]) -> Any:
        """Return where to look up a `$ref`. A reference's name counts from every document that may use it."""
        bases = {_id_of(document, self._drafts.get(id(document), self._draft)) for document in self._documents}
        resources = [(_id_of(self._schema, self._draft), self._resource(self._schema))]
        for name, value in references:
            resource = self._resource(value)
            resources += [(urljoin(base, name), resource) for base in bases | {""}]
        return Registry().with_resources(resources).crawl()

    def _resource(self, schema: object) -> Any:
        draft = self._drafts.get(id(schema), self._draft)
        return specification_with(draft.uri).create_resource(schema)

    def _node(self, schema: object, resolver: _Resolver, path: str) -> JsonSchemaNode:
        if isinstance(schema, bool):
            return ANYTHING if schema else NOTHING
        if not isinstance(schema, dict):
            raise SchemaParseError(f"{path}: a schema is an object or a boolean, not {repr(schema)[:80]}")
        if id(schema) not in self._nodes:
            draft = self._drafts.get(id(schema), self._draft)
            demands = {keyword: value for keyword, value in schema.items() if keyword in draft.keywords}
            if demands.keys() <= SIMPLE:
                self._nodes[id(schema)] = _simple(write_json(demands))
                return self._nodes[id(schema)]
            if len(self._nodes) == MAX_NODES:
                raise SchemaParseError(f"The schema uses more than {MAX_NODES} schemas")
            self._nodes[id(schema)] = JsonSchemaNode()
            self._queue.append((self._nodes[id(schema)], schema, resolver, path))
        return self._nodes[id(schema)]

    def _fill(self, node: JsonSchemaNode, schema: Mapping[str, Any], resolver: _Resolver, path: str) -> None:
        draft = self._drafts.get(id(schema), self._draft)
        if ("$id" in schema or "id" in schema) and schema is not self._schema:
            resolver = resolver.in_subresource(self._resource(schema))

        def child(inner: object, keyword: str) -> JsonSchemaNode:
            return self._node(inner, resolver, f"{path}/{keyword}")

        for keyword in ("definitions", "$defs"):
            if keyword in schema and keyword in draft.keywords:
                for name, inner in schema[keyword].items():
                    child(inner, f"{keyword}/{name}")
        if "$ref" in schema:
            node.all_of = [self._target(schema["$ref"], draft, resolver, path)]
            if draft.ref_stands_alone:  # in old drafts, the keywords beside a `$ref` are ignored
                node.only_combines = True
                return
        self._fill_dynamic(node, schema, resolver, path)
        fill(node, {keyword: value for keyword, value in schema.items() if keyword in draft.keywords}, child)

    def _target(self, ref: str, draft: JsonSchemaDraft, resolver: _Resolver, path: str) -> JsonSchemaNode:
        try:
            resolved = resolver.lookup(ref)
        except Unresolvable:
            raise SchemaParseError(
                f"{path}: the `$ref` {ref[:200]!r} leads to no schema here or in a reference"
            ) from None
        steps = ref.partition("#")[2].split("/")
        is_definition = len(steps) == 3 and steps[1] in ("definitions", "$defs") and steps[1] in draft.keywords
        # A JSON pointer may lead anywhere, also to an object that the meta-schema has not checked as a schema.
        if len(steps) > 1 and not is_definition and id(resolved.contents) not in self._checked:
            self._checked.add(id(resolved.contents))
            check(resolved.contents, self._drafts.get(id(resolved.contents), self._draft), f"{path} ({ref[:200]})")
        return self._node(resolved.contents, resolved.resolver, ref[:200])

    def _fill_dynamic(self, node: JsonSchemaNode, schema: Mapping[str, Any], resolver: _Resolver, path: str) -> None:
        """Add the target of a dynamic reference.

        If several schemas have its anchor, the target depends on the context. Then the keyword is `unjudged`: it can
        only be compared for equality.
        """
        for keyword in ("$dynamicRef", "$recursiveRef"):
            draft = self._drafts.get(id(schema), self._draft)
            if keyword not in schema or keyword not in draft.keywords:
                continue
            target = self._target(schema[keyword], draft, resolver, path)
            node.all_of = [*node.all_of, target]
            if self._anchors is None:
                self._anchors = Counter(_anchors(self._documents))
            if self._anchors[schema[keyword].partition("#")[2]] > 1:
                node.unjudged = {keyword: target}


@lru_cache(maxsize=10_000)
def _simple(demands: str) -> JsonSchemaNode:
    """Return the node of a schema without subschemas. Equal ones share a node, also across schemas."""
    node = JsonSchemaNode()
    fill(node, json.loads(demands), lambda _schema, _path: ANYTHING)
    return node


def _anchors(documents: Sequence[object]) -> Iterator[str]:
    for document in documents:
        for inner in objects_in(document):
            if isinstance(inner.get("$dynamicAnchor"), str):
                yield inner["$dynamicAnchor"]
            if inner.get("$recursiveAnchor") is True:
                yield ""


def _id_of(schema: object, draft: JsonSchemaDraft) -> str:
    """Return the URI that a schema gives itself, or an empty one."""
    uri = specification_with(draft.uri).id_of(schema) if isinstance(schema, dict) else None
    return uri.rstrip("#") if isinstance(uri, str) else ""


# ---- the whole schema
#
# Checks and completes the nodes of a schema, when all are known.


def finish(nodes: Sequence[JsonSchemaNode]) -> None:
    """Raise SchemaParseError if a value would be checked without end. Resolve `unevaluated…` where it can be."""
    check_ends(nodes)
    for node in nodes:
        if node.unevaluated_properties is not None:
            _close_object(node, node.unevaluated_properties)
        if node.unevaluated_items is not None:
            _close_array(node, node.unevaluated_items)


def check_ends(nodes: Iterable[JsonSchemaNode]) -> None:
    """Raise SchemaParseError if a schema applies itself to the same value."""
    done: set[int] = set()
    for start in nodes:
        if id(start) in done:
            continue
        path = {id(start): _applied(start)}
        while path:
            last = next(reversed(path))
            inner = next(path[last], None)
            if inner is None:
                done.add(last)
                path.popitem()
            elif id(inner) in path:
                raise SchemaParseError(
                    "A schema refers to itself without end, by `$ref` and no property or item between"
                )
            elif id(inner) not in done:
                path[id(inner)] = _applied(inner)


def _applied(node: JsonSchemaNode) -> Iterator[JsonSchemaNode]:
    """Yield the schemas that the same value must or may fit."""
    yield from node.all_of
    yield from node.excluded
    yield from node.dependent_schemas.values()
    for group in node.groups:
        for case in group.cases:
            yield from case.fits
            yield from case.fails


def _members(node: JsonSchemaNode) -> Sequence[JsonSchemaNode]:
    """Return a node and all nodes that it includes through `all_of`, transitively."""
    members = {id(node): node}
    waiting = [node]
    while waiting:
        for inner in waiting.pop().all_of:
            if id(inner) not in members:
                members[id(inner)] = inner
                waiting.append(inner)
    return list(members.values())


def _close_object(node: JsonSchemaNode, unevaluated: JsonSchemaNode) -> None:
    """Write `unevaluatedProperties` as `additionalProperties` of all members, unless it depends on the value."""
    members = _members(node)
    if any(member.groups or member.dependent_schemas or member.unjudged for member in members):
        node.unjudged = {**node.unjudged, "unevaluatedProperties": unevaluated}
    elif all(member.additional is None and member.unevaluated_properties in (None, unevaluated) for member in members):
        closed = JsonSchemaNode(additional=unevaluated)
        closed.properties = {name: ANYTHING for member in members for name in member.properties}
        closed.patterns = {pattern: ANYTHING for member in members for pattern in member.patterns}
        node.all_of = [*node.all_of, closed]


def _close_array(node: JsonSchemaNode, unevaluated: JsonSchemaNode) -> None:
    members = _members(node)
    if any(member.groups or member.dependent_schemas or member.unjudged or member.contains for member in members):
        node.unjudged = {**node.unjudged, "unevaluatedItems": unevaluated}
    elif all(member.rest is None and member.unevaluated_items in (None, unevaluated) for member in members):
        closed = JsonSchemaNode(prefix=[ANYTHING] * max(len(member.prefix) for member in members), rest=unevaluated)
        node.all_of = [*node.all_of, closed]
