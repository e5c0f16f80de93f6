"""A producer's transaction as the application uses it: the object of `async with producer.transaction() as tx`.

To "stage" offsets is to add them to the transaction, like Kafka's sendOffsetsToTransaction. A consumer's "part" is its
TransactionOffsets, through which the transaction stages its offsets or rewinds it. The "scope" is the state of the open
transaction, an OngoingTransaction. `_id` is the producer's TransactionManager, whose `open` is the current scope.
"""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import NamedTuple, Self

from penstock.client.checks import invalid
from penstock.client.errors import ClientClosedError, TransactionAbortedError
from penstock.client.producer.accumulator import RecordAccumulator
from penstock.client.producer.dispatcher import BatchDispatcher
from penstock.client.producer.losses import warn
from penstock.client.producer.record_sender import RecordSender
from penstock.client.producer.senders import Sender
from penstock.client.producer.transaction_manager import OngoingTransaction, TransactionManager
from penstock.client.producer.transaction_offsets import Offsets, TransactionalConsumer, TransactionOffsets
from penstock.client.producer.transaction_outcomes import after_failure
from penstock.client.schemas.serdes import RecordSerializer
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.wording import counted


class ProducerTransactionDependencies(NamedTuple):
    """The parts of its producer that a transaction works with."""

    accumulator: RecordAccumulator
    dispatcher: BatchDispatcher
    transactional_id: TransactionManager
    wall_ms: Callable[[], int]
    writing: RecordSerializer | None = None
    """The serializer, if the producer has schemas."""


class Transaction[V = bytes, K = bytes](RecordSender[V, K]):
    """Records, and offsets of consumers, that become visible together or not at all. See `Producer.transaction`.

    `send` and the other methods for records are those of the producer. The end of the block waits for all results and
    commits. After an exception in the block, or if a record or an offset could not be written, the transaction is
    aborted: nobody sees anything of it, and its consumers are back at their committed offsets.

    Raises at the end of the block:

    - TransactionAbortedError: it was aborted. Begin again with the next transaction; the same records come again.
    - ProducerFencedError: another instance has taken over the transactional id. Stop this one.
    - OutcomeUnknownError: the cluster did not answer within delivery_timeout_ms, and it may be committed or not. Open a
      new producer and new consumers: they go on with what was committed.
    - Any other PenstockError: it was aborted, and the same would fail again, for example because a topic is
      missing.
    """

    def __init__(self, parts: ProducerTransactionDependencies, consumers: Sequence[TransactionalConsumer]) -> None:
        self._accumulator, self._dispatcher, self._id, self._wall_ms, self._writing = parts
        self._consumers = consumers
        self._own: list[TransactionOffsets] = []
        """The parts of `consumers`, whose offsets are staged at the end of the block."""
        self._named: list[TransactionOffsets] = []
        """The parts for which the application gave explicit offsets. Nothing else is staged for them."""
        self._staged: list[TransactionOffsets] = []
        """The consumers that take part."""
        self._scope: OngoingTransaction | None = None
        self._is_aborted = False
        self._routes = {}
        self._refusal: PenstockError | None = invalid(
            "the transaction has not begun: use `async with producer.transaction() as tx`"
        )

    async def __aenter__(self) -> Self:
        """Begin. Waits until the producer's former transaction has ended."""
        if self._scope is not None:
            raise invalid("a transaction is used once: call producer.transaction() again")
        try:
            self._own = [self._part_of(consumer) for consumer in self._consumers]
            scope = self._scope = await self._id.begin()
        except BaseException:
            self._leave()
            raise
        self._loop = asyncio.get_running_loop()
        self._dispatcher.ledger.transaction = scope
        scope.failed.add_done_callback(self._failed)
        self._routes, self._refusal = {} if self._writing else self._dispatcher.routes, None
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        """Commit, or abort after an exception."""
        try:
            await self._finish(kind)
        finally:
            self._leave()

    async def _finish(self, kind: object) -> None:
        scope = self._scope
        if scope is None or self._is_aborted:
            for part in self._staged:  # rewind again: a consumer may have handed out records since the abort
                part.go_back()
            return
        if kind is not None:
            # If the transaction is no longer open, closing the producer has already logged the warning.
            if isinstance(kind, type) and not issubclass(kind, Exception) and self._id.open is scope:
                warn_of_abort(scope, self._dispatcher, f"{kind.__name__} ended its block")
            self._abort()
        else:
            await self._commit(scope)

    async def flush(self, timeout: float | None = None) -> None:  # noqa: ASYNC109 - as in RecordSender
        """Wait until all records so far have a result. The end of the block does this, too.

        Raises RequestTimeoutError after `timeout` seconds, and the errors of the end of the block if one has failed.
        """
        await super().flush(timeout)

    async def _flush_for(self, sender: Sender, timeout: float | None) -> None:  # noqa: ASYNC109 - as in RecordSender
        await super()._flush_for(sender, timeout)
        if self._scope is not None and self._scope.failure is not None:
            raise after_failure(self._scope.failure)

    async def commit_offsets(self, consumer: TransactionalConsumer, offsets: Offsets | None = None) -> None:
        """Make the consumer's progress a part of the transaction: all records that it has handed out, or these offsets.

        The consumer must be in a group, with `auto_commit=False`. Raises TransactionAbortedError if it has lost
        partitions whose records may be in this transaction, or still has records of an aborted one; and other errors as
        at the end of the block.
        """
        scope = self._scope
        if scope is None or self._id.open is not scope:
            self._open_loop()  # raises the error that says why the transaction is not open
            return
        staged_before = len(self._staged)
        part = self._part_of(consumer)  # even after a failure, since the abort must rewind this consumer too
        self._open_loop()
        # The consumer joins only now, and an earlier abort has not rewound it.
        if len(self._staged) > staged_before and self._id.rewinds.is_due(part):
            text = "the consumer had records of an aborted transaction; it is back at its committed offsets"
            scope.fail(TransactionAbortedError(Reason.TRANSACTION_ABORTED, text, {"cause": text}))
            raise after_failure(scope.failed.result())
        if offsets is not None:
            self._named.append(part)
        await self._stage(scope, part, offsets)

    async def abort(self) -> None:
        """Abort. The block then ends without an exception. The consumers are back at their committed offsets."""
        self._open_loop()
        task = self._abort()
        if task is not None:
            await asyncio.wait([task])

    # -- internals

    def _part_of(self, consumer: TransactionalConsumer) -> TransactionOffsets:
        if not hasattr(consumer, "staged_offsets"):
            raise invalid(f"a transaction takes the offsets of a Consumer, not of a {type(consumer).__name__}")
        part = consumer.staged_offsets()
        part.check()
        self._check_cluster(part)
        if part not in self._staged:
            part.join()
            self._staged.append(part)
        return part

    def _check_cluster(self, part: TransactionOffsets) -> None:
        if not part.cluster.may_be(self._id.cluster):
            raise invalid("the consumer reads from another cluster than the producer writes to: open both for one")

    def _leave(self) -> None:
        for part in self._staged:
            part.leave()
        self._staged = []

    async def _stage(self, scope: OngoingTransaction, part: TransactionOffsets, offsets: Offsets | None) -> None:
        try:
            points = part.to_stage(offsets)
            if points:
                self._check_cluster(part)
                scope.is_used = True
                scope.groups[part.group] = None
                await part.stage(points, scope.identity)
        except PenstockError as error:
            scope.fail(error)
            raise after_failure(error) from error

    async def _commit(self, scope: OngoingTransaction) -> None:
        try:
            self._check_open(scope)
            await self._stage_own(scope)
            await self._complete()
            while scope.failure is None and self._dispatcher.unsettled_records():  # sent by a callback meanwhile
                await self._complete()
            self._check_open(scope)
        except BaseException as error:
            if not isinstance(error, Exception) and self._id.open is scope:  # as in the block
                warn_of_abort(scope, self._dispatcher, "its commit was interrupted")
            self._abort()
            raise
        if scope.failure is None:
            self._end()
            await self._id.commit(self._staged)
        else:
            self._end()
            self._dispatcher.give_up(scope.failure)
            raise await self._id.abort_after(scope.failure, self._staged)

    def _check_open(self, scope: OngoingTransaction) -> None:
        if self._id.open is not scope:
            raise ClientClosedError(Reason.NOT_SERVING, "the producer was closed, and the transaction was aborted")

    async def _stage_own(self, scope: OngoingTransaction) -> None:
        """Stage the offsets of the consumers that were given at the start, while the last records are sent."""
        self._dispatcher.end_all_lingering()
        for part in self._own:
            if scope.failure is None:
                with contextlib.suppress(PenstockError):  # `_stage` has recorded it in the scope
                    # {} stages nothing more; None stages all that the consumer has handed out.
                    await self._stage(scope, part, {} if part in self._named else None)

    async def _complete(self) -> None:
        """Wait until everything has its result. After a failure that is at once, since the rest is given up."""
        await self._dispatcher.flush()
        await asyncio.sleep(0)  # the tasks that waited for these results may send more

    def _abort(self) -> asyncio.Task[None] | None:
        self._is_aborted = True
        self._end()
        self._dispatcher.give_up(invalid("the transaction was aborted"))
        return self._id.abort(self._staged)

    def _end(self) -> None:
        self._routes, self._refusal = {}, invalid("the transaction has ended: begin the next one")

    def _failed(self, failed: asyncio.Future[PenstockError]) -> None:
        """Take no more records: the transaction can only be aborted."""
        if not failed.cancelled() and self._refusal is None:
            self._routes, self._refusal = {}, after_failure(failed.result())
            self._dispatcher.give_up(failed.result())  # fails the unsent records, so that nobody waits for them


def warn_of_abort(scope: OngoingTransaction, dispatcher: BatchDispatcher, why: str) -> None:
    """Warn that an open transaction is given up, if it has records."""
    if records := scope.records + dispatcher.unsettled_records():
        warn(f"a producer aborted its open transaction with {counted(records, 'record', commas=False)}: {why}")
