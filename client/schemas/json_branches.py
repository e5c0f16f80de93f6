"""Tells the branches of a union in a JSON Schema apart. Pure.

JSON does not name an object's class. Only its keys and their values show which branch it was written as. The object of
a class has exactly that class's keys, unless its node is open or has `OTHER_KEYS`.
A "node" is a schema or a part of one.
"""

from collections.abc import Iterator, Mapping, Sequence, Set
from itertools import combinations
from typing import Any
from urllib.parse import unquote

type Node = dict[str, Any]
_TARGET = "(target)"
"""The node that a `$ref` leads to."""
OTHER_KEYS = "(other keys)"
"""The properties that a class may leave out, and the keys that it may add. No registered schema has this: only the
class knows its excluded and computed fields."""
_VALUES = ("const", "enum", "default", "examples")
_TYPES = {
    type(None): "null", bool: "boolean", int: "number", float: "number", str: "string", list: "array", dict: "object",
}  # fmt: skip


def linked(root: Any, documents: Mapping[str, Any]) -> Any:
    """Let each `$ref` in a schema and in the documents that it uses know its target, and return the schema."""
    references = [(node, one) for one in (root, *documents.values()) for node in nodes_in(one) if "$ref" in node]
    for node, document in references:
        if not isinstance(node["$ref"], str):
            continue
        name, _, pointer = node["$ref"].partition("#")
        target = documents.get(name) if name else document
        for step in unquote(pointer).split("/")[1:]:
            target = target.get(step.replace("~1", "/").replace("~0", "~")) if isinstance(target, dict) else None
        node[_TARGET] = target if pointer.startswith("/") or not pointer else None
    return root


def nodes_in(part: Any, *, are_names: bool = False) -> Iterator[Node]:
    """Yield the nodes in a part of a schema. With `are_names`, its keys are names and no keywords."""
    if isinstance(part, list):
        for one in part:
            yield from nodes_in(one)
    elif isinstance(part, dict):
        if not are_names:
            yield part
        for key, one in part.items():
            if are_names or key not in (*_VALUES, _TARGET):
                yield from nodes_in(one, are_names=not are_names and key in ("properties", "$defs", "definitions"))


def branches_of(nodes: Sequence[Any]) -> list[Node]:
    """Return the nodes that are no unions or references, among and behind these. An unknown one is empty."""
    found: list[Node] = []
    seen: set[int] = set()
    waiting = list(reversed(nodes))
    while waiting:
        node = waiting.pop()
        if id(node) in seen or node is False:
            continue
        seen.add(id(node))
        if not isinstance(node, dict):
            found.append({})
        elif "properties" in node:
            found.append(node)
        elif _TARGET in node:
            waiting.append(node[_TARGET])
        elif inside := node.get("anyOf") or node.get("oneOf"):
            waiting += reversed(inside)
        elif len(node.get("allOf", ())) == 1:
            waiting += node["allOf"]
        else:
            found.append(node)
    return found


def items_of(branches: Sequence[Node]) -> list[Any]:
    """Return the nodes for the items of the arrays among these branches."""
    return [one["items"] for one in branches if isinstance(one.get("items"), dict)]


def values_of(branches: Sequence[Node]) -> list[Any]:
    """Return the nodes for the values of the dictionaries among these branches."""
    inside = (one.get("additionalProperties") for one in branches if "properties" not in one)
    return [one for one in inside if isinstance(one, dict)]


def objects_of(branches: Sequence[Node]) -> list[Node]:
    """Return the branches that an object may have: those of classes, of dictionaries, and of any value."""
    return [one for one in branches if "object" in _types(one)]


def title_of(node: Node) -> str:
    """Return the name of a branch for a message."""
    return str(node.get("title", "an object")) if "properties" in node else "a dictionary"


def _types(node: Node) -> set[str]:
    if (values := _values(node)) is not None:
        return {_TYPES[type(value)] for value in values}
    given = node.get("type", "object" if "properties" in node else list(_TYPES.values()))
    return {"number" if one == "integer" else one for one in ([given] if isinstance(given, str) else given)}


def _values(node: Node) -> list[Any] | None:
    return [node["const"]] if "const" in node else node.get("enum")


def classes_in(root: Any) -> list[Node]:
    """Return the nodes of all classes in a schema."""
    return [node for node in nodes_in(root) if "properties" in node]


def _certain_keys(node: Node) -> set[str]:
    return set(node.get("properties", ())).difference(node.get(OTHER_KEYS, ()))


def known_keys(node: Node) -> set[str]:
    """Return the keys that the objects of a class may have, besides the extra ones of an open class."""
    return {*node.get("properties", ()), *node.get(OTHER_KEYS, ())}


def is_open(node: Node) -> bool:
    """Return whether an object may have any further keys."""
    return node.get("additionalProperties") is not False


def tags_of(node: Node) -> dict[str, list[Any]]:
    """Return the properties of an object that may have only certain values, with these values."""
    tags = {}
    for name, inside in node.get("properties", {}).items():
        values = [_values(one) for one in branches_of([inside])]
        if None not in values:
            tags[name] = [value for some in values for value in some or ()]
    return tags


def differing_tags(one: Node, other: Node) -> set[str]:
    """Return the properties for which two objects allow none of the same values."""
    ours, theirs = tags_of(one), tags_of(other)
    return {name for name in ours.keys() & theirs.keys() if not any(value in theirs[name] for value in ours[name])}


# ---- The unions of the client's own schemas.


def alike_in(root: Any) -> tuple[Node, Node] | None:
    """Return two branches of a union anywhere in a linked schema, if an object of a class could be of either."""
    unions = (node for node in nodes_in(root) if "anyOf" in node or "oneOf" in node)
    return next(filter(None, (_alike_among([union], set()) for union in unions)), None)


def _alike_among(nodes: Sequence[Any], seen: set[frozenset[int]]) -> tuple[Node, Node] | None:
    branches = branches_of(nodes)
    if len(nodes) == 0 or (key := frozenset(map(id, branches))) in seen:
        return None
    seen.add(key)
    for one, other in combinations(objects_of(branches), 2):
        if ("properties" in one or "properties" in other) and not are_apart(one, other):
            return one, other
    inside = (parts for parts in (items_of(branches), values_of(branches)) if len(parts) > 1)  # list[A] | list[B]
    return next(filter(None, (_alike_among(parts, seen) for parts in inside)), None)


def are_apart(one: Node, other: Node, around: frozenset[tuple[int, int]] = frozenset()) -> bool:
    """Return whether no value is of both branches, unless by extra keys. `around` are the pairs that they are in."""
    ours, theirs = _values(one), _values(other)
    if ours is not None and theirs is not None:
        return not any(value in theirs for value in ours)
    if _types(one).isdisjoint(_types(other)):
        return True
    if "properties" not in one or "properties" not in other or (id(one), id(other)) in around:
        return False
    if _certain_keys(one) - known_keys(other) or _certain_keys(other) - known_keys(one):
        return True
    around |= {(id(one), id(other))}
    return any(
        all(
            are_apart(first, second, around)
            for first in branches_of([one["properties"][name]])
            for second in branches_of([other["properties"][name]])
        )
        for name in one["properties"].keys() & other["properties"].keys() & (_certain_keys(one) | _certain_keys(other))
    )


# ---- The branch of a value.


class BranchFinder:
    """A finder of the branch that an object was written as."""

    def __init__(self, objects: Sequence[Node]) -> None:
        self._objects = [(one, tags_of(one)) for one in objects]
        self._by_keys = {
            frozenset(one["properties"]): [one]
            for one in objects
            if "properties" in one and not any(_may_pass_for(other, one) for other in objects if other is not one)
        }

    def find(self, value: Mapping[str, Any]) -> list[Node]:
        """Return the branches that fit best: one, unless the schema cannot tell them apart."""
        if found := self._by_keys.get(frozenset(value)):
            return found
        tagged = [
            one
            for one, tags in self._objects
            if all(value[name] in values for name, values in tags.items() if name in value)
        ]
        if len(tagged) < 2:
            return tagged
        ranks = [_rank(one, value) for one in tagged]
        return [one for one, rank in zip(tagged, ranks, strict=True) if rank == min(ranks)]


def _may_pass_for(one: Node, other: Node) -> bool:
    """Return whether an object with exactly the keys of `other` may be of `one`."""
    keys = other["properties"].keys()
    return _writes(one, keys) or (keys >= set(one.get("required", ())) and bool(differing_tags(one, other)))


def _writes(node: Node, keys: Set[str]) -> bool:
    """Return whether a class writes objects with these keys."""
    return keys >= _certain_keys(node) and (is_open(node) or keys <= known_keys(node))


def _rank(branch: Node, value: Mapping[str, Any]) -> tuple[int, ...]:
    """Return how badly an object fits. A serializer may change types, and other writers leave out optional keys."""
    return (
        not _fits(branch, value, by_keys=True),
        not _writes(branch, value.keys()),
        not _fits(branch, value, by_keys=False),
        len(value.keys() - known_keys(branch)),
    )


def _fits(branch: Node, value: Any, *, by_keys: bool) -> bool:
    """Return whether a value has the branch's type, values and required keys, or `by_keys` those that it writes."""
    if (values := _values(branch)) is not None:
        return value in values
    if _TYPES[type(value)] not in _types(branch):
        return False
    if not isinstance(value, dict) or "properties" not in branch:
        return True
    properties = branch["properties"]
    has_keys = _writes(branch, value.keys()) if by_keys else value.keys() >= set(branch.get("required", ()))
    return has_keys and all(
        any(_fits(one, value[name], by_keys=by_keys) for one in branches_of([properties[name]]))
        for name in properties.keys() & value.keys()
    )
