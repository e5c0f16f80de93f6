"""A group member or a sender of a chaos run that uses aiokafka. It has the messages and commands of `program`.

Its members commit offsets only explicitly, never in transactions. aiokafka does not tell a transaction which group
member it belongs to, so a member that was replaced could still commit. That happens with Kafka too. The `plan` has the
options. A `Voice` reports each step to the runner, the chaos run's main process, which writes the history.
"""

import asyncio
import json
import logging
import os
import socket
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener, TopicPartition
from aiokafka.errors import KafkaConnectionError, KafkaError

from penstock.chaos.history import payload, value_of
from penstock.chaos.member.plan import MemberPlan, SenderPlan
from penstock.chaos.member.voice import Voice

POLL_TIMEOUT_MS = 250


class Orders:
    """The runner's commands: leave, send a record, hurry (drop the pause `pace_s`), or stall. A thread reads them."""

    def __init__(self, reader: Iterable[bytes], pace_s: float) -> None:
        self.leaving = asyncio.Event()
        self.records: asyncio.Queue[Mapping[str, Any] | None] = asyncio.Queue()
        """The records that a sender is told to send. None marks the end."""
        self._pace_s = pace_s
        self._stalls: list[float] = []
        loop = asyncio.get_running_loop()
        threading.Thread(target=self._read, args=(reader, loop), daemon=True).start()

    async def handle(self) -> None:
        """Take as long as an application would to handle records."""
        await asyncio.sleep(self._pace_s)
        stalls, self._stalls = self._stalls, []
        await asyncio.sleep(sum(stalls))

    def _read(self, reader: Iterable[bytes], loop: asyncio.AbstractEventLoop) -> None:
        for line in reader:
            loop.call_soon_threadsafe(self._obey, json.loads(line))
        os._exit(1)  # the runner has ended

    def _obey(self, order: Mapping[str, Any]) -> None:
        if order["order"] == "leave":
            self.leaving.set()
            self.records.put_nowait(None)
        elif order["order"] == "send":
            self.records.put_nowait(order)
        elif order["order"] == "hurry":
            self._pace_s = 0.0
        else:
            self._stalls.append(order["seconds"])


class AioMember(ConsumerRebalanceListener):  # type: ignore[misc]  # the library has no types
    """A group member that uses aiokafka."""

    def __init__(self, plan: MemberPlan, voice: Voice, orders: Orders) -> None:
        self._plan = plan
        self._voice = voice
        self._orders = orders
        self._name = f"chaos-{os.getpid()}"
        self._positions: dict[TopicPartition, int] = {}
        self._committed: dict[TopicPartition, int] = {}
        self._began = voice.now()
        """When the present poll began."""
        self._must_report_poll = False
        """Whether the last poll returned records. Then the next is reported even if empty, as proof of a new poll."""
        self._in_use = asyncio.Lock()
        """Held while records are handled. Otherwise aiokafka would revoke their partitions meanwhile."""

    async def run(self) -> None:
        """Run until told to leave."""
        plan, voice = self._plan, self._voice
        voice.did(
            "group_joined", voice.now(), group=plan.group, instance=plan.instance_id, topics=plan.topics,
            commits=plan.commits,
        )  # fmt: skip
        self._consumer = AIOKafkaConsumer(
            bootstrap_servers=plan.bootstrap, client_id=self._name, group_id=plan.group, auto_offset_reset="earliest",
            enable_auto_commit=False, isolation_level="read_committed", session_timeout_ms=plan.session_timeout_ms,
            heartbeat_interval_ms=500, group_instance_id=plan.instance_id,
        )  # fmt: skip
        self._consumer.subscribe(plan.topics, listener=self)
        try:
            await self._consumer.start()
            while not self._orders.leaving.is_set():
                has_records = await self._poll()  # not under the lock: it may wait for the end of a rebalance
                async with self._in_use:
                    if has_records:
                        await self._orders.handle()
                    await self._commit(self._uncommitted_offsets(self._positions))  # includes offsets of failed commits
        finally:
            self._began = voice.now()
            await self._consumer.stop()
        voice.did("group_left", voice.now(), group=plan.group)

    async def _poll(self) -> bool:
        self._began = self._voice.now()
        batches = await self._consumer.getmany(timeout_ms=POLL_TIMEOUT_MS, max_records=self._plan.most_records)
        reads = []
        for partition, records in batches.items():
            rows = [(record.offset, value_of(record.value, ()), -1) for record in records]  # -1: no leader epoch
            first, after = self._positions.get(partition, rows[0][0]), rows[-1][0] + 1
            self._positions[partition] = after
            reads.append(
                {
                    "topic": partition.topic,
                    "partition": partition.partition,
                    "from": first,
                    "to": after,
                    "records": rows,
                }
            )
        if reads or self._must_report_poll:
            self._voice.did("poll", self._began, group=self._plan.group, isolation="read_committed", reads=reads)
        self._must_report_poll = bool(reads)
        return self._must_report_poll

    def _uncommitted_offsets(self, partitions: Iterable[TopicPartition]) -> dict[TopicPartition, int]:
        positions = {partition: self._positions[partition] for partition in partitions if partition in self._positions}
        return {
            partition: position
            for partition, position in positions.items()
            if self._committed.get(partition) != position
        }

    async def _commit(self, offsets: Mapping[TopicPartition, int]) -> None:
        if not offsets:
            return
        rows = [[partition.topic, partition.partition, offset] for partition, offset in offsets.items()]
        number = self._voice.commits({"group": self._plan.group, "offsets": rows})
        try:
            await self._consumer.commit(offsets)
        except KafkaError as error:
            self._voice.not_committed(number, "info", error)  # "info": the outcome is unknown
        else:
            self._voice.committed(number)
            self._committed |= offsets

    async def on_partitions_assigned(self, assigned: Iterable[TopicPartition]) -> None:
        """See ConsumerRebalanceListener."""
        # The time stands in for the generation: a later owner has a later time.
        time_ms = int(self._voice.now() * 1000) + 1
        rows = [[partition.topic, partition.partition, time_ms, None] for partition in assigned]
        self._voice.did(
            "group_assigned", self._voice.now(), group=self._plan.group, member=self._name, generation=time_ms,
            partitions=rows,
        )  # fmt: skip

    async def on_partitions_revoked(self, revoked: Iterable[TopicPartition]) -> None:
        """See ConsumerRebalanceListener."""
        async with self._in_use:
            partitions = list(revoked)
            await self._commit(self._uncommitted_offsets(partitions))
            for partition in partitions:
                self._positions.pop(partition, None)
                self._committed.pop(partition, None)
            names = [[partition.topic, partition.partition] for partition in partitions]
            self._voice.did("group_released", self._began, group=self._plan.group, partitions=names)


async def _send(plan: SenderPlan, voice: Voice, orders: Orders) -> None:
    """Send the records that the runner asks for."""
    waiting: set[asyncio.Future[Any]] = set()
    producer = AIOKafkaProducer(
        bootstrap_servers=plan.bootstrap, client_id=f"chaos-{os.getpid()}", enable_idempotence=True, linger_ms=5,
        request_timeout_ms=60_000,
    )  # fmt: skip
    voice.ready()
    try:
        await producer.start()
        while (order := await orders.records.get()) is not None:
            value = order["value"]
            future = await producer.send(order["topic"], payload(value), partition=order["partition"])
            future.add_done_callback(_outcome(voice, value))
            future.add_done_callback(waiting.discard)
            waiting.add(future)
        await asyncio.gather(*waiting, return_exceptions=True)
    finally:
        await producer.stop()


def _outcome(voice: Voice, value: int) -> Callable[[asyncio.Future[Any]], None]:
    def tell(future: asyncio.Future[Any]) -> None:
        error = None if future.cancelled() else future.exception()
        if future.cancelled() or error is not None:
            voice.not_sent(value, error if isinstance(error, Exception) else TimeoutError("cancelled"))
        else:
            voice.sent(value, future.result().offset)

    return tell


def live(plan: MemberPlan | SenderPlan, connection: socket.socket, reader: Iterable[bytes]) -> None:
    """Run a member or a sender until it ends."""
    logging.getLogger("aiokafka").addHandler(logging.NullHandler())  # its warnings are expected here
    voice = Voice(connection, plan.clock_zero)

    async def run() -> None:
        work: Coroutine[Any, Any, None]
        if isinstance(plan, SenderPlan):
            work = _send(plan, voice, Orders(reader, 0.0))
        else:
            work = AioMember(plan, voice, Orders(reader, plan.pace_s)).run()
        try:
            await work
        except KafkaConnectionError as error:  # no node answers while the client starts: another program tries again
            voice.failed(error)
        except KafkaError as error:
            voice.ended(error)

    asyncio.run(run())
