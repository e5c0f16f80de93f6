"""Makes each JSON object in a union an object of the class that was written. Pure.

pydantic takes the class that an object fits best, which may be another one: after a class has changed, or if the reader
lacks the writer's class. The writer's schema has the names of its classes as titles, so the choice is made here, unless
pydantic can only choose rightly.
"""

import re
from collections.abc import Callable, Sequence
from functools import partial
from itertools import combinations
from typing import Any, NamedTuple, NoReturn

from penstock.client.schemas import json_branches as branches
from penstock.client.schemas.exact_values import Convert
from penstock.client.schemas.json_branches import Node
from penstock.client.schemas.json_members import Members, fields_in


class ReadClass(NamedTuple):
    """A class of the reader."""

    kind: Any
    node: Node
    """Its schema."""
    make: Convert
    """Makes an object from parsed JSON."""


def chooser(written: Any, kind: Any, describe: Callable[[Any], ReadClass]) -> Convert | None:
    """Return a function that replaces the objects in the unions of parsed JSON, or None if none is needed.

    `written` is the writer's linked schema, and `kind` the reader's type. The function raises ValueError.
    """
    planner = _Planner(describe)
    convert = planner.of([written], [kind])
    return convert if planner.is_needed else None


def add_other_keys(written: Any, own: Any) -> None:
    """Give the classes of the writer's schema the `OTHER_KEYS` of their namesakes in the reader's."""
    known = [one for one in branches.classes_in(own) if one.get(branches.OTHER_KEYS)]
    for node in branches.classes_in(written) if known else ():
        namesakes = (one for one in known if _are_namesakes(one, node))
        node[branches.OTHER_KEYS] = [key for one in namesakes for key in one[branches.OTHER_KEYS]]


class _Planner:
    """A walk through the writer's schema and the reader's type together."""

    def __init__(self, describe: Callable[[Any], ReadClass]) -> None:
        self._describe = describe
        self._plans: dict[tuple[int, ...], Convert | None] = {}
        self._alive: list[Any] = []
        """What has its id in a key of `_plans`."""
        self.is_needed = False

    def of(self, nodes: Sequence[Any], kinds: Sequence[Any]) -> Convert | None:
        """Return the function for values that were written as one of `nodes`, and are read as one of `kinds`."""
        if not nodes or not kinds:
            return None
        return self._once([*nodes, *kinds], lambda: self._plan(branches.branches_of(nodes), Members.of(kinds)))

    def _once(self, parts: list[Any], plan: Callable[[], Convert | None]) -> Convert | None:
        key = tuple(map(id, parts))
        if key not in self._plans:
            self._alive.append(parts)
            self._plans[key] = lambda value: _converted(self._plans[key], value)  # for a type that contains itself
            self._plans[key] = plan()
        return self._plans[key]

    def _plan(self, written: list[Node], read: Members) -> Convert | None:
        item = self.of(branches.items_of(written), read.items)
        places = [
            self.of([one["prefixItems"][index] for one in written if len(one.get("prefixItems", ())) > index], [kind])
            for index, kind in enumerate(read.places)
        ]
        entry = self.of(branches.values_of(written), read.values)
        record = self._objects(branches.objects_of(written), read) if read.classes else None
        if not (item or entry or record or any(places)):
            return None

        def convert(value: Any) -> Any:
            if type(value) is dict:
                value = _converted(record, value)
                return {key: entry(one) for key, one in value.items()} if entry and type(value) is dict else value
            if type(value) is list and any(places) and len(value) == len(places):
                return list(map(_converted, places, value, strict=False))
            return list(map(item, value)) if item and type(value) is list else value

        return convert

    def _objects(self, written: list[Node], read: Members) -> Convert | None:
        if len(written) == len(read.classes) == 1:  # no union: the class may have another name
            return self._fields(written[0], read.classes[0])
        classes = [self._describe(kind) for kind in read.classes]
        plans = {id(one): self._object(one, written, classes, read) for one in written}
        if not any(plans.values()):
            return None
        if len(written) == 1:
            return plans[id(written[0])]
        find = branches.BranchFinder(written).find

        def convert(value: Any) -> Any:
            found = find(value)
            if len(found) == 1 or (found and not any(plans[id(one)] for one in found)):
                return _converted(plans[id(found[0])], value)
            if found:
                names = " or as ".join(map(branches.title_of, found))
                raise ValueError(f"it was written as {names}, which its JSON does not tell apart")
            raise ValueError("it has none of the classes of the schema that it was written with")

        return convert

    def _object(self, node: Node, written: list[Node], classes: list[ReadClass], read: Members) -> Convert | None:
        """Return the function for the objects of one of the writer's branches."""
        possible = [one for one in classes if not _rejects(one.node, node)]
        target = _target(node, written, classes)
        if target is None:
            if (possible and _data_decides(node, classes)) or (not possible and read.has_dictionary):
                return None
            self.is_needed = True
            names = " or ".join(branches.title_of(one.node) for one in classes)
            return partial(_refuse, f"it was written as {branches.title_of(node)}, but the consumer has {names}")
        fields = self._fields(node, target.kind)
        if len(possible) == 1 and possible[0] is target and not read.has_dictionary:
            return fields
        self.is_needed = True
        return target.make if fields is None else lambda value: target.make(fields(value))

    def _fields(self, node: Node, kind: Any) -> Convert | None:
        def plan() -> Convert | None:
            properties = node.get("properties", {})
            parts = [
                (field.name, part)
                for field in fields_in(kind)
                if field.name in properties and (part := self.of([properties[field.name]], [field.kind]))
            ]
            if not parts:
                return None
            return lambda value: value | {name: part(value[name]) for name, part in parts if name in value}

        return self._once([node, kind, None], plan)


def _converted(convert: Convert | None, value: Any) -> Any:
    return value if convert is None else convert(value)


def _refuse(text: str, _: Any) -> NoReturn:
    raise ValueError(text)


def _name(node: Node) -> str | None:
    """Return the name of an object's class, without regard to its spelling. A title in prose is no name."""
    title = node.get("title") if "properties" in node else None
    is_name = isinstance(title, str) and " " not in title.partition("[")[0]
    return re.sub(r"[\W_]", "", title).casefold() if is_name and title else None


def _are_namesakes(one: Node, other: Node) -> bool:
    if _name(one) is not None:
        return _name(one) == _name(other)
    return "properties" in one and "title" in one and one["title"] == other.get("title")


def _rejects(read: Node, written: Node) -> bool:
    """Return whether a reader's class takes none of the objects of a writer's branch."""
    is_closed = "properties" in written and not branches.is_open(written)
    lacks_field = is_closed and not branches.known_keys(written) >= set(read.get("required", ()))
    return lacks_field or bool(branches.differing_tags(read, written))


def _target(node: Node, written: list[Node], classes: list[ReadClass]) -> ReadClass | None:
    """Return the reader's class for a writer's branch: that of its name, or else that of its tag."""
    names = set(map(_name, written)) - {None}
    namesakes = [one for one in classes if _are_namesakes(node, one.node)]
    if len(namesakes) == 1 and sum(_are_namesakes(node, one) for one in written) == 1:
        return namesakes[0]
    free = [one for one in namesakes or classes if not _rejects(one.node, node)]
    free = free if namesakes else [one for one in free if _name(one.node) not in names]
    others = [one for one in written if one is not node]
    found = [one for one in free if _shares_tag(node, one.node, [*others, *(c.node for c in classes if c is not one)])]
    if not found and (namesakes or (others and _name(node) is None)):
        keys = node.get("properties", {}).keys()  # it has no name, or one that several classes have
        if not any(one.get("properties", {}).keys() == keys for one in others):
            found = [one for one in free if one.node.get("properties", {}).keys() == keys]
    return found[0] if len(found) == 1 else None


def _shares_tag(written: Node, read: Node, others: list[Node]) -> bool:
    """Return whether two classes have a tag whose values none of the others has."""
    shared = branches.tags_of(written).keys() & branches.tags_of(read).keys()
    return any(all(name in branches.differing_tags(written, other) for other in others) for name in shared)


def _data_decides(node: Node, classes: list[ReadClass]) -> bool:
    """Return whether pydantic may choose: the object has the tags of the reader's classes, or its schema no class."""
    pairs = list(combinations([one.node for one in classes], 2))
    if pairs and all(branches.differing_tags(*pair) & node.get("properties", {}).keys() for pair in pairs):
        return True
    return _name(node) is None and all(branches.are_apart(*pair) for pair in pairs)
