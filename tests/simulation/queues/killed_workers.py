"""Workers that are killed, in virtual time: the client's real reader and `process`, and a real coordinator's core.

Only the calls between them are replaced, by a delay. A job is named by its queue and offset.
"""

import asyncio
import contextlib
import itertools
from collections import Counter
from functools import partial
from types import SimpleNamespace

from penstock.client.celery.prefetch import Held, Prefetch
from penstock.client.consumer.options import ConsumerConfig
from penstock.client.consumer.processing.calls import HandlerInvoker
from penstock.client.consumer.processing.options import ProcessConfig
from penstock.client.consumer.processing.queue_run import JobProcessingLoop
from penstock.client.consumer.queue.core import DONE, UNTOUCHED
from penstock.client.consumer.queue.options import QueueConfig
from penstock.client.consumer.queue.reader import QueueReader
from penstock.client.consumer.queue.suspects import Separation
from penstock.node.coordinators.queue.messages import Settlement, WorkerRequest
from penstock.node.coordinators.queue.queue import WorkerCall
from penstock.v1 import queue_service_pb2 as pb
from tests.node.coordinators.queue.stand import MAILS, QUEUE, QUEUE_ID, Stand
from tests.simulation.cluster.process import LoopClock
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.scheduler import Scheduler

HOUR_MS = 3_600_000
TICK_S = 0.25
ONE_WAY_S = (0.001, 0.003)


class World:
    """Queues with so many jobs each. `seconds` says how long a job takes, and `fatal` after how long some kill.

    `failures` says how often a job raises an exception before it succeeds.
    """

    def __init__(self, jobs, seed=0, *, seconds=lambda _: 1.0, fatal=(), failures=(), keys=None, **settings):
        self.scheduler, self.seconds, self.fatal = Scheduler(seed), seconds, dict(fatal)
        self.rng = self.scheduler.rng("calls")
        self.settings = {"dead_letter_topic": "dead", "ordered": bool(keys)} | settings
        key_of = (lambda offset: b"%d" % (offset % keys)) if keys else lambda _: None
        self.stands = {name: Stand(count, key_of=key_of, **self.settings) for name, count in jobs.items()}
        self.jobs = {(name, offset) for name, count in jobs.items() for offset in range(count)}
        self.done, self.starts, self.failures = set(), Counter(), Counter(dict(failures))
        self.calls = self.kills = 0
        self.names = (f"worker-{number}" for number in itertools.count())
        self._began_s = self.scheduler.now
        self._tick()

    @property
    def now_s(self):
        return self.scheduler.now - self._began_s

    @property
    def is_finished(self):
        return all(one.partition.cursor >= one.end and not one.partition.entries for one in self.stands.values())

    @property
    def given_up(self):
        return {
            (name, job.offset)
            for name, stand in self.stands.items()
            for order in stand.letter_batches
            for job in order.jobs
        }

    def send(self, count, queue="a"):
        stand = self.stands[queue]
        self.jobs |= {(queue, offset) for offset in range(stand.end, stand.end + count)}
        stand.end += count

    def step(self, stand):
        stand.now_ms = 1_000 + int(1000 * self.now_s)
        stand.run()

    def restart(self):
        """Replace the coordinators. Calls that wait get no jobs, and so are repeated."""
        for stand in self.stands.values():
            self.step(stand)
            for call in stand.queue.waiting_calls():
                stand.queue._answer(call)
            stand.step()
            stand.replace_coordinator()

    def _tick(self):
        for stand in self.stands.values():
            for order in stand.letter_batches:
                if order.letter_batch in stand.queue.context.letter_batches:
                    stand.queue.on_letter_batch(order, None)
            stand.core.tick()
            self.step(stand)
        self.scheduler.after(TICK_S, self._tick)

    def run(self, seconds, until=lambda: False):
        self.scheduler.run_until(self.scheduler.now + seconds, until)

    def kill(self, program, times, after_s):
        """Start and kill so many workers, and let the leases of each run out."""
        for _ in range(times):
            worker = Worker(self, program)
            self.run(after_s)
            worker.kill()
            self.run(32)

    def lose(self, count, times, queue="a"):
        """Let the first jobs lose so many deliveries together, in a worker that does batches."""
        stand = self.stands[queue]
        for _ in range(times):
            left, name = count, next(self.names)
            while left:
                answers = stand.submit(WorkerRequest(QUEUE, QUEUE_ID, name, (), (MAILS,), max_jobs=left, is_batch=True))
                self.step(stand)
                left -= len(answers[0].jobs)
            self.run(32)

    def supervise(self, program, workers=1, limit_s=3_000, restart_s=1.0):
        """Restart the workers until no job is left, and return the jobs that were given up."""
        running, until_s = [Worker(self, program) for _ in range(workers)], self.now_s + limit_s
        while not self.is_finished and self.now_s < until_s:
            self.run(restart_s)
            running = [one if one.is_alive else Worker(self, program) for one in running]
        for one in running:
            one.kill()
        assert self.is_finished, f"{len(self.jobs - self.done)} jobs are left"
        assert self.done | self.given_up == self.jobs
        return self.given_up

    def run_once(self, program, limit_s=600):
        """Return how many seconds a program takes."""
        worker, began_s = Worker(self, program), self.now_s
        self.run(limit_s, lambda: worker.task.done() or not worker.is_alive)
        has_ended = worker.task.done() or not worker.is_alive
        worker.kill()
        assert has_ended
        return self.now_s - began_s


class Line:
    """What the reader knows as its QueueCoordinatorClient. A request arrives even if its sender has died."""

    failing_since_ms = last_error = None
    is_paused = False

    def __init__(self, world, name, worker):
        self._worker = worker
        self._world, self._name, self._stand = world, name, world.stands[name]

    async def prepare(self, *_, **__):
        return QUEUE_ID

    async def close(self):
        pass

    async def settle(self, request, _):
        return pb.SettleResponse(results=(await self._call(request)).results)

    async def take(self, request, _):
        wait_ms = 0 if request.settlements else request.wait.ToMilliseconds()
        kind = {"is_busy": request.busy, "is_batch": request.batch, "needs_more": request.needs_more}
        answer = await self._call(request, (MAILS,), max_jobs=request.max_jobs, wait_ms=wait_ms, **kind)
        settings = self._stand.queue.info.settings
        response = pb.TakeResponse(results=answer.results, suspect=answer.is_suspect)
        response.max_deliveries = settings.max_deliveries
        response.lease.FromMilliseconds(answer.lease_ms)
        response.waited.FromMilliseconds(answer.waited_ms)
        for job in answer.jobs:
            receipt = b"%d %s" % (job.offset, answer.lease)
            counts = {"deliveries": job.deliveries, "lost_deliveries": job.lost}
            response.jobs.add(topic=self._name, offset=job.offset, key=job.key, receipt=receipt, **counts)
        return response

    async def _call(self, request, *topics, **fields):
        world, stand, answered = self._world, self._stand, asyncio.get_running_loop().create_future()
        settlements = []
        for one in request.settlements:
            offset, lease = one.receipt.split(b" ", 1)
            delay_ms = one.delay.ToMilliseconds()
            settlements.append(Settlement(MAILS, 0, int(offset), lease, one.action, delay_ms, one.reason))

        def reply(answer):
            world.scheduler.after(world.rng.uniform(*ONE_WAY_S), lambda: answered.done() or answered.set_result(answer))

        def arrive():
            world.step(stand)
            stand.core.submit(WorkerCall(call, stand.now_ms, reply))
            stand.run()

        world.calls += 1
        call = WorkerRequest(QUEUE, QUEUE_ID, self._worker, settlements, *topics, **fields)
        world.scheduler.after(world.rng.uniform(*ONE_WAY_S), arrive)
        return await answered


class Worker:
    """A process that runs a program."""

    def __init__(self, world, program):
        self.world, self.name, self.is_alive, self.running = world, next(world.names), True, set()
        self.loop = SimLoop(world.scheduler, "worker", lambda: 0.0001)
        self.task = self.loop.run(self.loop.create_task, program(self))

    def kill(self):
        if self.task.done() and self.is_alive:
            self.task.result()
        assert not self.loop.errors
        self.is_alive = False
        self.loop.close()

    def _die(self):
        self.world.kills += self.is_alive
        self.kill()

    def reader(self, name="a", **settings):
        session = SimpleNamespace(clock=LoopClock(self.loop), loop=self.loop, rng=self.world.rng, unique=lambda: "id")
        session.connections = SimpleNamespace(cluster=SimpleNamespace(on_gone=[]))
        reader = QueueReader(QueueConfig(name, (name,), self.name, **settings), ConsumerConfig(), session, None)
        reader._coordinator = Line(self.world, name, self.name)
        return reader

    async def work(self, job):
        world, name = self.world, (job.topic, job.offset)
        world.starts[name] += 1
        if name in world.fatal:
            world.scheduler.after(world.fatal[name], self._die)
            await asyncio.Event().wait()
        self.running.add(name)
        await asyncio.sleep(world.seconds(name))
        self.running.discard(name)
        if world.failures[name]:
            world.failures[name] -= 1
            raise ConnectionError
        world.done.add(name)


# ---- programs


async def process(worker, slots=20, **settings):
    async def handle(job):
        await worker.work(job)

    calls = HandlerInvoker(handle, None)
    config = ProcessConfig(concurrency=slots, **settings)
    await JobProcessingLoop(worker.reader(), config, calls, worker.world.rng).run()


async def pool(worker, slots=20, **settings):
    """Iterates, and passes each job to one of its threads."""
    reader, free = worker.reader(**settings), asyncio.Semaphore(slots)

    async def run(job):
        await worker.work(job)
        reader.settle_by_hand([job], DONE)
        free.release()

    while await free.acquire():
        worker.loop.create_task(run(await reader.next()))


extended_pool = partial(pool, auto_extend_ms=HOUR_MS)


async def reaper(worker, slots=20, timeout_s=1):
    """Polls for its free threads, and settles finished jobs between its polls."""
    reader, running = worker.reader(), {}
    while True:
        if len(running) < slots:
            for job in await reader.poll(slots - len(running), timeout_s):
                running[worker.loop.create_task(worker.work(job))] = job
        else:
            await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
        reader.settle_by_hand([running.pop(task) for task in list(running) if task.done()], DONE)


async def celery(worker, slots=20, multiplier=4, acks_late=True):
    """Like the transport's Intake, with tasks for its threads."""
    active = set()
    prefetch, separation, changed = Prefetch(), Separation(active.__len__), asyncio.Event()
    prefetch.limit, prefetch.consumed, free = slots * multiplier, set(worker.world.stands), asyncio.Semaphore(slots)

    async def run(one):
        async with free:
            active.add(one)
            if not acks_late:
                ack(one)
            await worker.work(one.job[1])
            active.remove(one)
        if acks_late:
            ack(one)

    def ack(one):
        reader, job = one.job
        prefetch.remove(one.tag)
        reader.settle_by_hand([job], DONE)
        hand_out()
        changed.set()

    def hand_out():
        while one := prefetch.hand_out(worker.loop.time()):
            worker.loop.create_task(run(one))

    async def feed(name):
        reader = worker.reader(name, auto_extend_ms=HOUR_MS)
        reader.share(separation)
        while True:
            for one in prefetch.remove_unwanted(name, worker.loop.time()):
                reader.settle_by_hand([one.job[1]], UNTOUCHED)
            if count := prefetch.wanted(name):
                for job in await reader.poll(count, 1):
                    prefetch.add(Held(f"{name}{job.offset}", name, worker.loop.time(), (reader, job)))
                hand_out()
            else:
                changed.clear()
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(changed.wait(), 0.25)

    await asyncio.gather(*map(feed, worker.world.stands))


async def batches(worker, timeout_s=5, at_empty="ends", size=50, fails_at=None, **settings):
    """Collects batches. At an empty poll it `ends`, `works` on what it has, or `waits` until all jobs are done.

    One that `drains` works on what it has, and ends if that is nothing.
    A batch with the job `fails_at` ends the program, which closes its consumer.
    """
    reader, batch, world = worker.reader(**settings), [], worker.world
    while at_empty != "waits" or world.done != world.jobs:
        jobs = await reader.poll(size - len(batch), timeout_s) if timeout_s is not None else [await reader.next()]
        batch += jobs
        if not batch and at_empty == "drains":
            break
        if len(batch) == size or not (jobs or at_empty == "waits"):
            if fails_at and fails_at in [(job.topic, job.offset) for job in batch]:
                await reader.finish()
                worker.world.scheduler.after(0, worker.kill)
                return
            await asyncio.gather(*map(worker.work, batch))
            reader.settle_by_hand(batch, DONE)
            batch = []
        if not jobs and at_empty == "ends":
            break
    await reader.commit()
    await reader.finish()


async def scheduled(worker, polls=None, dies=False, **settings):
    """Takes all that waits, by so many polls or until one is empty. Then it does these jobs, or dies, and ends."""
    reader, jobs = worker.reader(**settings), []
    for _ in range(polls) if polls else itertools.count():
        jobs += (more := await reader.poll(1_000, 2))
        if not more:
            break
    if not dies:
        await asyncio.gather(*map(worker.work, jobs))
        reader.settle_by_hand(jobs, DONE)
        await reader.finish()
