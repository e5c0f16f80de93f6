"""Makes types from the JSON value of an Avro schema. Pure.

An error names the location, as `Order.fields[2].type`. The depth of recursion is that of the JSON text, which is
limited.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from penstock.protocol.schemas import SchemaParseError
from penstock.protocol.schemas.avro_types import (
    NO_DEFAULT,
    PRIMITIVES,
    AvroArrayOrMap,
    AvroEnum,
    AvroField,
    AvroFixed,
    AvroPrimitive,
    AvroRecord,
    AvroUnion,
    Type,
)

MAX_TYPES = 10_000
"""The most records, enums and fixed types in a schema, including those of its references."""

_RESERVED = frozenset(("type", "name", "namespace", "doc", "aliases", "fields", "items", "values", "size", "symbols"))
_RESERVED_IN_FIELDS = frozenset(("name", "type", "doc", "default", "order", "aliases"))
_ORDERS = ("ascending", "descending", "ignore")


class AvroSchemaParser:
    """A parser of schemas that may use each other's names, in their order."""

    def __init__(self) -> None:
        self.names: dict[str, AvroRecord | AvroEnum | AvroFixed] = {}
        """The named types by their full names, in the order of their definitions."""

    def parse(self, schema: object, namespace: str = "", place: str = "") -> Type:
        """Return the type that a schema stands for. A simple name belongs to `namespace`."""
        if isinstance(schema, str):
            return self._by_name(schema, namespace, place)
        if isinstance(schema, list):
            return self._union(schema, namespace, place)
        if not isinstance(schema, dict):
            raise _invalid(place, f"a schema is a name, an object or an array, not {_shown(schema)}")
        kind = schema.get("type")
        if not isinstance(kind, str):
            raise _invalid(place, "`type` must be the name of a type" if "type" in schema else "`type` is missing")
        if kind in ("record", "error", "enum", "fixed"):
            return self._named(schema, kind, namespace, place)
        if kind in ("array", "map"):
            inner = "items" if kind == "array" else "values"
            items = self.parse(_required(schema, inner, place), namespace, _join(place, inner))
            return AvroArrayOrMap(kind, items, _others(schema, _RESERVED))
        if kind in PRIMITIVES:
            return AvroPrimitive(kind, _others(schema, _RESERVED))
        return self._by_name(kind, namespace, place)

    def _by_name(self, name: str, namespace: str, path: str) -> Type:
        if name in PRIMITIVES:
            return AvroPrimitive(name)
        full = _qualified(name, namespace)
        # Avro's Java library finds types without a namespace from inside one: they have no other name.
        found = self.names.get(full) or self.names.get(name)
        if found is None:
            raise _invalid(path, f"the type {_shown(full)} is not defined before it is used, nor by a reference")
        return found

    def _union(self, schema: Sequence[object], namespace: str, path: str) -> AvroUnion:
        branches = [self.parse(branch, namespace, f"{path}[{index}]") for index, branch in enumerate(schema)]
        seen = set()
        for branch in branches:
            if branch.kind == "union":
                raise _invalid(path, "a union contains another union")
            name = branch.name if isinstance(branch, AvroRecord | AvroEnum | AvroFixed) else branch.kind
            if name in seen:
                raise _invalid(path, f"the union has the type {name} twice")
            seen.add(name)
        return AvroUnion(branches)

    def _named(self, schema: Mapping[str, object], kind: str, namespace: str, path: str) -> Type:
        name, namespace = _full_name(schema, namespace, path)
        if name in self.names:
            raise _invalid(path, f"the type {name} is defined twice")
        if len(self.names) == MAX_TYPES:
            raise _invalid(path, f"the schema has more than {MAX_TYPES} named types")
        path = name
        aliases = [_qualified(alias, namespace) for alias in _strings(schema, "aliases", path)]
        common = (name, aliases, _doc(schema))
        if kind == "enum":
            found: AvroRecord | AvroEnum | AvroFixed = _enum(schema, common, path)
        elif kind == "fixed":
            found = _fixed(schema, common, path)
        else:
            found = AvroRecord("record", *common, _others(schema, _RESERVED), is_error=kind == "error")
        self.names[name] = found
        if isinstance(found, AvroRecord):
            found.fields = self._fields(schema, namespace, path)
        return found

    def _fields(self, schema: Mapping[str, object], namespace: str, path: str) -> Sequence[AvroField]:
        values = _required(schema, "fields", path)
        if not isinstance(values, list):
            raise _invalid(path, "`fields` must be an array")
        fields: dict[str, AvroField] = {}
        for index, value in enumerate(values):
            field = self._field(value, namespace, f"{path}.fields[{index}]")
            if field.name in fields:
                raise _invalid(path, f"the field {field.name} is defined twice")
            fields[field.name] = field
        return list(fields.values())

    def _field(self, value: object, namespace: str, path: str) -> AvroField:
        if not isinstance(value, dict):
            raise _invalid(path, f"a field is an object, not {_shown(value)}")
        name = _name(_required(value, "name", path), path)
        order = value.get("order", "ascending")
        if order not in _ORDERS:
            raise _invalid(path, f"`order` must be one of {', '.join(_ORDERS)}")
        return AvroField(
            name=name,
            type=self.parse(_required(value, "type", path), namespace, f"{path}.type"),
            default=value.get("default", NO_DEFAULT),
            aliases=_strings(value, "aliases", path),
            doc=_doc(value),
            order=order,
            attributes=_others(value, _RESERVED_IN_FIELDS),
        )


def _enum(schema: Mapping[str, object], common: tuple[str, Sequence[str], str | None], path: str) -> AvroEnum:
    _required(schema, "symbols", path)
    symbols = [_name(symbol, f"{path}.symbols") for symbol in _strings(schema, "symbols", path)]
    if len(set(symbols)) < len(symbols):
        raise _invalid(path, "a symbol is defined twice")
    default = _text(schema, "default", path)
    if default is not None and default not in symbols:
        raise _invalid(path, f"the default {_shown(default)} is none of the symbols")
    return AvroEnum("enum", *common, _others(schema, _RESERVED | {"default"}), symbols, default)


def _fixed(schema: Mapping[str, object], common: tuple[str, Sequence[str], str | None], path: str) -> AvroFixed:
    size = _required(schema, "size", path)
    if type(size) is not int or not 0 <= size < 2**31:
        raise _invalid(path, "`size` must be a number of bytes")
    return AvroFixed("fixed", *common, _others(schema, _RESERVED), size)


def _full_name(schema: Mapping[str, object], namespace: str, path: str) -> tuple[str, str]:
    """Return the full name of a definition, and the namespace of the names in it."""
    name = _required(schema, "name", path)
    if not isinstance(name, str):
        raise _invalid(path, "`name` must be a string")
    if "." in name:
        namespace = name.rpartition(".")[0]
    elif "namespace" in schema:
        namespace = _text(schema, "namespace", path) or ""
    full = _qualified(name, namespace)
    for part in full.split("."):
        _name(part, path)
    if full.rpartition(".")[2] in PRIMITIVES:
        raise _invalid(path, f"{full} is the name of a primitive type")
    return full, namespace


def _qualified(name: str, namespace: str) -> str:
    return name if "." in name or not namespace else f"{namespace}.{name}"


def _name(value: object, path: str) -> str:
    """Return a name, or a part of one. `check_names` asks more of new schemas."""
    if not isinstance(value, str) or not value or not value.isprintable():
        raise _invalid(path, f"{_shown(value)} is no valid name")
    return value


def _required(schema: Mapping[str, object], key: str, path: str) -> object:
    if key not in schema:
        raise _invalid(path, f"`{key}` is missing")
    return schema[key]


def _text(schema: Mapping[str, object], key: str, path: str) -> str | None:
    value = schema.get(key)
    if value is not None and not isinstance(value, str):
        raise _invalid(path, f"`{key}` must be a string")
    return value


def _doc(schema: Mapping[str, object]) -> str | None:
    doc = schema.get("doc")
    return doc if isinstance(doc, str) else None


def _strings(schema: Mapping[str, object], key: str, path: str) -> Sequence[str]:
    values = schema.get(key, [])
    if not isinstance(values, list) or not all(isinstance(value, str) for value in values):
        raise _invalid(path, f"`{key}` must be an array of strings")
    return values


def _others(schema: Mapping[str, object], known: frozenset[str]) -> Mapping[str, object]:
    return {key: value for key, value in schema.items() if key not in known}


def _join(path: str, key: str) -> str:
    return f"{path}.{key}" if path else key


def _shown(value: object) -> str:
    return repr(value)[:80]


def _invalid(path: str, message: str) -> SchemaParseError:
    return SchemaParseError(f"{path or 'The schema'}: {message}")


# ---- names
#
# Checks that names are those of the Avro specification.
#
# Old schemas can have others: Avro's libraries did not always check them, and still read what was written with them.

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*", re.ASCII)


def check_names(types: Iterable[AvroRecord | AvroEnum | AvroFixed]) -> None:
    """Raise SchemaParseError if a type, a field or a symbol has a name that new schemas may not have."""
    for type_ in types:
        _check(type_.name.split("."), type_.name)
        if isinstance(type_, AvroEnum):
            _check(type_.symbols, f"{type_.name}.symbols")
        elif isinstance(type_, AvroRecord):
            _check((field.name for field in type_.fields), f"{type_.name}.fields")


def _check(names: Iterable[str], path: str) -> None:
    for name in names:
        if not _NAME.fullmatch(name):
            text = f"{path}: {repr(name)[:80]} is no valid name: letters, digits and _, and no digit first"
            raise SchemaParseError(text)


# ---- values and defaults
#
# Checks that a schema has values: every type a finite one, every default one of its type.
#
# Each check takes time in proportion to the schema, and none follows a chain of types by recursion.

_INTEGERS = {"int": 2**31, "long": 2**63}
_NUMBER = re.compile(r"[+-]?(NaN|Infinity|\d+(\.\d*)?([eE][+-]?\d+)?)", re.ASCII)
"""Matches a number in a string. Java's library accepts those, and NaN and Infinity can only be written so."""


def check_finite(records: Sequence[AvroRecord], checked: Iterable[AvroRecord]) -> None:
    """Raise SchemaParseError if a record contains itself in each of its values: nobody could write one.

    `records` has all records that are used, and `checked` those that must have a finite value.
    """
    endless = _endless(records)
    for record in checked:
        if id(record) in endless:
            raise SchemaParseError(f"{record.name}: each value would contain another one without end")


def _endless(records: Sequence[AvroRecord]) -> set[int]:
    """Return the ids of the records that have no finite value."""
    waiting = {id(record): 0 for record in records}  # how many of its fields may still be without a finite value
    users: dict[int, list[AvroField]] = defaultdict(list)
    owners: dict[int, AvroRecord] = {}
    for record in records:
        for field in record.fields:
            if (needed := _records_needed(field.type)) is not None:
                owners[id(field)] = record
                waiting[id(record)] += 1
                for other in needed:
                    users[id(other)].append(field)
    ready = [record for record in records if not waiting[id(record)]]
    while ready:
        for field in users.pop(id(ready.pop()), ()):
            if (owner := owners.pop(id(field), None)) is not None:
                waiting[id(owner)] -= 1
                if not waiting[id(owner)]:
                    ready.append(owner)
    return {id(record) for record in owners.values()}


def _records_needed(type_: Type) -> list[AvroRecord] | None:
    """Return the records of which one must have a finite value, or None if the type has one in any case."""
    if isinstance(type_, AvroRecord):
        return [type_]
    if isinstance(type_, AvroUnion):
        records = [branch for branch in type_.branches if isinstance(branch, AvroRecord)]
        return records if len(records) == len(type_.branches) else None
    return None


type _Use = tuple[int, int]
"""A value that is used as a value of some type: the ids of the type and of the value."""


class FieldDefaultChecker:
    """The check that each field's default is a value of its type."""

    def __init__(self) -> None:
        self._parts: dict[_Use, list[_Use] | None] = {}
        """The parts of each value, with the defaults of fields that it leaves out. None if it does not fit the type."""

    def check(self, records: Iterable[AvroRecord]) -> None:
        """Raise SchemaParseError if a default is no value of its field's type, or needs itself."""
        places: dict[_Use, str] = {}
        for record in records:
            for field in record.fields:
                if field.default is NO_DEFAULT:
                    continue
                path = f"{record.name}.{field.name}"
                places[id(field.type), id(field.default)] = path
                if not self.fits(field.type, field.default):
                    raise SchemaParseError(f"{path}: the default {repr(field.default)[:80]} is no value of its type")
        for use, path in places.items():
            self._check_end(use, path)

    def fits(self, type_: Type, value: object) -> bool:
        """Return whether a value, as a default is written, is one of the type."""
        use = (id(type_), id(value))
        if use not in self._parts:
            self._parts[use] = self._parts_of(type_, value)
        return self._parts[use] is not None

    def _parts_of(self, type_: Type, value: object) -> list[_Use] | None:
        if isinstance(type_, AvroUnion):
            return next(([(id(branch), id(value))] for branch in type_.branches if self.fits(branch, value)), None)
        if isinstance(type_, AvroRecord):
            return self._parts_of_record(type_, value) if isinstance(value, dict) else None
        if isinstance(type_, AvroArrayOrMap):
            return self._parts_of_array(type_, value)
        return [] if _is_simple(type_, value) else None

    def _parts_of_array(self, type_: AvroArrayOrMap, value: object) -> list[_Use] | None:
        if not isinstance(value, list if type_.kind == "array" else dict):
            return None
        items = list(value.values()) if isinstance(value, dict) else value
        if not all(self.fits(type_.items, item) for item in items):
            return None
        return [(id(type_.items), id(item)) for item in items]

    def _parts_of_record(self, record: AvroRecord, value: Mapping[str, object]) -> list[_Use] | None:
        parts = []
        for field in record.fields:
            part = value.get(field.name, field.default)
            if part is NO_DEFAULT or (field.name in value and not self.fits(field.type, part)):
                return None
            parts.append((id(field.type), id(part)))
        return parts

    def _check_end(self, use: _Use, field_path: str) -> None:
        """Raise SchemaParseError if a value contains itself. Forgets what it has followed to the end."""
        path = {use: iter(self._parts.get(use) or ())}
        while path:
            last = next(reversed(path))
            part = next(path[last], None)
            if part is None:
                self._parts[last] = []
                path.popitem()
            elif part in path:
                raise SchemaParseError(f"{field_path}: the default leaves out fields whose defaults need it again")
            else:
                path[part] = iter(self._parts.get(part) or ())


def _is_simple(type_: AvroPrimitive | AvroEnum | AvroFixed, value: object) -> bool:
    if isinstance(type_, AvroEnum):
        return value in type_.symbols
    if isinstance(type_, AvroFixed):
        return isinstance(value, str) and len(value) == type_.size and _is_latin(value)
    if type_.kind in _INTEGERS:
        limit = _INTEGERS[type_.kind]
        return type(value) is int and -limit <= value < limit
    if type_.kind in ("float", "double"):
        return type(value) in (int, float) or (isinstance(value, str) and _NUMBER.fullmatch(value) is not None)
    if type_.kind == "null":
        return value is None
    if type_.kind == "boolean":
        return isinstance(value, bool)
    return isinstance(value, str) and (type_.kind == "string" or _is_latin(value))


def _is_latin(value: str) -> bool:
    """Return whether each character stands for a byte."""
    return all(character <= "\xff" for character in value)
