"""Checks a value against an Avro schema, and puts it into a form that fastavro writes unchanged. Pure.

Left to itself, fastavro makes a value fit: it turns 12.7 into 12, drops a time's zone, takes the machine's zone for a
missing one, and chooses the first branch of a union into which a value can be forced. So each value is checked here,
and each union gets a pair of the branch's name and the value.
"""

import struct
from array import array
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from numbers import Integral, Real
from typing import Any
from uuid import UUID

from penstock.client.schemas.avro_limits import RECORDS, defined, named_types
from penstock.client.schemas.codec import library
from penstock.client.schemas.exact_values import Convert, MismatchError, exact_float, shown

_MISSING = sentinel("_MISSING")
_NULL = "null", None
_HINT = "-type"
"""The key with which a dictionary may name its record for fastavro."""
_BITS = {"int": 31, "long": 63}
_READ_AS: dict[str, type | tuple[type, ...]] = {
    "null": type(None), "boolean": bool, "int": int, "long": int, "float": float, "double": float,
    "string": str, "enum": str, "bytes": (bytes, bytearray), "fixed": bytes,
    "array": list, "map": Mapping, "record": Mapping, "error": Mapping,
    "uuid": UUID, "decimal": Decimal, "date": date, "time-millis": time, "time-micros": time, "duration": timedelta,
    "timestamp-millis": datetime, "timestamp-micros": datetime,
    "local-timestamp-millis": datetime, "local-timestamp-micros": datetime,
}  # fmt: skip
"""The classes that readers get for each type and logical type."""


class _UnfitError(ValueError):
    """A value cannot be stored as it is. The record around it fills in `field`."""

    def __init__(self, value: Any, cause: str) -> None:
        super().__init__(cause)
        self.value, self.cause, self.field = value, cause, ""

    def __str__(self) -> str:
        """Name the field, the value and the cause."""
        return (
            f"{self.field or 'the value'} is {'missing' if self.value is _MISSING else shown(self.value)}{self.cause}"
        )


class _WrongTypeError(_UnfitError):
    """A value is not of its field's type."""

    def __init__(self, value: Any, form: Any) -> None:
        super().__init__(value, f", not {name_of(form)}")


def preparer(parsed: Any) -> Convert:
    """Return the function that prepares the values of a parsed schema for fastavro. It raises ValueError."""
    return _Preparers(named_types(parsed)).of(parsed)


def name_of(form: Any) -> str:
    """Return a type's name for a message."""
    if isinstance(form, dict):
        return str(form.get("logicalType") or form.get("name") or form["type"])
    return " or ".join(map(name_of, form)) if isinstance(form, list) else str(form)


class _Preparers:
    """The maker of the functions that prepare the values of one schema's types."""

    def __init__(self, named: Mapping[str, Any]) -> None:
        self._named = named
        self._records: dict[str, Convert] = {}
        self._logical_writers = library("fastavro.write", "Avro").LOGICAL_WRITERS

    def of(self, form: Any) -> Convert:
        """Return the function for a type."""
        if isinstance(form, list):
            return self._union([defined(branch, self._named) for branch in form])
        form = defined(form, self._named)
        plain = self._plain(form)
        return self._logical(form, plain) if form.get("logicalType") else plain

    def _plain(self, form: Any) -> Convert:
        kind = form["type"]
        if kind in RECORDS:
            return self._records.get(form["name"]) or self._record(form)
        if kind == "array":
            return _array(form, self.of(form["items"]))
        if kind == "map":
            return _map(form, self.of(form["values"]))
        return _SCALARS.get(kind, _instance)(form)

    def _logical(self, form: Any, plain: Convert) -> Convert:
        """Check what fastavro's writer of a logical type makes of a value. Applications may register their own."""
        writers, name = self._logical_writers, f"{form['type']}-{form['logicalType']}"
        exact, own = _LOGICAL.get(name), writers.get(name)
        if not getattr(own, "__module__", "").startswith("fastavro."):
            own = None

        def prepare(value: Any) -> Any:
            write = writers.get(name)
            if write is None:
                return plain(value)
            if exact is not None:
                value = exact(value)
            try:
                written = write(value, form)
            except Exception as error:  # an application's writer raises anything
                raise _UnfitError(value, f", not {name_of(form)}: {error}") from error
            plain(written)
            return written if write is own else value  # fastavro's own writers leave their results as they are

        return prepare

    def _record(self, form: Any) -> Convert:
        full = form["name"]
        fields: list[tuple[str, Any, Convert]] = []
        names = frozenset(field["name"] for field in form["fields"])

        def prepare(value: Any) -> dict[str, Any]:
            if type(value) is not dict and not isinstance(value, Mapping):
                raise _WrongTypeError(value, form)
            if not names.issuperset(value):
                _check_others(form, value, names)
            out = {}
            try:
                for name, default, part in fields:
                    out[name] = part(value.get(name, default))
            except _UnfitError as error:
                error.field = error.field or f"{full}.{name}"
                raise
            return out

        self._records[full] = prepare  # before its fields, which may have this record again
        fields += [(one["name"], one.get("default", _MISSING), self.of(one["type"])) for one in form["fields"]]
        return prepare

    def _union(self, union: list[Any]) -> Convert:
        branches = [(form["name"] if _is_named(form) else form["type"], form, self.of(form)) for form in union]
        prepare = _any_branch(union, branches)
        others = [branch for branch in branches if branch[0] != "null"]
        if (len(branches), len(others)) != (2, 1):
            return prepare
        ((name, _, part),) = others

        def optional(value: Any) -> Any:
            if value is None:
                return _NULL
            return prepare(value) if type(value) is tuple else (name, part(value))

        return optional


def _is_named(form: Any) -> bool:
    return form["type"] in (*RECORDS, "enum", "fixed")


def _check_others(form: Any, value: Any, names: frozenset[str]) -> None:
    """Refuse the keys of a dictionary that are no fields of its record."""
    if value.get(_HINT, form["name"]) != form["name"]:
        raise _WrongTypeError(value, form)
    if others := [str(name) for name in value if name not in names and name != _HINT]:
        raise _UnfitError(value, f", with more fields than {form['name']} has: {', '.join(others)}")


# ---- Unions.


def _any_branch(union: list[Any], branches: list[tuple[str, Any, Convert]]) -> Convert:
    """Take the branch that a pair names, or else the best one that holds the value unchanged."""
    by_name = {name: part for name, _, part in branches}
    in_order: dict[type, list[tuple[str, Any, Convert]]] = {}
    fields = {name: {one["name"] for one in form["fields"]} for name, form, _ in branches if form["type"] in RECORDS}

    def prepare(value: Any) -> tuple[str, Any]:
        kind = type(value)
        if isinstance(value, tuple) and len(value) == 2 and isinstance(value[0], str) and value[0] in by_name:
            return value[0], by_name[value[0]](value[1])
        if (candidates := in_order.get(kind)) is None:
            candidates = in_order[kind] = _candidates(branches, kind)
        if len(fields) > 1 and isinstance(value, Mapping):  # a record that needs its defaults comes last
            candidates = sorted(candidates, key=lambda one: one[0] in fields and fields[one[0]] != value.keys())
        failure = None
        for name, _, part in candidates:
            try:
                return name, part(value)
            except _UnfitError as error:
                if failure is None and not (type(error) is _WrongTypeError and error.value is value):
                    failure = error
        raise failure or _WrongTypeError(value, union)

    return prepare


def _candidates(branches: list[tuple[str, Any, Convert]], kind: type) -> list[tuple[str, Any, Convert]]:
    """Order the branches for the values of a class. Those come first from which readers get that class back."""
    is_number = issubclass(kind, Real)
    has_floats = any(name in ("float", "double") for name, _, _ in branches)

    def rank(branch: tuple[str, Any, Convert]) -> tuple[bool, bool]:
        form = branch[1]
        read_as = _READ_AS.get(form.get("logicalType")) or _READ_AS[form["type"]]
        is_same = issubclass(int if issubclass(kind, Integral) else kind, read_as)
        if read_as is date and issubclass(kind, datetime):
            is_same = False
        return not is_same, form["type"] in ("float", *RECORDS)

    if is_number and has_floats:  # a number is then no count of days or seconds
        branches = [one for one in branches if _READ_AS.get(one[1].get("logicalType")) not in (date, time, datetime)]
    return sorted(branches, key=rank)


# ---- Collections and plain types.


def _array(form: Any, item: Convert) -> Convert:
    def prepare(value: Any) -> list[Any]:
        if type(value) is not list and (isinstance(value, str) or not isinstance(value, Sequence | array)):
            raise _WrongTypeError(value, form)
        return [item(one) for one in value]

    return prepare


def _map(form: Any, item: Convert) -> Convert:
    key = _string("string")

    def prepare(value: Any) -> dict[str, Any]:
        if type(value) is not dict and not isinstance(value, Mapping):
            raise _WrongTypeError(value, form)
        return {key(name): item(one) for name, one in value.items()}

    return prepare


def _string(form: Any) -> Convert:
    def prepare(value: Any) -> Any:
        if not isinstance(value, str):
            raise _WrongTypeError(value, form)
        if not value.isascii():
            try:
                value.encode()
            except UnicodeEncodeError as error:
                raise _UnfitError(value, f", which UTF-8 cannot hold: {error.reason}") from None
        return value

    return prepare


def _integer(form: Any) -> Convert:
    limit = 1 << _BITS[form["type"]]
    lowest = -limit

    def prepare(value: Any) -> Any:
        is_integer = type(value) is int or (isinstance(value, Integral) and not isinstance(value, bool))
        if is_integer and lowest <= value < limit:
            return value
        raise _WrongTypeError(value, form)

    return prepare


def _float(form: Any) -> Convert:
    kind = form["type"]
    is_double = kind == "double"

    def prepare(value: Any) -> Any:
        if type(value) is float:
            if is_double:
                return value
        elif isinstance(value, bool) or not isinstance(value, Real):
            raise _WrongTypeError(value, form)
        try:
            return exact_float(value, kind)
        except MismatchError as error:
            raise _UnfitError(value, f": {error}") from None

    return prepare


def _tested(form: Any, fits: Callable[[Any], bool]) -> Convert:
    def prepare(value: Any) -> Any:
        if fits(value):
            return value
        raise _WrongTypeError(value, form)

    return prepare


def _instance(form: Any) -> Convert:
    kinds = _READ_AS[form["type"]]

    def prepare(value: Any) -> Any:
        if isinstance(value, kinds):
            return value
        raise _WrongTypeError(value, form)

    return prepare


_SCALARS: dict[str, Callable[[Any], Convert]] = {
    "string": _string,
    "int": _integer,
    "long": _integer,
    "float": _float,
    "double": _float,
    "enum": lambda form: _tested(form, lambda value: isinstance(value, str) and value in form["symbols"]),
    "fixed": lambda form: _tested(form, lambda one: isinstance(one, bytes | bytearray) and len(one) == form["size"]),
}


# ---- Logical types. A time without a zone means UTC.


def _instant(value: Any) -> Any:
    return value.replace(tzinfo=UTC) if isinstance(value, datetime) and value.utcoffset() is None else value


def _without_zone(value: Any) -> Any:
    if isinstance(value, datetime | time) and value.tzinfo is not None and value.tzinfo.utcoffset(None) != timedelta():
        raise _UnfitError(value, f", but the field cannot hold its time zone {value.tzinfo}: convert it to UTC")
    return value


def _day(value: Any) -> Any:
    if isinstance(value, datetime) and _without_zone(value).time() != time():
        raise _UnfitError(value, ", but the field is a date, and cannot hold its time of day: pass its date()")
    return value


def _finite(value: Any) -> Any:
    if isinstance(value, Decimal) and not value.is_finite():
        raise _UnfitError(value, ", which a decimal cannot hold")
    return value


def _duration(value: Any) -> Any:
    """Keep the days as days. fastavro would make a month of each 30."""
    if not isinstance(value, timedelta):
        return value
    if value.days < 0:
        raise _UnfitError(value, ", but a duration cannot be negative")
    return struct.pack("<III", 0, value.days, value.seconds * 1000 + value.microseconds // 1000)


_LOGICAL: dict[str, Convert] = {
    "long-timestamp-millis": _instant,
    "long-timestamp-micros": _instant,
    "long-local-timestamp-millis": _without_zone,
    "long-local-timestamp-micros": _without_zone,
    "int-time-millis": _without_zone,
    "long-time-micros": _without_zone,
    "int-date": _day,
    "bytes-decimal": _finite,
    "fixed-decimal": _finite,
    "fixed-duration": _duration,
}
