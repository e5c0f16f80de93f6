"""The client's Avro codec. It encodes with the application's schema, and resolves the writer's schema when it reads."""

import contextlib
import json
from collections.abc import Callable, Collection, Iterator
from functools import partial
from io import BytesIO
from typing import Any, Literal

from penstock.client.errors import InvalidSchemaError
from penstock.client.schemas.avro_limits import RECORDS, checked_end, defined, marked, needs_check
from penstock.client.schemas.avro_resolution import resolved
from penstock.client.schemas.avro_writing import preparer
from penstock.client.schemas.codec import HEAD_BYTES, Decode, EncodingError, SchemaText, check_depth, library
from penstock.protocol.reasons import Reason
from penstock.protocol.schemas import avro_types as types
from penstock.protocol.schemas.avro_parsing import AvroSchemaParser, FieldDefaultChecker

# ---- Parses schemas for fastavro, including those that the registry accepts and fastavro's own parser rejects.
#
# A "form" is a schema or a part of one, in the shape that `fastavro.parse_schema` returns. `used` are the schemas that
# the root schema refers to.

type _Purpose = Literal["writing", "reading", "classes"]
"""What a schema's defaults are for. For reading into "classes", a record that is one of several types has its name."""
_INSIDE = {"array": "items", "map": "values"}
_WRONG_SHAPE = (ValueError, LookupError, TypeError, AttributeError)
DECLARED_PRECISION = "(precision)"
"""The attribute that has a decimal's precision in a schema for reading."""
_ALL_DIGITS = {"precision": 425_000_000}
"""fastavro rounds a decimal to its precision, which not every writer checks. So it reads with the highest precision
that Python has on all platforms."""


def parse(schema: SchemaText, defaults_for: _Purpose | None = None) -> Any:
    """Parse a schema for fastavro. A schema that data was written with needs no defaults. Raises InvalidSchemaError.

    Unless it is for writing, decimals are read with all their digits, and have their precision in DECLARED_PRECISION.
    """
    form = _form_of(schema, defaults_for)
    if defaults_for != "writing":
        form.widen_decimals()
    return form.marked(form.root)


def _form_of(schema: SchemaText, defaults_for: _Purpose | None) -> _FastavroForm:
    try:
        *used, root = [json.loads(text) for text in dict.fromkeys(_texts(schema))]
        if defaults_for and not used:  # only the registry's schemas have references
            _check(root)
        form = _FastavroForm(used, root, defaults_for)
        if defaults_for:
            form.convert_defaults()
    except (*_WRONG_SHAPE, RecursionError) as error:
        raise InvalidSchemaError(Reason.INVALID_SCHEMA, f"the text is no Avro schema: {error}") from error
    return form


def parse_with_marks(schema: SchemaText) -> tuple[Any, dict[str, Any]]:
    """Return the form of a schema from the registry, and the marks with which fastavro takes a part of it."""
    *used, root = [json.loads(text) for text in dict.fromkeys(_texts(schema))]
    form = _FastavroForm(used, root, None)
    return form.root, form.marked({})


def _texts(schema: SchemaText) -> Iterator[str]:
    """Yield the text of a schema after those that it refers to."""
    for used in schema.uses.values():
        yield from _texts(used)
    yield schema.text


def _check(schema: Any) -> None:
    """Validate a schema, since a consumer never registers its own. Either fastavro or the registry must accept it."""
    parser, fastavro = AvroSchemaParser(), library("fastavro", "Avro")
    try:
        fastavro.parse_schema(schema)
    except Exception:  # noqa: BLE001 - fastavro's parser raises anything
        parser.parse(schema)
        FieldDefaultChecker().check(one for one in parser.names.values() if isinstance(one, types.AvroRecord))


class _FastavroForm:
    """A schema as `fastavro.parse_schema` returns it: names are full, and all attributes stay."""

    def __init__(self, used: list[Any], root: Any, defaults_for: _Purpose | None) -> None:
        self._is_reader = defaults_for in ("reading", "classes")
        self._names_records = defaults_for == "classes"
        self._named: dict[str, Any] = {}
        self._primitives: list[dict[str, Any]] = []
        """The forms of primitive types that have attributes."""
        # If the application has had fastavro parse the schema, its named types are under "__named_schemas".
        attributes = root if isinstance(root, dict) else {}
        self._written = {name: (one, "") for name, one in attributes.get("__named_schemas", {}).items()}
        """Each named type as it was written, with the namespace around it."""
        self._of(used, "")
        self._named.clear()  # the line above only fills `_written`; a type is defined where the root first uses it
        self.root = self._of(root["type"] if attributes.keys() == {"type"} else root, "")

    def marked(self, form: Any) -> Any:
        """Return a whole schema with the marks that keep fastavro from parsing it again."""
        return marked(form, self._named)

    def _of(self, schema: Any, namespace: str) -> Any:
        """Return the form of a schema. A named type is written out at its first use, and is only a name later."""
        if isinstance(schema, list):
            return [self._of(branch, namespace) for branch in schema]
        kind = schema if isinstance(schema, str) else schema["type"]
        if kind in types.PRIMITIVES:
            if isinstance(schema, str):
                return schema
            self._primitives.append(dict(_without_invalid_decimal(schema)))
            return self._primitives[-1]
        if isinstance(schema, str) or kind not in (*RECORDS, *_INSIDE, "enum", "fixed"):
            return self._of(*(self._written.get(_full_name(kind, namespace)) or self._written[kind]))
        if kind in _INSIDE:
            return {**schema, _INSIDE[kind]: self._of(schema[_INSIDE[kind]], namespace)}
        name = _full_name(schema["name"], schema.get("namespace", namespace))
        if name in self._named:
            return name
        self._written[name] = schema, namespace
        form = self._named[name] = {**_without_invalid_decimal(schema), "name": name, "namespace": None}
        if kind in RECORDS:
            inner = name.rpartition(".")[0]
            form["fields"] = [{**one, "type": self._of(one["type"], inner)} for one in schema.get("fields", ())]
        return form

    def widen_decimals(self) -> None:
        """Keep fastavro from rounding the decimals that it reads."""
        for form in filter(_is_decimal, (*self._primitives, *self._named.values())):
            form.update({DECLARED_PRECISION: form["precision"]} | _ALL_DIGITS)

    def convert_defaults(self) -> None:
        """Convert the defaults to Python values, such as a number to a datetime. An invalid default stays as it is."""
        values = []
        for field in [one for form in self._named.values() if form["type"] in RECORDS for one in form["fields"]]:
            with contextlib.suppress(*_WRONG_SHAPE, RecursionError):
                values.append((field, self._value(field["type"], field["default"], must_fit=False)))
        for field, value in values:  # only now, since a record's default may need those of its fields as written
            field["default"] = value

    def _value(self, form: Any, value: Any, must_fit: bool) -> Any:
        """Convert a default from JSON. With `must_fit`, one of another type raises, so a union can try each branch."""
        if isinstance(form, list):
            return self._value_in_union(form, value, must_fit)
        form = defined(form, self._named)
        kind = form["type"]
        if kind in RECORDS:
            given = {one["name"]: one["default"] for one in form["fields"] if "default" in one} | value
            return {one["name"]: self._value(one["type"], given[one["name"]], must_fit) for one in form["fields"]}
        if kind == "map":
            return {key: self._value(form["values"], item, must_fit) for key, item in value.items()}
        if kind == "array" and isinstance(value, list):
            return [self._value(form["items"], item, must_fit) for item in value]
        if kind == "array" or (must_fit and not FieldDefaultChecker().fits(_simple_type(form), value)):
            raise TypeError(f"the default is no {kind}")
        value = value.encode("latin-1") if kind in {"bytes", "fixed"} else value
        read = library("fastavro.read", "Avro").LOGICAL_READERS.get(f"{kind}-{form.get('logicalType')}")
        if read and isinstance(value, int | str | bytes):
            with contextlib.suppress(ValueError, OverflowError):  # the empty string is a usual default of a uuid
                return read(value, form | _ALL_DIGITS, None)
        return float(value) if kind in {"float", "double"} else value

    def _value_in_union(self, union: list[Any], value: Any, must_fit: bool) -> Any:
        has_string = any(one == "string" or (isinstance(one, dict) and one["type"] == "string") for one in union)
        for branch in union:
            with contextlib.suppress(*_WRONG_SHAPE):
                converted = self._value(branch, value, must_fit=True)
                name = self._name_in(union, branch)
                if name:
                    return name, converted
                # For writing, a text default is a string, even if the union has bytes first.
                return value if has_string and isinstance(converted, bytes) and not self._is_reader else converted
        return self._value(union[0], value, must_fit)

    def _name_in(self, union: list[Any], branch: Any) -> str | None:
        """Return the name with which a default of this branch comes, as the records of `avro_resolution` do."""
        form = defined(branch, self._named)
        is_choice = sum(one != "null" for one in union) > 1
        return form["name"] if self._names_records and is_choice and form["type"] in RECORDS else None


def _full_name(name: str, namespace: str | None) -> str:
    return f"{namespace}.{name}" if namespace and "." not in name else name


def _simple_type(form: dict[str, Any]) -> types.Type:
    return AvroSchemaParser().parse({**form, "name": "Any", "namespace": None, "aliases": [], "default": None})


def _without_invalid_decimal(form: dict[str, Any]) -> dict[str, Any]:
    """Return an invalid decimal as its plain type, as the specification says. fastavro would fail on each value."""
    return {**form, "logicalType": None} if _is_decimal(form) and not types.decimal_of(_simple_type(form)) else form


def _is_decimal(form: dict[str, Any]) -> bool:
    return form.get("logicalType") == "decimal" and form["type"] in ("bytes", "fixed")


# ---- The codec.


class AvroCodec:
    """The codec for Avro. Without a mapping, values are as fastavro has them: records are dictionaries."""

    def __init__(
        self,
        schema: SchemaText,
        dump: Callable[[Any], Any] | None = None,
        load: Callable[[Any], Any] | None = None,
        literals: Collection[str] = (),
    ) -> None:
        """`dump` converts objects to fastavro's values, and `load` does the opposite. Raises InvalidSchemaError.

        `literals` are the names of the enums that stand for a `Literal`.
        """
        self._write = library("fastavro", "Avro").schemaless_writer
        self.schema = schema
        self._dump, self._load, self._literals = dump, load, literals
        self._parsed, self._reader = parse(schema, "writing"), parse(schema, "reading" if load is None else "classes")
        self._prepare = preparer(self._parsed)
        self._needs_check = needs_check(self._parsed)  # whether a value could exceed a limit of avro_limits

    def encode(self, value: Any) -> bytes:
        """See SchemaCodec."""
        if self._parsed == "bytes" and isinstance(value, bytes):
            return value  # as Confluent's serializers write it: without its length
        try:
            datum = value if self._dump is None else self._dump(value)
            if self._needs_check:
                check_depth(datum)
            out = BytesIO()
            self._write(out, self._parsed, self._prepare(datum))
        except Exception as error:
            cause = str(error) or type(error).__name__
            raise EncodingError(Reason.INVALID_ARGUMENT, f"it does not fit the schema: {cause}") from error
        return out.getvalue()

    def decoder(self, written: SchemaText) -> Decode:
        """See SchemaCodec."""
        if written.format != "avro":
            raise ValueError(f"it was written with {written.format.upper()}, and the consumer's schema is AVRO")
        original = parse(written)
        writer, reader = resolved(original, self._reader, of_classes=self._load is not None, literals=self._literals)
        is_same = written == self.schema or original == parse(self.schema)  # fastavro then has nothing to resolve
        return _decoder(original, writer, None if is_same else reader, self._load)


def decoder(writer: Any, reader: Any, load: Callable[[Any], Any] | None, *, is_whole: bool = False) -> Decode:
    """Return a function that reads data of the writer's schema. Without a `reader`, it is read as written.

    `load` gets the records of a union with several of them as pairs with their names. With `is_whole`, the function
    refuses data that goes on after the value.
    """
    form, reader = (writer, None) if reader is None else resolved(writer, reader, of_classes=False)
    return _decoder(writer, form, reader, load, with_names=load is not None, is_whole=is_whole)


def _decoder(
    original: Any,
    writer: Any,
    reader: Any,
    load: Callable[[Any], Any] | None,
    *,
    with_names: bool = False,
    is_whole: bool = False,
) -> Decode:
    """`original` is the schema of the data, and `writer` the form of it that fastavro gets."""
    read = library("fastavro", "Avro").schemaless_reader
    if with_names:
        read = partial(read, return_record_name=True, return_record_name_override=True)
    is_checked = needs_check(original)
    is_bare = writer == "bytes" and reader in (None, "bytes")

    def decode(data: bytes) -> Any:
        if is_bare:
            return data[HEAD_BYTES:]
        if is_checked:
            checked_end(original, data, HEAD_BYTES)
        stream = BytesIO(data)
        stream.seek(HEAD_BYTES)
        try:
            value = read(stream, writer, reader)
            if load is not None:
                value = load(value)
        except RecursionError as error:  # fastavro's own limit may be reached at 68 levels.
            raise ValueError(f"it is nested too deeply: {error}") from None
        if is_whole and (left := len(data) - stream.tell()):
            raise ValueError(f"{left} bytes follow the value")
        return value

    return decode
