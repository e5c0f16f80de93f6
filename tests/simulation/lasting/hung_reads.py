"""The fault `reads_hang`: one node's reads of the records that it had when the fault began never return.

That hits one partition that the node leads, or all. Its writes go on, so only a client that reads old records notices.
"""

import asyncio

from penstock.client import Consumer, PenstockError, TopicPartition
from tests.simulation.cluster.process import ALLOWED
from tests.simulation.kernel.loop import ThreadHangs
from tests.simulation.lasting.clients import ORDERS, Activity, SteadyClient
from tests.simulation.lasting.demands import BOUND_S

GIVE_UP_S = 3.0
LOOK_S = 0.5
THREADS_A_LOG = 2


class Rereader(SteadyClient):
    """Reads the first record of each partition again and again. It soon gives up, and begins with a new Consumer."""

    def __init__(self, site, world):
        super().__init__(site, world)
        places = [(ORDERS, index) for index in range(world.options.partitions)]
        self.activities = [Activity("L1-read", "rereading {}-{}".format(*place), (place,)) for place in places]

    async def work(self):
        await asyncio.gather(*map(self._go_on, self.activities))

    async def _go_on(self, activity):
        while await self.rest(1.0 if activity.error else 2 * GIVE_UP_S):
            consumer = Consumer(self.site.bootstrap)
            consumer._dependencies = self.dependencies()
            try:
                await consumer.open()
                await consumer.assign([TopicPartition(*activity.needs[0])], start="earliest")
                if await consumer.poll(1, GIVE_UP_S):
                    self.succeeded(activity)
                else:
                    activity.error = "no record"
            except PenstockError as error:
                self.tolerate(error, ALLOWED, "rereading")
                self.failed(activity, error)
            finally:
                await consumer.close()


class HungReads:
    """The fault on one machine, from its making until `lift`. It has a rereader of its own."""

    def __init__(self, world, machine, value):
        self._world, self._machine, self._is_on = world, machine, True
        image = world.checks.image
        topic = image.topics[image.topic_ids[ORDERS]]
        led = [info.partition for info in topic.partitions if info.leader == machine.node_id]
        self._only = (topic.topic_id, led[0]) if led and value < 0.6 else None
        self.told = f"of {ORDERS}-{led[0]}" if self._only else "of all logs"
        self._ends = {}
        """By partition, the offset below which reads hang."""
        self._hung = set()
        self._first = None
        """The process in which a read has hung, and since when."""
        self._rereader = Rereader(world.workload._site(f"rereader{machine.node_id}"), world)
        world.workload.activities += self._rereader.activities
        world.workload.clients.append(self._rereader)
        self._rereader.start()
        self._look()

    def lift(self):
        self._is_on = False
        self._rereader.crash()
        self._world.workload.clients.remove(self._rereader)
        for activity in self._rereader.activities:
            self._world.workload.activities.remove(activity)

    def troubles(self):
        """See Truth."""
        process, since = self._first or (None, 0.0)
        if process is None or process is not self._machine.process or self._world.scheduler.now - since < BOUND_S:
            return {}
        return {("read", since, (self._machine.host,)): f"a read of {self._machine.host} hangs since {since:.1f}"}

    def _look(self):
        """Apply the fault to the machine's present process, which then has none of the old records in memory."""
        if not self._is_on:
            return
        machine = self._machine
        if machine.broker is not None and machine.broker.is_composed:
            machine.broker.store.before_read = self._before_read
            for partition in machine.broker.replicas.partitions():
                tail = partition.shell.tail
                end = self._ends.setdefault(partition.key, tail.durable_end)
                while tail.start_offset < min(end, tail.end_offset) and tail.evict(tail.start_offset):
                    pass
            if (threads := machine.process.loop.hung_threads) > THREADS_A_LOG * len(self._hung):
                text = f"{threads} threads of {machine.host} hang in reads of {len(self._hung)} logs"
                self._world.demands.breach("L2-threads", text)
        self._world.scheduler.after(LOOK_S, self._look)

    def _before_read(self, key, offset):
        process = self._machine.process
        is_hit = self._is_on and self._only in (None, key) and offset < self._ends.get(key, 0)
        if is_hit and process is not None and process.loop.is_in_thread:
            self._hung.add(key)
            if self._first is None or self._first[0] is not process:
                self._first = (process, self._world.scheduler.now)
            raise ThreadHangs(lambda: not self._is_on)
