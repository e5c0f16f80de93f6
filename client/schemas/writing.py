"""Makes the bytes of a producer's keys and values.

The schemas are registered with the first record of a topic, under `<topic>-value` and `<topic>-key`. Many first records
at the same time make one call. Until the ids are known, records are refused as if the memory was full: the caller waits
for room, and tries again.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from penstock.client.errors import BufferFullError
from penstock.client.network.session import ClientSession
from penstock.client.records import NewRecord
from penstock.client.schemas.codec import Codec, EncodingError
from penstock.client.schemas.frame import head_of
from penstock.client.schemas.registry import Registry
from penstock.client.schemas.schema import Schema, schema_of
from penstock.client.tasks import end_tasks
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

MAX_TOPICS = 10_000
"""So many topics are remembered."""
FAILURE_MS = 1_000
"""How long records of a topic get the error of the last attempt, before there is another one."""


class _Heads(NamedTuple):
    """What comes before the data in a topic. None: there is no schema."""

    key: bytes | None
    value: bytes | None


class _Failure(NamedTuple):
    error: PenstockError
    until_ms: float


class Writing:
    """See the module. `encode` may be called by any thread, everything else on the event loop."""

    def __init__(self, key: Schema[Any] | None, value: Schema[Any] | None) -> None:
        self._schemas = key, value
        self._key: Codec | None = None if key is None else key.codec(key.format)
        self._value: Codec | None = None if value is None else value.codec(value.format)
        self._known: OrderedDict[str, _Heads] = OrderedDict()
        self._failed: dict[str, _Failure] = {}
        self._running: dict[str, asyncio.Task[None]] = {}
        self._registry: Registry | None = None

    def open(self, session: ClientSession, timeout_ms: int) -> None:
        """Use this session. `timeout_ms`: for the registration of a schema."""
        self._registry = Registry(session, timeout_ms)
        session.connections.cluster.may_start_afresh = False  # records that wait have its schema ids in them
        self._failed.clear()
        self._running.clear()  # of the process that has forked this one

    async def close(self) -> None:
        """End all tasks."""
        await end_tasks(list(self._running.values()))

    def encode(self, topic: str, key: Any, value: Any) -> tuple[Any, Any]:
        """Return the bytes of a key and a value. None stays None, and so does what has no schema.

        Raises NotRegisteredError: call `register`, wait, and try again. Raises EncodingError for a wrong value, and the
        error of a registration that has failed.
        """
        heads = self._known.get(topic)
        if heads is None:
            self._refuse(topic)
            raise NotRegisteredError(Reason.OVERLOADED, f"the schemas of topic {topic!r} are being registered")
        if key is not None and heads.key is not None:
            key = heads.key + _encoded(self._key, topic, "key", key)
        if value is not None and heads.value is not None:
            value = heads.value + _encoded(self._value, topic, "value", value)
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
        task = self._running[topic] = asyncio.create_task(self._register(topic, self._registry))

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
        while topic not in self._known:
            self._refuse(topic)
            self.register(topic)
            await self.wait()

    async def plain(self, topic: str, records: Sequence[NewRecord[Any, Any]]) -> list[NewRecord]:
        """Return the records with bytes for keys and values that have schemas. Raises as `ready` and `encode`."""
        await self.ready(topic)
        parts = [self.encode(topic, record.key, record.value) for record in records]
        return [record._replace(key=key, value=value) for record, (key, value) in zip(records, parts, strict=True)]

    async def _register(self, topic: str, registry: Registry) -> None:
        key, value = self._schemas
        session = registry.session
        try:
            await session.metadata.topic(topic, registry.timeout_ms)  # no schema for a topic that is not there
            heads = _Heads(
                await _head(registry, f"{topic}-key", key, self._key),
                await _head(registry, f"{topic}-value", value, self._value),
            )
        except PenstockError as error:
            self._failed[topic] = _Failure(error, session.clock.monotonic_ms() + FAILURE_MS)
            return
        self._known[topic] = heads
        if len(self._known) > MAX_TOPICS:
            self._known.popitem(last=False)


class NotRegisteredError(BufferFullError):
    """The ids of a topic's schemas are not known yet. Wait for room, then send again."""


def writing_of(key: Any, value: Any) -> Writing | None:
    """Return what encodes for a producer with these schemas. None: there are none, and nothing is encoded."""
    if key is None and value is None:
        return None
    return Writing(None if key is None else schema_of(key), None if value is None else schema_of(value))


async def _head(registry: Registry, subject: str, schema: Schema[Any] | None, codec: Codec | None) -> bytes | None:
    if schema is None or codec is None:
        return None
    return head_of(await registry.id_of(subject, codec.schema, register=schema.register))


def _encoded(codec: Codec | None, topic: str, part: str, value: Any) -> bytes:
    if codec is None:
        raise EncodingError(Reason.INVALID_ARGUMENT, f"there is no schema for the {part}")
    try:
        return codec.encode(value)
    except EncodingError as error:
        raise EncodingError(error.reason, f"the {part} for topic {topic!r} cannot be sent: {error.message}") from error
