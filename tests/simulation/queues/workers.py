"""A worker that does all that a worker may: takes, extends, puts back, gives up, overruns, leaves, and repeats itself.

It tells the audit what it sends and hears. How its calls travel is the business of its `line`.
"""

import asyncio
from typing import NamedTuple
from zlib import crc32

from penstock.node.coordinators.queue.messages import (
    AGAIN,
    DONE,
    EXTEND,
    GIVE_UP,
    OK,
    UNTOUCHED,
    Job,
    Settlement,
    WorkerRequest,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason

ACTIONS = {DONE: 10, AGAIN: 4, GIVE_UP: 1, UNTOUCHED: 2, None: 1}
"""How often a job ends how. None: the worker forgets it."""
EXPLAINED = {Reason.UNKNOWN_QUEUE, Reason.UNKNOWN_TOPIC, Reason.STORE_FULL, Reason.NOT_ENOUGH_REPLICAS}
HELD = 12
"""A worker with so many jobs takes no more."""


class Habits(NamedTuple):
    """What a worker is like."""

    queue: str
    topics: tuple[str, ...]
    waits_ms: tuple[int, ...] = (0, 300, 2_000)
    is_member: bool = False
    """It speaks Kafka's protocol: it asks for single partitions, and its settlements name no delivery (rule 56)."""
    is_patient: bool = False
    """It sends most settlements with its next take, and that waits for jobs all the same."""
    is_watching: bool = False
    """It waits for jobs with a watch, and then takes them without waiting."""


class Held(NamedTuple):
    """A job at its worker."""

    queue_id: int
    job: Job
    number: bytes
    lease_s: float


class Worker:
    """One process. `line(request, timeout_s)` returns the queue's id and a WorkerResponse, or raises PenstockError.

    `mood.is_calm`: it does each job at once. `mood.rests_until`: it takes nothing before that time.
    `mood.hangs_until`: it settles nothing before that time. `mood.fails_until`: it puts each job back at once.
    `mood.overruns_until`: it does each job after the end of its lease.
    """

    def __init__(self, name, habits, line, mood, rng):
        self._name, self._habits, self._line, self._mood, self._rng = name, habits, line, mood, rng
        self._audit, self._scheduler = mood.audit, mood.scheduler
        self._session = {}
        """Of a member: the last lease number of each record, as the node that it talks to knows them."""
        self._gathered = []
        self._held = 0

    async def run(self):
        """Work until cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            while True:
                got = 0
                if self._held < HELD and self._scheduler.now >= self._mood.rests_until:
                    got = await self._take()
                await asyncio.sleep(self._rng.random() * (0.02 if got else 0.3))

    async def _take(self):
        rng, image, habits = self._rng, self._audit.image, self._habits
        names = habits.topics if rng.random() < 0.7 or self._mood.is_calm else (rng.choice(habits.topics),)
        topics = [image.topics[image.topic_ids[name]] for name in names if name in image.topic_ids]
        if not topics or habits.queue not in image.queues:
            return 0
        request = WorkerRequest(habits.queue, image.queues[habits.queue].queue_id, self._name)._replace(
            topic_ids=tuple(topic.topic_id for topic in topics),
            max_jobs=rng.choice((1, 3, 10)),
            max_bytes=rng.choice((1, 1_000, 1 << 20)),
            wait_ms=rng.choice(habits.waits_ms),
            lease_ms=0 if habits.is_member else rng.choice((0, 0, 1_000, 2_000)),
        )
        if not habits.is_member:
            is_batch = not crc32(self._name.encode()) % 2
            request = request._replace(is_batch=is_batch, is_busy=self._held > 0 and not is_batch)
        if habits.is_member:
            places = [(topic.topic_id, one.partition) for topic in topics for one in topic.partitions]
            own = tuple(sorted(rng.sample(places, rng.randint(1, len(places)))))
            own = tuple(places) if self._mood.is_calm and rng.random() < 0.9 else own
            request = request._replace(topic_ids=(), partitions=own, yield_ms=rng.choice((None, 50)))
        elif habits.is_watching:
            await self._call(request._replace(max_jobs=0, is_watch=True), [])
            request = request._replace(wait_ms=0)
        said = [one for one in self._gathered if one[0].queue_id == request.queue_id]
        self._gathered = []
        answer = await self._call(request._replace(wait_ms=0) if said and not habits.is_patient else request, said)
        if answer is None:
            return 0
        sent, queue_id, response = answer
        lease_s = response.lease_ms / 1000
        for job in response.jobs:
            self._audit.on_job(queue_id, job, response.lease, sent + response.waited_ms / 1000 + lease_s, self._name)
            self._session[queue_id, *job[:3]] = response.lease
            self._held += 1
            self._tasks.create_task(self._handle(Held(queue_id, job, response.lease, lease_s)))
        return len(response.jobs)

    async def _handle(self, held):
        rng, action, delay_ms = self._rng, DONE, 0
        if not self._mood.is_calm and self._scheduler.now < self._mood.fails_until:
            action = AGAIN
        elif not self._mood.is_calm and self._scheduler.now < self._mood.overruns_until:
            await asyncio.sleep(held.lease_s * (1 + rng.random()))
        elif not self._mood.is_calm:
            while rng.random() < 0.15:
                await asyncio.sleep(held.lease_s * rng.choice((0.3, 0.8, 1.2)))
                if await self._settle(held, self._settlement(held, EXTEND, 0)) != OK:
                    break
            leases = (0.01, 0.1, 2.0, 2.0) if self._habits.is_member else (0.01, 0.01, 0.1, 0.9, 2.0)
            await asyncio.sleep(held.lease_s * rng.random() * rng.choice(leases))
            is_poison = not crc32(held.job.value or b"") % 12
            action = AGAIN if is_poison else rng.choices(tuple(ACTIONS), tuple(ACTIONS.values()))[0]
            delay_ms = rng.choice((0, 0, 50, 900)) if action == AGAIN and not self._habits.is_member else 0
        self._held -= 1
        if action is None or (self._scheduler.now < self._mood.hangs_until and not self._mood.is_calm):
            return
        settlement = self._settlement(held, action, delay_ms)
        share = 0.8 if self._habits.is_patient and not self._mood.is_calm else 0.2
        if self._scheduler.now >= self._mood.rests_until and rng.random() < share and not self._habits.is_member:
            self._gathered.append((held, settlement))
            return
        for _ in range(rng.choice((1, 3, 20))):
            if await self._settle(held, settlement) is not None:
                break
            await asyncio.sleep(0.2 * rng.random())
        while not self._mood.is_calm and rng.random() < 0.2:
            await asyncio.sleep(rng.choice((0.001, 0.1, 1.5)))
            await self._settle(held, settlement._replace(lease=self._perhaps_forgotten(settlement.lease)))

    def _settlement(self, held, action, delay_ms):
        is_member, job = self._habits.is_member, held.job
        number = self._perhaps_forgotten(self._session[held.queue_id, *job[:3]]) if is_member else held.number
        return Settlement(job.topic_id, job.partition, job.offset, number, action, delay_ms, "", is_member)

    def _perhaps_forgotten(self, number):
        return b"" if self._habits.is_member and self._rng.random() < 0.3 else number

    async def _settle(self, held, settlement):
        answer = await self._call(WorkerRequest(self._habits.queue, held.queue_id, self._name), [(held, settlement)])
        return None if answer is None else answer[2].results[0]

    async def _call(self, request, said):
        """Return the time of sending, the queue's id and the response. None: there is no answer."""
        sent, audit = self._scheduler.now, self._audit
        timeout_s = request.wait_ms / 1000 + 4.0
        for held, settlement in said:
            audit.on_sent(held.queue_id, settlement, held.number, self._name)
        try:
            async with asyncio.timeout(timeout_s if self._mood.is_calm or self._rng.random() < 0.9 else 0.02):
                request = request._replace(settlements=[settlement for _, settlement in said])
                queue_id, response = await self._line(request, timeout_s)
        except TimeoutError:
            return None
        except PenstockError as error:
            is_passing = error.outcome in {Outcome.RETRIABLE, Outcome.UNKNOWN} and error.reason is not Reason.INTERNAL
            if not is_passing and error.reason not in EXPLAINED:
                audit.breach("Explained", f"{self._name} hears {error}")
            return None
        results = list(response.results)
        self._scheduler.trace(self._name, [one[2:5] for _, one in said], results, [job[1:4] for job in response.jobs])
        for (held, settlement), result in zip(said, results, strict=True):
            audit.on_result(held.queue_id, settlement, result, sent, self._name)
        return sent, queue_id, response
