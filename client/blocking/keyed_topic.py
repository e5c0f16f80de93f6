"""The blocking client for keys, generated from the asyncio one by `make blocking`: do not edit."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Self

import grpc

from penstock.client.blocking.base import BlockingClient
from penstock.client.keyed import topic as _topic
from penstock.client.records import Delivery, NewRecord, Record
from penstock.client.schemas.schema import SchemaArgument


class KeyedTopic[V = bytes, K = bytes](BlockingClient):
    """The blocking client that reads and writes by key. Use it in `with`. Threads may share it.

    See penstock.client.KeyedTopic.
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
        super().__init__()
        self._note_settings(bootstrap, credentials, address_map)
        self._inner: _topic.KeyedTopic[V, K] = _topic.KeyedTopic(
            bootstrap,
            topic,
            value_schema=value_schema,
            key_schema=key_schema,
            timeout_ms=timeout_ms,
            credentials=credentials,
            address_map=address_map,
            client_id=client_id,
        )

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def open(self) -> None:
        """Open the client. It starts with the first call, in the process that makes it."""
        self._start_later(self._inner.open)

    def close(self) -> None:
        """Close the connections."""
        self._stop_after(self._inner.close)

    def get(
        self,
        key: K,
        *,
        partition: int | None = None,
        timeout: float | None = None,
    ) -> Record[V, K] | None:
        """Return the key's latest record, or None if the key is absent: it has none, or that is a tombstone.

        Raises NoKeyIndexError, KeyInOtherPartitionError and UndecodableRecordError. Raises UnavailableError if the
        index is still being made when the time is over.
        """
        return self._run(self._inner.get(key, partition=partition, timeout=timeout))

    def get_many(
        self,
        keys: Iterable[K],
        *,
        partition: int | None = None,
        timeout: float | None = None,
    ) -> list[Record[V, K] | None]:
        """Return what `get` would for each of any number of keys, in their order. They are not read at one moment."""
        return self._run(self._inner.get_many(keys, partition=partition, timeout=timeout))

    def history(
        self,
        key: K,
        start: int = 0,
        *,
        partition: int | None = None,
        timeout: float | None = None,
    ) -> Iterator[Record[V, K]]:
        """Yield the key's records from the offset `start` on, the oldest first, with its tombstones.

        Those that compaction has deleted are left out, and with `start` 0 those before the start of the log. The
        records come in pages, and `timeout` is for each. Raises as `get` does, and OffsetOutOfRangeError if retention
        or a trim has passed the offset from which it reads, or if `start` is beyond the end of the partition.
        """
        next_offset: int | None = start
        while next_offset is not None:
            records, partition, next_offset = self._run(self._inner._history_page(key, next_offset, partition, timeout))  # noqa: SLF001 - of its twin
            yield from records

    def append(
        self,
        key: K,
        values: Iterable[V | NewRecord[V, K] | None],
        *,
        expected_offset: int | None,
        request_id: str | None = None,
        partition: int | None = None,
        timeout: float | None = None,
    ) -> list[Delivery]:
        """Append records of one key, all or none, if its latest record is the one at `expected_offset`.

        With None, the key must be absent. Otherwise KeyChangedError is raised, and nothing is appended. A value of None
        is a tombstone. Pass a NewRecord for headers or a timestamp. All in-sync replicas acknowledge the records.

        Retries have the same request id, so they neither append twice nor conflict with their own records. Raises
        OutcomeUnknownError if the records may have been appended. With a `request_id` of your own you can repeat the
        call then, for 24 hours: if it has succeeded before, it returns those offsets, and `duplicate` is True.
        """
        return self._run(
            self._inner.append(
                key,
                values,
                expected_offset=expected_offset,
                request_id=request_id,
                partition=partition,
                timeout=timeout,
            )
        )
