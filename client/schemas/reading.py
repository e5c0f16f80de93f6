"""Makes objects of the bytes of a consumer's keys and values.

Each record names the schema with which it was written. A schema is fetched once, when its first record comes. Until
then its records wait, and other partitions go on.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Literal, TypeAlias

from penstock.client.checks import one_of
from penstock.client.errors import UndecodableRecordError, UnknownSchemaError
from penstock.client.network.retry import Backoff
from penstock.client.network.session import ClientSession
from penstock.client.records import Record
from penstock.client.schemas.codec import Decode
from penstock.client.schemas.frame import HEAD_BYTES, NotFramedError, id_of
from penstock.client.schemas.missing import MissingLibraryError
from penstock.client.schemas.registry import Registry
from penstock.client.schemas.schema import Schema, schema_of
from penstock.client.tasks import end_tasks
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

OnUndecodable: TypeAlias = Literal["error", "skip", "raw"]
CHOICES = ("error", "skip", "raw")
MAX_SCHEMAS = 1_000
"""So many schemas are remembered."""
_LOG = logging.getLogger("penstock.client")


class MissingSchemaError(Exception):
    """The schema of a record is not known yet."""

    def __init__(self, schema_id: int) -> None:
        super().__init__(schema_id)
        self.schema_id = schema_id


class SchemaSettings:
    """What keys and values of a consumer are, and what becomes of others."""

    def __init__(self, key: Any, value: Any, on_undecodable: OnUndecodable) -> None:
        """Raises TypeError if a class has no schema, and InvalidRequestError."""
        one_of("on_undecodable", on_undecodable, CHOICES)
        self.key = None if key is None else schema_of(key)
        self.value = None if value is None else schema_of(value)
        self.on_undecodable = on_undecodable

    def __bool__(self) -> bool:
        """Whether there is anything to decode."""
        return self.key is not None or self.value is not None


class Decoding:
    """See the module. Used from one event loop."""

    def __init__(self, settings: SchemaSettings, session: ClientSession, timeout_ms: int) -> None:
        self.on_undecodable = settings.on_undecodable
        self.is_off = False
        """Records are given out as they are: process() decodes them one by one."""
        self._parts = _Part("key", settings.key), _Part("value", settings.value)
        self._registry = Registry(session, timeout_ms)
        self._tasks: dict[int, asyncio.Task[None]] = {}
        session.connections.cluster.on_gone.extend(part.start_afresh for part in self._parts)

    async def close(self) -> None:
        """End all tasks."""
        await end_tasks(list(self._tasks.values()))

    def decode(self, record: Record) -> Record[Any, Any] | None:
        """Return a record with objects. None: it cannot be decoded, and is to be skipped.

        Raises MissingSchemaError and UndecodableRecordError.
        """
        key, value = self._parts
        try:
            return record._replace(key=key.decode(record.key), value=value.decode(record.value))
        except MissingSchemaError:
            raise
        except Exception as error:  # noqa: BLE001 - libraries and the application's classes raise anything
            failure = _undecodable(record, error)
        if self.on_undecodable == "raw":
            return record
        if self.on_undecodable == "skip":
            _LOG.warning("skipped: %s", failure.message)
            return None
        raise failure

    async def decoded(self, record: Record) -> Record[Any, Any] | None:
        """Return the same. Wait for a schema that is missing."""
        while True:
            try:
                return self.decode(record)
            except MissingSchemaError as missing:
                task = self._fetching(missing.schema_id)
                await asyncio.wait([task])

    def fetch(self, schema_id: int, on_done: Callable[[], None]) -> None:
        """Begin to fetch a schema, unless that has begun."""
        self._fetching(schema_id).add_done_callback(lambda _: on_done())

    def _fetching(self, schema_id: int) -> "asyncio.Task[None]":
        task = self._tasks.get(schema_id)
        if task is None:
            task = self._tasks[schema_id] = asyncio.create_task(self._fetch(schema_id))
            task.add_done_callback(lambda _: self._tasks.pop(schema_id, None))
        return task

    async def _fetch(self, schema_id: int) -> None:
        """Fetch a schema. While no broker answers, try again: the consumer cannot read without one either."""
        session = self._registry.session
        backoff = Backoff(session.rng)
        while True:
            try:
                written = await self._registry.schema(schema_id)
            except UnknownSchemaError as error:
                for part in self._parts:
                    part.refuse(schema_id, error)
                return
            except PenstockError as error:
                _LOG.warning("schema %d could not be fetched, which is tried again: %s", schema_id, error)
                await session.clock.sleep_ms(backoff.next_ms())
            else:
                for part in self._parts:
                    part.learn(schema_id, written)
                return


class _Part:
    """Keys or values."""

    def __init__(self, name: str, schema: Schema[Any] | None) -> None:
        self._name = name
        self._schema = schema
        self._known: dict[bytes, Decode] = {}
        """By the first bytes of the data."""

    def decode(self, data: bytes | None) -> Any:
        """Return the object. What has no schema here stays as it is."""
        if data is None or self._schema is None:
            return data
        decode = self._known.get(data[:HEAD_BYTES])
        if decode is None:
            try:
                schema_id = id_of(data)
            except NotFramedError as error:
                if self._schema.keeps_others:
                    return data
                raise NotFramedError(f"the {self._name} was written without a schema: {error}") from None
            raise MissingSchemaError(schema_id)
        return decode(data)

    def learn(self, schema_id: int, written: Any) -> None:
        """Take a schema from the registry."""
        if self._schema is None:
            return
        try:
            decode = self._schema.decoder(written)
            self._remember(schema_id, _or_bytes(decode) if self._schema.keeps_others else decode)
        except Exception as error:  # noqa: BLE001 - each record with this schema gets it, and others go on
            self.refuse(schema_id, error)

    def start_afresh(self, _: PenstockError) -> None:
        """Forget the schemas: the next cluster has other ones under their ids."""
        self._known.clear()

    def refuse(self, schema_id: int, error: Exception) -> None:
        """Let each record of this schema fail."""
        text = error.message if isinstance(error, PenstockError) else str(error)
        if self._schema is not None and self._schema.keeps_others and not isinstance(error, MissingLibraryError):
            self._remember(schema_id, lambda data: data)
            return

        def fail(_: bytes) -> Any:
            raise ValueError(f"the {self._name} has schema {schema_id}: {text}")

        self._remember(schema_id, fail)

    def _remember(self, schema_id: int, decode: Decode) -> None:
        self._known[schema_id.to_bytes(HEAD_BYTES, "big")] = decode
        if len(self._known) > MAX_SCHEMAS:
            self._known.pop(next(iter(self._known)))


def _or_bytes(decode: Decode) -> Decode:
    """Return data as it is that cannot be decoded: it only looks like data with a schema."""

    def convert(data: bytes) -> Any:
        try:
            return decode(data)
        except Exception:  # noqa: BLE001 - libraries raise anything
            return data

    return convert


def _undecodable(record: Record, error: Exception) -> UndecodableRecordError:
    where = f"{record.topic}-{record.partition} offset {record.offset}"
    text = f"the record at {where} cannot be decoded: {error}. on_undecodable='skip' leaves such records out"
    details = {"topic": record.topic, "partition": str(record.partition), "offset": str(record.offset)}
    failure = UndecodableRecordError(Reason.SCHEMA_MISMATCH, text, details)
    failure.record = record
    failure.__cause__ = error
    return failure
