"""Refuses the values that pydantic would change without an error when it makes JSON of them. Pure.

It leaves out the fields of a subclass, writes an object of any class that has the right attributes, rounds an integer
in a `float`, writes None for any type, makes null of NaN where the type is `Any`, and masks secrets.
In a union, it writes an object with keys that readers would take for those of another class.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cache, partial
from itertools import combinations
from math import isfinite
from typing import Any

from penstock.client.schemas import json_branches as branches
from penstock.client.schemas.avro_types import is_model
from penstock.client.schemas.codec import library
from penstock.client.schemas.exact_values import (
    MismatchError,
    check_class,
    check_derived,
    check_member,
    derived_fields,
    exact_float,
    shown,
)
from penstock.client.schemas.json_branches import BranchFinder, Node
from penstock.client.schemas.json_class_schemas import linked_schema
from penstock.client.schemas.json_members import Members, class_of, fields_in

type _Check = Callable[[Any], object]
MAX_CLASSES = 100
"""For how many classes of values a type remembers its check."""


class ValueChecks:
    """The checks of the types in one schema. Each is made when the first value needs it."""

    def __init__(self, adapter_of: Callable[[Any], Any], *, refuses_secrets: bool = False) -> None:
        """`adapter_of` returns pydantic's TypeAdapter for a type."""
        self.adapter_of, self.refuses_secrets = adapter_of, refuses_secrets
        self.schema_of = cache(linked_schema)
        self._objects: dict[type, _Check] = {}
        self._any = TypeCheck(self, [Any])

    def of(self, kinds: Sequence[Any]) -> TypeCheck:
        """Return the check of values that have one of these types."""
        return self._any if not kinds or Any in kinds else TypeCheck(self, kinds)

    def of_object(self, model: Any) -> _Check:
        """Return the check of the fields of a class."""
        if model not in self._objects:
            self._objects[model] = self._of_fields(model)
        return self._objects[model]

    def _of_fields(self, model: Any) -> _Check:
        declared = getattr(model, "__pydantic_fields__", {})
        excluded = {name for name, field in declared.items() if field.exclude}
        checks = [(one.attribute, self.of([one.kind])) for one in fields_in(model) if one.attribute not in excluded]
        fields = [(name, part.passing, part.check) for name, part in checks]
        get: Callable[[Any, str], Any] = getattr if is_model(model) else lambda value, name: value.get(name, ...)
        derived, has_extra = derived_fields(model), getattr(model, "model_config", {}).get("extra") == "allow"

        def check(value: Any) -> None:
            try:
                for name, passing, check_part in fields:
                    if type(part := get(value, name)) not in passing:
                        check_part(part)
            except MismatchError as error:
                raise MismatchError(f"{name}: {error}") from None
            if has_extra:
                self._any.check(value.__pydantic_extra__)
            if derived:
                check_derived(derived, value, lambda: _read_back(self.adapter_of(model), value))

        return check


class TypeCheck:
    """The check of the values of one type, which may be a union."""

    def __init__(self, checks: ValueChecks, kinds: Sequence[Any]) -> None:
        self._checks, self._members = checks, Members.of(kinds)
        self._by_class: dict[type, _Check] = {}
        self.passing: set[type] = set()
        """The classes whose values need no check."""

    def check(self, value: Any) -> None:
        """Raise MismatchError if the value would be changed."""
        kind = type(value)
        check = self._by_class.get(kind)
        if check is None:
            if kind in self.passing:
                return
            check = self._check_for(kind)
            if check is None:
                self.passing.add(kind)
                return
            if len(self._by_class) < MAX_CLASSES:
                self._by_class[kind] = check
        check(value)

    def check_each(self, values: Collection[Any]) -> None:
        """Check the items of a collection."""
        if not self.passing.issuperset(map(type, values)):
            for value in values:
                self.check(value)

    def _check_for(self, kind: type) -> _Check | None:
        members = self._members
        if is_model(kind):
            return self._check_for_object(kind)
        if issubclass(kind, Mapping):
            typed = [one for one in map(class_of, members.classes) if not is_model(one)]
            if len(typed) == 1 and not members.has_dictionary:
                return self._checks.of_object(typed[0])
            each = self._checks.of([] if members.is_any else members.values).check_each
            return lambda value: each(value.values())
        if issubclass(kind, tuple) and members.places:
            return partial(_check_places, [self._checks.of([one]) for one in members.places])
        if issubclass(kind, list | tuple | set | frozenset | deque):
            return self._checks.of([] if members.is_any else members.items).check_each
        return self._check_for_scalar(kind)

    def _check_for_object(self, kind: type) -> _Check | None:
        members = self._members
        models = [*map(class_of, members.classes), *members.others]
        model = next((base for base in kind.__mro__ if base in models), kind if members.is_any else None)
        if model is None:
            expected = " or ".join(one.__name__ for one in models if one is not type(None))
            return partial(_refuse, f"is no {expected}") if members.classes else None
        check_subclass = check_member if members.count > 1 else check_class
        checks: list[_Check] = [] if model is kind else [partial(check_subclass, model)]
        earlier = models[: models.index(model)] if model in models else []
        if base := next((one for one in earlier if one in model.__mro__), None):
            adapters = self._checks.adapter_of(base | model), self._checks.adapter_of(model)
            checks.append(partial(_check_beside_base, base, model, adapters))
        if len(members.classes) > 1 and model in models[: len(members.classes)]:
            checks += _branch_checks(self._checks, members.classes, models.index(model))
        fields = self._checks.of_object(model)
        return partial(_check_all, [*checks, fields]) if checks else fields

    def _check_for_scalar(self, kind: type) -> _Check | None:
        members, pydantic = self._members, library("pydantic", "JSON for classes")
        if self._checks.refuses_secrets and issubclass(
            kind, (pydantic.SecretStr, pydantic.SecretBytes, pydantic.Secret)
        ):
            return partial(_refuse, "would be stored as asterisks: give the field a serializer, or exclude it")
        if members.is_any:
            return _check_finite if issubclass(kind, float) else None
        if kind is type(None) and kind not in members.others:
            return partial(_refuse, "is not allowed here, so readers could not decode it")
        if issubclass(kind, int) and float in members.others and int not in members.others:
            return exact_float
        return None


def _read_back(adapter: Any, value: Any) -> Any:
    return adapter.validator.validate_json(adapter.serializer.to_json(value, by_alias=True))


def _check_all(checks: Iterable[_Check], value: Any) -> None:
    for check in checks:
        check(value)


def _check_beside_base(base: type, model: type, adapters: tuple[Any, Any], value: Any) -> None:
    """Refuse an object that pydantic writes as its base class. It does so if a field is not exactly of its type."""
    in_union, alone = (adapter.serializer.to_json(value) for adapter in adapters)
    if in_union != alone:
        first, second = model.__name__, base.__name__
        raise MismatchError(f"{shown(value)} would be written as its base class: write the union as {first} | {second}")


def _branch_checks(checks: ValueChecks, classes: Sequence[Any], index: int) -> list[_Check]:
    """Return the check of one class of a union, or none if the schema alone shows that readers find that class."""
    adapters = list(map(checks.adapter_of, classes))
    schemas = list(map(checks.schema_of, adapters))
    nodes = [branches.branches_of([schema])[0] for schema in schemas]
    inside = (node for schema in schemas for node in branches.classes_in(schema))
    has_fixed_keys = not any(branches.OTHER_KEYS in node or branches.is_open(node) for node in inside)
    if has_fixed_keys or all(branches.differing_tags(*pair) for pair in combinations(nodes, 2)):
        return []
    registered = [branches.branches_of([checks.schema_of(one, with_other_keys=False)])[0] for one in adapters]
    find, find_without_class = BranchFinder(nodes).find, BranchFinder(registered).find
    dump = adapters[index].serializer.to_python

    def check(value: Any) -> None:
        plain = dump(value, mode="json", by_alias=True)
        if type(plain) is dict:
            _refuse_others(value, [one for one in find(plain) if one is not nodes[index]])
            if not any(one is registered[index] for one in find_without_class(plain)):
                _refuse_others(value, find_without_class(plain))

    return [check]


def _refuse_others(value: Any, others: Sequence[Node]) -> None:
    if others:
        raise MismatchError(
            f"{shown(value)} could be read as {branches.title_of(others[0])}, by its keys. "
            "Give each class a Literal field with a value of its own"
        )


def _check_places(places: Iterable[TypeCheck], values: Iterable[Any]) -> None:
    for place, value in zip(places, values, strict=False):  # pydantic refuses another length
        place.check(value)


def _check_finite(value: float) -> None:
    if not isfinite(value):
        raise MismatchError(f"{value} is not JSON compliant: pass None")


def _refuse(cause: str, value: Any) -> None:
    raise MismatchError(f"{shown(value)} {cause}")
