"""Sorts the members of a Python type by their form in JSON: classes, arrays, dictionaries and others. Pure."""

import typing
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Self

from typing_extensions import is_typeddict

from penstock.client.schemas.avro_types import (
    NO_DEFAULT,
    ModelField,
    bare,
    fields_of,
    is_model,
    is_root_model,
    members_of,
)


@dataclass
class Members:
    """The members of a type. One that is no union is its own only member."""

    classes: list[Any] = field(default_factory=list)
    """Dataclasses, pydantic models and typed dictionaries."""
    items: list[Any] = field(default_factory=list)
    """The types of the items of its lists, sets and the like."""
    places: list[Any] = field(default_factory=list)
    """The types of the items of a tuple with a fixed length."""
    values: list[Any] = field(default_factory=list)
    """The types of the values of its dictionaries."""
    others: list[Any] = field(default_factory=list)
    is_any: bool = False
    """A member is `Any`, or is a type about which nothing is known here."""
    count: int = 0
    """How many members there are besides None."""

    @classmethod
    def of(cls, kinds: Sequence[Any]) -> Self:
        """Return the members of all these types."""
        members = cls()
        for kind in kinds:
            for member in members_of(kind):
                members._add(*bare(member))
                members.count += bare(member)[0] is not type(None)
        return members

    @property
    def has_dictionary(self) -> bool:
        """Whether an object may become a dictionary."""
        return self.is_any or bool(self.values)

    def _add(self, kind: Any, annotations: tuple[Any, ...]) -> None:
        origin, parts = class_of(kind), typing.get_args(kind)
        if origin is typing.Literal:
            self.others += map(type, parts)
        elif origin in (Any, object) or not isinstance(origin, type) or _is_written_as_any(annotations):
            self.is_any = True
        elif is_root_model(origin):
            self.others.append(origin)
            for member in members_of(fields_of(origin)[0].kind):
                self._add(*bare(member))
        elif is_model(origin) or is_typeddict(origin):
            if kind not in self.classes:
                self.classes.append(kind)
        elif issubclass(origin, Mapping):
            self.values.append(parts[-1] if len(parts) == 2 else Any)
        elif issubclass(origin, tuple) and (hasattr(origin, "_fields") or (parts and parts[-1] is not ...)):
            self.places = list(parts) if origin is tuple else [one.kind for one in fields_in(origin)]
        elif issubclass(origin, Iterable) and not issubclass(origin, str | bytes | bytearray | Enum):
            self.items.append(parts[0] if parts else Any)
        else:
            self.others.append(origin)


def class_of(kind: Any) -> Any:
    """Return the class of a type without its parameters."""
    return typing.get_origin(kind) or kind


def fields_in(kind: Any) -> list[ModelField]:
    """Return the fields of a class. There are none if only pydantic can find their types."""
    model = class_of(kind)
    try:
        if is_model(model):
            return fields_of(model)
        return [ModelField(name, name, one, NO_DEFAULT) for name, one in typing.get_type_hints(model).items()]
    except TypeError, NameError:
        return []


def _is_written_as_any(annotations: tuple[Any, ...]) -> bool:
    return any(type(one).__name__ == "SerializeAsAny" for one in annotations)
