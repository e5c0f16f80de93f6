"""What the client's Avro, JSON and Protobuf codecs share: their interface, the wire format, and optional imports.

A codec converts between objects and bytes. It does not write the schema's id: the serializer does.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any, Literal, Protocol

from penstock._extras import install_command
from penstock.client.errors import InvalidRequestError
from penstock.protocol.varints import read_varint, varint

type Format = Literal["avro", "json", "protobuf"]
FORMATS: tuple[Format, ...] = ("avro", "json", "protobuf")
type Decode = Callable[[bytes], Any]
"""A function that makes an object from framed data. It may raise any exception if it cannot."""


class EncodingError(InvalidRequestError):
    """An object does not fit the schema. The message names the field. Nothing was sent."""


@dataclass(frozen=True, slots=True)
class SchemaText:
    """A schema as the registry has it."""

    format: Format
    text: str
    """The schema's text. For Protobuf, it is a FileDescriptorProto in base64."""
    uses: Mapping[str, SchemaText] = field(default_factory=dict)
    """The schemas that it refers to, by the name that they have in the text."""


class SchemaCodec(Protocol):
    """The encoder and the decoders of one schema, in one format. Used from several threads."""

    @property
    def schema(self) -> SchemaText:
        """The schema that is registered."""

    def encode(self, value: Any) -> bytes:
        """Return the bytes that follow the schema id. Raises EncodingError."""

    def decoder(self, written: SchemaText) -> Decode:
        """Return a function that reads data written with this schema. Raises ValueError if that is impossible."""


# ---- Limits how deeply a value is nested, because libraries follow it by recursion.

MAX_VALUE_DEPTH = 200
"""The deepest nesting of a value. Each record, array and map is a level."""
SCALARS = frozenset((type(None), bool, int, float, str))
"""The classes of JSON's values that have no parts."""


class TooDeepError(ValueError):
    """A value has more than MAX_VALUE_DEPTH levels."""

    def __str__(self) -> str:
        """Name the limit."""
        return f"it is nested more than {MAX_VALUE_DEPTH} levels deep"


def check_depth(value: Any, depth: int = 0) -> None:
    """Raise TooDeepError if a value that is inside `depth` others has too many levels, or contains itself."""
    if type(value) in SCALARS:
        return
    if isinstance(value, tuple) and len(value) == 2 and isinstance(value[0], str):
        value = value[1]  # this is how fastavro names the branch of a union
    if isinstance(value, Mapping | Sequence) and not isinstance(value, str | bytes | bytearray):
        if depth == MAX_VALUE_DEPTH:
            raise TooDeepError
        for part in value.values() if isinstance(value, Mapping) else value:
            if type(part) not in SCALARS:
                check_depth(part, depth + 1)


def check_json_depth(value: Any, text: bytes, most: int = MAX_VALUE_DEPTH) -> None:
    """Like `check_depth`, for a value whose JSON is at hand. With few brackets, it cannot have over `most` levels."""
    if len(text) > most and text.count(b"[") + text.count(b"{") > most:
        check_depth(value, MAX_VALUE_DEPTH - most)


# ---- The frame around a key or value that has a schema: the same bytes that Confluent's serializers write. Pure.
#
#     byte 0       0
#     bytes 1-4    id of the schema, big-endian
#     then         for Protobuf, the path to the message type in its file; then the encoded data
#
# The path is the number of its steps and each step, as zigzag varints. A single 0 stands for [0], the first type.

MAGIC = 0
HEAD_BYTES = 5
MAX_ID = (1 << 32) - 1
MAX_STEPS = 100
"""The longest path to a message type. Protobuf types are not nested more deeply."""


class NotFramedError(ValueError):
    """The data does not begin like that of a serializer with a schema."""


def head_of(schema_id: int) -> bytes:
    """Return the prefix for data of this schema: the magic byte and the schema id."""
    return schema_id.to_bytes(HEAD_BYTES, "big")  # the highest byte is the magic byte 0


def id_of(data: bytes) -> int:
    """Return the id of the schema. The rest begins at HEAD_BYTES. Raises NotFramedError."""
    if len(data) < HEAD_BYTES or data[0] != MAGIC:
        raise NotFramedError(
            f"it does not begin with a 0 byte and the id of a schema, but with {data[:HEAD_BYTES].hex(' ')}"
            if data
            else "it is empty"
        )
    return int.from_bytes(data[1:HEAD_BYTES], "big")


def encode_path(steps: Sequence[int]) -> bytes:
    """Encode the path to a message type: its outermost type's index in the file, then the index at each inner level."""
    if list(steps) == [0]:
        return b"\0"
    return b"".join(varint(step << 1) for step in (len(steps), *steps))


def decode_path(data: bytes, start: int = HEAD_BYTES) -> tuple[list[int], int]:
    """Return the path that begins at `start`, and where the message begins. Raises NotFramedError."""
    count, at = read_zigzag(data, start)
    if count == 0:
        return [0], at
    if not 0 < count <= MAX_STEPS:
        raise NotFramedError(f"the path to its message type has {count} steps")
    steps = []
    for _ in range(count):
        step, at = read_zigzag(data, at)
        steps.append(step)
    return steps, at


def read_zigzag(data: bytes, at: int) -> tuple[int, int]:
    """Read a zigzag varint. Return it and the position after it. Raises NotFramedError."""
    try:
        number, end = read_varint(data, at)
    except IndexError, OverflowError:
        raise NotFramedError("the path to its message type is incomplete") from None
    return (number >> 1) ^ -(number & 1), end


# ---- Imports libraries that only schemas need. Without them the error names the command that installs them.

INSTALL = install_command("schemas")


class MissingLibraryError(ImportError):
    """A library is not installed. The message names the command."""


def library(name: str, purpose: str) -> Any:
    """Import a library. Raises MissingLibraryError."""
    try:
        return import_module(name)
    except ImportError as error:
        needed = name.partition(".")[0]
        if error.name is not None and error.name.partition(".")[0] != needed:
            raise
        raise MissingLibraryError(
            f"{purpose} needs {needed}, which is not installed: {INSTALL}", name=needed
        ) from error
