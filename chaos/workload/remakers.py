"""Deletes and recreates a topic during a chaos run, while programs with Kafka's clients write and read it.

In each round the writers send some records, more or fewer than before, and each reader must get all that were
acknowledged. Then the topic is created again. Each reader is alone in its group, and keeps its process from round to
round: the test is about the state that it keeps from the former topic. A round lasts until all is read, whatever faults
happen. If it has not ended DRAIN_BOUND_S after the cluster is healthy again, the unread records are noted in the
history.

No program may end with an error of its client, unless the client has the same error with Kafka.
"""

import asyncio
import math
from collections.abc import Mapping
from typing import Any

from penstock.chaos.member.plan import MemberPlan, SenderPlan
from penstock.chaos.programs import prepare
from penstock.chaos.workload.crews import DRAIN_BOUND_S
from penstock.chaos.workload.lives import Life, Nursery
from penstock.chaos.workload.options import Access
from penstock.chaos.workload.process import Common, Process
from penstock.client import Admin, PenstockError, TopicPartition, UnknownTopicError

LOOK_S = 0.25
TIMEOUT_MS = 10_000
SESSION_TIMEOUT_MS = 12_000
AS_WITH_KAFKA = {"franz-go": ("UNKNOWN_TOPIC_ID", "UNKNOWN_TOPIC_OR_PARTITION")}
"""The errors that a client also has with Kafka. franz-go keeps a topic's id on purpose, and leaves it to the program to
start over with a new topic of the same name."""
STUCK_S = {"librdkafka": 15.0}
"""librdkafka ignores the new topic's leaders while their epochs are below those of the former topic, with Kafka too. So
a process that has known the former topic is ended if a round waits for it this long. The records that it has skipped
count as unread."""


class _Program:
    """One of Kafka's clients in a process of its own. When that has ended, another one takes its place."""

    def __init__(self, name: str, plan: MemberPlan | SenderPlan, common: Common) -> None:
        self.name = name
        self.life: Life | None = None
        self.values: set[int] = set()
        """What a reader has got in this round, or what was acknowledged to a writer."""
        self.under_way: set[int] = set()
        """What a writer has sent without an outcome."""
        self._plan = plan
        self._common = common
        self._started_at = 0.0

    async def revive(self, nursery: Nursery) -> None:
        """Start its process unless it runs."""
        if self.life is None or self.life.is_over:
            self.under_way.clear()
            self._started_at = self._common.recorder.now()
            self.life = await nursery.birth(self._plan, self._on_line)

    def end_if_stuck(self, round_began: float) -> None:
        """End the process if the round has waited too long for it. See STUCK_S."""
        waited_s = self._common.recorder.now() - round_began
        if self.life is None or self._started_at >= round_began or waited_s < STUCK_S.get(self._plan.client, math.inf):
            return
        if isinstance(self._plan, SenderPlan):
            self.life.kill()
        else:
            self.life.leave()

    def send(self, value: int, partition: TopicPartition) -> None:
        """Make a writer send a record."""
        if self.life is not None:
            self.under_way.add(value)
            self.life.send(value, partition)

    def _on_line(self, line: dict[str, Any]) -> None:
        """Handle a line; see penstock.chaos.member.voice."""
        self._common.recorder.note(self.name, "remade_told", line=line)
        if "sent" in line:
            self.under_way.discard(line["sent"])
            if line.get("offset", -1) >= 0:
                self.values.add(line["sent"])
            elif self._refuses_new_topic(line) and self.life is not None:
                self.life.kill()
        elif line.get("fatal") and not self._refuses_new_topic(line):
            self._common.fault(f"{self.name} ended by {line['error']}: {line['message']}")
        for read in line.get("reads", ()):
            self.values.update(value for _, value, _ in read["records"])

    def _refuses_new_topic(self, line: Mapping[str, Any]) -> bool:
        """Whether the line has an error by which the client refuses to switch to the new topic. See AS_WITH_KAFKA."""
        return line.get("error") in AS_WITH_KAFKA.get(self._plan.client, ())


class Remaker(Process):
    """A client that deletes and recreates a topic in rounds, while Kafka's clients use it."""

    def __init__(self, common: Common, host: str, access: Access, of_kafka: Access) -> None:
        """`access` is for creating and deleting the topic, and `of_kafka` is for the programs."""
        super().__init__(common, host, "remake", 1, access)
        self._options = options = common.options.remakers
        self._topic = common.topic(options.topic)
        self._writers = [
            _Program(f"{self._topic}-writer-{client}", self._writing(client, of_kafka), common)
            for client in options.writers
        ]
        plans = [self._reading(number, *reader, of_kafka) for number, reader in enumerate(options.readers, 1)]
        self._readers = [_Program(plan.group, plan, common) for plan in plans]
        self._nursery = Nursery()
        self._settled_since: float | None = None

    async def run(self) -> None:
        """See Process. The last round ends when the cluster is healthy."""
        access = self.access
        async with (
            Admin(access.bootstrap, timeout_ms=TIMEOUT_MS, address_map=access.address_map) as admin,
            self._nursery,
        ):
            while (topic_id := await self._remake(admin)) is not None:
                await self._round(admin, topic_id)
                await self.pause(self.rng.uniform(0.0, 2.0) * self._options.pause_s)

    async def _remake(self, admin: Admin) -> bytes | None:
        """Delete the topic and create it. Return its id, or None if the workload stops."""
        while not self.is_stopping:
            pending = self.invoke("delete_topic", topic=self._topic)
            try:
                await admin.delete_topic(self._topic)
            except PenstockError as error:
                self.refused(pending, error)
            else:
                self.ok(pending)
            partitions, replication = self._options.partitions, self._options.replication
            pending = self.invoke("create_topic", topic=self._topic, partitions=partitions, replication=replication)
            try:
                created = await admin.create_topic(self._topic, partitions, replication)
            except PenstockError as error:
                self.refused(pending, error)
                await self.pause(LOOK_S)
            else:
                self.ok(pending, topic_id=created.topic_id.hex())
                return created.topic_id
        return None

    async def _round(self, admin: Admin, topic_id: bytes) -> None:
        """Write, wait until all is read, and record how that has ended."""
        began = self.recorder.now()
        for program in (*self._writers, *self._readers):
            program.values.clear()
            await program.revive(self._nursery)
        count = self.rng.randint(1, self._options.most_records)
        for writer in self._writers:
            for _ in range(count):
                partition = TopicPartition(self._topic, self.rng.randrange(self._options.partitions))
                writer.send(self.recorder.next_value(), partition)
        while (busy := self._busy()) and not self._is_overdue():
            for program in busy:
                program.end_if_stuck(began)
                await program.revive(self._nursery)
            await asyncio.sleep(LOOK_S)
            if not await self._exists(admin, topic_id) or (self.common.settled.is_set() and not self.common.is_sound):
                return  # the round proves nothing
        written = self._written()
        unread = {one.name: sorted(written - one.values) for one in self._readers if not written <= one.values}
        self.recorder.read(self.name, "remade", began, topic=self._topic, written=len(written), unread=unread)

    def _written(self) -> set[int]:
        return set[int]().union(*(writer.values for writer in self._writers))

    def _busy(self) -> list[_Program]:
        """Return the writers that wait for outcomes, and the readers that lack records."""
        written = self._written()
        lacking = [reader for reader in self._readers if not written <= reader.values]
        return [writer for writer in self._writers if writer.under_way] + lacking

    def _is_overdue(self) -> bool:
        """Whether DRAIN_BOUND_S has passed since the workload stopped writing."""
        if self._settled_since is None and self.common.settled.is_set():
            self._settled_since = self.recorder.now()
        return self._settled_since is not None and self.recorder.now() - self._settled_since >= DRAIN_BOUND_S

    async def _exists(self, admin: Admin, topic_id: bytes) -> bool:
        """Whether the topic may still be there. A deletion of unknown outcome can come late, and hit the next one."""
        try:
            return (await admin.describe_topic(self._topic)).topic_id == topic_id
        except PenstockError as error:
            return not isinstance(error, UnknownTopicError)

    def _writing(self, client: str, access: Access) -> SenderPlan:
        return SenderPlan(access.kafka, self.recorder.zero, client, prepare.command(client))

    def _reading(self, number: int, client: str, settings: Mapping[str, str], access: Access) -> MemberPlan:
        return MemberPlan(
            access.kafka,
            f"{self._topic}-{number}-{client}",
            (self._topic,),
            self.recorder.zero,
            commits="manual",
            session_timeout_ms=SESSION_TIMEOUT_MS,
            kafka=settings,
            client=client,
            program=prepare.command(client),
        )
