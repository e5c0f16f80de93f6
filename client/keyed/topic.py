"""The asyncio client that reads and writes by key: its methods with their contracts, and their checks and schemas.

`make blocking` generates the blocking KeyedTopic from this class.
"""

import asyncio
from collections.abc import AsyncIterator, Coroutine, Iterable, Mapping, Sequence
from typing import Any, Self

import grpc

from penstock.client.checks import between, check_client_id, check_offset, invalid, not_open
from penstock.client.errors import RequestTimeoutError, WrongTypeError
from penstock.client.keyed.calls import HistoryPage, KeyCalls, KeyPlace
from penstock.client.keyed.key_schema import KeySchemaCheck
from penstock.client.network.connection import parse_bootstrap
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.session import ClientSession
from penstock.client.producer.record_types import check_record, check_request_id
from penstock.client.records import Delivery, NewRecord, Record
from penstock.client.schemas.codec import head_of
from penstock.client.schemas.schema import SchemaArgument, TopicSchemas
from penstock.client.schemas.serdes import DeserializerSettings, RecordDeserializer, RecordSerializer, encoded
from penstock.protocol.limits import MAX_PARTITIONS_PER_TOPIC
from penstock.protocol.reasons import Reason

TIMEOUT_MS = 30_000
MAX_TIMEOUT_MS = 1 << 31


class KeyedTopic[V = bytes, K = bytes]:
    """The client that reads and writes one topic by key. The topic needs the setting `key_index`. See docs/by-key.md.

    Use it as an async context manager, from one event loop. Any number of tasks may call it at once.

    A read sees every write that was acknowledged before it began, from any client. Aborted and open transactions are
    left out. Without `partition`, a key is looked for in all partitions, and KeyInOtherPartitionError is raised if it
    has records in several. With it, only that partition counts. `timeout` is in seconds, and includes retries.

    - `timeout_ms`: for calls without a `timeout`. The default is 30,000, but only about 1,000 while the cluster
      refuses connections and was never reached.
    - `value_schema`, `key_schema`: what values and keys are, instead of bytes, as for Producer and Consumer. Only
      `append` registers them. With `key_schema`, each call first checks that the topic's keys have no other schema,
      and raises IncompatibleSchemaError if they have.
    - `credentials`, `address_map`, `client_id`: as for Producer.
    """

    def __init__(  # noqa: PLR0913 - the settings, by keyword
        self,
        bootstrap: str | Sequence[str],
        topic: str,
        *,
        value_schema: SchemaArgument[V] = None,
        key_schema: SchemaArgument[K] = None,
        timeout_ms: int | None = None,
        credentials: grpc.ChannelCredentials | None = None,
        address_map: Mapping[str, str] | None = None,
        client_id: str | None = None,
    ) -> None:
        check_record(topic, None)
        check_client_id(client_id)
        self._timeout_ms = TIMEOUT_MS if timeout_ms is None else timeout_ms
        between("timeout_ms", self._timeout_ms, 1, MAX_TIMEOUT_MS)
        self._waits_for_start = timeout_ms is not None
        self._bootstrap, self._topic = parse_bootstrap(bootstrap), topic
        self._keys, self._values = TopicSchemas(key_schema), TopicSchemas(value_schema)
        self._credentials, self._address_map, self._client_id = credentials, address_map, client_id
        self._dependencies = ClientDependencies()
        self._open: _OpenTopic | None = None

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def open(self) -> None:
        """Start the client. This needs no broker."""
        if self._open is not None and not self._open.session.is_orphaned:
            return
        session = ClientSession(
            self._bootstrap,
            self._credentials,
            self._dependencies,
            self._address_map,
            waits_for_start=self._waits_for_start,
        )
        session.metadata.operation = "READ"
        session.connections.client_id = self._client_id or ""
        session.connections.needs_each_node = False
        self._open = _OpenTopic(session, self._topic, self._keys, self._values, self._timeout_ms)
        session.start()

    async def close(self) -> None:
        """Close the connections. An append that is under way raises OutcomeUnknownError."""
        opened = self._open
        if opened is not None and not opened.session.is_orphaned:
            opened.session.check_loop("keyed topic")
        self._open = None
        if opened is not None and not opened.session.is_orphaned:
            await opened.close()

    async def get(
        self,
        key: K,
        *,
        partition: int | None = None,
        timeout: float | None = None,  # noqa: ASYNC109 - for the whole call, including retries
    ) -> Record[V, K] | None:
        """Return the key's latest record, or None if the key is absent: it has none, or that is a tombstone.

        Raises NoKeyIndexError, KeyInOtherPartitionError and UndecodableRecordError. Raises UnavailableError if the
        index is still being made when the time is over.
        """
        return (await self.get_many((key,), partition=partition, timeout=timeout))[0]

    async def get_many(
        self,
        keys: Iterable[K],
        *,
        partition: int | None = None,
        timeout: float | None = None,  # noqa: ASYNC109 - for the whole call, including retries
    ) -> list[Record[V, K] | None]:
        """Return what `get` would for each of any number of keys, in their order. They are not read at one moment."""
        opened, deadline_ms = self._begin(partition, timeout)
        wanted = _listed("keys", keys)
        plain = await opened.plain_keys(wanted, deadline_ms)
        if plain is None:
            return [None] * len(wanted)
        found: list[Any] = await opened.calls.latest(plain, partition, opened.left_ms(deadline_ms))
        if opened.has_schemas:
            for at, key in enumerate(wanted):
                found[at] = found[at] and await opened.decoded(found[at], key, deadline_ms)
        return found

    async def history(
        self,
        key: K,
        start: int = 0,
        *,
        partition: int | None = None,
        timeout: float | None = None,  # noqa: ASYNC109 - for each page, including retries
    ) -> AsyncIterator[Record[V, K]]:
        """Yield the key's records from the offset `start` on, the oldest first, with its tombstones.

        Those that compaction has deleted are left out, and with `start` 0 those before the start of the log. The
        records come in pages, and `timeout` is for each. Raises as `get` does, and OffsetOutOfRangeError if retention
        or a trim has passed the offset from which it reads, or if `start` is beyond the end of the partition.
        """
        next_offset: int | None = start
        while next_offset is not None:
            records, partition, next_offset = await self._history_page(key, next_offset, partition, timeout)
            for record in records:
                yield record

    async def append(
        self,
        key: K,
        values: Iterable[V | NewRecord[V, K] | None],
        *,
        expected_offset: int | None,
        request_id: str | None = None,
        partition: int | None = None,
        timeout: float | None = None,  # noqa: ASYNC109 - for the whole call, including retries
    ) -> list[Delivery]:
        """Append records of one key, all or none, if its latest record is the one at `expected_offset`.

        With None, the key must be absent. Otherwise KeyChangedError is raised, and nothing is appended. A value of None
        is a tombstone. Pass a NewRecord for headers or a timestamp. All in-sync replicas acknowledge the records.

        Retries have the same request id, so they neither append twice nor conflict with their own records. Raises
        OutcomeUnknownError if the records may have been appended. With a `request_id` of your own you can repeat the
        call then, for 24 hours: if it has succeeded before, it returns those offsets, and `duplicate` is True.
        """
        opened, deadline_ms = self._begin(partition, timeout)
        if expected_offset is not None:
            check_offset(expected_offset)
        if request_id is not None:
            check_request_id(request_id)
        records = [_without_key(value, key) for value in _listed("values", values)]
        if not records:
            raise invalid("values is empty: append at least one")
        plain_key, plain = await opened.plain_records(key, records, deadline_ms)
        request_id = request_id or opened.session.unique()
        place = KeyPlace(plain_key, partition)
        return await opened.calls.append(place, plain, expected_offset, request_id, opened.left_ms(deadline_ms))

    async def _history_page(
        self,
        key: K,
        start: int,
        partition: int | None,
        timeout: float | None,  # noqa: ASYNC109 - as in `history`
    ) -> HistoryPage:
        opened, deadline_ms = self._begin(partition, timeout)
        check_offset(start)
        plain = await opened.plain_keys([key], deadline_ms)
        if plain is None:
            return HistoryPage([], 0, None)
        page = await opened.calls.history(KeyPlace(plain[0], partition), start, opened.left_ms(deadline_ms))
        if opened.has_schemas:
            page.records[:] = [await opened.decoded(record, key, deadline_ms) for record in page.records]
        return page

    def _begin(self, partition: int | None, timeout: float | None) -> tuple[_OpenTopic, int]:
        """Check what all calls have. Return the open client, and the call's deadline in ms."""
        if self._open is None:
            raise not_open("KeyedTopic", is_async=True)
        self._open.session.check_loop("keyed topic")
        if partition is not None:
            check_record(self._topic, None, partition=partition)
            between("partition", partition, 0, MAX_PARTITIONS_PER_TOPIC - 1)
        if timeout is not None:
            between("timeout", timeout, 0, MAX_TIMEOUT_MS // 1000)
        timeout_ms = self._timeout_ms if timeout is None else int(timeout * 1000)
        return self._open, self._open.session.clock.monotonic_ms() + timeout_ms


class _OpenTopic:
    """What a KeyedTopic has while it is open: its calls, and the conversion between objects and bytes."""

    def __init__(
        self, session: ClientSession, topic: str, keys: TopicSchemas, values: TopicSchemas, timeout_ms: int
    ) -> None:
        self.session, self.calls = session, KeyCalls(session, topic)
        self._topic, self._keys, self._values, self._timeout_ms = topic, keys, values, timeout_ms
        key_schema, value_schema = keys.of(topic), values.of(topic)
        self.has_schemas = key_schema is not None or value_schema is not None
        self._key_codec = None if key_schema is None else key_schema.codec(key_schema.format)
        self._key_check = None if self._key_codec is None else KeySchemaCheck(session, topic, self._key_codec.schema)
        if key_schema is not None:
            session.connections.cluster.may_start_afresh = False  # the schema's id is this cluster's
        reading = DeserializerSettings(None, value_schema, "error", "Give the client a value_schema that reads it")
        self._reading = RecordDeserializer(reading, session, timeout_ms)
        self._writing: RecordSerializer | None = None
        """Made by the first append: a schema such as `Schema.as_written` can only read."""

    async def close(self) -> None:
        await self.session.close()
        if self._writing is not None:
            await self._writing.close()

    def left_ms(self, deadline_ms: int) -> int:
        return max(1, deadline_ms - self.session.clock.monotonic_ms())

    async def plain_keys(self, keys: Sequence[Any], deadline_ms: int) -> Sequence[bytes] | None:
        """Return the bytes of keys, or None if they have a schema and the topic has never had such keys."""
        if any(key is None for key in keys):
            raise WrongTypeError(Reason.INVALID_ARGUMENT, "key is None: records without a key are not in the index")
        if self._key_codec is None or self._key_check is None:
            for key in keys:
                if type(key) is not bytes:
                    check_record(self._topic, None, key)
            return keys
        bodies = [encoded(self._key_codec, self._topic, "key", key) for key in keys]
        schema_id = await self._in_time(self._key_check.schema_id(self.left_ms(deadline_ms)), deadline_ms)
        return None if schema_id is None else [head_of(schema_id) + body for body in bodies]

    async def plain_records(
        self, key: Any, records: list[NewRecord[Any, Any]], deadline_ms: int
    ) -> tuple[bytes, list[NewRecord]]:
        """Return the bytes of a key and of its records. Registers the schemas, but never a second one for keys."""
        keys = await self.plain_keys([key], deadline_ms)
        if self.has_schemas:
            records = await self._in_time(self._serializer().plain(self._topic, records), deadline_ms)
        for record in records:
            check_record(self._topic, record.value, None, record.headers)
        keys = keys or await self.plain_keys([key], deadline_ms)
        if keys is None:
            raise invalid(f"the schema of the keys, subject '{self._topic}-key', is deleted or hidden from this user")
        return keys[0], records

    async def decoded(self, record: Record, key: Any, deadline_ms: int) -> Record[Any, Any]:
        """Return a record with its value as an object, and with the key as the caller has given it."""
        decoded = await self._reading.decoded_within(record, self.left_ms(deadline_ms))
        return decoded._replace(key=key)

    def _serializer(self) -> RecordSerializer:
        if self._writing is None:
            self._writing = RecordSerializer(self._keys, self._values)
            self._writing.open(self.session, self._timeout_ms)
        return self._writing

    async def _in_time[T](self, work: Coroutine[Any, Any, T], deadline_ms: int) -> T:
        """Limit several calls to the registry together. Their own errors, which name the cause, get a moment more."""
        limit = asyncio.timeout(self.left_ms(deadline_ms) / 1000 + 0.1)
        try:
            async with limit:
                return await work
        except TimeoutError:
            if not limit.expired():
                raise
        raise RequestTimeoutError(Reason.NOT_SERVING, f"the schemas of topic {self._topic!r} were not found in time")


def _listed(name: str, given: Iterable[Any]) -> list[Any]:
    if isinstance(given, bytes | bytearray | str | Mapping | NewRecord) or not isinstance(given, Iterable):
        text = f"{name} is a single {type(given).__name__}, not a list: put it into one"
        raise WrongTypeError(Reason.INVALID_ARGUMENT, text)
    return list(given)


def _without_key(value: Any, key: Any) -> NewRecord[Any, Any]:
    if not isinstance(value, NewRecord):
        return NewRecord(value)
    if value.key is not None and value.key != key:
        raise invalid(f"a record has the key {value.key!r:.100}, but all records of this call get {key!r:.100}")
    return value._replace(key=None)
