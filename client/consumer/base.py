"""What the asyncio and the blocking Consumer have in common: their settings, opening and closing.

The "runtime" holds the connections and tasks of an open consumer, and each `open` makes a new one. The "processor"
implements `Consumer.process`, which polls and calls the application's handler for the records.
"""

from collections.abc import Mapping, Sequence
from typing import ClassVar, Literal

import grpc

from penstock.client.checks import not_open
from penstock.client.clock import SystemClock
from penstock.client.consumer.group.options import split, subscribed
from penstock.client.consumer.listener import RebalanceListener
from penstock.client.consumer.options import REQUEST_TIMEOUT_MS, ConsumerConfig, ConsumerOptions, Start, setting_of
from penstock.client.consumer.processing import child_signals
from penstock.client.consumer.processing.processor import processor_of
from penstock.client.consumer.processing.queue_run import current_job
from penstock.client.consumer.queue.jobs import Job
from penstock.client.consumer.queue.options import split_queue
from penstock.client.consumer.runtime import ConsumerRuntime, ConsumerRuntimeSettings
from penstock.client.network.connection import parse_bootstrap
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.producer.transaction_offsets import TransactionOffsets
from penstock.client.records import CommitPoint, Isolation, Record, TopicPartition
from penstock.client.schemas.schema import SchemaArgument
from penstock.client.schemas.serdes import DeserializerSettings, OnUndecodable
from penstock.client.tasks import cancelled_afterwards


class ConsumerBase[V = bytes, K = bytes]:
    """The base of the asyncio and the blocking Consumer. `penstock.client.Consumer` explains the settings."""

    _IS_ASYNC: ClassVar[bool]

    def __init__(  # noqa: PLR0913 - the settings, by keyword
        self,
        bootstrap: str | Sequence[str],
        *,
        topics: str | Sequence[str] = (),
        start: Start | str | None = None,
        group: str | None = None,
        pattern: str | None = None,
        listener: RebalanceListener | None = None,
        auto_commit: bool = True,
        auto_commit_interval_ms: int = 5_000,
        instance_id: str | None = None,
        client_id: str | None = None,
        assignor: Literal["sticky", "range", "roundrobin"] | None = None,
        session_timeout_ms: int = 10_000,
        rebalance_timeout_ms: int = 60_000,
        max_poll_interval_ms: int = 300_000,
        isolation: Isolation = "read_committed",
        on_divergence: Literal["error", "continue"] = "error",
        check_crc: bool = True,
        prefetch_bytes: int = 16 * 1024 * 1024,
        max_response_bytes: int = 4 * 1024 * 1024,
        request_timeout_ms: int | None = None,
        credentials: grpc.ChannelCredentials | None = None,
        address_map: Mapping[str, str] | None = None,
        value_schema: SchemaArgument[V] = None,
        key_schema: SchemaArgument[K] = None,
        on_undecodable: OnUndecodable = "error",
        queue: str | None = None,
        ordered: bool | None = None,
        lease_ms: int | None = None,
        rack: str | None = None,
        auto_extend_ms: int | None = None,
    ) -> None:
        super().__init__()
        options: ConsumerOptions = {
            "topics": topics,
            "start": setting_of(start, SystemClock().wall_ms()),
            "group": group,
            "pattern": pattern,
            "listener": listener,
            "auto_commit": auto_commit,
            "auto_commit_interval_ms": auto_commit_interval_ms,
            "instance_id": instance_id,
            "client_id": client_id,
            "assignor": assignor,
            "session_timeout_ms": session_timeout_ms,
            "rebalance_timeout_ms": rebalance_timeout_ms,
            "max_poll_interval_ms": max_poll_interval_ms,
            "isolation": isolation,
            "on_divergence": on_divergence,
            "check_crc": check_crc,
            "prefetch_bytes": prefetch_bytes,
            "max_response_bytes": max_response_bytes,
            "request_timeout_ms": REQUEST_TIMEOUT_MS if request_timeout_ms is None else request_timeout_ms,
            "credentials": credentials,
            "address_map": address_map,
            "queue": queue,
            "ordered": ordered,
            "lease_ms": lease_ms,
            "rack": rack,
            "auto_extend_ms": auto_extend_ms,
        }
        non_queue_options, self.queue_config = split_queue(options, ConsumerConfig())
        common_options, self.group_config = split(non_queue_options)
        self.config = ConsumerConfig(**common_options)
        topic_names = subscribed(topics, None).topics
        has_explicit_timeout = request_timeout_ms is not None
        schemas = DeserializerSettings(key_schema, value_schema, on_undecodable)
        self._settings = ConsumerRuntimeSettings(
            parse_bootstrap(bootstrap),
            self.config,
            self.group_config,
            topic_names,
            has_explicit_timeout,
            schemas or None,  # false if there is no schema
            self.queue_config,
        )
        self._dependencies = ClientDependencies()
        self._opened: ConsumerRuntime | None = None
        """The runtime that was opened last. It may have been closed since."""
        self.processor = processor_of(
            self._last_opened, self._poll_for_process, self._commit_for_process, self.group_config
        )

    @property
    def _runtime(self) -> ConsumerRuntime:
        """Return the runtime. If the consumer is not open, this or the next call on the runtime raises an error."""
        return self._last_opened()

    def assignment(self) -> tuple[TopicPartition, ...]:
        """Return the partitions that are being read."""
        return () if self._opened is None else self._opened.assignment()

    def topic_id(self, topic: str) -> bytes:
        """Return the last known id of a topic that is read. Thread-safe. Raises UnknownTopicError."""
        return self.processor.topic_id(topic)

    def current_job(self) -> Job:
        """Return the job that the calling handler of process() works on, with its key and value as bytes.

        So a handler that gets the result of `parse` can pass its job to `give_up` or `again`. It also works in `parse`
        and in the tasks that a handler starts. Elsewhere it raises InvalidRequestError.
        """
        self._runtime.in_queue()
        return current_job()

    def staged_offsets(self) -> TransactionOffsets:
        """Return the object through which a transaction commits this consumer's offsets. Not for applications."""
        return self._runtime.in_group("a transaction").staged_offsets

    def _last_opened(self) -> ConsumerRuntime:
        if self._opened is None:
            raise not_open("Consumer", is_async=self._IS_ASYNC)
        return self._opened

    async def _poll_for_process(self, max_records: int, timeout_s: float) -> list[Record]:
        """Poll for the processor. This runs on the consumer's event loop: the application's, or the background one."""
        return await self._runtime.polling.poll(max_records, timeout_s)

    async def _commit_for_process(self, points: Mapping[TopicPartition, CommitPoint]) -> None:
        """Commit for the processor, on the consumer's event loop."""
        await self._runtime.in_group().commit(points)

    async def _open(self) -> None:
        if self._opened is not None and self._opened.is_open:
            return
        runtime = ConsumerRuntime(self._settings, self._dependencies, self.processor.check_reader)
        runtime.on_seek = self.processor.on_seek
        try:
            await runtime.start()
        except BaseException:
            await runtime.close(leave=False)
            raise
        self._opened = runtime
        child_signals.opened(self.processor)

    async def _close(self, *, leave: bool, told: bool, is_orderly: bool) -> None:
        """Close the runtime. With `leave`, the member leaves its group.

        `told` means that the listener already knows that all partitions are revoked. `is_orderly` means that no
        exception is under way.
        """
        runtime = self._opened
        if runtime is None or not runtime.is_open:
            return
        self.processor.check_ending()  # raises inside a handler, which would wait for its own end
        try:
            await self.processor.end()
            await runtime.finish(told=told, is_orderly=is_orderly)
        finally:  # also if this is cancelled
            self.processor.forget_stop()
            child_signals.closed(self.processor)
            with cancelled_afterwards():
                await runtime.close(leave=leave)
