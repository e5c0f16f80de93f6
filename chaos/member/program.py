"""The program of a chaos run's group member: a Consumer that runs until it is told to leave, and reports each step.

The runner, which is the run's main process, first sends a "plan": the member's options, as a line of JSON. By the plan,
`live` may run a sender, queue workers or one of Kafka's clients instead. Then come commands, a line each:
`{"order": "leave"}`, `{"order": "hurry"}` (handle records as fast as possible), `{"order": "stall", "how": block or
wait, "seconds": …}` (take that long once). If the connection ends, the member ends at once.

A `Voice` sends reports to the runner. A `Witness` is the rebalance listener that reports partitions, polls and commits.
"""

import asyncio
import json
import logging
import os
import socket
import sys
import threading
import time
from collections.abc import Iterable, Mapping
from typing import Any

from penstock.chaos.history import value_of
from penstock.chaos.member import library_workers, stub_workers
from penstock.chaos.member.jobs import Orders
from penstock.chaos.member.mover import Mover
from penstock.chaos.member.plan import MemberPlan, SenderPlan, Stall, WorkersPlan
from penstock.chaos.member.voice import Voice
from penstock.chaos.member.witness import Witness
from penstock.client import Consumer, PenstockError, Record

# These must not be loaded before the fork.
lazy from penstock.chaos.member import librdkafka, librdkafka_sender, share_workers, with_aiokafka

POLL_TIMEOUT_S = 0.25
RETRY_S = 0.2
"""Pause after an error."""


def live(connection: socket.socket) -> None:
    """Run a member until it ends."""
    reader = connection.makefile("rb", buffering=0)  # what follows the plan may be for another program
    line = reader.readline()
    fields = json.loads(line)
    if fields["job"] == "work":
        _work(WorkersPlan.from_line(line), connection, reader)
        return
    if fields["program"]:  # a client in another language replaces this process, with the connection as stdin and stdout
        for standard in (sys.stdin, sys.stdout):
            os.dup2(connection.fileno(), standard.fileno())
        os.execvp(fields["program"][0], [*fields["program"], line.decode().strip()])  # noqa: S606  our own program
    if fields["client"] == "aiokafka":
        kind = SenderPlan if fields["job"] == "send" else MemberPlan
        with_aiokafka.live(kind.from_line(line), connection, reader)
        return
    if fields["job"] == "send":
        librdkafka_sender.live(SenderPlan.from_line(line), connection, reader)
        return
    plan = MemberPlan.from_line(line)
    if plan.kafka is not None:
        librdkafka.live(plan, connection, reader)
        return
    logging.getLogger("penstock").addHandler(logging.NullHandler())  # the client's warnings are expected here
    asyncio.run(Member(plan, Voice(connection, plan.clock_zero)).run(reader))


def _work(plan: WorkersPlan, connection: socket.socket, reader: Iterable[bytes]) -> None:
    """Run the workers of a queue."""
    orders = Orders(reader, in_hurry=plan.in_hurry)
    if plan.client == "librdkafka":
        share_workers.live(plan, connection, orders)
    elif plan.client == "process":
        library_workers.live(plan, connection, orders)
    else:
        stub_workers.live(plan, connection, orders)


class _Watched(Consumer):
    """Reports each poll to its witness, also those that process() makes."""

    witness: Witness

    async def poll(self, max_records: int | None = None, timeout: float = 1.0) -> list[Record]:  # noqa: ASYNC109  as Consumer's
        """See Consumer."""
        self.witness.begin_poll()
        return await super().poll(max_records, timeout)


class Member:
    """A group member with Penstock's own Consumer."""

    def __init__(self, plan: MemberPlan, voice: Voice) -> None:
        self._plan = plan
        self._voice = voice
        self._leaving = asyncio.Event()
        self._pace_s = plan.pace_s
        self._stalls: list[tuple[Stall, float]] = []
        self._witness = Witness(plan.group, voice)

    async def run(self, orders: Iterable[bytes]) -> None:
        """Run until told to leave."""
        loop = asyncio.get_running_loop()
        threading.Thread(target=self._read_orders, args=(orders, loop), daemon=True).start()
        plan = self._plan
        self._voice.did(
            "group_joined",
            self._voice.now(),
            group=plan.group,
            instance=plan.instance_id,
            topics=plan.topics,
            commits=plan.commits,
            **({"moves_to": plan.moves_to} if plan.commits == "transactions" else {}),
        )
        consumer = self._consumer()
        self._witness.watch(consumer, commits=plan.commits == "manual")
        await consumer.open()
        try:
            await self._work(consumer)
        finally:
            await consumer.close()
        self._voice.did("group_left", self._voice.now(), group=plan.group)

    async def _work(self, consumer: Consumer) -> None:
        commits = self._plan.commits
        if commits == "process":
            await self._process(consumer)
        elif commits == "transactions":  # a Mover copies the records to another topic, and commits with the copies
            await Mover(self._plan, self._voice, self._witness, self._handle).run(consumer, self._leaving)
        else:
            await self._poll(consumer)

    # -- by polls

    async def _poll(self, consumer: Consumer) -> None:
        while not self._leaving.is_set():
            try:
                records = await consumer.poll(self._plan.most_records, POLL_TIMEOUT_S)
            except PenstockError as error:
                self._witness.polled([])
                self._voice.failed(error)
                await asyncio.sleep(RETRY_S)
                continue
            self._witness.polled(records)
            if records:
                await self._handle()
                if self._plan.commits == "manual":
                    await self._witness.commit(self._witness.in_hand())  # the positions that are not committed yet

    async def _handle(self) -> None:
        """Take as long as an application would to handle records."""
        await asyncio.sleep(self._pace_s)
        while self._stalls:
            how, seconds = self._stalls.pop()
            if how == "block":
                time.sleep(seconds)  # noqa: ASYNC251  it blocks the event loop on purpose
            else:
                await asyncio.sleep(seconds)

    # -- by process()

    async def _process(self, consumer: Consumer) -> None:
        work = asyncio.create_task(self._process_until_it_fails(consumer))
        leaving = asyncio.create_task(self._leaving.wait())
        try:
            await asyncio.wait((work, leaving), return_when=asyncio.FIRST_COMPLETED)
        finally:
            leaving.cancel()
            work.cancel()
            await asyncio.gather(work, leaving, return_exceptions=True)

    async def _process_until_it_fails(self, consumer: Consumer) -> None:
        while True:
            try:
                await consumer.process(self._handler, concurrency=self._plan.concurrency)
            except PenstockError as error:
                self._voice.failed(error)
            await asyncio.sleep(RETRY_S)

    async def _handler(self, record: Record) -> None:
        began = self._voice.now()
        await self._handle()
        topic, partition, offset, _, _, value, headers, leader_epoch = record
        row = [offset, value_of(value, headers), leader_epoch]
        self._voice.did(
            "handed",
            began,
            group=self._plan.group,
            topic=topic,
            partition=partition,
            at=self._voice.now(),
            records=[row],
        )

    # -- inside

    def _consumer(self) -> Consumer:
        plan = self._plan
        consumer = _Watched(
            plan.bootstrap,
            group=plan.group,
            topics=plan.topics,
            isolation="read_uncommitted",
            instance_id=plan.instance_id,
            client_id=f"chaos-{os.getpid()}",
            session_timeout_ms=plan.session_timeout_ms,
            rebalance_timeout_ms=plan.rebalance_timeout_ms,
            max_poll_interval_ms=plan.max_poll_interval_ms,
            auto_commit=plan.commits == "auto",
            auto_commit_interval_ms=plan.auto_commit_interval_ms,
            listener=self._witness,
            request_timeout_ms=plan.request_timeout_ms,
            address_map=plan.address_map,
            rack=plan.rack,
        )
        consumer.witness = self._witness
        return consumer

    def _read_orders(self, orders: Iterable[bytes], loop: asyncio.AbstractEventLoop) -> None:
        """Read and execute commands, in a separate thread."""
        for line in orders:
            loop.call_soon_threadsafe(self._order, json.loads(line))
        os._exit(1)  # the runner has ended

    def _order(self, order: Mapping[str, Any]) -> None:
        if order["order"] == "leave":
            self._leaving.set()
        elif order["order"] == "hurry":
            self._pace_s = 0.0
        else:
            self._stalls.append((order["how"], order["seconds"]))
