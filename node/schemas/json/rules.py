"""The proof rules for the compatibility of JSON Schemas: the subgoals into which each goal is split. Pure.

A reader's schema accepts all values of the writer's if each of its constraints follows from what is known of those
values. The writer's alternatives are checked one by one. Of the reader's alternatives, a single one must cover all of
them. The rules are sound but incomplete: what they cannot prove is refused.

A value "fits" a node (a subschema) if it is valid by it. `facts` are what is known of the writer's values. A "need" is
a ProofObligation; one without any way cannot be met, and so is an incompatibility. An empty way always holds.

`facts.parts` are the writer's nodes that the values fit. A group is a choice: `anyOf`, `oneOf` or `if`. A kind is a
JSON type, with numbers split into integers and fractions. A bound is (value, is excluded); upper ones are negated.
`table` makes and caches facts.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields
from fractions import Fraction
from math import floor

from penstock.node.schemas.json.facts import JsonConstraintCache, JsonValueConstraints, matches
from penstock.node.schemas.json.nodes import (
    ANYTHING,
    NOTHING,
    Bound,
    JsonSchemaBranch,
    JsonSchemaChoice,
    JsonSchemaNode,
)

# ---- goals


@dataclass(frozen=True, eq=False, slots=True)
class FitsSchemaGoal:
    """The claim that each value with these facts fits a node, or some part of it."""

    target: JsonSchemaNode | JsonSchemaChoice
    facts: JsonValueConstraints
    alone: bool = False
    """Whether only the node's own keywords count, without its `all_of`, `groups` and `excluded`."""
    deeper: bool = False
    """Whether the facts are about a property or an item of the value that led to this goal."""

    @property
    def key(self) -> tuple[object, ...]:
        """A key that is equal for equal goals."""
        return "fits", id(self.target), id(self.facts), self.alone


@dataclass(frozen=True, eq=False, slots=True)
class NoSuchValueGoal:
    """The claim that no value has these facts."""

    facts: JsonValueConstraints
    deeper: bool = False

    @property
    def key(self) -> tuple[object, ...]:
        """A key that is equal for equal goals."""
        return "impossible", id(self.facts)


@dataclass(frozen=True, eq=False, slots=True)
class SameSchemaGoal:
    """The claim that two nodes demand the same, word for word."""

    one: JsonSchemaNode
    other: JsonSchemaNode
    deeper: bool = True

    @property
    def key(self) -> tuple[object, ...]:
        """A key that is equal for equal goals."""
        return "same", id(self.one), id(self.other)


type Goal = FitsSchemaGoal | NoSuchValueGoal | SameSchemaGoal


@dataclass(frozen=True, eq=False, slots=True)
class ProofObligation:
    """A condition of a goal: one of several ways must hold. A way is a list of other goals."""

    ways: Sequence[Sequence[Goal]] = ()
    rule: str = ""
    message: str = ""
    """The message to report if no way holds."""
    path: str = ""
    """The path relative to the goal's value, such as `.id` or `[]`."""
    because: Sequence[Goal] = ()
    """Goals whose own problems explain why there is no way."""
    meant: Sequence[FitsSchemaGoal] = ()
    """The reader's alternatives. If the writer's values can fit only one of them, its problems are reported."""


def descend(goal: Goal, path: str = "") -> ProofObligation:
    """Return the need for a single goal, whose own problems are the explanation."""
    return ProofObligation(ways=[[goal]], path=path, because=[goal])


# ---- kinds, listed values, numbers and strings

_SIDES = {"least": ("minimum", 1), "most": ("maximum", -1)}


def scalar_needs(node: JsonSchemaNode, facts: JsonValueConstraints) -> Iterator[ProofObligation]:
    """Yield an obligation for each constraint on types, values, numbers or strings that the facts do not imply."""
    missing = facts.kinds - node.kinds
    if missing:
        written, read = kinds_shown(missing), kinds_shown(node.kinds)
        yield ProofObligation(rule="type_narrowed", message=f"The writer may write {written}, the reader takes {read}")
    if node.values is not None:
        yield from _value_needs(node, facts)
    if facts.kinds & {"integer", "fraction"}:
        yield from _number_needs(node, facts)
    if "string" in facts.kinds:
        yield from _string_needs(node, facts)


def _value_needs(node: JsonSchemaNode, facts: JsonValueConstraints) -> Iterator[ProofObligation]:
    allowed = node.values or {}
    if facts.values is not None:
        missing = [value for key, value in facts.values.items() if key not in allowed]
        if missing:
            values_text = ", ".join(repr(value)[:40] for value in missing[:5]) + (
                " and others" if len(missing) > 5 else ""
            )
            yield ProofObligation(
                rule="enum_narrowed", message=f"The writer may write {values_text}, which the reader's `enum` lacks"
            )
    elif not facts.kinds <= {"null", "boolean"} or not _all_values(facts.kinds) <= allowed.keys():
        yield ProofObligation(
            rule="enum_added", message="The reader takes only listed values, the writer may write others"
        )


def _all_values(kinds: frozenset[str]) -> set[object]:
    flags = {("boolean", True), ("boolean", False)} if "boolean" in kinds else set()
    return flags | ({None} if "null" in kinds else set())


def _number_needs(node: JsonSchemaNode, facts: JsonValueConstraints) -> Iterator[ProofObligation]:
    for side, (name, sign) in _SIDES.items():
        reader_bound, writer_bound = getattr(node, side), facts.bound(side)
        if reader_bound is None:
            continue
        if "fraction" not in facts.kinds:
            reader_bound, writer_bound = _of_integer(reader_bound), writer_bound and _of_integer(writer_bound)
        if writer_bound is None or writer_bound < reader_bound:
            reader_text = number_shown(sign * reader_bound[0]) + (" (excluded)" if reader_bound[1] else "")
            message = f"The reader's {name} is {reader_text}, the writer's {_bound_shown(writer_bound, sign)}"
            yield ProofObligation(rule=f"{name}_narrowed", message=message)
    if node.multiple_of is not None and not is_multiple(facts, node.multiple_of):
        message = f"The reader takes only multiples of {number_shown(node.multiple_of)}"
        yield ProofObligation(rule="multiple_of_narrowed", message=message)


def _of_integer(bound: Bound) -> Bound:
    """Return the inclusive bound that allows the same integers."""
    value, excluded = bound
    return (Fraction(floor(value) + 1) if excluded else Fraction(-floor(-value)), False)


def is_multiple(facts: JsonValueConstraints, divisor: Fraction) -> bool:
    """Return whether a number is certainly a multiple of another one."""
    divisors = [part.multiple_of for part in facts.parts if part.multiple_of is not None]
    if "fraction" not in facts.kinds:
        divisors.append(Fraction(1))
    return any((multiple / divisor).denominator == 1 for multiple in divisors)


def _string_needs(node: JsonSchemaNode, facts: JsonValueConstraints) -> Iterator[ProofObligation]:
    if node.min_length > facts.at_least("min_length"):
        message = f"The reader takes at least {node.min_length} characters, the writer {facts.at_least('min_length')}"
        yield ProofObligation(rule="min_length_increased", message=message)
    most = facts.at_most("max_length")
    if node.max_length is not None and (most is None or most > node.max_length):
        written = "any number" if most is None else most
        message = f"The reader takes at most {node.max_length} characters, the writer {written}"
        yield ProofObligation(rule="max_length_decreased", message=message)
    for keyword, text in sorted(node.texts.difference(*(part.texts for part in facts.parts))):
        message = f"The reader demands the {keyword} {text[:80]!r}, which the writer's schema does not have as such"
        yield ProofObligation(rule=f"{keyword.replace('content', '').lower()}_changed", message=message)


def kinds_shown(kinds: frozenset[str]) -> str:
    """Return the names of kinds for messages."""
    names = set(kinds)
    if "fraction" in names:
        names = names - {"fraction", "integer"} | {"number"}
    return " or ".join(sorted(names)) or "nothing"


def number_shown(number: Fraction) -> str:
    """Return a short text of a number."""
    return str(number.numerator)[:40] if number.denominator == 1 else str(float(number))


def _bound_shown(bound: Bound | None, sign: int) -> str:
    return "is open" if bound is None else f"{number_shown(sign * bound[0])}{' (excluded)' if bound[1] else ''}"


# ---- arrays and objects


def array_needs(
    node: JsonSchemaNode, facts: JsonValueConstraints, table: JsonConstraintCache
) -> Iterator[ProofObligation]:
    """Yield the obligations for an array with these facts to fit a node."""
    most = facts.most_items
    if node.min_items > facts.at_least("min_items"):
        message = f"The reader takes at least {node.min_items} items, the writer {facts.at_least('min_items')}"
        yield ProofObligation(rule="min_items_increased", message=message)
    if node.max_items is not None and (most is None or most > node.max_items):
        message = (
            f"The reader takes at most {node.max_items} items, the writer {'any number' if most is None else most}"
        )
        yield ProofObligation(rule="max_items_decreased", message=message)
    if node.unique and not any(part.unique for part in facts.parts) and (most is None or most > 1):
        yield ProofObligation(
            rule="unique_items_added", message="The reader takes no item twice, the writer may write it twice"
        )
    if node.prefix or node.rest is not None:
        prefix_length = max(len(part.prefix) for part in (node, *facts.parts))
        for index in range(prefix_length if most is None else min(prefix_length, most)):
            target = node.prefix[index] if index < len(node.prefix) else node.rest or ANYTHING
            yield from _inner(target, table.of(facts.items(index)), f"[{index}]", "item")
        if node.rest is not None and (most is None or most > prefix_length):
            yield from _inner(node.rest, table.of(facts.items(None)), "[]", "item")
    if node.contains is not None:
        yield _contains_need(node, facts, table)


def _contains_need(node: JsonSchemaNode, facts: JsonValueConstraints, table: JsonConstraintCache) -> ProofObligation:
    target, least, most = node.contains or (ANYTHING, 0, None)
    # A writer's `contains` proves the minimum if its items fit the reader's, and the maximum if the reverse holds.
    ways = []
    for part in facts.parts:
        if part.contains is None:
            continue
        writer_schema, at_least, at_most = part.contains
        way = [FitsSchemaGoal(target, table.of([writer_schema]), deeper=True)] if at_least >= least else []
        if most is not None:
            way.append(FitsSchemaGoal(writer_schema, table.of([target]), deeper=True))
        if at_least >= least and (most is None or (at_most is not None and at_most <= most)):
            ways.append(way)
    if least == 0 and most is None:
        ways.append([])
    return ProofObligation(
        ways, "contains_narrowed", "The reader demands that the array `contains` something that it may lack"
    )


def object_needs(
    node: JsonSchemaNode, facts: JsonValueConstraints, table: JsonConstraintCache
) -> Iterator[ProofObligation]:
    """Yield the obligations for an object with these facts to fit a node."""
    for name in sorted(node.required - facts.required):
        message = "The reader requires the property, the writer may leave it out (a default does not help)"
        yield ProofObligation(rule="required_property_added", message=message, path=f".{name}")
    if node.min_properties > facts.least_properties:
        yield ProofObligation(
            rule="min_properties_increased", message=f"The reader takes at least {node.min_properties} properties"
        )
    most = facts.most_properties
    if node.max_properties is not None and (most is None or most > node.max_properties):
        yield ProofObligation(
            rule="max_properties_decreased", message=f"The reader takes at most {node.max_properties} properties"
        )
    if node.properties or node.patterns or node.additional is not None:
        yield from _property_needs(node, facts, table)
    if node.names is not None:
        goal = FitsSchemaGoal(node.names, _names(facts, table), deeper=True)
        yield ProofObligation([[goal]], "property_names_narrowed", "The reader's `propertyNames` takes fewer names")
    yield from _dependent_needs(node, facts, table)


def _names(facts: JsonValueConstraints, table: JsonConstraintCache) -> JsonValueConstraints:
    """Return what is known of the names of properties."""
    schemas = [table.of_kind("string")]
    for part in facts.parts:
        if part.names is not None:
            schemas.append(part.names)
        if part.additional is NOTHING and not part.patterns:
            schemas.append(table.one_of(part.properties))
    return table.of(schemas)


def _property_needs(
    node: JsonSchemaNode, facts: JsonValueConstraints, table: JsonConstraintCache
) -> Iterator[ProofObligation]:
    for name in dict.fromkeys((*node.properties, *facts.property_names)):
        matching = {pattern: matches(pattern, name) for pattern in node.patterns}
        target = node.properties.get(name, None if True in matching.values() else node.additional)
        if target is not None and all(part.properties.get(name) is not target for part in facts.parts):
            yield from _inner(target, table.property(facts, name), f".{name}", "property")
        for pattern in (pattern for pattern, matched in matching.items() if matched is not False):
            yield from _inner(node.patterns[pattern], table.property(facts, name, pattern), f".{name}", "property")
    if node.additional is not None:
        yield from _inner(node.additional, table.other_properties(facts, node.patterns), "{}", "property")
    for pattern, target in node.patterns.items():
        yield from _inner(target, table.other_properties(facts, (), pattern), f"{{{pattern}}}", "property")


def _inner(target: JsonSchemaNode, facts: JsonValueConstraints, path: str, what: str) -> Iterator[ProofObligation]:
    """Yield the need for an inner value to fit a node."""
    if target is ANYTHING or target in facts.parts or not facts.kinds:
        return
    if target is NOTHING:
        rule, message = (
            f"{what}_removed_from_closed",
            f"The writer may write the {what}, the reader takes no such {what}",
        )
        if path in ("{}", "[]"):
            rule, message = f"closed_for_{what}", f"The writer may write any other {what}, the reader takes none"
        yield ProofObligation([[NoSuchValueGoal(facts, deeper=True)]], rule, message, path)
        return
    goal = FitsSchemaGoal(target, facts, deeper=True)
    if facts.parts:
        yield ProofObligation([[goal]], path=path, because=[goal])
    else:
        message = f"The writer's schema is open there, so old data may have any value for the {what}"
        yield ProofObligation([[goal]], f"{what}_added_to_open", message, path)


def _dependent_needs(
    node: JsonSchemaNode, facts: JsonValueConstraints, table: JsonConstraintCache
) -> Iterator[ProofObligation]:
    for name, names in node.dependent_required.items():
        given = table.extend(facts, [table.requiring(frozenset((name,)))])
        if not names <= given.required:
            missing = ", ".join(sorted(names - given.required))
            message = f"With this property, the reader requires {missing}, too; the writer may leave it out"
            yield ProofObligation([[NoSuchValueGoal(given)]], "dependent_required_added", message, f".{name}")
    for name, target in node.dependent_schemas.items():
        given = table.extend(facts, [table.requiring(frozenset((name,)))])
        message = "With this property, the reader demands more of the object than the writer"
        yield ProofObligation(
            [[FitsSchemaGoal(target, given)], [NoSuchValueGoal(given)]],
            "dependent_schema_narrowed",
            message,
            f".{name}",
        )


# ---- equal nodes
#
# Whether two nodes demand the same, word for word.
#
# For keywords whose effect cannot be judged: if nothing around them differs, neither does their effect.


def same_needs(one: JsonSchemaNode, other: JsonSchemaNode) -> Iterator[ProofObligation]:
    """Yield the pairs of inner nodes that must be the same, too; or a need without a way if something differs."""
    if one is other:
        return
    for field in fields(JsonSchemaNode):
        mine, theirs = _plain(getattr(one, field.name)), _plain(getattr(other, field.name))
        if mine[0] != theirs[0] or len(mine[1]) != len(theirs[1]):
            yield ProofObligation()
            return
        for pair in zip(mine[1], theirs[1], strict=True):
            yield ProofObligation([[SameSchemaGoal(*pair)]])


def _plain(value: object) -> tuple[object, list[JsonSchemaNode]]:
    """Return what a field says without its nodes, and the nodes in their order."""
    if isinstance(value, JsonSchemaNode):
        return "node", [value]
    if isinstance(value, JsonSchemaChoice):
        return _plain([value.keyword, *(node for case in value.cases for node in case.fits)])
    if isinstance(value, dict):
        names = sorted(value, key=repr)
        plain, nodes = _plain([value[name] for name in names])
        return (names, plain), nodes
    if isinstance(value, list | tuple):
        parts = [_plain(item) for item in value]
        return [plain for plain, _ in parts], [node for _, nodes in parts for node in nodes]
    return value, []


# ---- the obligations of a goal

MAX_VALUES = 1000
"""How many listed values are checked one by one at most."""


def needs(goal: Goal, table: JsonConstraintCache) -> Iterator[ProofObligation]:
    """Yield the obligations of a goal. The goal holds if all of them are met."""
    if isinstance(goal, SameSchemaGoal):
        yield from same_needs(goal.one, goal.other)
    elif isinstance(goal, NoSuchValueGoal):
        yield from _impossible(goal.facts, table)
    elif not goal.facts.kinds:
        return
    elif isinstance(goal.target, JsonSchemaChoice):
        yield from _group(goal.target, goal.facts, table)
    elif goal.alone:
        yield from _alone(goal.target, goal.facts, table)
    else:
        yield from _node(goal.target, goal.facts, table)


def _node(target: JsonSchemaNode, facts: JsonValueConstraints, table: JsonConstraintCache) -> Iterator[ProofObligation]:
    """Yield the needs for fitting a node and all that it includes through `all_of`."""
    writer_ids = {id(part) for part in facts.parts}
    seen = {id(target)}
    members = [target]
    for member in members:
        if id(member) in writer_ids or member is ANYTHING:
            continue
        if not member.only_combines:
            yield descend(FitsSchemaGoal(member, facts, alone=True))
        for group in member.groups:
            if group not in facts.groups:
                yield descend(FitsSchemaGoal(group, facts))
        for excluded in member.excluded:
            message = "The reader's `not` excludes what the writer may write"
            yield ProofObligation([[NoSuchValueGoal(table.extend(facts, [excluded]))]], "not_extended", message)
        if member.unjudged:
            keywords = " and ".join(member.unjudged)
            ways = [
                [SameSchemaGoal(member, part)] for part in facts.parts if part.unjudged.keys() == member.unjudged.keys()
            ]
            message = f"The effect of {keywords} depends on other keywords, and the two schemas differ"
            yield ProofObligation(ways, "cannot_be_judged", message)
        members += [inner for inner in member.all_of if id(inner) not in seen]
        seen.update(map(id, member.all_of))


def _alone(
    target: JsonSchemaNode, facts: JsonValueConstraints, table: JsonConstraintCache
) -> Iterator[ProofObligation]:
    """Yield the needs for fitting a node's own keywords. If there are any, try the writer's cases one by one."""
    direct = [*scalar_needs(target, facts)]
    if "array" in facts.kinds:
        direct += array_needs(target, facts, table)
    if "object" in facts.kinds:
        direct += object_needs(target, facts, table)
    if not direct:
        return
    if facts.groups:
        for case in table.cases(facts):
            goal = FitsSchemaGoal(target, case, alone=True)
            yield ProofObligation([[goal], [NoSuchValueGoal(case)]], because=[goal])
    elif facts.values is not None and not facts.is_exact and _worth_listing(direct, facts):
        for value in table.each_value(facts):
            yield descend(FitsSchemaGoal(target, value, alone=True))
    else:
        yield from direct


def _worth_listing(direct: Sequence[ProofObligation], facts: JsonValueConstraints) -> bool:
    """Whether to check the writer's listed values one by one. That cannot help against a narrowed enum or type."""
    has_other_problems = any(need.rule not in ("enum_narrowed", "type_narrowed") for need in direct)
    return has_other_problems and len(facts.values or ()) <= MAX_VALUES


def _group(
    target: JsonSchemaChoice, facts: JsonValueConstraints, table: JsonConstraintCache
) -> Iterator[ProofObligation]:
    """Yield the needs for fitting a choice of the reader."""
    if target.keyword == "if":
        for case in target.cases:  # `fits[-1]` is the `then` or the `else`; the rest is its condition
            given = table.extend(facts, case.fits[:-1], case.fails)
            goal = FitsSchemaGoal(case.fits[-1], given)
            yield ProofObligation([[goal], [NoSuchValueGoal(given)]], because=[goal])
        return
    ways: list[Sequence[Goal]] = []
    for group in facts.groups:
        if group.keyword == "anyOf" == target.keyword or group.keyword == "oneOf":
            ways += _aligned(target, group, table)
    because: Sequence[Goal] = ()
    meant: Sequence[FitsSchemaGoal] = ()
    if facts.groups:
        because = [FitsSchemaGoal(target, case) for case in table.cases(facts)]
        ways.append(because)
    else:
        ways += [
            [*(FitsSchemaGoal(node, facts) for node in case.fits), *_none_of(case, facts, table)]
            for case in target.cases
        ]
        meant = [FitsSchemaGoal(case.fits[0], facts) for case in target.cases if _kinds(case.fits[0]) & facts.kinds]
        if facts.values is not None and 1 < len(facts.values) <= MAX_VALUES and not facts.is_exact:
            ways.append([FitsSchemaGoal(target, value) for value in table.each_value(facts)])
        elif len(facts.kinds) > 1:
            ways.append([FitsSchemaGoal(target, kind) for kind in table.each_kind(facts)])
    if facts.excluded:
        ways.append([NoSuchValueGoal(facts)])
    several = " or several" if target.keyword == "oneOf" else ""
    message = f"The writer's {kinds_shown(facts.kinds)} may fit none{several} of the reader's `{target.keyword}`"
    yield ProofObligation(
        ways, f"{target.keyword.lower().replace('of', '_of')}_narrowed", message, because=because, meant=meant
    )


def _aligned(target: JsonSchemaChoice, group: JsonSchemaChoice, table: JsonConstraintCache) -> Iterator[Sequence[Goal]]:
    """Yield the way in which each case of the writer fits the reader's case at the same index."""
    if len(group.cases) > len(target.cases):
        return
    way: list[Goal] = []
    for reader_case, writer_case in zip(target.cases, group.cases, strict=False):
        way.append(FitsSchemaGoal(reader_case.fits[0], table.of(writer_case.fits)))
        if target.keyword == "oneOf":
            way.append(FitsSchemaGoal(writer_case.fits[0], table.of(reader_case.fits)))
    if target.keyword == "oneOf":
        for added in target.cases[len(group.cases) :]:
            way += [NoSuchValueGoal(table.of([*added.fits, *writer_case.fits])) for writer_case in group.cases]
    yield way


def _none_of(case: JsonSchemaBranch, facts: JsonValueConstraints, table: JsonConstraintCache) -> Iterator[Goal]:
    for other in case.fails:
        yield NoSuchValueGoal(table.extend(facts, [other]))


def _kinds(node: JsonSchemaNode) -> frozenset[str]:
    """Return the kinds of values that may fit a node, as far as its `all_of` says."""
    kinds = node.kinds
    for inner in node.all_of:
        kinds &= inner.kinds
    return kinds


def _impossible(facts: JsonValueConstraints, table: JsonConstraintCache) -> Iterator[ProofObligation]:
    """Yield the need for a proof that no value has these facts."""
    if not facts.kinds or facts.values == {}:
        return
    ways: list[Sequence[Goal]] = [[FitsSchemaGoal(node, facts)] for node in facts.excluded]
    if facts.groups:
        ways.append([NoSuchValueGoal(case) for case in table.cases(facts)])
    if facts.values is not None and not facts.is_exact:
        if len(facts.values) <= MAX_VALUES:
            ways.append([NoSuchValueGoal(value) for value in table.each_value(facts)])
    elif len(facts.kinds) > 1:
        ways.append([NoSuchValueGoal(kind) for kind in table.each_kind(facts)])
    else:
        ways += _contradictions(next(iter(facts.kinds)), facts, table)
    yield ProofObligation(ways)


def _contradictions(kind: str, facts: JsonValueConstraints, table: JsonConstraintCache) -> Iterator[Sequence[Goal]]:
    """Yield ways in which facts about a value of one kind contradict each other."""
    longest = facts.at_most("max_length")
    if kind == "array":
        yield from _no_array(facts, table)
    elif kind == "object":
        if facts.most_properties is not None and facts.most_properties < facts.least_properties:
            yield []
        for name in sorted(facts.required):
            yield [NoSuchValueGoal(table.property(facts, name), deeper=True)]
    elif kind == "string":
        if longest is not None and longest < facts.at_least("min_length"):
            yield []
    elif kind in ("integer", "fraction") and _no_number(facts):
        yield []


def _no_array(facts: JsonValueConstraints, table: JsonConstraintCache) -> Iterator[Sequence[Goal]]:
    least = facts.at_least("min_items")
    if facts.most_items is not None and facts.most_items < least:
        yield []
    for index in range(min(least, 1 + max(len(part.prefix) for part in facts.parts))):
        yield [NoSuchValueGoal(table.of(facts.items(index)), deeper=True)]


def _no_number(facts: JsonValueConstraints) -> bool:
    least, most = facts.bound("least"), facts.bound("most")
    # `most` is stored negated. No number is left if the bounds cross, or are equal and one is excluded.
    if least is not None and most is not None and (least[0], least[1] or most[1]) > (-most[0], False):
        return True
    divisors = [part.multiple_of for part in facts.parts if part.multiple_of]
    return facts.is_exact and not all(is_multiple(facts, divisor) for divisor in divisors)
