"""Finds the keys that are the same although they were written with different versions of their schema.

The bytes of such keys differ, if only in the schema's id. They are the same if the newest version among them reads the
same value from them. Keys that differ in a part that this version has dropped or rounds are never taken for one: like
those that it cannot read, they stay apart, and a warning counts them.
"""

import json
import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from itertools import combinations
from typing import Any, NamedTuple

from google.protobuf import message_factory
from google.protobuf.message import Message

from penstock.client.schemas import avro, protobuf
from penstock.client.schemas.codec import HEAD_BYTES, MAGIC, Decode, SchemaText, id_of

MAX_SCHEMAS = 1_000
"""The most schemas that are fetched. Binary keys can look as if each had another one."""
_LOG = logging.getLogger("penstock.client")


class _KeyReader(NamedTuple):
    """The functions that read the keys of one schema. They raise any exception if they cannot."""

    written: Decode
    resolved: Decode
    """Reads a key as the newest version does."""


class KeyMatcher:
    """The matcher of a topic's keys across the versions of their schema."""

    def __init__(self, topic: str, versions: Sequence[int], fetch: Callable[[int], SchemaText | None]) -> None:
        """`versions` has the schema ids of the keys' subject, the oldest first. `fetch` returns a schema, or None."""
        self._topic, self._fetch = topic, fetch
        self._ranks = {schema_id: rank for rank, schema_id in enumerate(versions)}

    def same_keys(self, keys: Collection[bytes]) -> list[list[bytes]]:
        """Return each group of keys that are the same, the oldest version first. Raises errors of the registry."""
        by_id: dict[int | None, list[bytes]] = defaultdict(list)
        for key in keys:
            by_id[id_of(key) if len(key) >= HEAD_BYTES and key[0] == MAGIC else None].append(key)
        if len(by_id) < 2:
            return []
        ids = sorted((one for one in by_id if one is not None), key=lambda one: (self._ranks.get(one, -1), one))
        schemas = {one: schema for one in ids[-MAX_SCHEMAS:] if (schema := self._fetch(one)) is not None}
        groups, matched = _groups(schemas, by_id) if schemas else ([], 0)
        if matched < len(keys):
            _LOG.warning(
                "the keys of topic %r have several schemas, and the newest cannot read or tell apart %d of them. "
                "Such a key may have several rows, or a row although it was deleted",
                self._topic,
                len(keys) - matched,
            )
        return groups


def _groups(
    schemas: Mapping[int, SchemaText], by_id: Mapping[int | None, Sequence[bytes]]
) -> tuple[list[list[bytes]], int]:
    """Return the groups of several keys, and how many keys could be compared. The last schema is the newest."""
    *_, newest = schemas
    readers: dict[int, _KeyReader] = {}
    for schema_id, schema in schemas.items():
        with suppress(Exception):  # the libraries raise anything
            readers[schema_id] = _reader(schema, schemas[newest], by_id[newest])
    by_value: dict[Hashable, list[bytes]] = defaultdict(list)
    for schema_id, reader in readers.items():
        for key in by_id[schema_id]:
            with suppress(Exception):
                value = _frozen(reader.resolved(key))
                by_value[value].append(key)
    clear = [keys for keys in by_value.values() if len(keys) == 1 or _are_one(keys, readers)]
    return [keys for keys in clear if len(keys) > 1], sum(map(len, clear))


def _are_one(keys: Sequence[bytes], readers: Mapping[int, _KeyReader]) -> bool:
    """Return whether keys that resolve to the same value do not differ as they were written either."""
    if len(set(map(id_of, keys))) < len(keys):
        return False
    try:
        values = [readers[id_of(key)].written(key) for key in keys]
        return not any(_differ(one, other) for one, other in combinations(values, 2))
    except Exception:  # noqa: BLE001 - a field that the newest version skips may be damaged
        return False


def _differ(one: Any, other: Any) -> bool:
    """Return whether two values differ in a part that both have. A tuple is a record of a union, with its name."""
    if isinstance(one, tuple) and isinstance(other, tuple) and one[0] != other[0]:
        return True
    one, other = (value[1] if isinstance(value, tuple) else value for value in (one, other))
    if isinstance(one, dict) and isinstance(other, dict):
        return any(_differ(one[name], other[name]) for name in one.keys() & other.keys())
    if isinstance(one, list) and isinstance(other, list):
        return len(one) != len(other) or any(map(_differ, one, other, strict=False))
    return _frozen(one) != _frozen(other)


def _frozen(value: Any) -> Hashable:
    """Return a value in a form that can be looked up. Numbers are equal if they are exactly, and text is its bytes."""
    if isinstance(value, dict):
        return frozenset((name, _frozen(part)) for name, part in value.items())
    if isinstance(value, list):
        return tuple(map(_frozen, value))
    if isinstance(value, bool):
        return str(value)  # True would be equal to 1
    frozen: Hashable = value.encode(errors="surrogatepass") if isinstance(value, str) else value
    return frozen


# ---- The formats.


def _reader(written: SchemaText, newest: SchemaText, newest_keys: Sequence[bytes]) -> _KeyReader:
    if written.format != newest.format:
        raise ValueError("the formats differ")
    if written.format == "avro":
        writer, reader = avro.parse(written), None if written == newest else avro.parse(newest, "reading")
        return _KeyReader(
            avro.decoder(writer, None, lambda one: one), avro.decoder(writer, reader, None, is_whole=True)
        )
    if written.format == "protobuf":
        return _protobuf_reader(written, newest)
    return _KeyReader(_json, _json) if written == newest else _json_reader(newest_keys)


def _json_reader(newest_keys: Sequence[bytes]) -> _KeyReader:
    """JSON Schema has no resolution. So an older key counts as read if a newest one has the same fields and types."""
    shapes = set()
    for key in newest_keys:
        with suppress(ValueError, ArithmeticError, RecursionError):
            shapes.add(_shape(_json(key)))

    def resolved(key: bytes) -> Any:
        if _shape(value := _json(key)) not in shapes:
            raise ValueError("no key of the newest version is like it")
        return value

    return _KeyReader(_json, resolved)


def _json(key: bytes) -> Any:
    """Read a key of JSON. A field that is null is left out, since a table shows both alike."""
    return json.loads(
        key[HEAD_BYTES:],
        parse_int=Decimal,
        parse_float=Decimal,
        object_pairs_hook=lambda pairs: {name: part for name, part in pairs if part is not None},
    )


def _shape(value: Any) -> Hashable:
    if isinstance(value, dict):
        return frozenset((name, _shape(part)) for name, part in value.items())
    return (list, frozenset(map(_shape, value))) if isinstance(value, list) else type(value).__name__


def _protobuf_reader(written: SchemaText, newest: SchemaText) -> _KeyReader:
    """An older key counts as read if the newest message type of its name finds the same fields in it."""
    decode, pool = protobuf.written_decoder(written), protobuf.written_types(newest)([0]).DESCRIPTOR.file.pool

    def resolved(key: bytes) -> Any:
        message = decode(key)
        name, fields = message.DESCRIPTOR.full_name, _by_number(message)
        kind = message_factory.GetMessageClass(pool.FindMessageTypeByName(name))
        if _frozen(_by_number(kind.FromString(message.SerializeToString()))) != _frozen(fields):
            raise ValueError("the newest version reads other fields")
        return {name: fields}

    return _KeyReader(resolved, resolved)


def _by_number(value: Any) -> Any:
    """Convert a message to a dictionary by the numbers of its fields, without those that have their default."""
    if isinstance(value, Message):
        return {field.number: _by_number(part) for field, part in value.ListFields() if part != field.default_value}
    if isinstance(value, Mapping):
        return {name: _by_number(part) for name, part in value.items()}
    return value if isinstance(value, str | bytes | int | float) else list(map(_by_number, value))
