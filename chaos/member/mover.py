"""A chaos run's consume-transform-produce loop: copies what a group member reads to another topic, exactly once."""

import asyncio
from collections.abc import Awaitable, Callable

from penstock.chaos.member.plan import MemberPlan
from penstock.chaos.member.voice import Voice
from penstock.chaos.member.witness import Witness
from penstock.client import Consumer, PenstockError, Producer, ProducerFencedError, TransactionAbortedError
from penstock.client.errors import is_unknown

POLL_TIMEOUT_S = 0.25
RETRY_S = 0.2
"""Pause after an error."""
REQUEST_TIMEOUT_MS = 5_000
TRANSACTION_TIMEOUT_MS = 10_000
DELIVERY_TIMEOUT_MS = 15_000


class Mover:
    """Copies a member's records in transactions with its offsets. `handle` simulates the application's work."""

    def __init__(self, plan: MemberPlan, voice: Voice, witness: Witness, handle: Callable[[], Awaitable[None]]) -> None:
        self._plan = plan
        self._voice = voice
        self._witness = witness
        self._handle = handle

    async def run(self, consumer: Consumer, leaving: asyncio.Event) -> None:
        """Copy records until the member is told to leave, or must end.

        It must end if another instance has its transactional id, and if it does not know whether a commit succeeded:
        then only a new consumer begins at the right offset.
        """
        while not leaving.is_set():
            producer = self._producer()
            try:
                await producer.open()
                while not leaving.is_set():
                    await self._move(consumer, producer)
            except PenstockError as error:
                self._voice.failed(error)
                if _must_end(error):
                    return
                await asyncio.sleep(RETRY_S)
            finally:
                await producer.abandon()

    def _producer(self) -> Producer:
        plan = self._plan
        return Producer(
            plan.bootstrap,
            transactional_id=plan.transactional_id,
            transaction_timeout_ms=TRANSACTION_TIMEOUT_MS,
            linger_ms=0,
            delivery_timeout_ms=DELIVERY_TIMEOUT_MS,
            request_timeout_ms=REQUEST_TIMEOUT_MS,
            address_map=plan.address_map,
        )

    async def _move(self, consumer: Consumer, producer: Producer) -> None:
        """Copy the records of one poll. Raises PenstockError if the same would fail again."""
        records = []
        try:
            records = await consumer.poll(self._plan.most_records, POLL_TIMEOUT_S)
        except PenstockError as error:
            self._voice.failed(error)
            await asyncio.sleep(RETRY_S)
        self._witness.polled(records)
        if not records:
            return
        offsets = self._witness.in_hand()
        number = self._witness.begin_commit(offsets)
        try:
            async with producer.transaction(consumer) as transaction:
                for record in records:
                    transaction.send_nowait(self._plan.moves_to, record.value)
                await self._handle()
        except PenstockError as error:
            self._voice.not_committed(number, "info" if _must_end(error) else "fail", error)
            self._witness.went_back()
            if not isinstance(error, TransactionAbortedError):
                raise
        else:
            self._witness.end_commit(number, offsets)


def _must_end(error: PenstockError) -> bool:
    return isinstance(error, ProducerFencedError) or is_unknown(error)
