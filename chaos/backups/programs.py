"""The programs of penstock.chaos.bank. After an error each starts again, with nothing but what the cluster has."""

import asyncio
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from penstock.chaos import bank
from penstock.chaos.backups.reading import POLL_S, committed_records, key_of
from penstock.chaos.history import value_of
from penstock.chaos.mirror.clients import RETRY_S
from penstock.chaos.mirror_processes import MirrorProcess
from penstock.chaos.workload.options import ORDERS, Access
from penstock.chaos.workload.process import MESSAGE_CHARS, Common, Process
from penstock.client import Consumer, PenstockError, Producer, Transaction

SESSION_TIMEOUT_MS = 6_000
PLAIN_PACE_S = 0.2
MOST_RECORDS = 200


async def write_all(producer: Producer | Transaction, writes: Iterable[bank.Write]) -> None:
    """Write records, and wait until all are acknowledged. Raises PenstockError."""
    sent = [await producer.send(one.topic, one.value, key=one.key.encode(), partition=one.partition) for one in writes]
    await asyncio.gather(*sent)


class _Program(Process):
    """A program that is started again until the workload stops."""

    def __init__(self, common: Common, host: str, access: Access, program: str) -> None:
        super().__init__(common, host, f"{program}-", 1, access)
        self.program = program

    async def run(self) -> None:
        """See Process."""
        while not self.is_stopping:
            try:
                await self._work()
            except PenstockError as error:
                self.recorder.note(self.name, "program_failed", message=str(error)[:MESSAGE_CHARS])
            self.next_life()
            await self.pause(RETRY_S)

    async def _work(self) -> None:
        raise NotImplementedError

    def _consumer(self) -> Consumer:
        if self.program == bank.QUEUE:
            return Consumer(self.access.bootstrap, queue=self.program, topics=[ORDERS])
        return Consumer(
            self.access.bootstrap, group=self.program, topics=[ORDERS], start="earliest", isolation="read_committed",
            auto_commit=False, session_timeout_ms=SESSION_TIMEOUT_MS,
        )  # fmt: skip


class Teller(_Program):
    """Books orders exactly once with Penstock's client. It keeps some transactions open a while, and aborts some."""

    async def _work(self) -> None:
        bootstrap, accounts = self.access.bootstrap, bank.accounts(self.program)
        async with Producer(bootstrap, transactional_id=self.program) as producer, self._consumer() as consumer:
            records = committed_records(bootstrap, [bank.BALANCES])
            balances = {key_of(one): bank.Balance.decode(one.value) async for one in records if key_of(one) in accounts}
            while not self.is_stopping:
                balances |= await self._transact(producer, consumer, balances)

    async def _transact(
        self, producer: Producer, consumer: Consumer, balances: dict[str, bank.Balance]
    ) -> dict[str, bank.Balance]:
        """Book the orders of one poll, and return the balances that were committed."""
        async with producer.transaction(consumer) as transaction:
            if not (orders := [value_of(one.value) for one in await consumer.poll(timeout=POLL_S)]):
                return {}
            changed, aborts = bank.book(self.program, balances, orders), self.rng.random() < bank.ABORT_SHARE
            await write_all(transaction, bank.writes(self.program, orders, changed) + [bank.ABORTED_WRITE] * aborts)
            await self.pause(self.rng.choice(bank.OPEN_S))
            if aborts:
                await transaction.abort()
        return {} if aborts else changed


class PlainProgram(_Program):
    """A member of the plain group, or the queue's worker. It is done with an order when its entry is acknowledged."""

    async def _work(self) -> None:
        async with Producer(self.access.bootstrap) as producer, self._consumer() as consumer:
            while await self.pause(PLAIN_PACE_S):
                if records := await consumer.poll(MOST_RECORDS, POLL_S):
                    await write_all(producer, bank.writes(self.program, [value_of(one.value) for one in records], {}))
                    if self.program == bank.QUEUE:
                        consumer.done(records)
                    await consumer.commit()


class KafkaTeller(_Program):
    """Runs `kafka_teller` as a process, since a call of librdkafka cannot be cancelled."""

    def __init__(self, common: Common, host: str, access: Access, logs: Path) -> None:
        super().__init__(common, host, access, bank.KAFKA_TELLER)
        self._logs = logs

    async def _work(self) -> None:
        command = [sys.executable, "-P", "-m", f"{__package__}.kafka_teller", self.access.kafka, str(self.rng.random())]
        process = MirrorProcess(command, self._logs / f"{self.name.replace('/', '-')}.log")
        try:
            while await self.pause(POLL_S):
                if process.code is not None:
                    self.recorder.note(self.name, "program_failed", message=process.messages[-MESSAGE_CHARS:])
                    return
        finally:
            process.kill()


def all_programs(common: Common, host: str, access: Access, logs: Path) -> Iterator[Process]:
    """Create one instance of each program."""
    yield from (Teller(common, host, access, name) for name in bank.OWN_TELLERS)
    yield from (PlainProgram(common, host, access, name) for name in (bank.GROUP, bank.QUEUE))
    yield KafkaTeller(common, host, access, logs)
