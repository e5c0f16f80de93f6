"""Decides which type of a reader's Avro schema reads each type of a writer's. Pure.

fastavro resolves fields, defaults and symbols. But in a union it takes the first branch that could hold a value, and it
tells a record's name only if the writer had several. So it gets copies of both schemas, in which each of the writer's
branches matches one branch only. Four logical types, which occur only in these copies, do the rest.
"""

from collections.abc import Collection, Mapping
from copy import deepcopy
from typing import Any, NoReturn

from penstock.client.schemas.avro_limits import RECORDS, defined, marked, named_types
from penstock.client.schemas.avro_writing import name_of
from penstock.client.schemas.codec import library

_NAMED = "(named)"
"""A record that is read as a pair of the reader's name for it and its fields."""
_KEPT = "(kept)"
"""A string or bytes that stay so, though the reader's union has the other too."""
_REFUSED = "(refused)"
"""A value for which the reader has no type."""
_DEFAULT = "(default)"
"""A default that is a list or a record, of which each value gets its own copy."""
_INSIDE = {"array": "items", "map": "values"}
_PROMOTED = {
    "int": ("long", "double", "float"),
    "long": ("double", "float"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}
_NARROWEST_FIRST = {"int": -4, "long": -3, "float": -2, "double": -1}


def resolved(writer: Any, reader: Any, *, of_classes: bool, literals: Collection[str] = ()) -> tuple[Any, Any]:
    """Return the writer's and the reader's schema for fastavro. Both arguments are as `avro.parse` returns them.

    With `of_classes`, a record comes with its name wherever the reader has several types besides null. `literals` are
    the reader's enums that stand for a `Literal`. Their names are made up, so they read an enum of any name.
    """
    readers = library("fastavro.read", "Avro").LOGICAL_READERS
    readers[f"record-{_NAMED}"] = _with_name
    readers[f"string-{_KEPT}"] = readers[f"bytes-{_KEPT}"] = _unchanged
    readers[f"null-{_REFUSED}"] = _refuse
    readers[f"null-{_DEFAULT}"] = _copied
    pairs = _TypePairs(named_types(writer), named_types(reader), of_classes=of_classes, literals=literals)
    written, read = pairs.of(writer, reader, "")
    return marked(written, pairs.written), marked(read, pairs.read)


def _with_name(fields: Any, form: Any, _: Any) -> tuple[str, Any]:
    return form[_NAMED], fields


def _unchanged(value: Any, *_: Any) -> Any:
    return value


def _copied(value: Any, *_: Any) -> Any:
    return deepcopy(value)


def _refuse(_: Any, form: Any, __: Any) -> NoReturn:
    raise ValueError(form[_REFUSED])


def _refused(text: str) -> tuple[Any, Any]:
    return {"type": "null", "logicalType": _REFUSED, _REFUSED: text}, "null"


def _with_default(field: Any) -> Any:
    """Return a field that only the reader has. Its default is converted already, and fastavro leaves a null's alone."""
    is_mutable = isinstance(field["default"], list | dict | tuple)
    kind = {"type": "null", "logicalType": _DEFAULT} if is_mutable else "null"
    return {"name": field["name"], "type": kind, "default": field["default"]}


class _TypePairs:
    """The pairs of a writer's and a reader's types. The two named types of a pair share a name that no other has."""

    def __init__(
        self, written: Mapping[str, Any], read: Mapping[str, Any], *, of_classes: bool, literals: Collection[str]
    ) -> None:
        self.written, self.read = dict(written), dict(read)
        """The named types. The original ones are for skipped fields."""
        self._of_classes, self._literals = of_classes, literals
        self._names: dict[tuple[str, str, bool], str] = {}

    def of(self, writer: Any, reader: Any, field: str) -> tuple[Any, Any]:
        """Return the pair for the types of a field, or of a whole value."""
        written = [defined(one, self.written) for one in (writer if isinstance(writer, list) else [writer])]
        read = [defined(one, self.read) for one in (reader if isinstance(reader, list) else [reader])]
        pairs = [self._branch(one, written, read, field) for one in written]
        if not isinstance(writer, list):
            return pairs[0]
        branches = sorted((one for _, one in pairs), key=lambda one: _NARROWEST_FIRST.get(_kind(one), 0))
        has_both = {"string", "bytes"} <= set(map(_kind, branches))
        return [self._kept(one) if has_both else one for one, _ in pairs], branches

    def _kept(self, form: Any) -> Any:
        form = defined(form, {}) if _kind(form) in ("string", "bytes") else form
        if _kind(form) not in ("string", "bytes"):
            return form
        is_converted = f"{form['type']}-{form.get('logicalType')}" in library("fastavro.read", "Avro").LOGICAL_READERS
        return form if is_converted else {**form, "logicalType": _KEPT}

    def _branch(self, writer: Any, written: list[Any], read: list[Any], field: str) -> tuple[Any, Any]:
        kind = writer["type"]
        is_named = kind in (*RECORDS, "enum", "fixed")
        reader = self._named_match(writer, written, read) if is_named else _plain_match(writer, read)
        if reader is None:
            return _refused(f"{field or 'it'} was written as {name_of(writer)}, but the consumer has {name_of(read)}")
        if is_named:
            is_choice = self._of_classes and sum(one["type"] != "null" for one in read) > 1
            return self._named(writer, reader, with_name=is_choice and kind in RECORDS)
        if inside := _INSIDE.get(kind):
            written_inside, read_inside = self.of(writer[inside], reader[inside], field)
            return {**writer, inside: written_inside}, {**reader, inside: read_inside}
        return _short(writer), _short(reader)

    def _named_match(self, writer: Any, written: list[Any], read: list[Any]) -> Any:
        """Return the reader's type with this full name, else with it as an alias, else with it in another namespace."""
        name, short = writer["name"], _short_name(writer)
        alike = [one for one in read if _same_kind(one, writer)]
        for matches in (
            [one for one in alike if one["name"] == name],
            [one for one in alike if name in one.get("aliases", ())],
            [one for one in alike if short in one.get("aliases", ()) or one["name"] in self._literals],
        ):
            if matches:
                return matches[0]
        if self._of_classes and sum(_same_kind(one, writer) and _short_name(one) == short for one in written) > 1:
            return None  # only the namespace tells which of them the class is
        return next((one for one in alike if _short_name(one) == short), None)

    def _named(self, writer: Any, reader: Any, *, with_name: bool) -> tuple[Any, Any]:
        """Return the pair of two named types. It is written out at its first use, and is only a name later."""
        key = writer["name"], reader["name"], with_name
        if name := self._names.get(key):
            return name, name
        is_record = writer["type"] in RECORDS
        fields = _field_pairs(writer, reader) if is_record else {}
        found = {one["name"] for one in fields.values()}
        for one in reader["fields"] if is_record else ():
            if one["name"] not in found and "default" not in one:
                return _refused(f"{writer['name']} was written without the field {one['name']}, which has no default")
        name = self._names[key] = f"{_short_name(reader)}#{len(self._names)}"
        written = self.written[name] = {**writer, "name": name}
        read = self.read[name] = {**reader, "name": name, "aliases": []}
        if with_name:
            written |= {"type": "record", "logicalType": _NAMED, _NAMED: reader["name"]}
        if is_record:
            written["fields"] = []
            read["fields"] = [_with_default(one) for one in reader["fields"] if one["name"] not in found]
            for one in writer["fields"]:
                self._add_field(written, read, one, fields.get(one["name"]), f"{writer['name']}.{one['name']}")
        return written, read

    def _add_field(self, written: Any, read: Any, field: Any, partner: Any, where: str) -> None:
        if partner is None:
            written["fields"].append(field)
            return
        written_type, read_type = self.of(field["type"], partner["type"], where)
        written["fields"].append({"name": partner["name"], "type": written_type})
        read["fields"].append({"name": partner["name"], "type": read_type})


def _field_pairs(writer: Any, reader: Any) -> dict[str, Any]:
    """Return the reader's field for each of the writer's that has one: by its name, or else by an alias."""
    names = {one["name"] for one in writer["fields"]}
    pairs = {one["name"]: one for one in reader["fields"] if one["name"] in names}
    for one in reader["fields"]:
        former = (alias for alias in one.get("aliases", ()) if alias in names and alias not in pairs)
        if one["name"] not in names and (alias := next(former, None)):
            pairs[alias] = one
    return pairs


def _plain_match(writer: Any, read: list[Any]) -> Any:
    """Return the reader's type that is the writer's, or else one to which Avro promotes it."""
    kinds = writer["type"], *_PROMOTED.get(writer["type"], ())
    return next((one for kind in kinds for one in read if one["type"] == kind), None)


def _same_kind(one: Any, other: Any) -> bool:
    if one["type"] in RECORDS:
        return other["type"] in RECORDS
    return bool(one["type"] == other["type"] and (one["type"] != "fixed" or one["size"] == other["size"]))


def _short_name(form: Any) -> str:
    return str(form["name"].rpartition(".")[2])


def _kind(form: Any) -> str:
    return form if isinstance(form, str) else str(form["type"])


def _short(form: Any) -> Any:
    """Return a primitive type without attributes as its name, which fastavro reads faster."""
    return form["type"] if len(form) == 1 else form
