"""Queue workers of a chaos run that use `Consumer.process`. They report the library's calls and the handlers' runs."""

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from penstock.chaos.history import value_of
from penstock.chaos.member.jobs import Habits, Orders, WorkerVoice
from penstock.chaos.member.plan import WorkersPlan
from penstock.chaos.member.queue_calls import QueueCalls
from penstock.client import Consumer, DeadLetter, PenstockError, Retry
from penstock.client.errors import is_retriable, is_unknown

STEP_S = 0.05
"""A handler sleeps in steps of this length. Only completed steps count, so a frozen process is not blamed."""
RETRY_S = 0.2
REQUEST_TIMEOUT_MS = 5_000


class JobFailedError(Exception):
    """A handler fails on purpose."""


def live(plan: WorkersPlan, connection: socket.socket, orders: Orders) -> None:
    """Run the workers until they are told to leave."""
    logging.getLogger("penstock").addHandler(logging.NullHandler())  # the client's warnings are expected here
    asyncio.run(_live(plan, connection, orders))


async def _live(plan: WorkersPlan, connection: socket.socket, orders: Orders) -> None:
    tasks = [asyncio.create_task(LibraryWorker(plan, index, connection, orders).run()) for index in range(plan.count)]
    while not orders.is_leaving:  # noqa: ASYNC110  another thread sets it
        await asyncio.sleep(RETRY_S)
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


class LibraryWorker:
    """One Consumer, with several handlers at a time."""

    def __init__(self, plan: WorkersPlan, index: int, connection: socket.socket, orders: Orders) -> None:
        self._plan = plan
        self._habits = Habits(plan, index, orders)
        self._voice = WorkerVoice(connection, plan, index)
        self._calls = QueueCalls(self._voice)
        self._consumer: Consumer = Consumer(
            plan.bootstrap,
            queue=plan.queue,
            topics=plan.topics,
            client_id=f"{plan.name}/{index}",
            request_timeout_ms=REQUEST_TIMEOUT_MS,
            address_map=plan.address_map,
        )

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            async with self._consumer:
                self._intercept_calls()
                await self._process()
        except Exception as error:  # noqa: BLE001  the runner must hear of it, whatever it is
            self._voice.ended(error)

    def _intercept_calls(self) -> None:
        reader: Any = self._consumer._runtime.queue  # noqa: SLF001  no public API shows these calls
        calls = reader._coordinator  # noqa: SLF001  as above
        reader._watchdog.close()  # noqa: SLF001  its calls would pass by, and the checker must know of each
        calls.take, calls.settle = partial(self._call, calls.take), partial(self._call, calls.settle)

    async def _call(self, method: Callable[[Any, int], Awaitable[Any]], request: Any, timeout_ms: int) -> Any:
        return await self._calls.make(request, partial(method, request, timeout_ms))

    async def _process(self) -> None:
        plan, delay_ms = self._plan, round(1000 * self._plan.delay_s)
        policy = Retry(plan.max_deliveries, delay_ms // 2, delay_ms, DeadLetter(plan.dead_letter_topic))
        while True:
            try:
                await self._consumer.process(
                    self._handle, concurrency=plan.most_jobs, on_failure=policy, cancel_lost=True
                )
            except PenstockError as error:  # it gives up if the cluster does not answer when it starts
                if not (is_retriable(error) or is_unknown(error)):
                    raise
            await asyncio.sleep(RETRY_S)

    async def _handle(self, job: Any) -> None:
        began = self._voice.now()
        ends_at, until = began + self._habits.work()[1], None
        try:
            while (now := self._voice.now()) < ends_at:
                await asyncio.sleep(STEP_S)
                until = now + STEP_S
        finally:
            if until is not None:
                self._voice.handled(self._calls.taken(job.lease.receipt), began, until)
        action, _ = self._habits.outcome(value_of(job.value))
        if action == "give_up":
            self._consumer.give_up(job)
        elif action == "again":
            raise JobFailedError
