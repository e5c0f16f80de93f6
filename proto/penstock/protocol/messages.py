"""Reads and writes protobuf messages as tuples. It speeds up the messages that have an entry for each batch. Pure.

Getting or setting a field of a generated class costs as much as several steps of Python. A `Codec` reads or writes a
whole message in one compiled call. If the C module is missing, or cannot handle a message, the generated class is used
instead.
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Generic, NamedTuple, TypeVar

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from penstock.protocol.compiled import read_tuple, write_tuple
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

M = TypeVar("M", bound=Message)
T = TypeVar("T", bound=tuple[Any, ...])


class Kind(IntEnum):
    """The type of a protobuf field, numbered as in compiled_messages.c."""

    NOTHING, INT32, INT64, UINT32, UINT64, BOOL, BYTES, MESSAGE, MESSAGES = range(9)


_KINDS = {
    FieldDescriptor.TYPE_INT32: Kind.INT32,
    FieldDescriptor.TYPE_ENUM: Kind.INT32,
    FieldDescriptor.TYPE_INT64: Kind.INT64,
    FieldDescriptor.TYPE_UINT32: Kind.UINT32,
    FieldDescriptor.TYPE_UINT64: Kind.UINT64,
    FieldDescriptor.TYPE_BOOL: Kind.BOOL,
    FieldDescriptor.TYPE_BYTES: Kind.BYTES,
}
"""The kinds of scalar fields. Repeated fields of these kinds are not supported."""


class Form:
    """Which fields of a message are in a tuple, and at which positions."""

    def __init__(
        self,
        names: str,
        kind: type[tuple[Any, ...]] = tuple,
        absent: Mapping[str, object] | None = None,
        **inner: "Form",
    ) -> None:
        """`names` are separated by spaces, and `_` marks a position that the message does not have.

        `inner` has the forms of the fields that are messages; a repeated field becomes a list. An optional field that
        is not set is read as None, or as its value in `absent`. A field whose value is None is not written.
        """
        self.names = names.split()
        self.kind = kind
        self.absent = absent or {}
        self.inner = inner


class _ProtobufFieldSpec(NamedTuple):
    """A protobuf field, as compiled_messages.c takes it."""

    number: int
    kind: Kind
    has_presence: bool
    absent: object
    inner: Any
    """(type, fields), for a field that is a message."""


class Codec(Generic[M, T]):
    """An encoder and decoder for one type of protobuf message."""

    def __init__(self, message_type: type[M], kind: type[T], most: int | None = None, **inner: Form) -> None:
        """`kind` is a named tuple with the field names of the message. `inner` is as for Form.

        `most` limits the length of top-level lists. It must be at least 100,000, since the C module reads lists up to
        that length without this check.
        """
        self._most = most
        self._type = message_type
        self._form = Form(" ".join(kind._fields), kind, None, **inner)  # type: ignore[attr-defined]  # it is named
        self._resolved = (kind, _fields(message_type.DESCRIPTOR, self._form))

    def read(self, data: bytes) -> tuple[T, M | None]:
        """Return the tuple, and the parsed message if it may have fields that the tuple lacks, or else None.

        Raises DecodeError, and INVALID_ARGUMENT for a list that is too long.
        """
        items = read_tuple(self._resolved, data)
        if items is not None:
            return items, None
        message = self._type.FromString(data)
        for name in self._form.inner:
            found = getattr(message, name)
            if self._most is not None and not isinstance(found, Message) and len(found) > self._most:
                text = f"the message has {len(found)} {name}, but the limit is {self._most}"
                raise PenstockError(Reason.INVALID_ARGUMENT, text)
        return _items(message, self._form, self._resolved), message

    def write(self, items: T) -> bytes:
        """Return the serialized message. To add other fields, append another serialized message that has them."""
        data = write_tuple(self._resolved, items)
        if data is not None:
            return data
        message = self._type()
        _fill(message, self._form, self._resolved, items)
        return message.SerializeToString()


def _fields(descriptor: Any, form: Form) -> tuple[_ProtobufFieldSpec, ...]:
    nothing = _ProtobufFieldSpec(0, Kind.NOTHING, has_presence=False, absent=None, inner=None)
    return tuple(nothing if name == "_" else _field(descriptor.fields_by_name[name], form) for name in form.names)


def _field(described: Any, form: Form) -> _ProtobufFieldSpec:
    absent = form.absent.get(described.name)
    if described.message_type is None:
        absent = absent if described.has_presence else described.default_value
        return _ProtobufFieldSpec(described.number, _KINDS[described.type], described.has_presence, absent, None)
    inner = form.inner[described.name]
    kind = Kind.MESSAGE if described.has_presence else Kind.MESSAGES
    resolved = (inner.kind, _fields(described.message_type, inner))
    return _ProtobufFieldSpec(described.number, kind, described.has_presence, absent, resolved)


def _items(message: Any, form: Form, resolved: Any) -> Any:
    items: list[object] = []
    for name, (number, _, has_presence, absent, inner) in zip(form.names, resolved[1], strict=True):
        if not number or (has_presence and not message.HasField(name)):
            items.append(absent)
        elif inner is None:
            items.append(getattr(message, name))
        elif has_presence:
            items.append(_items(getattr(message, name), form.inner[name], inner))
        else:
            items.append([_items(one, form.inner[name], inner) for one in getattr(message, name)])
    return tuple.__new__(resolved[0], items)


def _fill(message: Any, form: Form, resolved: Any, items: Any) -> None:
    for name, (number, _, has_presence, _, inner), value in zip(form.names, resolved[1], items, strict=True):
        if not number or value is None:
            continue
        if inner is None:
            setattr(message, name, value)
        elif has_presence:
            getattr(message, name).SetInParent()
            _fill(getattr(message, name), form.inner[name], inner, value)
        else:
            for one in value:
                _fill(getattr(message, name).add(), form.inner[name], inner, one)
