"""Transactors: transactional producers of a chaos run that write to several partitions at once, and commit or abort.

Now and then one stops in the middle of a transaction, and another instance takes over its transactional id. Then the
former one wakes up and tries to commit. By the contract of transactions it cannot.
"""

import asyncio
from functools import partial

from penstock.chaos.history import payload
from penstock.chaos.workload.options import Access
from penstock.chaos.workload.process import Common, Pending, Process
from penstock.client import Delivery, PenstockError, Producer, ProducerFencedError, TopicPartition, Transaction
from penstock.client.errors import is_unknown

RETRY_S = 0.2
"""Pause after an error."""
REQUEST_TIMEOUT_MS = 5_000
ABORTED = "ABORTED"
"""The error in the history if a program aborts on purpose."""


class _Batch:
    """The records of one transaction, and their deliveries."""

    def __init__(self, partitions: list[TopicPartition], values: list[int]) -> None:
        self.rows = list(zip(partitions, values, strict=True))
        self._deliveries: dict[int, Delivery] = {}

    def send(self, transaction: Transaction) -> None:
        """Send all records. Raises PenstockError."""
        for partition, value in self.rows:
            on_delivery = partial(self._on_delivery, value)
            transaction.send_nowait(
                partition.topic, payload(value), partition=partition.partition, on_delivery=on_delivery
            )

    def _on_delivery(self, value: int, delivery: Delivery | None, error: PenstockError | None) -> None:
        """Note a delivery. The end of the transaction reports errors."""
        if error is None and delivery is not None:
            self._deliveries[value] = delivery

    def delivered(self) -> dict[str, list[int]]:
        """Return the fields of a committed transaction."""
        deliveries = [self._deliveries[value] for _, value in self.rows]
        return {
            "offsets": [delivery.offset for delivery in deliveries],
            "leader_epochs": [delivery.leader_epoch for delivery in deliveries],
        }


class Transactor(Process):
    """A client that writes to several partitions in transactions, and commits or aborts them."""

    def __init__(self, common: Common, host: str, number: int, access: Access) -> None:
        super().__init__(common, host, "transact", number, access)
        self._options = common.options.transactors
        self._partitions = common.partitions(self._options.topics)
        self._id = f"{common.options.prefix}transact-{number}"

    async def run(self) -> None:
        """See Process."""
        producer = await self._open()
        while producer is not None:
            until_s = self.soon(self._options.crash_every_s)
            while producer is not None and self.recorder.now() < until_s and await self._wait():
                if not await self._transact(producer):
                    await producer.abandon()
                    producer = await self._open()
            if producer is None:
                return
            if self.is_stopping:
                await producer.close()
                return
            producer = await self._replace(producer)

    async def _open(self) -> Producer | None:
        """Open a new instance, which takes over from the former one. Return None if the workload stops."""
        while not self.is_stopping:
            producer = Producer(
                self.access.bootstrap,
                transactional_id=self._id,
                transaction_timeout_ms=self._options.timeout_ms,
                linger_ms=0,
                delivery_timeout_ms=self._options.delivery_timeout_ms,
                request_timeout_ms=REQUEST_TIMEOUT_MS,
                credentials=self.access.credentials,
                address_map=self.access.address_map,
            )
            try:
                await producer.open()
            except PenstockError:
                await self.pause(RETRY_S)
            else:
                self.next_life()
                return producer
        return None

    async def _wait(self) -> bool:
        """Wait for the next transaction. Return False if the workload stops."""
        return await self.pause(self.rng.uniform(0, 2) / self._options.rate)

    # -- transactions

    def _begin(self) -> tuple[Pending, _Batch]:
        partitions = self.rng.choices(self._partitions, k=self.rng.randint(1, self._options.most_values))
        batch = _Batch(partitions, [self.recorder.next_value() for _ in partitions])
        for partition in partitions:
            self.common.wrote(partition)
        writes = [[partition.topic, partition.partition, value] for partition, value in batch.rows]
        return self.invoke("transaction", writes=writes), batch

    async def _transact(self, producer: Producer) -> bool:
        """Write one transaction. Return False if this producer can begin no other one."""
        pending, batch = self._begin()
        aborts = self.rng.random() < self._options.aborted
        commit_at = None
        try:
            async with producer.transaction() as transaction:
                batch.send(transaction)
                if aborts:
                    await transaction.abort()
                commit_at = self.recorder.now()
        except PenstockError as error:
            return self._failed(pending, error, commit_at)
        if aborts:
            self.failed(pending, ABORTED, "aborted by the program")
        else:
            self._committed(pending, batch, commit_at)
        return True

    def _failed(self, pending: Pending, error: PenstockError, commit_at: float | None) -> bool:
        if is_unknown(error) or isinstance(error, ProducerFencedError):
            # a commit whose answer was lost is answered as fenced after the next instance has taken over
            self.unknown(pending, error.reason.name, error.message, **_asked(commit_at))
            return False
        self.failed(pending, error.reason.name, error.message)
        return True

    def _committed(self, pending: Pending, batch: _Batch, commit_at: float | None, **fields: bool) -> None:
        self.ok(pending, **batch.delivered(), **_asked(commit_at), **fields)
        for (partition, _), offset in zip(batch.rows, batch.delivered()["offsets"], strict=True):
            self.common.acknowledged(partition, offset)

    async def _replace(self, former: Producer) -> Producer | None:
        """Leave a transaction open, let another instance take over, and then try to commit."""
        pending, batch = self._begin()
        transaction = former.transaction()
        try:
            await transaction.__aenter__()
            batch.send(transaction)
            if self.rng.random() < 0.5:
                await transaction.flush()
        except PenstockError as error:
            self.failed(pending, error.reason.name, error.message)  # it is never asked to commit
            await former.abandon()
            return await self._open()
        successor = await self._open()
        if successor is None:
            self.failed(pending, ABORTED, "abandoned at the end")
        else:
            await self._commit_too_late(transaction, pending, batch)
        await former.abandon()
        return successor

    async def _commit_too_late(self, transaction: Transaction, pending: Pending, batch: _Batch) -> None:
        commit_at = self.recorder.now()
        try:
            async with asyncio.timeout(self.common.patience_s):
                await transaction.__aexit__(None, None, None)
        except PenstockError as error:
            self.failed(pending, error.reason.name, error.message)  # it ended with the takeover
        except TimeoutError:
            self.failed(pending, ABORTED, "it ended with the takeover, and the program was not told in time")
        else:
            self._committed(pending, batch, commit_at, replaced=True)


def _asked(at: float | None) -> dict[str, float]:
    return {} if at is None else {"asked": round(at, 6)}
