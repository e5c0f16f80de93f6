"""Manages a producer's transactional id: acquires it at the start, and commits or aborts at the coordinator.

Invariants: at most one transaction is open. The next one begins only after the end of the former one was answered, with
the producer id and epoch in that answer. The request to end a transaction is repeated unchanged until it is answered: a
commit for as long as the application waits, an abort until the producer is closed. It runs in a task of its own, so
cancelling the application's wait does not change it.

`parts` are the TransactionOffsets of the consumers that take part. An abort rewinds them to their committed offsets.
"""

import asyncio
import logging
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from typing import Any

from penstock.client.checks import invalid
from penstock.client.errors import (
    AccessDeniedError,
    ClientClosedError,
    ProducerFencedError,
    is_retriable,
    is_unknown,
    make_error,
    with_name,
)
from penstock.client.network.connection import BrokerConnection
from penstock.client.network.retry import CallRetryPolicy, RetryingCaller
from penstock.client.network.session import ClientSession
from penstock.client.producer.options import ProducerConfig
from penstock.client.producer.transaction_offsets import ConsumerRewindTracker, TransactionOffsets
from penstock.client.producer.transaction_outcomes import (
    NOT_TOLD_WHY,
    ProducerIdAndEpoch,
    aborted,
    after_failure,
    commit_unknown,
    next_identity,
)
from penstock.client.tasks import end_tasks, spawn
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import transaction_service_pb2 as pb

ATTEMPT_TIMEOUT_MS = 15_000
"""How long one node may take to answer. The end of a transaction may wait for partitions without a leader."""
CAUSE_TIMEOUT_MS = 2_000
"""How long a producer waits to learn why its transaction was aborted."""
_LOG = logging.getLogger("penstock.client")


class OngoingTransaction:
    """The partitions, groups and first failure of one transaction. Made and used inside a running event loop."""

    def __init__(self, identity: ProducerIdAndEpoch) -> None:
        self.identity = identity
        self.is_used = False
        """Something may have been sent in it, so it must be ended."""
        self.records = 0
        """How many of its records were acknowledged."""
        self.partitions: dict[tuple[bytes, int], str] = {}
        """The topic id and number of each partition that was written to, with the topic's name, for EndTransaction."""
        self.groups: dict[str, None] = {}
        """The groups whose offsets were added to the transaction. EndTransaction names them too."""
        self.failed: asyncio.Future[PenstockError] = asyncio.get_running_loop().create_future()
        """The first failure. After it the transaction can only be aborted."""

    def leave_out(self, error: PenstockError) -> bool:
        """Drop the partitions or group to which `error` denies access. Return False if there are none.

        EndTransaction then does not name them. They learn of the abort by themselves, a moment later.
        """
        name = error.metadata.get("resource") if isinstance(error, AccessDeniedError) else None
        partitions = {
            partition: topic for partition, topic in self.partitions.items() if name not in (topic, partition[0].hex())
        }
        groups = {group: None for group in self.groups if group != name}
        has_dropped = len(partitions) + len(groups) < len(self.partitions) + len(self.groups)
        self.partitions, self.groups = partitions, groups
        return has_dropped

    @property
    def failure(self) -> PenstockError | None:
        """The first failure, if there was one."""
        return self.failed.result() if self.failed.done() and not self.failed.cancelled() else None

    def fail(self, error: PenstockError) -> None:
        """Note that something of the transaction was not written."""
        if not self.failed.done():
            self.failed.set_result(error)


class TransactionManager:
    """The part of a producer that begins, commits and aborts the transactions of its id. Used from one event loop."""

    def __init__(self, session: ClientSession, config: ProducerConfig) -> None:
        self.open: OngoingTransaction | None = None
        """The open transaction."""
        self.rewinds = ConsumerRewindTracker()
        self._session = session
        self._name = config.transactional_id or ""
        self._policy = CallRetryPolicy(config.delivery_timeout_ms, ATTEMPT_TIMEOUT_MS)
        self._request = pb.InitTransactionsRequest(transactional_id=self._name, instance_id=session.unique())
        self._request.timeout.FromMilliseconds(config.transaction_timeout_ms)
        self._caller = RetryingCaller(session.connections, self._coordinator_first, session.clock, session.rng)
        self._coordinator = -1
        """The node that answered last, or -1 if none has."""
        self._identity: ProducerIdAndEpoch | None = None
        """The producer id and epoch of the next transaction, or None if they must be requested."""
        self._to_abort: OngoingTransaction | None = None
        """A transaction whose abort was not answered yet."""
        self._stopped: PenstockError | None = None
        """Why this producer can never begin another transaction."""
        self._beginning = False
        self._ending: asyncio.Task[None] | None = None
        """The last attempt to end a transaction."""
        self._pauses = Backoff(session.rng)
        """The pauses between attempts to abort."""
        self.cluster = session.connections.cluster
        self.cluster.may_start_afresh = False  # another cluster may have given this producer id to another producer
        self.cluster.on_gone.append(self._stop)  # without switches, only a rollback of the cluster calls this

    def _stop(self, why: PenstockError) -> None:
        self._stopped = why

    async def take_over(self) -> None:
        """Take the id from the instance that had it. Returns when that instance's transaction has ended everywhere."""
        while True:
            try:
                await self._init()
            except PenstockError as error:
                # The refusal names a number. A request that repeats it replaces the instance that has the id.
                takeover = error.metadata.get("takeover", "")
                if error.reason is not Reason.TRANSACTIONAL_ID_TAKEN or not takeover.isdecimal():
                    raise
                self._request.takeover = int(takeover)  # if others start now too, the last one keeps the id
            else:
                return

    async def begin(self) -> OngoingTransaction:
        """Begin a transaction. Waits until the former one has ended. Raises PenstockError."""
        if self.open is not None or self._beginning:
            text = "a transaction of this producer is open: end it first, or use another producer with an id of its own"
            raise invalid(text)
        self._beginning = True
        try:
            await self._former_ended()
            if self._identity is None and self._stopped is None:
                await self._ask_again()
            if self._stopped is not None or self._identity is None:
                raise self._refusal()
            self.open = OngoingTransaction(self._identity)
            return self.open
        finally:
            self._beginning = False

    async def commit(self, parts: Sequence[TransactionOffsets]) -> None:
        """Commit the open transaction. Raises TransactionAbortedError, and errors after which no other can begin."""
        ongoing, self.open = self.open, None
        if ongoing is None or not ongoing.is_used:
            return
        task = self._run(self._commit(ongoing, parts))
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError:
            if not task.cancelled():
                raise
            closed = ClientClosedError(Reason.NOT_SERVING, "the producer was closed")
            raise commit_unknown(closed) from None

    def abort(self, parts: Sequence[TransactionOffsets]) -> asyncio.Task[None] | None:
        """Abort the open transaction, and rewind its consumers. Return the task that tells the coordinator, if any."""
        ongoing, self.open = self.open, None
        for part in parts:
            part.go_back()
        self.rewinds.aborted(parts)
        if ongoing is None or not ongoing.is_used:
            return None
        self._to_abort = ongoing
        self._pauses.reset()
        return self._run(self._abort(ongoing))

    async def abort_after(self, failure: PenstockError, parts: Sequence[TransactionOffsets]) -> PenstockError:
        """Abort after something of the transaction has failed. Return the error for the application."""
        try:
            cause = await self._cause() if failure.reason in NOT_TOLD_WHY else ""
        finally:  # also if the application does not wait for the cause
            task = self.abort(parts)
        if task is not None:
            await asyncio.wait([task])
        return after_failure(failure, cause) if isinstance(self._stopped, ClientClosedError | None) else self._refusal()

    def stop(self, why: ClientClosedError) -> None:
        """Abort the open transaction, and begin no other, because the producer closes."""
        self._stopped = self._stopped or why
        self.abort(())

    async def wait_for_end(self) -> None:
        """Return when the coordinator has answered the end of the last transaction."""
        while self._ending is not None and (self._to_abort is not None or not self._ending.done()):
            await self._attempt_ended(self._ending)

    async def close(self) -> None:
        """Give up the end of the last transaction, after `stop`. The cluster then ends it at its timeout."""
        self._to_abort = None  # first, since an attempt that has just failed would be repeated
        if self._ending is not None:
            await end_tasks([self._ending])

    async def _attempt_ended(self, attempt: asyncio.Task[None]) -> None:
        """Wait for an attempt to end a transaction. Start an abort again that was cancelled from outside."""
        await asyncio.wait([attempt])
        if attempt.cancelled() and attempt is self._ending and self._to_abort is not None:
            self._run(self._abort(self._to_abort))

    async def _former_ended(self) -> None:
        """Wait for the end of the former transaction. If its abort fails, wait for one retry, and raise its error."""
        if self._ending is not None:
            await self._attempt_ended(self._ending)
        next_attempt = self._ending
        if self._to_abort is None or next_attempt is None:
            return
        await asyncio.wait([next_attempt])
        if next_attempt.cancelled():
            raise ClientClosedError(Reason.NOT_SERVING, "the producer was closed")
        if (error := next_attempt.exception()) is not None:
            raise error

    # -- the coordinator

    async def _init(self) -> None:
        call = self._session.caller.call
        answer = await call(_init, self._request, pb.InitTransactionsResponse, self._policy)
        self._learn(answer)

    async def _ask_again(self) -> None:
        """Ask for the next producer id and epoch, without taking the transactional id from a newer instance."""
        self._request.ClearField("takeover")
        try:
            await self._init()
        except PenstockError as error:
            if error.reason is not Reason.TRANSACTIONAL_ID_TAKEN:
                raise
            self._stopped = error

    async def _end(self, ongoing: OngoingTransaction, outcome: pb.TransactionOutcome.ValueType) -> None:
        request = pb.EndTransactionRequest(transactional_id=self._name, outcome=outcome, group_ids=ongoing.groups)
        request.producer_id, request.producer_epoch = ongoing.identity
        for topic_id, partition in ongoing.partitions:
            request.partitions.add(topic_id=topic_id, partition=partition)
        request.metadata_version = self._session.metadata.catalog.version
        self._identity = None
        try:
            answer = await self._caller.call(_end, request, pb.EndTransactionResponse, self._policy)
        except PenstockError as error:
            self._identity = next_identity(error)
            for (topic_id, _), topic in ongoing.partitions.items():
                error = with_name(error, topic_id, topic)
            raise error from None
        self._learn(answer)

    def _learn(self, answer: pb.InitTransactionsResponse | pb.EndTransactionResponse) -> None:
        self._identity = ProducerIdAndEpoch(answer.producer_id, answer.producer_epoch)
        self._coordinator = answer.coordinator

    def _coordinator_first(self) -> tuple[str, ...]:
        """Return the brokers to ask. Any of them answers, but the others must ask the coordinator."""
        metadata = self._session.metadata
        coordinator, others = metadata.catalog.brokers.get(self._coordinator), metadata.addresses()
        return others if coordinator is None else tuple(dict.fromkeys((coordinator, *others)))

    async def _commit(self, ongoing: OngoingTransaction, parts: Sequence[TransactionOffsets]) -> None:
        try:
            await self._end(ongoing, pb.TRANSACTION_OUTCOME_COMMIT)
        except PenstockError as error:
            if error.reason in {Reason.TRANSACTION_ABORTED, Reason.UNKNOWN_TRANSACTIONAL_ID}:
                for part in parts:
                    part.go_back()
                self.rewinds.aborted(parts)
                raise aborted(error.message, error) from None
            if isinstance(error, AccessDeniedError):  # a permission was revoked during the transaction
                for part in parts:
                    part.go_back()
                self.rewinds.aborted(parts)
                self._to_abort = ongoing
                with suppress(PenstockError):  # if this fails, `_tried` repeats the abort
                    await self._abort(ongoing)
                raise after_failure(error) from None
            self._stopped = commit_unknown(error) if is_retriable(error) or is_unknown(error) else error
            raise self._refusal() from None
        for part in parts:
            part.committed()
        self.rewinds.committed(parts)

    async def _abort(self, ongoing: OngoingTransaction) -> None:
        try:
            await self._end(ongoing, pb.TRANSACTION_OUTCOME_ABORT)
        except PenstockError as error:
            if is_retriable(error) or is_unknown(error):
                raise  # it is repeated
            if ongoing.leave_out(error):
                await self._abort(ongoing)
                return
            if error.reason is not Reason.UNKNOWN_TRANSACTIONAL_ID:
                self._stopped = error
        self._to_abort = None

    async def _cause(self) -> str:
        """Ask why the transaction was aborted. Return "" if that is not known."""
        request = pb.DescribeTransactionRequest(transactional_id=self._name)
        try:
            call = self._session.caller.call
            return (
                await call(_describe, request, pb.DescribeTransactionResponse, CallRetryPolicy(CAUSE_TIMEOUT_MS))
            ).cause
        except PenstockError:
            return ""

    def _refusal(self) -> PenstockError:
        """Make the error of a producer that can never begin another transaction."""
        error = self._stopped or make_error(Reason.NOT_SERVING, "the transactional id has no producer id")
        if error.reason in {Reason.PRODUCER_FENCED, Reason.TRANSACTIONAL_ID_TAKEN}:
            text = f"another instance uses the transactional id {self._name!r} now, or it was deleted: stop this one"
            return ProducerFencedError(Reason.PRODUCER_FENCED, text, error.metadata)
        return type(error)(error.reason, error.message, error.metadata)

    def _run(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self._ending = spawn(work)
        self._ending.add_done_callback(self._tried)
        return self._ending

    def _tried(self, task: asyncio.Task[None]) -> None:
        """Repeat an abort that was not answered, since read_committed consumers are blocked until it succeeds.

        Also retrieves the task's exception, which nobody else may do: the application's wait may have been cancelled.
        """
        if task.cancelled():
            return
        if (error := task.exception()) is not None:
            _LOG.debug("the end of a transaction failed: %s", error)
        if self._to_abort is not None:
            self._run(self._abort_again(self._to_abort))

    async def _abort_again(self, ongoing: OngoingTransaction) -> None:
        await self._session.clock.sleep_ms(self._pauses.next_ms())
        await self._abort(ongoing)


def _init(connection: BrokerConnection) -> object:
    return connection.transactions.InitTransactions


def _end(connection: BrokerConnection) -> object:
    return connection.transactions.EndTransaction


def _describe(connection: BrokerConnection) -> object:
    return connection.transactions.DescribeTransaction
