"""Worlds in which a program works off what it has, while disks are full but have their reserve (rule 124).

Before the disks fill, the program opens a transaction and leaves jobs. No group and no queue exists by then. The
workload goes on writing, so that batches are under way. The seed chooses the scene and all orders.
"""

import random
from enum import Enum, auto

from penstock.client import Admin, Consumer, PenstockError, Producer
from penstock.protocol.reasons import Reason
from tests.simulation.cluster.parts import Part
from tests.simulation.cluster.plan import Options
from tests.simulation.cluster.process import ALLOWED, ClientProcess
from tests.simulation.cluster.world import World
from tests.violation import Violation

NODES = (1, 2, 3)
TOPIC, GROUP, QUEUE, LETTERS = "work", "readers", "workers", "letters"
VALUES, FILLER = [b"before", b"open"], b"filler"
BOUND_S = 20.0
"""The program has done its work within this time."""


class Scene(Enum):
    """Which disks are full, and what else happens."""

    ALL_FULL = auto()
    RESTARTS = auto()
    """All are full, and then each is killed and started again."""
    TWO_FULL = auto()
    ONE_FULL = auto()
    ONE_USED_UP = auto()
    """All are full, and then one has no reserve any more."""
    ALL_USED_UP = auto()
    """All are full, and have no reserve for a while."""


class WorkingClient(ClientProcess):
    """Does each of its steps once. `step` says where it is."""

    step, may_write, may_work, is_refused = "prepare", True, False, True

    def _own(self, client):
        client._dependencies = self.dependencies()
        return client

    async def work(self):
        bootstrap = self.site.bootstrap
        async with (
            self._own(Admin(bootstrap)) as admin,
            self._own(Producer(bootstrap, transactional_id="open", transaction_timeout_ms=60_000)) as producer,
        ):
            await self._create(admin)
            async with producer.transaction() as before:
                await self._send(before, b"before")
            async with producer.transaction() as transaction:
                await self._send(transaction, b"open")
                self.step = "wait"
                await self._write_until_full()
                self.step = "end the transaction"
            self.step = "read in a group"
            await self._read(lambda *_: None, group=GROUP, start="earliest")
            self.step = "settle jobs"
            await admin.create_queue(QUEUE, [TOPIC], dead_letter_topic=LETTERS, start="earliest")
            await self._read(self._settle, queue=QUEUE)
            self.step = "write a dead letter"
            await self._read_letter()
            self.step = "write"
            await self._write()
            self.step = "rest"
            await self.stopping.wait()
            await self._end(admin)

    async def _create(self, admin):
        while len(await admin.list_brokers()) < len(NODES):
            await self.pause(0.1)
        await admin.create_topic(TOPIC, len(NODES), len(NODES))
        await admin.create_topic(LETTERS, 1, len(NODES))

    async def _send(self, transaction, value):
        for partition in range(len(NODES)):
            await (await transaction.send(TOPIC, value, partition=partition))

    async def _write_until_full(self):
        """Leave batches before the markers that only some replicas have."""
        made = Producer(self.site.bootstrap, delivery_timeout_ms=300, linger_ms=0, on_batch=lambda _: None)
        async with self._own(made) as producer:  # its last batches are meant to fail
            while not self.may_work:
                for partition in range(len(NODES)) if self.may_write else ():
                    await producer.send(TOPIC, FILLER, partition=partition)
                await self.pause(0.01)

    def _settle(self, consumer, jobs):
        for job in jobs:
            (consumer.give_up if (job.partition, job.value) == (0, b"before") else consumer.done)(job)

    async def _read(self, handle, **options):
        found = set()
        options["isolation"] = "read_uncommitted"
        async with self._own(Consumer(self.site.bootstrap, topics=TOPIC, **options)) as consumer:
            while found != {(partition, value) for partition in range(len(NODES)) for value in VALUES}:
                handle(consumer, records := await consumer.poll(timeout=0.5))
                found.update((record.partition, record.value) for record in records if record.value in VALUES)
            await consumer.commit()

    async def _write(self):
        """The reserve is not for new records."""
        async with self._own(Producer(self.site.bootstrap, delivery_timeout_ms=1_000)) as producer:
            try:
                await (await producer.send(TOPIC, b"new"))
            except PenstockError as error:
                if error.reason is not Reason.STORE_FULL:
                    self.tolerate(error, ALLOWED, "writing")
                if self.is_refused:
                    return
        if self.is_refused:
            self.fault("a record was written into the reserve")

    async def _read_letter(self):
        async with self._own(Consumer(self.site.bootstrap)) as consumer:
            await consumer.assign_topics([LETTERS], "earliest")
            while not (letters := await consumer.poll(timeout=0.5)):
                pass
        if [letter.value for letter in letters] != [b"before"]:
            self.fault(f"the dead letters are {letters}")

    async def _end(self, admin):
        await admin.delete_queue(QUEUE, force=True)
        await admin.delete_group(GROUP)
        await admin.delete_topic(TOPIC)


class WorkingOff(Part):
    own_topics = TOPIC, LETTERS

    def __init__(self, seed):
        self.scene = list(Scene)[seed % len(Scene)]
        self._rng = random.Random(f"{seed} working off")

    def join(self, world):
        super().join(world)
        self.program = WorkingClient(self.workload._site("worker"))
        self.programs = (self.program,)

    def prepare(self):
        rng, program = self._rng, self.program
        self._await(lambda: None if program.step == "wait" else program.step, "no transaction is open")
        count = {Scene.ONE_FULL: 1, Scene.TWO_FULL: 2}.get(self.scene, len(NODES))
        machines = [self.machines[node] for node in rng.sample(NODES, count)]
        for machine in machines:
            machine.disk.full = machine.disk.has_reserve = True
            self._pass(rng.choice((0.0, 0.02, 0.6)))
        program.may_write = False
        self._pass(1.0)
        self._harm(machines)
        program.may_work, program.is_refused = True, self.scene is not Scene.ONE_FULL
        until_s = self.scheduler.now + BOUND_S
        while program.step != "rest":
            if self.scheduler.now > until_s:
                raise Violation(f"liveness: on full disks, a program cannot {program.step}")
            self._pass(0.1)
        self.checks.count("programs have worked on full disks")

    def _harm(self, machines):
        rng = self._rng
        used_up = {Scene.ONE_USED_UP: [rng.choice(machines)], Scene.ALL_USED_UP: machines}.get(self.scene, [])
        for machine in used_up:
            machine.disk.has_reserve = False
            self._pass(rng.uniform(0.3, 1.0))
        for machine in used_up if self.scene is Scene.ALL_USED_UP else ():
            machine.disk.has_reserve = True
        for machine in machines if self.scene is Scene.RESTARTS else ():
            self.faults._bounce(machine, rng.random())
            self._pass(3.0)

    def _pass(self, seconds):
        self.scheduler.run_until(self.scheduler.now + seconds)

    def check(self):
        self.program.finish()
        self._await(lambda: None if self.program.done else "it deletes what it has made", "the program has not ended")
        self._pass(1.0)


def with_reserves(seed: int, *, record: bool = False, part_type=WorkingOff) -> World:
    """Return the world of a seed."""
    return World(seed, (), options=Options(producers=1), parts=[part_type(seed)], record=record)
