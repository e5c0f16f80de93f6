"""`Schema`, by which applications say how keys and values are serialized: from a class, a schema's text or a file."""

import json
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache, partial
from pathlib import Path
from types import UnionType
from typing import Any, Protocol, overload

from google.protobuf.message import Message

from penstock._listing import without_lazy_imports
from penstock.client.checks import invalid, one_of
from penstock.client.errors import InvalidSchemaError
from penstock.client.schemas.codec import (
    FORMATS,
    HEAD_BYTES,
    Decode,
    Format,
    SchemaCodec,
    SchemaText,
    TooDeepError,
    check_json_depth,
)
from penstock.protocol import text_files
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.text_files import FileError
lazy from penstock.client.schemas import avro, protobuf
lazy from penstock.client.schemas.avro import AvroCodec
lazy from penstock.client.schemas.avro_types import mapped
lazy from penstock.client.schemas.json_codec import JsonCodec, JsonModelCodec
lazy from penstock.client.schemas.protobuf import ProtobufCodec

__dir__ = without_lazy_imports(globals())

# ---- Schema files.

ENDINGS: dict[str, Format] = {".avsc": "avro", ".json": "json", ".proto": "protobuf"}


def read_text(path: Path) -> str:
    """Return the text of a file, without a byte-order mark, and with \\n at the ends of lines.

    Raises OSError, and InvalidSchemaError if it is empty, or no text in a known encoding.
    """
    try:
        text = text_files.read_text(path)
    except FileError as error:
        if isinstance(error.__cause__, OSError):
            raise error.__cause__ from None
        raise InvalidSchemaError(Reason.INVALID_SCHEMA, str(error)) from None
    if not text.strip():
        raise InvalidSchemaError(Reason.INVALID_SCHEMA, f"{path} is empty")
    return text


def format_of(path: Path) -> Format | None:
    """Return the format that the file's ending names."""
    return ENDINGS.get(path.suffix.lower())


# ---- Schemas and their codecs.

_JSON_WORDS = frozenset(
    ("$schema", "$id", "$ref", "$defs", "definitions", "properties", "anyOf", "oneOf", "allOf", "const", "enum")
)
_JSON_TYPES = ("object", "integer", "number")
_JSON_BEGINS = ("{", "[", '"')
_SIGNS_OF_PROTO = (";", "{", "\n")
"""A .proto text has one of these characters, and the path of a file has none."""
_AVRO_TYPES = frozenset(("null", "boolean", "int", "long", "float", "double", "bytes", "string"))


class Schema[V = bytes]:
    """The schema of keys or values, with settings. With default settings, a client also takes the class itself.

    `of` is a dataclass, a pydantic model, another type such as `str` or `list[Order]`, or a generated protobuf class.
    Or it is a schema of Avro or JSON Schema: a dictionary, a text, or the path of a file. Keys and values are then
    dictionaries, lists and scalars, as from `json.loads`; Avro also has bytes, datetime, Decimal and others.

    - `format`: "avro" or "json". Default: "avro" for classes; for schemas, what they look like.
    - `register`: register the schema with the first record of a topic. If False, it must be registered already.
    - `namespace`: the namespace of the types in Avro, as in "com.example".
    """

    keeps_others = False
    """Data without a schema stays bytes, instead of being an error."""

    @overload
    def __init__(
        self, of: type[V], *, format: Format | None = ..., register: bool = ..., namespace: str | None = ...
    ) -> None: ...
    @overload
    def __init__(
        self: Schema[Any],
        of: Mapping[str, Any] | Sequence[Any] | str | Path | UnionType,
        *,
        format: Format | None = ...,
        register: bool = ...,
        namespace: str | None = ...,
    ) -> None: ...

    def __init__(
        self,
        of: Any,
        *,
        format: Format | None = None,  # noqa: A002 - the word that everybody looks for
        register: bool = True,
        namespace: str | None = None,
    ) -> None:
        """Raises TypeError if a type has no schema, and InvalidSchemaError."""
        if format is not None:
            one_of("format", format, FORMATS)
        self.register = register
        self._codecs = _codecs_of(of, format, namespace)
        self.format: Format = next(iter(self._codecs)) if format is None else format
        if self.format not in self._codecs:
            raise invalid(f"{of!r:.100} has no schema in {self.format}, only in {', '.join(self._codecs)}")
        self.codec(self.format)  # finds errors now

    @classmethod
    def as_written(cls) -> Schema[Any]:
        """For consumers: read everything with the schema that it was written with, into dictionaries and the like.

        Data without a schema that the cluster knows stays bytes.
        """
        return _WriterSchema()

    def codec(self, format: Format) -> SchemaCodec:  # noqa: A002
        """Return the codec for this format. Raises ValueError if there is none."""
        make = self._codecs.get(format)
        if make is None:
            raise ValueError(
                f"it was written with {format.upper()}, and the consumer's schema is {self.format.upper()}"
            )
        return make()

    def decoder(self, written: SchemaText) -> Decode:
        """Return a function that reads data of the writer's schema. Raises ValueError."""
        return self.codec(written.format).decoder(written)


class _WriterSchema(Schema[Any]):
    """The schema of `Schema.as_written`: each record is read with the schema that it was written with."""

    keeps_others = True

    def __init__(self) -> None:
        self.register = False
        self._codecs = {}
        self.format = "avro"

    def decoder(self, written: SchemaText) -> Decode:
        if written.format == "avro":
            return avro.decoder(avro.parse(written), None, None)
        if written.format == "json":
            return _json_as_written
        return protobuf.written_decoder(written)


def _json_as_written(data: bytes) -> Any:
    try:
        value = json.loads(data[HEAD_BYTES:])
    except RecursionError:
        raise TooDeepError from None
    check_json_depth(value, data)
    return value


def schema_of(given: Any) -> Schema[Any]:
    """Return a schema for what the application has given."""
    return given if isinstance(given, Schema) else Schema(given)


# ---- The schemas of a client's topics.


class _Untyped[V](Protocol):
    """A dictionary or a union as a schema. Type checkers then take keys or values for `Any` rather than for bytes.

    They find the parameter in `__reduce__`, since both classes declare that it returns a tuple of `Any`.
    """

    def __reduce__(self) -> str | tuple[V, ...]: ...
    def __getitem__(self, key: Any, /) -> Any: ...


type SchemaArgument[V] = type[V] | Schema[V] | _Untyped[V] | None
"""What clients take as `value_schema` and `key_schema`: one schema, or a dictionary with one for each topic."""


class TopicSchemas:
    """The schemas of a client's keys, or of its values: one for all topics, or one for each of some topics."""

    def __init__(self, given: Any) -> None:
        """Raises TypeError if a class has no schema, and InvalidRequestError."""
        self.by_topic: dict[str, Schema[Any]] = {}
        self.default: Schema[Any] | None = None
        """The schema of the topics that are not in `by_topic`."""
        if isinstance(given, Mapping) and not _is_schema(given):
            self.by_topic = {topic: _schema_of_topic(topic, one) for topic, one in given.items() if one is not None}
        elif given is not None:
            self.default = schema_of(given)

    def __bool__(self) -> bool:
        """Whether any topic has a schema."""
        return self.default is not None or bool(self.by_topic)

    def of(self, topic: str) -> Schema[Any] | None:
        """Return a topic's schema, or None if it has bytes."""
        return self.by_topic.get(topic, self.default)


def _is_schema(given: Mapping[Any, Any]) -> bool:
    """Return whether a dictionary is a schema of Avro or JSON Schema. Otherwise its keys are topics."""
    try:
        json.dumps(given)
    except TypeError:  # it has a class, a `Schema` or a path
        return False
    return "type" in given or _format_of_schema(given) == "json"


def _schema_of_topic(topic: Any, given: Any) -> Schema[Any]:
    if not isinstance(topic, str):
        raise invalid(f"a dictionary of schemas has the names of topics as its keys, not {topic!r:.100}")
    try:
        return schema_of(given)
    except (TypeError, OSError, PenstockError) as error:
        error.add_note(f"It was given as the schema of the topic {topic!r}.")
        raise


def _codecs_of(of: Any, wanted: Format | None, namespace: str | None) -> dict[Format, Callable[[], SchemaCodec]]:
    """Return a factory for the codec of each possible format. Each codec is made once, when it is needed."""
    if isinstance(of, (Mapping, str, Path)) or type(of) is list:
        text = text_of(of, wanted)
        if text.format == "protobuf":
            raise invalid("a .proto file alone is not enough: give the class that protoc has generated of it")
        return {text.format: _once(partial(_of_text, text))}
    if isinstance(of, type) and issubclass(of, Message):
        return {"protobuf": _once(partial(_of_message, of))}
    return {"avro": _once(partial(_avro_of_type, of, namespace)), "json": _once(partial(_json_of_type, of, wanted))}


def _once(make: Callable[[], SchemaCodec]) -> Callable[[], SchemaCodec]:
    return lru_cache(1)(make)


def _of_text(text: SchemaText) -> SchemaCodec:
    if text.format == "avro":
        return AvroCodec(text)
    return JsonCodec(text)


def _of_message(kind: type[Message]) -> SchemaCodec:
    return ProtobufCodec(kind)


def _avro_of_type(kind: Any, namespace: str | None) -> SchemaCodec:
    mapping = mapped(kind, namespace)
    return AvroCodec(SchemaText("avro", json.dumps(mapping.schema)), mapping.dump, mapping.load, mapping.literals)


def _json_of_type(kind: Any, wanted: Format | None) -> SchemaCodec:
    codec = JsonModelCodec(kind)
    if wanted == "json":  # otherwise it only reads, and the writer's schema may tell the classes apart
        codec.check_unions()
    return codec


def text_of(of: Any, wanted: Format | None) -> SchemaText:
    """Return the text and format of a schema that is not a class. A string that cannot be a schema is a file's path."""
    if isinstance(of, str) and any(sign in of for sign in _SIGNS_OF_PROTO) and not of.lstrip().startswith(_JSON_BEGINS):
        return SchemaText(wanted or "protobuf", of)
    if isinstance(of, str) and (of.lstrip().startswith(_JSON_BEGINS) or of in _AVRO_TYPES):
        of = of if of not in _AVRO_TYPES else json.dumps(of)
    elif isinstance(of, (str, Path)):
        path = Path(of)
        wanted, of = wanted or format_of(path), read_text(path)
    else:
        return SchemaText(wanted or _format_of_schema(of), json.dumps(of))
    return SchemaText(wanted or _format_of_schema(_loaded(of)), of)


def _loaded(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return None  # the codec reports the error


def _format_of_schema(schema: Any) -> Format:
    if not isinstance(schema, Mapping):
        return "avro"
    if "symbols" in schema or "fields" in schema:
        return "avro"
    kind, inside = schema.get("type"), schema.get("items")
    if isinstance(kind, list):  # Avro writes a union as a bare list
        return "json"
    if inside is not None:
        return "avro" if isinstance(inside, str) else _format_of_schema(inside)
    return "json" if _JSON_WORDS & schema.keys() or kind in _JSON_TYPES else "avro"
