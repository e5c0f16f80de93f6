"""The asyncio producer: its settings, opening and closing. RecordSender has the methods that send.

The accumulator, the partitioner and the sequencing do no IO. One LeaderProduceStream for each broker does. There is no
task per record: one for each stream, two for the metadata, one for the producer id, and one for the first use of a
topic. ProducerLifecycle ends all of them. One timer serves linger, retries and timeouts. With a transactional id,
records are sent only within transactions.

Each record gets exactly one result, from the RecordLedger. Its future, its callback or the batch callback gets it. A
failure that none of them got, or only a future that the program has dropped, goes to the record's sender: see `senders`
and `losses`.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, Self

import grpc

from penstock.client import exits
from penstock.client.checks import invalid, not_open
from penstock.client.errors import ClientClosedError
from penstock.client.network.connection import parse_bootstrap
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.new_topics import until_known
from penstock.client.network.retry import CallRetryPolicy
from penstock.client.network.session import ClientSession
from penstock.client.producer.accumulator import AccumulatorLimits, RecordAccumulator
from penstock.client.producer.dispatcher import BatchDispatcher
from penstock.client.producer.lifecycle import Closing, ProducerLifecycle, State, closed_error
from penstock.client.producer.options import DELIVERY_TIMEOUT_MS, Acks, CompressionName, OnBatch, ProducerConfig
from penstock.client.producer.outputs import ProducerHandle
from penstock.client.producer.record_sender import RecordSender
from penstock.client.producer.record_types import add_records, check_record, check_request_id
from penstock.client.producer.senders import sender_here
from penstock.client.producer.transaction import ProducerTransactionDependencies, Transaction
from penstock.client.producer.transaction_manager import TransactionManager
from penstock.client.producer.transaction_offsets import TransactionalConsumer
from penstock.client.records import Delivery, NewRecord
from penstock.client.schemas.schema import SchemaArgument
from penstock.client.schemas.serdes import RecordSerializer, serializer_of
from penstock.client.tracing import RecordTracer
from penstock.protocol.compression import COMPRESSIONS
from penstock.protocol.limits import DEFAULT_TRANSACTION_TIMEOUT_MS
from penstock.v1 import producer_service_pb2 as pb

FLUSH_AT_CLOSE_S = 30.0
CLOSED_BY_PROGRAM = "the producer was closed"


def closing_after(error: BaseException) -> Closing:
    """Return how a producer closes whose block has ended with this exception."""
    names = {(base.__module__.partition(".")[0], base.__name__) for base in type(error).__mro__}
    if isinstance(error, SystemExit):  # a program that has lost records must not report success
        return Closing(FLUSH_AT_CLOSE_S, exits.EXITING, raises=error.code in (None, 0))
    if not names.isdisjoint({("click", "Exit"), ("typer", "Exit")}):  # they have it in place of sys.exit
        return Closing(FLUSH_AT_CLOSE_S, exits.EXITING, raises=getattr(error, "exit_code", None) == 0)
    if isinstance(error, GeneratorExit):
        return Closing(FLUSH_AT_CLOSE_S, exits.EXITING)
    return Closing(FLUSH_AT_CLOSE_S, f"{type(error).__name__} ended the producer's block", hurries=True)


class Producer[V = bytes, K = bytes](RecordSender[V, K]):
    """The client that appends records to topics. Use it as an async context manager, from one event loop.

    Records of one partition are appended in the order of the calls. Settings:

    - `acks`: a record counts as delivered when "all" in-sync replicas have it, when the "leader" has it, or when it was
      sent ("none": no answer).
    - `compression`: of whole batches.
    - `linger_ms`: how long a batch that is not full waits for more records.
    - `batch_bytes`: a batch is full at this size.
    - `buffer_bytes`: memory for records that are not acknowledged yet.
    - `max_in_flight`: the most unanswered batches of one partition; 1 without idempotence.
    - `idempotence`: a retry never duplicates a record. Needs acks "all", and is the default then.
    - `delivery_timeout_ms`: a record that is neither acknowledged nor refused by then fails. The default is 120,000,
      but only about 1,000 while the cluster refuses connections and was never reached.
    - `request_timeout_ms`: how long the leader may wait for its replicas before it answers that the outcome is unknown.
    - `on_batch`: called on the event loop once for each batch, with its delivery or error.
    - `credentials`: for TLS, as `tls` makes them; by default the environment decides (docs/client.md).
    - `address_map`: addresses ("host:port") to connect to instead of those that brokers advertise, for tunnels, NAT
      and proxies.
    - `transactional_id`: write in transactions only (see `transaction`). Names the program across its restarts; one
      running instance may use it. The one that was opened last keeps it, and the transaction of the former is aborted.
    - `transaction_timeout_ms`: a transaction that is open for longer is aborted. At most the nodes'
      `transaction_max_timeout_ms`, by default 900,000.
    - `client_id`: the program's name. Limits can be set for this name (docs/security.md).
    - `tracing`: make a span of OpenTelemetry for each record (docs/tracing.md).
    - `holds_commits`: a consumer of this process commits a record, or settles a job, only when what was sent for it is
      stored. Set False for records that are nobody's output, such as metrics. Those of log handlers never hold any.
    - `value_schema`, `key_schema`: what values and keys are, instead of bytes: a dataclass, a pydantic model, a
      generated protobuf class, or a `Schema`. It is registered with the first record of a topic. A dictionary gives
      each topic its own, as in `{"invoices": Invoice, "totals": Total}`, and other topics then have bytes.
    """

    def __init__(  # noqa: PLR0913 - the settings, by keyword
        self,
        bootstrap: str | Sequence[str],
        *,
        acks: Acks = "all",
        compression: CompressionName = "none",
        linger_ms: float = 5,
        batch_bytes: int = 256 * 1024,
        buffer_bytes: int = 64 * 1024 * 1024,
        max_in_flight: int = 5,
        idempotence: bool | None = None,
        delivery_timeout_ms: int | None = None,
        request_timeout_ms: int = 15_000,
        on_batch: OnBatch | None = None,
        credentials: grpc.ChannelCredentials | None = None,
        address_map: Mapping[str, str] | None = None,
        transactional_id: str | None = None,
        transaction_timeout_ms: int = DEFAULT_TRANSACTION_TIMEOUT_MS,
        client_id: str | None = None,
        tracing: bool = False,
        holds_commits: bool = True,
        value_schema: SchemaArgument[V] = None,
        key_schema: SchemaArgument[K] = None,
    ) -> None:
        self.config = ProducerConfig(
            acks=acks,
            compression=compression,
            linger_ms=linger_ms,
            batch_bytes=batch_bytes,
            buffer_bytes=buffer_bytes,
            max_in_flight=max_in_flight,
            idempotence=idempotence,
            delivery_timeout_ms=DELIVERY_TIMEOUT_MS if delivery_timeout_ms is None else delivery_timeout_ms,
            request_timeout_ms=request_timeout_ms,
            on_batch=on_batch,
            credentials=credentials,
            address_map=address_map,
            transactional_id=transactional_id,
            transaction_timeout_ms=transaction_timeout_ms,
            client_id=client_id,
            tracing=tracing,
            holds_commits=holds_commits,
        )
        self._writing = serializer_of(key_schema, value_schema)  # None without schemas
        self._waits_for_start = delivery_timeout_ms is not None
        self._bootstrap = parse_bootstrap(bootstrap)
        self._dependencies = ClientDependencies()
        self._wall_ms = self._dependencies.clock.wall_ms
        self._refusal = not_open("Producer", is_async=True)  # what `send` raises; None while it takes records
        self._routes = {}
        self._lifecycle = ProducerLifecycle(self._refuse_more, ProducerHandle())

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None = None, *_: object) -> None:
        """Flush and close. After an exception in the block, give up within seconds if no leader answers."""
        if error is None:
            await self.close()
        elif isinstance(error, asyncio.CancelledError) and self._lifecycle.is_loop_ending:
            await self._close(Closing(FLUSH_AT_CLOSE_S, exits.EXITING))
        else:
            await self._close(closing_after(error))

    async def open(self) -> None:
        """Start. This needs no broker.

        Records wait in memory for the cluster, but only about a second while it refuses connections and was never
        reached. Set `delivery_timeout_ms` to wait for a cluster that is starting.

        With a `transactional_id` this waits for the cluster, and until the transaction of the former instance has
        ended. What that one has committed can be read then.
        """
        self._lifecycle.drop_orphan()
        while self._lifecycle.is_closing:  # another caller may open it, and begin the next close
            self._dispatcher.check_loop()
            await self._lifecycle.wait()
        if self._lifecycle.state is not State.OPEN:
            self._renew()
            self._start()
            if self._dependencies.watches_exit:
                self._lifecycle.watch_exit()
            if self.config.is_transactional:
                await self._take_over()

    def _renew(self) -> None:
        """Begin a new life, which the caller opens. Any thread may call it."""
        holds_commits = self.config.holds_commits and not self.config.is_transactional
        is_alone = not self._dependencies.watches_exit
        self._handle = ProducerHandle(self._bootstrap, holds_commits=holds_commits, is_alone=is_alone)
        self._handle.opener = sender_here().identity
        self._lifecycle = ProducerLifecycle(self._refuse_more, self._handle)

    def _start(self) -> None:
        config = self.config
        limits = AccumulatorLimits(
            config.batch_bytes,
            config.buffer_bytes,
            config.linger_ms,
            config.delivery_timeout_ms,
            COMPRESSIONS[config.compression],
            transactional=config.is_transactional,
        )
        dependencies = self._dependencies
        self._wall_ms = dependencies.clock.wall_ms  # looked up once, because it is called for each record
        self._session = ClientSession(
            self._bootstrap,
            config.credentials,
            dependencies,
            config.address_map,
            waits_for_start=self._waits_for_start,
        )
        self._session.metadata.operation = "WRITE"
        self._session.connections.client_id = config.client_id or ""
        self._accumulator = RecordAccumulator(limits, dependencies.clock.monotonic_ms, self._session.unique)
        self._dispatcher = BatchDispatcher(config, self._session, self._accumulator)
        self._session.start()
        self._dispatcher.start()
        if self._writing is not None:
            self.connect(self._writing)
        if config.tracing:
            self.trace_with(RecordTracer.configured(self._bootstrap, config.client_id))
        self._loop = asyncio.get_running_loop()
        self._lifecycle.start(self._session, self._dispatcher)
        if not config.is_transactional:
            # Without schemas, `send` uses the dispatcher's partitioners directly. See RecordSender._writing.
            self._routes, self._refusal = {} if self._writing else self._dispatcher.routes, None

    def _has_schema_for(self, topic: str) -> bool:
        """Return whether the keys or values of this topic are objects instead of bytes."""
        return self._writing is not None and self._writing.has_schema(topic)

    def _check_request_id(self, request_id: str) -> None:
        """See RecordSender."""
        check_request_id(request_id)
        if not self.config.is_idempotent:
            raise invalid("a request_id needs a producer with idempotence and acks 'all', which are the defaults")

    def connect(self, writing: RecordSerializer) -> None:
        """Give a serializer this producer's connections. The blocking producer needs this, as it serializes itself."""
        writing.open(self._session, self.config.delivery_timeout_ms)
        self._lifecycle.serializer = writing

    def transaction(self, *consumers: TransactionalConsumer) -> Transaction[V, K]:
        """Return a new transaction, for `async with`. One is open at a time; it needs a `transactional_id`.

            async with producer.transaction(consumer) as tx:
                for record in await consumer.poll():
                    await tx.send("totals", count(record), key=record.key)

        The records, and the offsets of all records that the consumers have handed out, become visible together at the
        end of the block, or not at all. `Transaction` says which errors to expect there.
        """
        if self._lifecycle.state is not State.OPEN:
            raise self._refused()
        self._dispatcher.check_loop()
        if (manager := self._lifecycle.transactions) is None:
            raise invalid("transactions need a name for this program: Producer(..., transactional_id='billing-1')")
        parts = ProducerTransactionDependencies(
            self._accumulator, self._dispatcher, manager, self._wall_ms, self._writing
        )
        transaction: Transaction[V, K] = Transaction(parts, consumers)
        transaction.trace_with(self._tracing)
        return transaction

    async def append(
        self,
        topic: str,
        partition: int,
        records: Sequence[NewRecord[V, K]],
        *,
        expected_offset: int | None = None,
        timeout: float = 30.0,  # noqa: ASYNC109 - for the whole call, including retries
    ) -> list[Delivery]:
        """Append records at once, as one batch. All in-sync replicas acknowledge it.

        The batch does not wait for records that were sent before. With `expected_offset`, it is appended only if the
        log ends there; otherwise ExpectedOffsetMismatchError is raised. Retries have the same request id, so they do
        not append twice. Raises OutcomeUnknownError if there was no answer in time.
        """
        self._open_loop()
        self._dispatcher.check_loop()
        plain: Sequence[NewRecord[Any, Any]] = records
        if self._writing is not None:
            plain = await self._writing.plain(topic, records)
        for record in plain:
            check_record(topic, record.value, record.key, record.headers, partition)
        request = pb.PublishRequest(
            topic=topic, partition=partition, request_id=self._session.unique(), expected_offset=expected_offset
        )
        stamps = add_records(request.records, plain, self._wall_ms())
        answer = await publish(self._session, request, int(timeout * 1000))
        return [
            Delivery(topic, appended.partition, appended.offset, stamp)
            for appended, stamp in zip(answer.records, stamps, strict=True)
        ]

    async def close(self, timeout: float = FLUSH_AT_CLOSE_S) -> None:  # noqa: ASYNC109 - the blocking producer has it too
        """Take no more records, flush for at most `timeout` seconds, and close.

        Records without a result fail with OutcomeUnknownError if they may have been appended, else with
        ClientClosedError. Raises as `flush` does, after everything has ended. Logs an error with the number of failed
        records whose futures the program has kept, but not looked at. If the call is cancelled, it still flushes while
        leaders answer.
        An open transaction is aborted, and closing waits for at most `timeout` seconds until the cluster knows it.
        A further call waits for the one that is under way, for at most its own `timeout`.
        """
        await self._close(Closing(timeout, CLOSED_BY_PROGRAM, raises=True))

    def raise_unobserved(self) -> None:
        """Raise what a flush would, without waiting for any record."""
        if (error := self._dispatcher.ledger.deliveries.losses.take(sender_here(), self._handle)) is not None:
            raise error

    async def abandon(self) -> None:
        """Close without waiting for deliveries. Records without a result fail as in `close`, and are logged."""
        await self._close(Closing(None, "the producer was abandoned"))

    async def _close(self, closing: Closing) -> None:
        self._lifecycle.drop_orphan()
        await self._lifecycle.close(closing)

    async def _take_over(self) -> None:
        lifecycle, manager = self._lifecycle, TransactionManager(self._session, self.config)
        try:
            await manager.take_over()
        except BaseException:
            await lifecycle.close(Closing(None, ""))
            raise
        if lifecycle.state is not State.OPEN:
            raise closed_error()
        lifecycle.transactions = manager
        text = "this producer has a transactional_id: use `async with producer.transaction() as tx`, and tx.send"
        self._refusal = invalid(text)

    def _refuse_more(self, refusal: ClientClosedError) -> None:
        self._routes, self._refusal = {}, refusal


async def publish(session: ClientSession, request: pb.PublishRequest, timeout_ms: int) -> pb.PublishResponse:
    """Publish records with one call, which any broker takes. The request has a partition and a request id.

    Raises PenstockError.
    """

    async def call(left_ms: int) -> pb.PublishResponse:
        policy = CallRetryPolicy(left_ms, write=True)
        return await session.caller.call(lambda c: c.producer.Publish, request, pb.PublishResponse, policy)

    return await until_known(session, request.topic, request.partition, call, timeout_ms)
