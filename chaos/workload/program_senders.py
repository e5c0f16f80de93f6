"""Producers of a chaos run that use Kafka's clients: each is a separate process (a `Life`), killed now and then.

They guarantee the same order as `senders`. No program may end with an error of its producer.
"""

import asyncio
from math import inf
from typing import Any

from penstock.chaos.member.plan import SenderPlan
from penstock.chaos.programs import prepare
from penstock.chaos.workload.lives import Life, Nursery
from penstock.chaos.workload.options import Access
from penstock.chaos.workload.process import Common, Pending, Process
from penstock.client import TopicPartition

FIRST_ANSWER_S = 60.0
"""A program's lifetime counts from its first answer, if that comes within this time. A JVM may start slowly."""


class ProgramSender(Process):
    """A sender that runs a program with one of Kafka's clients."""

    def __init__(self, common: Common, host: str, number: int, access: Access, client: str) -> None:
        super().__init__(common, host, f"{client}-send", number, access)
        self._client = client
        self._options = common.options.program_senders
        self._partitions = common.partitions(self._options.topics)
        self._pending: dict[int, tuple[Pending, TopicPartition]] = {}
        self._is_ready = False
        """The present program has made its producer. Before that, a record would wait for it, not for the cluster."""
        self._has_answered = False
        self._kill_at = 0.0
        """When the present program is killed."""

    async def run(self) -> None:
        """See Process."""
        async with Nursery() as nursery:
            while not self.is_stopping:
                self._is_ready = False
                life = await nursery.birth(self._plan(), self._on_line)
                self._kill_at = inf if self._options.kill_every_s is None else self.recorder.now() + FIRST_ANSWER_S
                self._has_answered = False
                while await self.pause(1 / self._options.rate) and not self._is_due(life):
                    if self._is_ready:
                        self._send(life)
                if not self.is_stopping:
                    life.kill()
                await self._end(life)

    def _is_due(self, life: Life) -> bool:
        return life.is_over or self.recorder.now() >= self._kill_at

    def _send(self, life: Life) -> None:
        if len(self._pending) >= self._options.most_under_way:
            self.progress.skipped += 1
            return
        value, partition = self.recorder.next_value(), self.rng.choice(self._partitions)
        self.common.wrote(partition)
        where = {"topic": partition.topic, "partition": partition.partition}
        self._pending[value] = self.invoke("send", **where, value=value, acks="all", idempotent=True), partition
        life.send(value, partition)

    async def _end(self, life: Life) -> None:
        """Wait until the process has ended. Sends that it has not reported by then have an unknown outcome."""
        life.leave()
        try:
            async with asyncio.timeout(self.common.patience_s):
                await life.ended()
        except TimeoutError:
            self.common.fault(f"{self.name}: its producer does not close")
            life.kill()
            await life.ended()
        for pending, _ in self._pending.values():
            self.unknown(pending, "KILLED", "the program was killed")
        self._pending.clear()
        self.next_life()

    def _plan(self) -> SenderPlan:
        program = prepare.command(self._client)
        return SenderPlan(self.access.kafka, self.recorder.zero, self._client, program)

    def _on_line(self, line: dict[str, Any]) -> None:
        """Handle a line; see penstock.chaos.programs."""
        if "sent" not in line:
            self._is_ready |= "ready" in line
            if line.get("fatal"):
                self.common.fault(f"{self.name} ended by {line['error']}: {line['message']}")
            return
        if not self._has_answered:
            self._has_answered, self._kill_at = True, self.soon(self._options.kill_every_s)
        pending, partition = self._pending.pop(line["sent"])
        if line.get("offset", -1) >= 0:
            self.ok(pending, offset=line["offset"], leader_epoch=-1)
            self.common.acknowledged(partition, line["offset"])
        else:
            self.unknown(pending, line.get("error", "NO_OFFSET"), line.get("message", "acknowledged without an offset"))
