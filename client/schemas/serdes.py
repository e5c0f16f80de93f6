"""The serializer of producers and the deserializer of consumers: codecs, with schema ids from the registry."""

import asyncio
import logging
import threading
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Literal, NamedTuple

from penstock.client.checks import one_of
from penstock.client.errors import BufferFullError, IncompatibleSchemaError, UndecodableRecordError, UnknownSchemaError
from penstock.client.network.catalog import CachedTopicMetadata
from penstock.client.network.session import ClientSession
from penstock.client.records import NewRecord, Record
from penstock.client.schemas.codec import (
    HEAD_BYTES,
    Decode,
    EncodingError,
    MissingLibraryError,
    NotFramedError,
    SchemaCodec,
    SchemaText,
    head_of,
    id_of,
)
from penstock.client.schemas.registry import SchemaRegistryClient
from penstock.client.schemas.schema import Schema, TopicSchemas
from penstock.client.tasks import end_tasks, spawn
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.printable import printable
from penstock.protocol.reasons import Reason

# ---- Serializes a producer's keys and values.
#
# The schemas are registered with the first record of a topic, under `<topic>-value` and `<topic>-key`. Concurrent first
# records share one registration. Until the ids are known, records are refused as if the buffer were full: the caller
# waits for capacity, and tries again.

MAX_TOPICS = 10_000
"""At most this many topics are remembered."""
FAILURE_MS = 1_000
"""How long a topic's records get the error of a failed registration, before it is tried again."""


class _Encoder(NamedTuple):
    """The codec of a topic's keys or values, and the bytes before them, which name their schema."""

    prefix: bytes
    codec: SchemaCodec


class _SchemaRegistrationFailure(NamedTuple):
    """A failed registration, and until when it is remembered."""

    error: PenstockError
    until_ms: float


class _Serialized(NamedTuple):
    """A key or value that its codec has serialized, and that still lacks the prefix with its schema's id."""

    data: bytes


class RecordSerializer:
    """A producer's serializer of keys and values, which registers their schemas.

    `encode` may be called by any thread, everything else on the event loop.
    """

    def __init__(self, keys: TopicSchemas, values: TopicSchemas) -> None:
        """Raises ValueError for a schema that cannot write."""
        self._keys, self._values = keys, values
        for schema in (keys.default, values.default, *keys.by_topic.values(), *values.by_topic.values()):
            _codec_of(schema)
        self._known: OrderedDict[str, tuple[_Encoder | None, _Encoder | None]] = OrderedDict()
        """The encoders of each topic's keys and values. None where there is no schema."""
        self._failed: dict[str, _SchemaRegistrationFailure] = {}
        self._running: dict[str, asyncio.Task[None]] = {}
        self._registry: SchemaRegistryClient | None = None

    def open(self, session: ClientSession, timeout_ms: int) -> None:
        """Use this session. `timeout_ms` applies to the registration of a schema."""
        self._registry = SchemaRegistryClient(session, timeout_ms)
        session.connections.cluster.may_start_afresh = False  # buffered records contain this cluster's schema ids
        self._failed.clear()
        self._running.clear()  # tasks of the parent process, after a fork

    async def close(self) -> None:
        """End all tasks."""
        await end_tasks(list(self._running.values()))

    def encode(self, topic: str, key: Any, value: Any) -> tuple[Any, Any]:
        """Return the bytes of a key and a value. None stays None, and so does what has no schema.

        Raises NotRegisteredError: call `register`, wait, and try again. Raises EncodingError for a wrong value, and the
        error of a registration that has failed.
        """
        encoders = self._known.get(topic)
        if encoders is None:
            if not self.has_schema(topic):
                return key, value
            self._refuse(topic)
            raise NotRegisteredError(Reason.OVERLOADED, f"the schemas of topic {topic!r} are being registered")
        keys, values = encoders
        if key is not None and keys is not None:
            key = keys.prefix + encoded(keys.codec, topic, "key", key)
        if value is not None and values is not None:
            value = values.prefix + encoded(values.codec, topic, "value", value)
        return key, value

    def has_schema(self, topic: str) -> bool:
        """Return whether the keys or the values of a topic have a schema."""
        return self._values.of(topic) is not None or self._keys.of(topic) is not None

    def fixed(self, topic: str, key: Any, value: Any) -> tuple[Any, Any]:
        """Return a key and a value that `encode` takes later, as they are now. Needs no ids. Raises EncodingError."""
        if key is not None and (codec := _codec_of(self._keys.of(topic))):
            key = _Serialized(encoded(codec, topic, "key", key))
        if value is not None and (codec := _codec_of(self._values.of(topic))):
            value = _Serialized(encoded(codec, topic, "value", value))
        return key, value

    def _refuse(self, topic: str) -> None:
        """Raise the error of the last registration, if it was a moment ago."""
        failure = self._failed.get(topic)
        if failure is not None and self._registry is not None:
            if self._registry.session.clock.monotonic_ms() < failure.until_ms:
                raise failure.error.with_traceback(None)  # each raise would add to the same traceback
            self._failed.pop(topic, None)

    def register(self, topic: str, on_done: Callable[[], None] = lambda: None) -> None:
        """Begin to find the ids for a topic, unless that has begun."""
        if topic in self._known or topic in self._running or self._registry is None:
            on_done()
            return
        task = self._running[topic] = spawn(self._register(topic, self._registry))

        def done(_: object) -> None:
            self._running.pop(topic, None)
            on_done()

        task.add_done_callback(done)

    def is_settled(self, topic: str) -> bool:
        """Return whether the ids for a topic are known, or could not be found."""
        return topic in self._known or topic in self._failed

    async def wait(self) -> None:
        """Return when the ids that are asked for now are known, or have failed."""
        if self._running:
            await asyncio.wait(list(self._running.values()))

    async def ready(self, topic: str) -> None:
        """Return when the ids for a topic are known. Raises PenstockError."""
        while topic not in self._known and self.has_schema(topic):
            self._refuse(topic)
            self.register(topic)
            await self.wait()

    async def plain(self, topic: str, records: Sequence[NewRecord[Any, Any]]) -> list[NewRecord]:
        """Return the records with bytes for keys and values that have schemas. Raises as `ready` and `encode`."""
        await self.ready(topic)
        parts = [self.encode(topic, record.key, record.value) for record in records]
        return [record._replace(key=key, value=value) for record, (key, value) in zip(records, parts, strict=True)]

    async def _register(self, topic: str, registry: SchemaRegistryClient) -> None:
        session = registry.session
        try:
            known = await session.metadata.topic(topic, registry.timeout_ms)  # no schema for a topic that is not there
            if known.compacted or known.key_index:
                await _check_keys_stay(registry, known, self._keys.of(topic))
            encoders = (
                await _encoder(registry, f"{topic}-key", self._keys.of(topic)),
                await _encoder(registry, f"{topic}-value", self._values.of(topic)),
            )
        except PenstockError as error:
            self._failed[topic] = _SchemaRegistrationFailure(error, session.clock.monotonic_ms() + FAILURE_MS)
            return
        self._known[topic] = encoders
        if len(self._known) > MAX_TOPICS:
            self._known.popitem(last=False)


class NotRegisteredError(BufferFullError):
    """The ids of a topic's schemas are not known yet. Call `wait_for_room`, then send again."""


def serializer_of(key: Any, value: Any) -> RecordSerializer | None:
    """Return the serializer for a producer with these schemas, or None if there are none."""
    keys, values = TopicSchemas(key), TopicSchemas(value)
    return RecordSerializer(keys, values) if keys or values else None


def _codec_of(schema: Schema[Any] | None) -> SchemaCodec | None:
    return None if schema is None else schema.codec(schema.format)


async def _check_keys_stay(
    registry: SchemaRegistryClient, topic: CachedTopicMetadata, schema: Schema[Any] | None
) -> None:
    """Refuse to register another version of keys that are compacted or indexed, since each has the version's id."""
    subject = f"{topic.name}-key"
    if schema is not None and schema.register and await registry.is_change(subject, schema.codec(schema.format).schema):
        kind, loss = ("is compacted", "replace nor delete") if topic.compacted else ("has key_index", "find nor follow")
        raise IncompatibleSchemaError(
            Reason.INCOMPATIBLE_SCHEMA,
            f"topic {topic.name!r} {kind}, and its keys have another schema. A key with this one would neither "
            f"{loss} its older records. Change the schema back or use a new topic. To change it all the "
            f"same, register it as {subject!r} with `Admin.register_schema` or `penstock schema register`",
            {"subject": subject},
        )


async def _encoder(registry: SchemaRegistryClient, subject: str, schema: Schema[Any] | None) -> _Encoder | None:
    if schema is None:
        return None
    codec = schema.codec(schema.format)
    return _Encoder(head_of(await registry.id_of(subject, codec.schema, register=schema.register)), codec)


def encoded(codec: SchemaCodec, topic: str, part: str, value: Any) -> bytes:
    """Return the bytes of a "key" or "value" that follow its schema's id. Raises EncodingError."""
    try:
        return value.data if type(value) is _Serialized else codec.encode(value)
    except EncodingError as error:
        raise EncodingError(error.reason, f"the {part} for topic {topic!r} cannot be sent: {error.message}") from error


# ---- Deserializes a consumer's keys and values.
#
# Each record names the schema with which it was written. A schema is fetched once, when its first record comes. Until
# then its records wait, and other partitions go on.

type OnUndecodable = Literal["error", "skip", "raw"]
CHOICES = ("error", "skip", "raw")
MAX_SCHEMAS = 1_000
"""At most this many schemas are remembered."""
THREAD_WAIT_S = 0.001
"""How often the event loop looks whether a thread of process() has decoded its record."""
CONSUMER_ADVICE = "Give the consumer a schema that reads it, or drop all such records with on_undecodable='skip'"
_LOG = logging.getLogger("penstock.client")


class MissingSchemaError(Exception):
    """The schema of a record is not known yet."""

    def __init__(self, schema_id: int) -> None:
        super().__init__(schema_id)
        self.schema_id = schema_id


class DeserializerSettings:
    """The schemas of a consumer's keys and values, and what becomes of records that do not fit them."""

    def __init__(self, key: Any, value: Any, on_undecodable: OnUndecodable, advice: str = CONSUMER_ADVICE) -> None:
        """`advice` ends the error of such a record. Raises TypeError if a class has no schema, and ValueError."""
        one_of("on_undecodable", on_undecodable, CHOICES)
        self.keys, self.values = TopicSchemas(key), TopicSchemas(value)
        self.on_undecodable, self.advice = on_undecodable, advice

    def __bool__(self) -> bool:
        """Whether there is anything to decode."""
        return bool(self.keys or self.values)


class RecordDeserializer:
    """A consumer's deserializer of keys and values, which fetches the writers' schemas. Used from one event loop."""

    def __init__(self, settings: DeserializerSettings, session: ClientSession, timeout_ms: int) -> None:
        self.on_undecodable, self._advice = settings.on_undecodable, settings.advice
        self.is_off = False
        """If True, the consumer hands out records undecoded, because process() decodes them one by one."""
        self._written: dict[int, SchemaText | UnknownSchemaError] = {}
        """The writers' schemas by their ids, or why the registry has none."""
        part = partial(_KeyOrValueDeserializer, written=self._written, is_raw=self.on_undecodable == "raw")
        keys, values = settings.keys, settings.values
        self._default = part("key", keys.default), part("value", values.default)
        self._by_topic = {
            topic: (part("key", keys.of(topic)), part("value", values.of(topic)))
            for topic in keys.by_topic.keys() | values.by_topic.keys()
        }
        self._registry = SchemaRegistryClient(session, timeout_ms)
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._lock = threading.Lock()
        """Lets process() use the decoders in one thread at a time. No thread waits for it."""
        session.connections.cluster.on_gone.append(self._start_afresh)

    def _start_afresh(self, _: PenstockError) -> None:
        """Forget the schemas when the client switches clusters: the same ids mean other schemas there."""
        self._written.clear()
        for key, value in (self._default, *self._by_topic.values()):
            key.start_afresh()
            value.start_afresh()

    async def close(self) -> None:
        """End all tasks."""
        await end_tasks(list(self._tasks.values()))

    def decode(self, record: Record) -> Record[Any, Any] | None:
        """Return a record with decoded objects, or None if it cannot be decoded and is to be skipped.

        Raises MissingSchemaError and UndecodableRecordError.
        """
        key, value = self._by_topic.get(record.topic, self._default)
        try:
            return record._replace(key=key.decode(record.key), value=value.decode(record.value))
        except MissingSchemaError:
            raise
        except Exception as error:  # noqa: BLE001 - libraries and the application's classes raise anything
            failure = _undecodable(record, error, self._advice)
        if self.on_undecodable == "raw":
            return record
        if self.on_undecodable == "skip":
            _LOG.error("skipped: %s", failure.message)
            return None
        raise failure

    def decode_in_thread(self, record: Record) -> Record[Any, Any] | None:
        """Like `decode`, for a thread of process(). Return None if anything is amiss: `decoded` then deals with it."""
        if not self._lock.acquire(blocking=False):
            return None
        try:
            key, value = self._by_topic.get(record.topic, self._default)
            return record._replace(key=key.decode_known(record.key), value=value.decode_known(record.value))
        except Exception:  # noqa: BLE001 - as in `decode`
            return None
        finally:
            self._lock.release()

    async def decoded(self, record: Record) -> Record[Any, Any] | None:
        """Like `decode`, but wait for a schema that is missing."""
        while True:
            while not self._lock.acquire(blocking=False):  # noqa: ASYNC110 - a thread has it
                await asyncio.sleep(THREAD_WAIT_S)
            try:
                return self.decode(record)
            except MissingSchemaError as missing:
                task = self._fetching(missing.schema_id)
            finally:
                self._lock.release()
            await asyncio.wait([task])

    async def decoded_within(self, record: Record, timeout_ms: int) -> Record[Any, Any]:
        """Like `decoded`, but raise the error if a schema cannot be fetched in time. It never skips a record."""
        while True:
            try:
                return self.decode(record) or record
            except MissingSchemaError as missing:
                await self._load(SchemaRegistryClient(self._registry.session, timeout_ms), missing.schema_id)

    def fetch(self, schema_id: int, on_done: Callable[[], None]) -> None:
        """Begin to fetch a schema, unless that has begun."""
        self._fetching(schema_id).add_done_callback(lambda _: on_done())

    def _fetching(self, schema_id: int) -> asyncio.Task[None]:
        task = self._tasks.get(schema_id)
        if task is None:
            task = self._tasks[schema_id] = spawn(self._fetch(schema_id))
            task.add_done_callback(lambda _: self._tasks.pop(schema_id, None))
        return task

    async def _fetch(self, schema_id: int) -> None:
        """Fetch a schema. Retry while no broker answers, since the consumer cannot read without brokers anyway."""
        session = self._registry.session
        backoff = Backoff(session.rng)
        while True:
            try:
                return await self._load(self._registry, schema_id)
            except PenstockError as error:
                _LOG.warning("schema %d could not be fetched, which is tried again: %s", schema_id, error)
            await session.clock.sleep_ms(backoff.next_ms())

    async def _load(self, registry: SchemaRegistryClient, schema_id: int) -> None:
        try:
            self._written[schema_id] = await registry.schema(schema_id)
        except UnknownSchemaError as error:
            self._written[schema_id] = error
        if len(self._written) > MAX_SCHEMAS:
            self._written.pop(next(iter(self._written)))


class _KeyOrValueDeserializer:
    """The deserializer of either keys or values, with a decoder for each schema id."""

    def __init__(
        self,
        name: str,
        schema: Schema[Any] | None,
        *,
        written: Mapping[int, SchemaText | UnknownSchemaError],
        is_raw: bool,
    ) -> None:
        """`written` has the schemas that were fetched."""
        self._written = written
        self._name = name
        self._schema = schema
        self._is_raw = is_raw
        self._known: dict[bytes, Decode] = {}
        """The decoders, by the first bytes of the data."""
        self._told: set[int | None] = set()
        """The ids of the schemas of which data has stayed bytes. None stands for data without a schema."""

    def decode(self, data: bytes | None) -> Any:
        """Return the decoded object, or the data itself if the consumer has no schema for this field."""
        if data is None or self._schema is None:
            return data
        try:
            decode = self._known.get(data[:HEAD_BYTES])
            if decode is not None:
                return decode(data)
            schema_id = id_of(data)
        except Exception as error:  # libraries and the application's classes raise anything
            stays_bytes = self._schema.keeps_others and not isinstance(error.__cause__, MissingLibraryError)
            if stays_bytes or self._is_raw:
                self._tell(None if decode is None else id_of(data), error)
            if stays_bytes:
                return data
            if decode is None:
                raise NotFramedError(f"the {self._name} was written without a schema: {error}") from None
            raise
        if schema_id not in self._written:
            raise MissingSchemaError(schema_id)
        self._learn(self._schema, schema_id, self._written[schema_id])
        return self.decode(data)

    def decode_known(self, data: bytes | None) -> Any:
        """Like `decode`, but change and log nothing. Raises KeyError if `decode` has not met the data's schema."""
        return data if data is None or self._schema is None else self._known[data[:HEAD_BYTES]](data)

    def _tell(self, schema_id: int | None, error: Exception) -> None:
        """Log why data is left undecoded, once for each schema. Keys without a schema are common, and not logged."""
        is_usual = schema_id is None and self._name == "key" and not self._is_raw
        if not is_usual and schema_id not in self._told and len(self._told) < MAX_SCHEMAS:
            self._told.add(schema_id)
            which = "without a schema" if schema_id is None else f"of schema {schema_id}"
            why = printable(str(error) or type(error).__name__)
            _LOG.warning("a %s %s stays bytes, and further ones are not told: %.500s", self._name, which, why)

    def _learn(self, schema: Schema[Any], schema_id: int, written: SchemaText | UnknownSchemaError) -> None:
        """Make the decoder for a schema that was fetched from the registry."""
        if isinstance(written, UnknownSchemaError):
            self._refuse(schema_id, written)
            return
        try:
            self._remember(schema_id, schema.decoder(written))
        except Exception as error:  # noqa: BLE001 - each record with this schema gets it, and others go on
            self._refuse(schema_id, error)

    def start_afresh(self) -> None:
        """Forget the decoders."""
        self._known.clear()
        self._told.clear()

    def _refuse(self, schema_id: int, error: Exception) -> None:
        """Let each record of this schema fail."""
        text = error.message if isinstance(error, PenstockError) else str(error)

        def fail(_: bytes) -> Any:
            raise ValueError(f"the {self._name} has schema {schema_id}: {text}") from error

        self._remember(schema_id, fail)

    def _remember(self, schema_id: int, decode: Decode) -> None:
        self._known[schema_id.to_bytes(HEAD_BYTES, "big")] = decode
        if len(self._known) > MAX_SCHEMAS:
            self._known.pop(next(iter(self._known)))


def _undecodable(record: Record, error: Exception, advice: str) -> UndecodableRecordError:
    where = f"{record.topic}-{record.partition} offset {record.offset}"
    text = f"the record at {where} cannot be decoded: {error}. {advice}"
    details = {"topic": record.topic, "partition": str(record.partition), "offset": str(record.offset)}
    failure = UndecodableRecordError(Reason.SCHEMA_MISMATCH, text, details)
    failure.record = record
    failure.__cause__ = error
    return failure
