"""Runs a chaos run's queue workers in processes, and disturbs them: a process is killed, frozen, or told to leave.

A queue is Kafka's share group, and a job is one of its records. Each process (a `Life`, forked by the `Nursery`) has
several workers. About every `every_s`, one disturbance is drawn from the seed. A process that has ended is replaced at
the next turn. When the workload stops and nobody writes any more (`common.settled`), the workers must settle
(acknowledge) every job, which "drains" the queue. The history records whether they did, or the queue made no progress
for DRAIN_BOUND_S. Then they leave, and the dead letters are read. `QueueEnds` makes the calls about the queue itself.
"""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Any

from penstock.chaos.member.plan import WorkersPlan
from penstock.chaos.workload.crews import DRAIN_BOUND_S, DRAIN_PATIENCE_S, LEAVE_PATIENCE_S
from penstock.chaos.workload.lives import Life, Nursery
from penstock.chaos.workload.options import KAFKA_WORKER, Access, Workers
from penstock.chaos.workload.process import Common, Process, WorkloadError
from penstock.chaos.workload.queue_ends import QueueEnds, Standing

DRAIN_POLL_S = 0.5
LETTERS_PATIENCE_S = 30.0


class WorkerProcesses(Process):
    """A slot for a worker process, which is restarted when it has ended. Records its messages in the history."""

    def __init__(self, common: Common, hosts: Mapping[str, Access], options: Workers, index: int) -> None:
        self._client = options.clients[index % len(options.clients)]
        is_kafka = self._client == KAFKA_WORKER
        usable_hosts = [
            (host, access) for host, access in hosts.items() if (access.kafka if is_kafka else access.bootstrap)
        ]
        # The shift after each round of clients keeps a client from always getting the same host.
        host, access = usable_hosts[(index + index // len(options.clients)) % len(usable_hosts)]
        super().__init__(common, host, f"{options.queue}-workers", index + 1, access)
        self.life: Life | None = None
        self._options = options
        self._prefix = f"{host}/{options.queue}-worker"
        self._first = index * options.per_process + 1
        """The number of this process's first worker, among all workers of the queue."""
        self._ops: dict[tuple[str, int], int] = {}
        """The history's `op` of each call, by the worker and its number."""

    async def fill(self, nursery: Nursery, *, in_hurry: bool = False) -> None:
        """Start a process, unless there is one. Raises OSError, TimeoutError."""
        if self.life is not None:
            if not self.life.is_over:
                return
            self.next_life()
        common, options = self.common, self._options
        plan = WorkersPlan(
            bootstrap=self.access.kafka or self.access.bootstrap,
            address_map=dict(self.access.address_map),
            queue=common.topic(options.queue),
            topics=tuple(common.topic(name) for name in options.topics),
            clock_zero=self.recorder.zero,
            client=self._client,
            name=self.name,
            seed=f"{common.seed} {self.name}",
            count=options.per_process,
            lease_s=options.lease_s,
            max_deliveries=options.max_deliveries,
            dead_letter_topic=common.topic(options.dead_letter_topic),
            most_jobs=options.most_jobs,
            pace_s=options.pace_s,
            delay_s=options.delay_s,
            in_hurry=in_hurry,
        )
        self.life = await nursery.birth(plan, partial(self._on_message, self.incarnation))

    def _on_message(self, incarnation: int, message: dict[str, Any]) -> None:
        """Record a worker's message: a whole entry ("f"), the start ("fields") or "end" of a settle, or an error."""
        name = f"{self._prefix}{self._first + message.pop('worker')}.{incarnation}"
        if "f" in message:
            self.progress.read += len(message.get("jobs", ()))
            self.recorder.read(name, message.pop("f"), message.pop("began"), **message)
        elif "fields" in message:
            self._ops[name, message["settle"]] = self.recorder.invoke(name, "settle", **message["fields"])
        elif "end" in message:
            self.recorder.complete(
                self._ops.pop((name, message.pop("settle"))), name, message.pop("end"), "settle", **message
            )
        else:
            self.common.fault(f"{name} ended by {message['error']}: {message['message']}")


class Pool(Process):
    """The worker processes of one queue, and the disturbances that are applied to them."""

    def __init__(self, common: Common, hosts: Mapping[str, Access], options: Workers) -> None:
        host, access = next(iter(hosts.items()))
        super().__init__(common, host, f"{options.queue}-pool", 1, access)
        self._options = options
        self._queue = common.topic(options.queue)
        self._slots = [WorkerProcesses(common, hosts, options, index) for index in range(options.processes)]
        self._ends = QueueEnds(self, options)
        self._nursery = Nursery()
        self._thaws: set[asyncio.Task[None]] = set()

    async def open(self, patience_s: float) -> None:
        """Create the queue and start the workers. The caller must call `close`. Raises WorkloadError."""
        await self._nursery.open()
        try:
            async with asyncio.timeout(patience_s):
                await self._ends.create()
                await self._fill()
        except (OSError, TimeoutError) as error:
            why = str(error) or f"last error: {self._ends.last_error}"
            raise WorkloadError(f"queue {self._queue} could not be created and given workers: {why}") from error

    async def close(self) -> None:
        """End all workers that are left."""
        for thaw in self._thaws:
            thaw.cancel()
        await self._nursery.close()

    async def run(self) -> None:
        """See Process. At the end it drains the queue if the cluster is healthy."""
        while await self.pause(self.rng.uniform(0.5, 1.5) * self._options.every_s):
            await self._fill()
            self._disturb(self.rng.choice(self._slots))
        await self.common.settled.wait()
        await asyncio.gather(*self._thaws)
        if self.common.is_sound:
            await self._drain()
        await self._leave()
        if self.common.is_sound:
            await self._read_letters()

    def _lives(self) -> list[Life]:
        return [slot.life for slot in self._slots if slot.life is not None]

    async def _fill(self, *, in_hurry: bool = False) -> None:
        await asyncio.gather(*(slot.fill(self._nursery, in_hurry=in_hurry) for slot in self._slots))

    def _disturb(self, slot: WorkerProcesses) -> None:
        weights, life = self._options.upsets, slot.life
        what = self.rng.choices(list(weights), list(weights.values()))[0]
        seconds = self.rng.uniform(*self._options.freeze_s)
        if life is None or life.is_frozen:
            return
        self.recorder.note(slot.name, "workers_upset", queue=self._queue, what=what, workers=self._options.per_process)
        if what == "leave":
            life.leave()
        elif what == "kill":
            life.kill()
        else:
            life.freeze()
            self._thaws.add(asyncio.create_task(self._thaw(life, seconds)))

    async def _thaw(self, life: Life, seconds: float) -> None:
        await self.pause(seconds)
        life.thaw()

    async def _drain(self) -> None:
        """Wait until the queue has no unsettled job, or makes no progress. Record which. A `Standing` is its state."""
        for life in self._lives():
            life.hurry()
        began = progress_at = self.recorder.now()
        last = Standing([], {}, is_drained=False)
        while not last.is_drained and self.recorder.now() - progress_at < DRAIN_BOUND_S:
            # The workload waits DRAIN_PATIENCE_S for this task. Leaving and reading the letters must fit in too.
            if self.recorder.now() - began >= DRAIN_PATIENCE_S - LEAVE_PATIENCE_S - LETTERS_PATIENCE_S:
                self.common.fault(f"queue {self._queue} is still worked off, but not in time: {last.counts}")
                return
            await asyncio.sleep(DRAIN_POLL_S)
            await self._fill(in_hurry=True)
            standing = await self._ends.standing() or last
            if _settled(standing) != _settled(last):
                progress_at = self.recorder.now()
            last = standing
        waited_s = round(self.recorder.now() - (began if last.is_drained else progress_at), 3)
        fields = {"drained": last.is_drained, "waited_s": waited_s, "ends": last.ends, "counts": last.counts}
        self.recorder.note("runner", "queue_drained", queue=self._queue, **fields)

    async def _leave(self) -> None:
        lives = self._lives()
        for life in lives:
            life.leave()
        await asyncio.wait([asyncio.ensure_future(life.ended()) for life in lives], timeout=LEAVE_PATIENCE_S)
        for life in lives:
            life.kill()
        await asyncio.gather(*(life.ended() for life in lives))

    async def _read_letters(self) -> None:
        try:
            async with asyncio.timeout(LETTERS_PATIENCE_S):
                await self._ends.note_letters()
        except TimeoutError:
            self.common.fault(f"the dead letters of queue {self._queue} could not be read: {self._ends.last_error}")


def _settled(standing: Standing) -> int:
    return standing.counts.get("done", 0) + standing.counts.get("given_up", 0)
