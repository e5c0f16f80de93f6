"""Maps Python types to Avro: derives the schema of a type, and converts its values to fastavro's form and back.

bool, int, float, str, bytes          boolean, long, double, string, bytes
datetime, date, time, Decimal, UUID   timestamp-micros, date, time-micros, decimal, uuid
Enum, Literal of names                enum
list, set, tuple[T, ...]; dict        array; map
dataclasses, pydantic models          record
Optional, unions                      union
"""

import dataclasses
import enum
import re
import sys
import types
import typing
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    MutableSequence,
    MutableSet,
    Sequence,
    Set,
)
from contextlib import suppress
from datetime import UTC, date, datetime, time
from decimal import Decimal
from math import isfinite
from numbers import Integral
from typing import Any, Literal, NamedTuple
from uuid import UUID

from google.protobuf.message import Message

from penstock.client.schemas.exact_values import (
    Convert,
    MismatchError,
    check_class,
    check_derived,
    check_member,
    derived_fields,
)
from penstock.client.schemas.exact_values import shown as shown

# ---- The fields of dataclasses and pydantic models: names, types and defaults.

NO_DEFAULT = sentinel("NO_DEFAULT")
_COLLECTIONS = (list, dict, set, frozenset, tuple)


class ModelField(NamedTuple):
    """A field of a dataclass or a pydantic model."""

    name: str
    """The field's name in the schema."""
    attribute: str
    """The field's name in Python."""
    kind: Any
    """Its type, as the class names it."""
    default: Any
    """The default. It is NO_DEFAULT if there is none, or each object gets a new one."""


def is_model(kind: Any) -> bool:
    """Return whether this is a dataclass or a pydantic model."""
    return isinstance(kind, type) and (dataclasses.is_dataclass(kind) or is_pydantic(kind))


def is_pydantic(kind: Any) -> bool:
    """Return whether this is a pydantic model. Does not import pydantic."""
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and isinstance(kind, type) and issubclass(kind, pydantic.BaseModel)


def is_root_model(kind: Any) -> bool:
    """Return whether this is a pydantic model that stands for the value of its only field, `root`."""
    return bool(getattr(kind, "__pydantic_root_model__", False))


def fields_of(model: type) -> list[ModelField]:
    """Return the fields in their order. Raises TypeError if the name of a type cannot be found."""
    if hasattr(model, "__pydantic_fields__"):  # pydantic's dataclasses have it too
        return list(_of_pydantic(model.__pydantic_fields__))
    try:
        hints = typing.get_type_hints(model, include_extras=True)
    except NameError as error:
        raise TypeError(
            f"{model.__name__}: {error}: types of its fields must be known at the top of its module"
        ) from error
    return [
        ModelField(one.name, one.name, hints[one.name], _default(one.default, one.default_factory, dataclasses.MISSING))
        for one in dataclasses.fields(model)
        if one.init
    ]


def maker_of(model: type) -> Callable[[Mapping[str, Any]], Any]:
    """Return a function that makes an object from the values of its attributes."""
    if not is_pydantic(model):
        return lambda values: model(**values)
    validate: Callable[..., Any] = model.model_validate  # type: ignore[attr-defined]  # of pydantic
    if is_root_model(model):
        return lambda values: validate(values["root"])
    if any(field.validation_alias for field in model.model_fields.values()):  # type: ignore[attr-defined]  # the same
        return lambda values: validate(values, by_alias=False, by_name=True)
    return validate


def _of_pydantic(fields: Mapping[str, Any]) -> Iterator[ModelField]:
    for name, field in fields.items():
        kind = typing.Annotated[(field.annotation, *field.metadata)] if field.metadata else field.annotation
        default = _default(field.default, field.default_factory, sys.modules["pydantic_core"].PydanticUndefined)
        yield ModelField(field.serialization_alias or field.alias or name, name, kind, default)


def _default(default: Any, factory: Any, missing: Any) -> Any:
    """Return the default that all objects share. A factory of differing values, such as ids, gives none."""
    if default is not missing:
        return default
    if factory is missing or factory is None:
        return NO_DEFAULT
    try:
        first, second = factory(), factory()
    except TypeError:  # pydantic's factories may take the other values
        return NO_DEFAULT
    return first if first == second and (isinstance(first, _COLLECTIONS) or is_model(type(first))) else NO_DEFAULT


# ---- Turns values of Python types into those of fastavro, and back.

_DEFAULTS = {"null": type(None), "boolean": bool, "long": int, "double": float, "string": str, "bytes": bytes}
"""The classes of default values, which choose the type in a union."""
_READ_AS: dict[str, type] = {**_DEFAULTS, "int": int, "array": list, "map": dict}
"""The classes that fastavro returns for the types that are no records."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class AvroTypeMapping(NamedTuple):
    """The Avro schema of a Python type, with the conversions of its values."""

    schema: Any
    kinds: tuple[type, ...]
    """The classes of its values."""
    dump: Convert | None = None
    """Converts a value to fastavro's form. None if no conversion is needed."""
    load: Convert | None = None
    """Converts fastavro's form to a value."""
    literals: frozenset[str] = frozenset()
    """In the mapping of a whole schema, the names of the enums that stand for a `Literal`."""


class AvroRecordConverter:
    """A converter between the objects of a dataclass or a pydantic model and fastavro's dictionaries."""

    def __init__(self, model: type) -> None:
        self._model = model
        self._parts: list[tuple[str, str, Convert | None]] = []
        self._loads: list[tuple[str, str, Convert | None]] = []
        self._make = maker_of(model)
        self._derived = derived_fields(model)
        self._is_pydantic = hasattr(model, "__pydantic_fields__")

    def add(self, name: str, attribute: str, part: AvroTypeMapping) -> None:
        """Add a field."""
        self._parts.append((name, attribute, part.dump))
        self._loads.append((name, attribute, part.load))

    def dump(self, value: Any) -> dict[str, Any]:
        """Return the fields of an object. Raises MismatchError."""
        if type(value) is not self._model:
            check_class(self._model, value)
        if self._is_pydantic and (extra := getattr(value, "__pydantic_extra__", None)):
            raise MismatchError(
                f"{self._model.__name__} has extra fields, which Avro would lose: {', '.join(extra)}. "
                'Declare them, or use format="json"'
            )
        out = {}
        for name, attribute, dump in self._parts:
            part = getattr(value, attribute)
            if dump is not None:
                try:
                    part = dump(part)
                except MismatchError as error:
                    raise MismatchError(f"{name}: {error}") from None
            out[name] = part
        if self._derived:
            check_derived(self._derived, value, lambda: self.load(out))
        return out

    def load(self, values: dict[str, Any]) -> Any:
        """Make the object."""
        return self._make(
            {attribute: values[name] if load is None else load(values[name]) for name, attribute, load in self._loads}
        )


class AvroUnionConverter:
    """A converter of the values of a union. fastavro has pairs of name and dictionary for records in unions."""

    def __init__(self, branches: Sequence[AvroTypeMapping], written: Sequence[str]) -> None:
        """`written` has each branch's type in Avro, or for a record its full name."""
        self._branches = [
            (one, None if kind in _READ_AS else kind) for one, kind in zip(branches, written, strict=True)
        ]
        self._by_class = {branch[0].kinds[0]: branch for branch in reversed(self._branches)}
        self._loads: dict[str | type, Convert | None] = {}
        """By a record's name, or by the class that fastavro returns."""
        for one, kind in zip(branches, written, strict=True):
            is_logical = isinstance(one.schema, dict) and "logicalType" in one.schema
            self._loads[one.kinds[0] if is_logical else _READ_AS.get(kind, kind)] = one.load

    def dump(self, value: Any) -> Any:
        """Return fastavro's value. Raises MismatchError."""
        branch, name = self._by_class.get(type(value)) or self._nearest(value)
        dumped = value if branch.dump is None else branch.dump(value)
        return dumped if name is None else (name, dumped)

    def _nearest(self, value: Any) -> tuple[AvroTypeMapping, str | None]:
        """Return the branch of the nearest base class. A dictionary is a collection too, but is meant as a map."""
        bases = (self._by_class.get(base) for base in (*type(value).__mro__, Mapping) if isinstance(value, base))
        others = (branch for branch in self._branches if isinstance(value, branch[0].kinds))
        branch = next(filter(None, bases), None) or next(others, None)
        if branch is None:
            raise MismatchError(f"{shown(value)} has none of the types that are allowed here")
        if is_model(model := branch[0].kinds[0]):
            check_member(model, value)
        return branch

    def load(self, value: Any) -> Any:
        """Return the value."""
        key, value = value if type(value) is tuple else (type(value), value)
        if key not in self._loads and not any(isinstance(value, one.kinds) for one, _ in self._branches):
            raise ValueError(f"{shown(value)} has none of the types that the consumer allows here")
        load = self._loads.get(key)
        return value if load is None else load(value)


def of_optional(convert: Convert | None) -> Convert | None:
    """Wrap a converter so that None stays None."""
    return None if convert is None else lambda value: None if value is None else convert(value)


def each(make: Convert, convert: Convert | None) -> Convert:
    """Make a collection of the converted items."""
    if convert is None:
        return make
    return lambda items: make([convert(item) for item in items])


def listed(dump: Convert | None) -> Convert:
    """Make a list of the items of a collection. Text does not count as a collection."""

    def convert(items: Any) -> list[Any]:
        if type(items) is not list and (isinstance(items, (str, bytes, Mapping)) or not isinstance(items, Iterable)):
            raise MismatchError(f"{shown(items)} is no list")
        return list(items) if dump is None else [dump(item) for item in items]

    return convert


def values(convert: Convert | None) -> Convert:
    """Make a dictionary of the converted values. It is a copy, since objects must not share a default."""

    def copy(items: Any) -> dict[Any, Any]:
        if type(items) is not dict and not isinstance(items, Mapping):
            raise MismatchError(f"{shown(items)} is no dictionary")
        return dict(items) if convert is None else {key: convert(value) for key, value in items.items()}

    return copy


def lookup(known: Mapping[Any, Any], what: str) -> Convert:
    """Return a converter that looks values up in `known`, and refuses others."""

    def convert(value: Any) -> Any:
        try:
            return known[value]
        except KeyError, TypeError:
            raise MismatchError(f"{shown(value)} is no {what}") from None

    return convert


def instant(value: Any) -> Any:
    """Refuse a datetime without a time zone: a reader in another zone would take it for another instant."""
    if not isinstance(value, datetime):
        raise MismatchError(f"{shown(value)} is no datetime")
    if value.tzinfo is None:
        raise MismatchError(f"{value!r} has no time zone, so it is no certain time: use datetime.now(timezone.utc)")
    return value


def not_raw(kind: type, raw: type | tuple[type, ...]) -> Convert:
    """Refuse what fastavro would take for the stored form of a logical type, such as a number for a count of days."""

    def convert(value: Any) -> Any:
        if type(value) is not kind and isinstance(value, raw):
            raise MismatchError(f"{shown(value)} is no {kind.__name__}")
        return value

    return convert


def uuid_or_text(value: Any) -> Any:
    """Refuse a text that readers cannot make a UUID of."""
    if isinstance(value, str):
        try:
            UUID(value)
        except ValueError:
            raise MismatchError(f"{shown(value)} is no UUID") from None
    return value


def short_decimal(value: Decimal) -> Decimal:
    """Drop the zeros at the end that the schema's scale has added."""
    sign, digits, exponent = value.as_tuple()
    if not isinstance(exponent, int):
        return value
    drop = 0
    while drop < -exponent and drop < len(digits) - 1 and digits[-1 - drop] == 0:
        drop += 1
    if not any(digits):
        return Decimal(0)
    return Decimal((sign, digits[: len(digits) - drop], exponent + drop)) if drop else value


def default_of(schema: Any, value: Any, named: Mapping[str, Any]) -> Any:
    """Return a default as a schema's JSON writes it. `value` is fastavro's. Raises ValueError if that is impossible."""
    if isinstance(schema, list):
        return default_of(schema[0], value, named)
    if isinstance(schema, str):
        return default_of(named[schema], value, named) if schema in named else _plain_default(schema, value)
    match schema["type"], schema.get("logicalType"):
        case "record", _:
            name, record = value if type(value) is tuple else (schema["name"], value)
            if name != schema["name"]:
                raise ValueError(f"it is a {name}")
            return {one["name"]: default_of(one["type"], record[one["name"]], named) for one in schema["fields"]}
        case "array", _:
            return [default_of(schema["items"], item, named) for item in value]
        case "map", _:
            return {key: default_of(schema["values"], item, named) for key, item in value.items()}
        case _, None:
            return _plain_default(schema["type"], value)
        case _, logical:
            return _logical_default(logical, schema, value)


def _plain_default(kind: str, value: Any) -> Any:
    if type(value) is not _DEFAULTS.get(kind, type(value)) and not (kind == "double" and type(value) is int):
        raise ValueError(f"{shown(value)} is no {kind}")
    if isinstance(value, bytes):
        return value.decode("latin-1")
    if isinstance(value, float) and not isfinite(value):
        raise ValueError(f"JSON has no {value}")
    return value


def _logical_default(logical: str, schema: Mapping[str, Any], value: Any) -> Any:
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, datetime):
        elapsed = value - _EPOCH
        return (elapsed.days * 86_400 + elapsed.seconds) * 1_000_000 + elapsed.microseconds
    if isinstance(value, date):
        return value.toordinal() - _EPOCH.toordinal()
    if isinstance(value, time):
        return ((value.hour * 60 + value.minute) * 60 + value.second) * 1_000_000 + value.microsecond
    if isinstance(value, Decimal):
        unscaled = int(value.scaleb(schema["scale"]))
        return unscaled.to_bytes(unscaled.bit_length() // 8 + 1, "big", signed=True).decode("latin-1")
    raise ValueError(f"{shown(value)} is no {logical}")


# ---- The schemas of Python types.

NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
PRECISION, SCALE = 38, 9
"""The precision and scale of a Decimal without limits of its own: all digits, and those after the point."""


def _real(kind: Any) -> Any:
    """Return a type, but for freezegun's `date` or `datetime` the class that it stands in for."""
    return kind.__base__ if getattr(kind, "__module__", None) == "freezegun.api" else kind


_PLAIN: dict[Any, Any] = {
    bool: "boolean",
    int: "long",
    float: "double",
    str: "string",
    bytes: "bytes",
    type(None): "null",
    UUID: {"type": "string", "logicalType": "uuid"},
    _real(date): {"type": "int", "logicalType": "date"},
    time: {"type": "long", "logicalType": "time-micros"},
}
_DUMPS: dict[type, Convert] = {UUID: uuid_or_text, _real(date): not_raw(date, Integral), time: not_raw(time, Integral)}
_OF_PYDANTIC: dict[str, Any] = {
    "EmailStr": str,
    "AwareDatetime": datetime,
    "PastDatetime": datetime,
    "FutureDatetime": datetime,
    "PastDate": date,
    "FutureDate": date,
}
"""pydantic's types, by name, whose values are those of another type."""
_ARRAYS: dict[Any, Any] = {
    list: list, Sequence: list, MutableSequence: list, Collection: list, tuple: tuple,
    set: set, MutableSet: set, frozenset: frozenset, Set: frozenset,
}  # fmt: skip
_MAPS = (dict, Mapping, MutableMapping)


def mapped(kind: Any, namespace: str | None = None) -> AvroTypeMapping:
    """Return the Avro mapping of a Python type. `namespace` is that of its named types.

    Raises TypeError for a type that has no schema. The message names the field.
    """
    mapper = _AvroTypeMapper(namespace)
    return mapper.of(kind, "")._replace(literals=frozenset(mapper.literals))


class _AvroTypeMapper:
    """The mapper of one schema's types. A named type is defined at its first use, and referred to by name later."""

    def __init__(self, namespace: str | None) -> None:
        self._namespace = namespace
        self._known: dict[Any, AvroTypeMapping] = {}
        """The mappings of records and enums by their Python type. Their schema is only the name."""
        self._named: dict[str, Any] = {}
        """The complete schemas of records and enums, by their full names."""
        self.literals: set[str] = set()

    def of(self, kind: Any, path: str) -> AvroTypeMapping:
        """Map a type. `path` says where it is used, such as `Order.items`."""
        kind, limits = bare(kind)
        kind = _real(kind)
        if kind in self._known:
            return self._known[kind]
        if kind is Decimal:
            return _decimal(limits)
        if kind is _real(datetime):
            return AvroTypeMapping({"type": "long", "logicalType": "timestamp-micros"}, (datetime,), instant)
        if kind in _PLAIN:
            return AvroTypeMapping(_PLAIN[kind], (float, int) if kind is float else (kind,), _DUMPS.get(kind))
        if is_model(kind):
            return self._record(kind)
        if isinstance(kind, type) and issubclass(kind, enum.Enum):
            return self._enum(kind, {member: member.name for member in kind}, kind.__name__)
        if isinstance(kind, type) and kind.__module__.partition(".")[0] == "pydantic":
            if kind.__name__ in _OF_PYDANTIC:
                return self.of(_OF_PYDANTIC[kind.__name__], path)
            if kind.__name__.endswith("Url"):
                return AvroTypeMapping("string", (kind,), str, kind)
        return self._composed(kind, path)

    def _composed(self, kind: Any, path: str) -> AvroTypeMapping:
        origin, parts = typing.get_origin(kind), typing.get_args(kind)
        if origin is Literal:
            return self._literal(parts, path)
        if origin in {typing.Union, types.UnionType}:
            return self._union([self.of(part, path) for part in members_of(kind)], path)
        if origin in _ARRAYS and (len(parts) == 1 or (origin is tuple and parts[1:] == (...,))):
            item = self.of(parts[0], path)
            load = each(_ARRAYS[origin], item.load)
            return AvroTypeMapping({"type": "array", "items": item.schema}, (Collection,), listed(item.dump), load)
        if origin in _MAPS and parts[0] is str:
            item = self.of(parts[1], path)
            schema = {"type": "map", "values": item.schema}
            return AvroTypeMapping(schema, (Mapping,), values(item.dump), values(item.load))
        if origin in _MAPS:
            raise TypeError(f"{_at(path)} has keys of the type {_name(parts[0])}: the keys of Avro's maps are str")
        if isinstance(kind, type) and issubclass(kind, Message):
            raise TypeError(
                f"{_at(path)} has the Protobuf class {_name(kind)}, which cannot be part of another type. "
                "Give each topic its class, or put the messages into a oneof"
            )
        raise TypeError(
            f"{_at(path)} has the type {_name(kind)}, which has no schema. "
            "Use a type such as str, list[str], datetime, or a dataclass"
        )

    # -- named types

    def _define(self, kind: Any, name: str) -> str:
        """Return the full name of a new type."""
        name = re.sub(r"[^A-Za-z0-9_]+", "_", name).strip("_")
        full = f"{self._namespace}.{name}" if self._namespace else name
        if not NAME.fullmatch(name):
            raise TypeError(f"the name of {_name(kind)} is not allowed in Avro: letters, digits and _ are")
        if full in self._named:
            raise TypeError(f"two different types of the schema have the name {name}: rename one of them")
        self._named[full] = None
        return full

    def _record(self, model: type) -> AvroTypeMapping:
        full = self._define(model, model.__name__)
        converter = AvroRecordConverter(model)
        self._known[model] = AvroTypeMapping(full, (model,), converter.dump, converter.load)
        fields: list[dict[str, Any]] = []
        schema = {"type": "record", "name": full, "fields": fields}
        for field in fields_of(model):
            name = field.name if NAME.fullmatch(field.name) else field.attribute
            part = self.of(field.kind, f"{model.__name__}.{name}")
            converter.add(name, field.attribute, part)
            fields.append(self._field(name, field, part))
        self._named[full] = schema
        return self._known[model]._replace(schema=schema)

    def _field(self, name: str, field: ModelField, part: AvroTypeMapping) -> dict[str, Any]:
        if field.default is NO_DEFAULT:
            return {"name": name, "type": part.schema}
        try:
            value = field.default if part.dump is None else part.dump(field.default)
            for schema in _beginning_with_each(part.schema):  # a default is of the first type of a union
                with suppress(TypeError, ValueError, ArithmeticError, AttributeError, LookupError):
                    return {"name": name, "type": schema, "default": default_of(schema, value, self._named)}
        except TypeError, AttributeError:  # the model has a default of another type
            pass
        return {"name": name, "type": part.schema}

    def _enum(self, kind: Any, symbols: Mapping[Any, str], name: str) -> AvroTypeMapping:
        full = self._define(kind, name)
        if any(not NAME.fullmatch(symbol) for symbol in symbols.values()):
            raise TypeError(f"{name} has members that Avro does not allow: letters, digits and _ are")
        members = {symbol: member for member, symbol in symbols.items()}
        schema = self._named[full] = {"type": "enum", "name": full, "symbols": list(members)}
        kinds = tuple(dict.fromkeys(map(type, symbols)))
        self._known[kind] = AvroTypeMapping(full, kinds, lookup(symbols, name), lookup(members, name))
        return self._known[kind]._replace(schema=schema)

    def _literal(self, allowed: tuple[Any, ...], path: str) -> AvroTypeMapping:
        if all(isinstance(value, str) and NAME.fullmatch(value) for value in allowed):
            name = "".join(part[:1].upper() + part[1:] for part in path.split(".")) or "Choice"
            mapping = self._enum(Literal[allowed], {value: value for value in allowed}, name)
            self.literals.add(mapping.schema["name"])
            return mapping
        kinds = {type(value) for value in allowed}
        if len(kinds) != 1 or not kinds <= _PLAIN.keys():
            raise TypeError(f"{_at(path)} is a Literal of several types: use values of one type")
        check = lookup({value: value for value in allowed}, f"value of {_at(path)}")
        return AvroTypeMapping(_PLAIN[kinds.pop()], tuple({type(value) for value in allowed}), check, check)

    def _union(self, parts: Sequence[AvroTypeMapping], path: str) -> AvroTypeMapping:
        branches = sorted(parts, key=lambda one: one.schema != "null")
        written = [self._written(one.schema) for one in branches]
        for kind in written:
            if written.count(kind) > 1:
                text = f"{_at(path)} allows several types that are all {kind} in Avro: put each in a dataclass"
                raise TypeError(text)
        schema = [one.schema for one in branches]
        kinds = tuple(kind for one in branches for kind in one.kinds)
        if len(branches) == 2 and schema[0] == "null":
            return AvroTypeMapping(schema, kinds, of_optional(branches[1].dump), of_optional(branches[1].load))
        union = AvroUnionConverter(branches, written)
        return AvroTypeMapping(schema, kinds, union.dump, union.load)

    def _written(self, schema: Any) -> str:
        """Return what must be different in each type of a union: the name of a record, else the type."""
        if isinstance(schema, str):
            schema = self._named.get(schema) or schema
        if isinstance(schema, str):
            return schema
        if schema["type"] == "record":
            return str(schema["name"])
        return "string" if schema["type"] == "enum" else str(schema["type"])  # fastavro reads both as str


def _beginning_with_each(schema: Any) -> list[Any]:
    if not isinstance(schema, list):
        return [schema]
    return [[one, *(other for other in schema if other is not one)] for one in schema]


def bare(kind: Any) -> tuple[Any, tuple[Any, ...]]:
    """Return the type behind Annotated, NewType and `type` statements, and the annotations."""
    limits: tuple[Any, ...] = ()
    while True:
        if typing.get_origin(kind) is typing.Annotated:
            limits = (*limits, *kind.__metadata__)
            kind = kind.__origin__
        elif hasattr(kind, "__supertype__"):
            kind = kind.__supertype__
        elif type(kind).__name__ == "TypeAliasType":
            kind = kind.__value__
        else:
            return (type(None) if kind is None else kind), limits


def members_of(kind: Any) -> list[Any]:
    """Return the types of a union, also of those inside it. Any other type is its own only member."""
    plain = bare(kind)[0]
    if typing.get_origin(plain) not in {typing.Union, types.UnionType}:
        return [kind]
    members = [member for part in typing.get_args(plain) for member in members_of(part)]
    return [member for index, member in enumerate(members) if member not in members[:index]]


def _decimal(limits: Sequence[Any]) -> AvroTypeMapping:
    """Map a Decimal, with the digits that pydantic's Field(max_digits=..., decimal_places=...) allows."""
    parts = [part for limit in limits for part in (limit, *getattr(limit, "metadata", ()))]
    digits = next((one.max_digits for one in parts if getattr(one, "max_digits", None) is not None), None)
    places = next((one.decimal_places for one in parts if getattr(one, "decimal_places", None) is not None), None)
    scale = SCALE if places is None else places
    precision = max(PRECISION if digits is None else digits, scale, 1)
    schema = {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}
    return AvroTypeMapping(
        schema, (Decimal,), not_raw(Decimal, (bytes, bytearray)), short_decimal if places is None else None
    )


def _at(path: str) -> str:
    return path or "the schema"


def _name(kind: Any) -> str:
    return getattr(kind, "__qualname__", None) or str(kind)
