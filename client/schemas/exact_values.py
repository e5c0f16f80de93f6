"""The checks that Avro and JSON share, so that readers get the numbers and objects that were given. Pure."""

import dataclasses
import enum
import struct
from collections.abc import Callable
from math import isinf
from numbers import Integral
from typing import Any

type Convert = Callable[[Any], Any]
SHOWN = 60
"""How many characters of an invalid value an error shows."""
_UNSET = sentinel("_UNSET")
_FLOAT = struct.Struct("<f")


class MismatchError(TypeError):
    """A value is not of the type that its field has, or would be changed. The message names the field."""


def shown(value: Any) -> str:
    """Return the beginning of a value's text."""
    text = repr(value)
    return text if len(text) <= SHOWN else f"{text[:SHOWN]}…"


def exact_float(number: Any, kind: str = "double") -> float:
    """Return a number for a "double" or a "float". Only fractions may be rounded. Raises MismatchError."""
    try:
        stored = float(number)
        if kind == "float":
            stored = _FLOAT.unpack(_FLOAT.pack(stored))[0]
    except OverflowError:
        stored = float("inf")
    if isinf(stored) and stored != number:
        raise MismatchError(f"it is too large for a {kind}")
    if type(number) is not float and isinstance(number, Integral) and stored != int(number):
        raise MismatchError(f"a {kind} would round this integer to {stored:.0f}")
    return stored


def check_class(model: type, value: Any) -> None:
    """Refuse an object of another class, or of a subclass with more fields. Raises MismatchError."""
    if not isinstance(value, model):
        raise MismatchError(f"{shown(value)} is no {model.__name__}")
    known = _field_names(model)
    if more := [name for name in _field_names(type(value)) if name not in known]:
        name = type(value).__name__
        raise MismatchError(
            f"{name} has fields that {model.__name__} lacks, and they would be lost: {', '.join(more)}. "
            f"Name both classes, as in {model.__name__} | {name}"
        )


def check_member(model: type, value: Any) -> None:
    """Refuse an object of any subclass of a union's class: readers of a union go by the class. Raises MismatchError."""
    check_class(model, value)
    kind = type(value)
    if kind is not model and getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") is not model:
        raise MismatchError(f"{kind.__name__} would come as its base class {model.__name__}. Name it in the union")


def _field_names(model: type) -> list[str]:
    if dataclasses.is_dataclass(model):
        return [field.name for field in dataclasses.fields(model)]
    return list(getattr(model, "__pydantic_fields__", ()))


def derived_fields(model: type) -> list[str]:
    """Return the fields that belong to an object's value, but that a reader cannot set: those with `init=False`."""
    fields = dataclasses.fields(model) if dataclasses.is_dataclass(model) else ()
    return [field.name for field in fields if not field.init and field.compare]


def check_derived(names: list[str], value: Any, read: Callable[[], Any]) -> None:
    """Refuse an object whose `derived_fields` differ in the object that `read` makes. Raises MismatchError."""
    try:
        again = read()
    except Exception:  # noqa: BLE001 - the class raises anything; an object that is not made has no such fields
        again = None
    for name in names:
        given, got = getattr(value, name, _UNSET), getattr(again, name, _UNSET)
        if _differ(given, got):
            instead = "no value" if got is _UNSET else shown(got)
            raise MismatchError(
                f"{name} is {shown(given)}, but readers would get {instead}, as the field has init=False. "
                "Remove that, or add compare=False if the value need not be sent"
            )


def _differ(given: Any, got: Any) -> bool:
    """Compare two values. Those without an equality, such as locks, arrays and NaN, count as the same."""
    if given is _UNSET or given is got:
        return False
    if type(given) is not type(got):
        return got is _UNSET or (given != got) is True
    if (given != got) is not True or (given != given and got != got):  # noqa: PLR0124 - NaN
        return False
    return isinstance(given, enum.Enum) or any("__eq__" in vars(base) for base in type(given).__mro__[:-1])
