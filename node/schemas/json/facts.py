"""Derives constraints on a value from the schemas that it matches and those that it fails. Pure.

The compatibility check (`rules`) uses these "facts" to describe the values that a writer may write. A value "fits" a
schema if it is valid by it. `JsonValueConstraints` are sound but incomplete: what follows from them is true, and what
does not follow may still be true. A choice (in `groups`) is an `anyOf`, `oneOf` or `if`. A kind is a JSON type, with
numbers split into integers and fractions. NOTHING is the schema `false`.
"""

import re
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial

from penstock.node.schemas.json.nodes import (
    KINDS,
    NOTHING,
    Bound,
    JsonSchemaBranch,
    JsonSchemaChoice,
    JsonSchemaNode,
    kind_of,
)
from penstock.node.schemas.json.parsing import exactly

# ---- patterns
#
# What a regular expression says without being run.
#
# Clients choose the patterns, and some take ages to match. But most patterns for property names begin with `^` and
# plain letters, as `^x-` does, and that prefix decides most names.

_BEGINNING = re.compile(r"\^([A-Za-z0-9_\- ]*)([?*{]?)")


def matches(pattern: str, name: str) -> bool | None:
    """Return whether a pattern matches a name. None: that is not known."""
    prefix_match = _BEGINNING.match(pattern)
    if prefix_match is None or "|" in pattern:
        return None
    letters, repeated = prefix_match.groups()  # a `?`, `*` or `{` may make the last letter optional
    if not name.startswith(letters[:-1] if repeated else letters):
        return False
    return True if prefix_match.end() == len(pattern) and not repeated else None


# ---- constraints


class JsonValueConstraints:
    """The facts that are known of a value. `JsonConstraintCache` makes them."""

    def __init__(
        self, parts: Sequence[JsonSchemaNode], groups: Sequence[JsonSchemaChoice], excluded: Sequence[JsonSchemaNode]
    ) -> None:
        self.parts = parts
        """The schemas that the value fits. Their `all_of` and `groups` are included too."""
        self.groups = groups
        """The choices that apply to the value: one case of each is true."""
        self.excluded = excluded
        """The schemas that the value does not fit."""

    @cached_property
    def kinds(self) -> frozenset[str]:
        """The JSON types that the value can have. Empty if there is no such value."""
        if any(part is other for part in self.parts for other in self.excluded):
            return frozenset()
        kinds = KINDS.intersection(*(part.kinds for part in self.parts))
        return kinds if self.values is None else kinds & set(map(kind_of, self.values.values()))

    @cached_property
    def values(self) -> Mapping[Hashable, object] | None:
        """All values that it can be, if they are known."""
        value_sets = [part.values for part in self.parts if part.values is not None]
        if not value_sets:
            return None
        kinds = KINDS.intersection(*(part.kinds for part in self.parts))
        common = set(value_sets[0]).intersection(*value_sets[1:])
        return {key: value for key, value in value_sets[0].items() if key in common and kind_of(value) in kinds}

    @cached_property
    def is_exact(self) -> bool:
        """Whether the facts describe one value."""
        return any(part.exact for part in self.parts)

    def bound(self, side: str) -> Bound | None:
        """Return the narrowest lower (`least`) or upper (`most`) bound. Upper ones are negated, so `max` finds both."""
        return max((bound for part in self.parts if (bound := getattr(part, side)) is not None), default=None)

    def at_least(self, limit: str) -> int:
        """Return the highest of a lower limit, as `min_length`."""
        return max((getattr(part, limit) for part in self.parts), default=0)

    def at_most(self, limit: str) -> int | None:
        """Return the lowest of an upper limit, as `max_length`."""
        return min((most for part in self.parts if (most := getattr(part, limit)) is not None), default=None)

    @cached_property
    def required(self) -> frozenset[str]:
        """The properties that the value has if it is an object."""
        return frozenset().union(*(part.required for part in self.parts))

    @cached_property
    def least_properties(self) -> int:
        """How many properties it has at least."""
        return max(self.at_least("min_properties"), len(self.required))

    @cached_property
    def most_properties(self) -> int | None:
        """How many properties it has at most, if that is known."""
        closed = [len(part.properties) for part in self.parts if part.additional is NOTHING and not part.patterns]
        return min([*closed, *_given(self.at_most("max_properties"))], default=None)

    @cached_property
    def most_items(self) -> int | None:
        """How many items it has at most, if that is known."""
        closed = [len(part.prefix) for part in self.parts if part.rest is NOTHING]
        return min([*closed, *_given(self.at_most("max_items"))], default=None)

    @cached_property
    def property_names(self) -> Sequence[str]:
        """The names that its schemas say something about."""
        return list(dict.fromkeys(name for part in self.parts for name in part.properties))

    def items(self, index: int | None) -> Sequence[JsonSchemaNode]:
        """Return the schemas that the item at an index fits. None stands for all items after `prefixItems`."""
        schemas = (
            part.prefix[index] if index is not None and index < len(part.prefix) else part.rest for part in self.parts
        )
        return [node for node in schemas if node is not None]


def _given(limit: int | None) -> Sequence[int]:
    return [] if limit is None else [limit]


class JsonConstraintCache:
    """The factory of constraints. It makes each only once, so they can be compared by identity."""

    def __init__(self) -> None:
        self._facts: dict[tuple[frozenset[int], ...], JsonValueConstraints] = {}
        self._of: dict[tuple[int, ...], JsonValueConstraints] = {}
        self._made: dict[Hashable, JsonSchemaNode] = {}

    def of(self, nodes: Sequence[JsonSchemaNode]) -> JsonValueConstraints:
        """Return what is known of a value that fits all nodes."""
        key = tuple(map(id, nodes))
        facts = self._of.get(key)
        if facts is None:
            facts = self._of[key] = self.extend(JsonValueConstraints((), (), ()), nodes)
        return facts

    def extend(
        self,
        facts: JsonValueConstraints,
        fits: Iterable[JsonSchemaNode] = (),
        fails: Iterable[JsonSchemaNode] = (),
        decided: JsonSchemaChoice | None = None,
    ) -> JsonValueConstraints:
        """Return `facts` for a value that also fits `fits` and fails `fails`. The choice `decided` is dropped."""
        parts = {id(part): part for part in facts.parts}
        groups = {id(group): group for group in facts.groups if group is not decided}
        excluded = {id(node): node for node in (*facts.excluded, *fails)}
        waiting = list(fits)[::-1]
        while waiting:
            node = waiting.pop()
            if id(node) not in parts:
                parts[id(node)] = node
                groups.update((id(group), group) for group in node.groups)
                excluded.update((id(inner), inner) for inner in node.excluded)
                waiting += node.all_of[::-1]
            if not waiting:
                waiting += [inner for inner in self._implied(parts.values()) if id(inner) not in parts]
        key = (frozenset(parts), frozenset(groups), frozenset(excluded))
        if key not in self._facts:
            self._facts[key] = JsonValueConstraints(
                list(parts.values()), list(groups.values()), list(excluded.values())
            )
        return self._facts[key]

    def cases(self, facts: JsonValueConstraints) -> Sequence[JsonValueConstraints]:
        """Return the facts for each case of the first choice in `groups`. Together they cover all possible values."""
        group = facts.groups[0]
        return [self.extend(facts, case.fits, case.fails, group) for case in group.cases]

    def made(self, key: Hashable, make: Callable[[], JsonSchemaNode]) -> JsonSchemaNode:
        """Return a synthetic node, which is part of no schema. `make` is called once for each key."""
        if key not in self._made:
            self._made[key] = make()
        return self._made[key]

    def requiring(self, names: frozenset[str]) -> JsonSchemaNode:
        """Return a node that demands some properties."""
        return self.made(("required", names), lambda: JsonSchemaNode(required=names))

    def of_kind(self, kind: str) -> JsonSchemaNode:
        """Return a node that all values of a kind fit."""
        return self.made(("kind", kind), lambda: JsonSchemaNode(kinds=frozenset((kind,))))

    def one_of(self, texts: Iterable[str]) -> JsonSchemaNode:
        """Return a node that only these strings fit, like an `enum`. It has nothing to do with `oneOf`."""
        text_set = frozenset(texts)
        return self.made(("texts", text_set), lambda: JsonSchemaNode(values={text: text for text in text_set}))

    def each_value(self, facts: JsonValueConstraints) -> Sequence[JsonValueConstraints]:
        """Return the facts for each value that the value can be."""
        values = facts.values or {}
        return [self.extend(facts, [self.made(("value", key), partial(exactly, values[key]))]) for key in values]

    def each_kind(self, facts: JsonValueConstraints) -> Sequence[JsonValueConstraints]:
        """Return the facts for each kind that the value can be of."""
        return [self.extend(facts, [self.of_kind(kind)]) for kind in sorted(facts.kinds)]

    def any_of(self, nodes: Sequence[JsonSchemaNode]) -> JsonSchemaNode:
        """Return a node for what fits one of several."""
        if len(nodes) == 1:
            return nodes[0]
        key = ("any", *map(id, nodes))
        return self.made(
            key,
            lambda: JsonSchemaNode(groups=[JsonSchemaChoice("anyOf", [JsonSchemaBranch([node]) for node in nodes])]),
        )

    def property(self, facts: JsonValueConstraints, name: str, pattern: str | None = None) -> JsonValueConstraints:
        """Return what is known of a property. `pattern`: its name matches this one."""
        schemas = []
        for part in facts.parts:
            matching = {text: text == pattern or matches(text, name) for text in part.patterns}
            schemas += [part.patterns[text] for text, matched in matching.items() if matched]
            if name in part.properties:
                schemas.append(part.properties[name])
            elif part.additional is not None and True not in matching.values():
                may_apply = [part.patterns[text] for text, matched in matching.items() if matched is None]
                schemas.append(self.any_of([*may_apply, part.additional]))
        return self.of(schemas)

    def other_properties(
        self, facts: JsonValueConstraints, names: Iterable[str], pattern: str | None = None
    ) -> JsonValueConstraints:
        """Return what is known of all properties that no schema names, and that match no pattern in `names`.

        With `pattern`, the properties are those whose names match it.
        """
        excluded_patterns = frozenset(names)
        schemas = []
        for part in facts.parts:
            if pattern in part.patterns:
                schemas.append(part.patterns[pattern or ""])
            elif part.additional is not None:
                may_apply = [
                    inner
                    for text, inner in part.patterns.items()
                    if pattern is not None or text not in excluded_patterns
                ]
                schemas.append(self.any_of([*may_apply, part.additional]))
        return self.of(schemas)

    def _implied(self, parts: Iterable[JsonSchemaNode]) -> Iterator[JsonSchemaNode]:
        """Yield what `dependentRequired` and `dependentSchemas` demand, because of properties that are required."""
        parts = list(parts)
        dependent = [part for part in parts if part.dependent_required or part.dependent_schemas]
        if dependent:
            required = frozenset().union(*(part.required for part in parts))
            for part in dependent:
                for name in sorted(required & part.dependent_required.keys()):
                    yield self.requiring(part.dependent_required[name])
                for name in sorted(required & part.dependent_schemas.keys()):
                    yield part.dependent_schemas[name]
