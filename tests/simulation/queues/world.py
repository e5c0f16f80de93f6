"""A world of queues: coordinators that replace each other, workers, an operator, and the topics that they work off."""

import asyncio
import random
from contextlib import ExitStack
from dataclasses import replace
from unittest import mock

from penstock.internal.v1.queues_pb2 import ConfirmPauseRequest
from penstock.node.coordinators.internal_log.coordinator import CoordinatorState
from penstock.node.coordinators.queue import administration, core, messages, queue
from penstock.protocol.dead_letter_rules import origin_topic
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import NOT_BEFORE_HEADER
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import PartitionInfo, TopicConfig, TopicInfo
from penstock.raft.metadata.queues import QueueInfo, QueueSettings
from penstock.v1 import queue_service_pb2 as v1
from penstock.v1 import record_pb2
from tests.simulation.cluster.clocks import EPOCH_S
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.scheduler import START, Scheduler
from tests.simulation.queues import counters
from tests.simulation.queues.audit import JOB_BYTES, Audit
from tests.simulation.queues.backups import Backup
from tests.simulation.queues.gaps import check_gap
from tests.simulation.queues.logs import DataLog, StateLog
from tests.simulation.queues.nodes import Node, result_of
from tests.simulation.queues.plan import SECONDS, options_of
from tests.simulation.queues.records import INVALID_DELAY
from tests.simulation.queues.workers import Habits, Worker
from tests.violation import Violation

TOPICS, LETTERS = ("orders", "events"), "dead"
STALL_S = 15.0
"""Without faults, a queue that has jobs changes within this time: leases, delays and waiting reads are shorter."""
FINISH_S = 600.0
EVENTS_PER_S = 60_000
CALL_LIMITS = (core, "WAITING_INPUTS"), (queue, "WAITING_CALLS")


def draw_settings(rng, *, ordered):
    """Draw the settings of a queue."""
    return QueueSettings(
        lease_ms=rng.choice((1_000, 1_500)),
        max_deliveries=rng.choice((1, 2, 3, 6)),
        dead_letter_topic=LETTERS if rng.random() < 0.6 else "",
        ordered=ordered,
        max_open=rng.choice((1, 4, 12, 100_000, 100_000)),
    )


def await_finish(audit, topics_of, run_for):
    """Go on until no job is left, and for a moment in which calls that were under way may open some."""
    passed_s = still_s = 0.0
    while (left := audit.unfinished(topics_of)) or still_s < 2.5:
        progress = audit.progress
        run_for(0.5)
        passed_s, still_s = passed_s + 0.5, still_s + 0.5 if progress == audit.progress else 0.0
        if still_s > STALL_S or passed_s > FINISH_S:
            raise Violation(f"liveness: {left}")


class World:
    """Runs one seed. Each kind of action is a method, which gets chance of its own."""

    topics = TOPICS

    def __init__(self, seed, *, record=False):
        self.options = options_of(seed)
        self.scheduler = Scheduler(seed, record=record)
        self.rng = self.scheduler.rng("world")
        self.loop = SimLoop(self.scheduler, "all", lambda: 1e-5)
        self.loop.after_turn = self._look_at_errors
        self.audit = Audit(self.scheduler, self._is_removed)
        self.audit.is_compacted = lambda topic_id, index, offset: offset in self.logs[topic_id, index].compacted
        self.audit.step_s = None if self.options.slow_share else 1.25 * self.options.lag_s  # a commit and its answer
        self.state = StateLog(self)
        self.logs, self.nodes, self._workers = {}, [], {}
        self.is_calm = False
        self.rests_until = self.hangs_until = self.fails_until = self.overruns_until = self._outage_until = 0.0
        self._letter_limit = 0, 0.0
        self._limits = ExitStack()
        self._produced = 0
        self._backup = None
        self._late = None, 0.0
        """Metadata that no node hears of before a time, unless it asks for it or there is later metadata."""

    # ---- what all parts use

    @property
    def wall_ms(self):
        return int(1000 * (EPOCH_S + self.scheduler.now))

    @property
    def spread_image(self):
        """The latest metadata that reaches the nodes by itself."""
        image, until = self._late
        return self.audit.images[-2 if image is self.audit.image and self.scheduler.now < until else -1]

    def lag_s(self):
        is_slow = not self.is_calm and self.rng.random() < self.options.slow_share
        return self.rng.random() * (2.0 if is_slow else 0.002 if self.is_calm else self.options.lag_s)

    async def travel(self):
        """A message is under way, and may be lost."""
        await asyncio.sleep(self.lag_s())
        is_bad = self.scheduler.now < self._outage_until and self.rng.random() < 0.7
        if not self.is_calm and (is_bad or self.rng.random() < self.options.slow_share):
            raise PenstockError(Reason.OUTCOME_UNKNOWN, "the connection broke")

    def log_of(self, topic_id, index):
        if topic_id not in self.audit.image.topics:
            raise PenstockError(Reason.UNKNOWN_TOPIC, "the topic was deleted")
        return self.logs[topic_id, index]

    def is_too_large(self, request):
        """Whether the dead-letter topic refuses a batch now."""
        most_bytes, until = self._letter_limit
        return request.ByteSize() > most_bytes and not self.is_calm and self.scheduler.now < until

    def _is_removed(self, topic_id, index, offset):
        log = self.logs[topic_id, index]
        return offset < log.log_start_offset or offset in log.compacted

    def spawn(self, work):
        """Start a task that may fail as a call does."""
        task = self.loop.create_task(work)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task):
        error = None if task.cancelled() else task.exception()
        if isinstance(error, Exception) and not isinstance(error, PenstockError):
            self.scheduler.fail(error)

    def guarded(self, check, *arguments):
        try:
            check(*arguments)
        except Violation as violation:
            self.scheduler.fail(violation)

    def _look_at_errors(self):
        if self.loop.errors:
            self.scheduler.fail(self.loop.errors[0].get("exception") or RuntimeError(self.loop.errors[0]["message"]))

    # ---- the course

    def play(self, plan):
        self.loop.run(self._begin)
        for action in plan:
            self.scheduler.at(START + action.time, self.loop.run, self._perform, action)
        with self._limits:
            self._run_for(SECONDS)
        self._run_for(self.rests_until - self.scheduler.now)
        self.loop.run(self._heal)
        self._finish()
        self.rests_until = float("inf")
        self._run_for(max(self.options.waits_ms) / 1000 + queue.IDLE_MS / 1000 + 3.0)
        counters.check_empty(self.nodes[-1].coordinator.core)
        self.audit.at_end()
        self._run_for(0.1)
        if self.scheduler.failure is not None:
            raise self.scheduler.failure

    def _run_for(self, seconds):
        end = self.scheduler.now + seconds
        while self.scheduler.now < end:
            most = self.scheduler.events + EVENTS_PER_S
            self.scheduler.run_until(min(end, self.scheduler.now + 1), lambda most=most: self.scheduler.events > most)
            if self.scheduler.events > most:
                raise Violation(f"spinning: {EVENTS_PER_S} events in a second")

    def _begin(self):
        rng, options = self.scheduler.rng("begin"), self.options
        counts = dict.fromkeys(self.topics, 1) | {self.topics[0]: options.partitions, LETTERS: rng.choice((1, 2))}
        for name, count in counts.items():
            self._make_topic(name, count)
        for number in range(options.queues):
            self._make_queue(rng, f"q{number}")
        self.nodes.append(Node(self, 1))
        for number in range(options.queues * options.workers):
            habits = Habits(
                f"q{number % options.queues}", self.topics, options.waits_ms, rng.random() < options.member_share
            )
            self._start_worker(number, habits)

    def _start_worker(self, number, habits):
        name = f"w{number}.{self.scheduler.number()}"
        worker = Worker(name, habits, self._line, self, self.scheduler.rng(name))
        self._workers[number] = habits, self.spawn(worker.run())

    def _perform(self, action):
        self.scheduler.trace(action.kind, action.value)
        getattr(self, f"_{action.kind}")(random.Random(action.value))

    def _heal(self):
        self.scheduler.trace("heal")
        self.is_calm, self.state.refuses_until = True, 0.0
        for info in self.audit.image.queues.values():
            self._resume_queue(info)
        self._relieve(self.nodes[-1])
        self.nodes[-1].skew_ms *= self.nodes[-1].knows_majority
        for log in self.logs.values():
            log.end_transaction(committed=self.rng.random() < 0.5)
        if LETTERS not in self.audit.image.topic_ids:
            self._make_topic(LETTERS, 1)

    def _finish(self):
        await_finish(self.audit, lambda _: self.topics, self._run_for)

    # ---- calls

    async def _reach(self):
        """Return a coordinator: mostly the last one, but also one that has not heard that it was replaced."""
        version = self.spread_image.version
        await self.travel()
        alive = [node for node in self.nodes if node.coordinator.state is not CoordinatorState.CLOSED]
        node = self.rng.choice(alive) if self.rng.random() < 0.4 else self.nodes[-1]
        await node.await_metadata(version)
        return node.serving()

    async def _line(self, request, timeout_s):
        if not self.is_calm and self.rng.random() < 0.05:
            self.loop.call_later(self.lag_s(), lambda: self.spawn(self._work(request, timeout_s)))  # a router repeats
        call = self.spawn(self._work(request, timeout_s))
        try:
            response = await result_of(call)
        except asyncio.CancelledError:
            self.loop.call_later(self.lag_s(), call.cancel)
            raise
        await self.travel()
        return request.queue_id, messages.decode_response(messages.encode_response(response))

    async def _work(self, request, timeout_s):
        coordinator = await self._reach()
        return await coordinator.work(messages.decode_request(messages.encode_request(request)), timeout_s)

    async def _operate(self, handler, request):
        return await handler(await self._reach(), request, 5.0)

    # ---- metadata

    def _commit(self, late_s=0.0, **changes):
        image = self.audit.image
        self.audit.images.append(replace(image, version=image.version + 1, **changes))
        if late_s:
            self._late = self.audit.image, self.scheduler.now + late_s
        elif self.nodes:
            self.loop.call_later(self.lag_s(), self.nodes[-1].learn, self.audit.image)

    def _make_topic(self, name, count, topic_id=None):
        image = self.audit.image
        topic_id = topic_id or (image.version + 1).to_bytes(16)
        partitions = tuple(PartitionInfo(index, (1,), (1,), (), 1, 0, 0, 1) for index in range(count))
        for index in range(count):
            self.logs.setdefault((topic_id, index), DataLog(self, topic_id, index))
        topics = {**image.topics, topic_id: TopicInfo(topic_id, name, TopicConfig(), partitions)}
        self._commit(topics=topics, topic_ids={**image.topic_ids, name: topic_id})

    def make_missing_topic(self, name):
        if name not in self.audit.image.topic_ids:
            self._make_topic(name, 1)

    def _delete_topic(self, name):
        image = self.audit.image
        topics = {topic_id: topic for topic_id, topic in image.topics.items() if topic.name != name}
        self._commit(topics=topics, topic_ids={topic.name: topic_id for topic_id, topic in topics.items()})

    def _make_queue(self, rng, name):
        image = self.audit.image
        info = QueueInfo(name, image.version + 1, image.version + 1, self._settings(rng, ordered=rng.random() < 0.5))
        self._commit(queues={**image.queues, name: info})

    def _settings(self, rng, *, ordered):
        return draw_settings(rng, ordered=ordered)

    def _any_topic(self, rng):
        return self.topics[rng.random() < 0.25]

    def _any_queue(self, rng):
        return self.audit.image.queues[f"q{rng.randrange(self.options.queues)}"]

    def _any_place(self, rng):
        topic = self.audit.image.topics[self.audit.image.topic_ids[self._any_topic(rng)]]
        return topic.topic_id, rng.randrange(len(topic.partitions))

    def _alter(self, rng):
        info = self._any_queue(rng)
        self._set(info, self._settings(rng, ordered=info.settings.ordered)._replace(paused=info.settings.paused))

    def _reorder(self, rng):
        """The open jobs stand for those that are opened between the check of such a change and its commit."""
        info = self._any_queue(rng)
        self._set(info, info.settings._replace(ordered=not info.settings.ordered))

    def _set(self, info, settings, late_s=0.0):
        self._commit(late_s, queues={**self.audit.image.queues, info.name: replace(info, settings=settings)})

    def _grow(self, rng):
        topic = self.audit.image.topics[self._any_place(rng)[0]]
        self._make_topic(topic.name, len(topic.partitions) + 1, topic.topic_id)

    def _recreate_topic(self, rng):
        name = rng.choice(self.topics)
        self._delete_topic(name)
        self._make_topic(name, rng.choice((1, 2)))

    def _recreate_letters(self, rng):
        for name in filter(origin_topic, self.audit.image.topic_ids):
            self._delete_topic(name)
        self._delete_topic(LETTERS)
        if rng.random() < 0.7:
            self._make_topic(LETTERS, rng.choice((1, 2)))

    def _recreate_queue(self, rng):
        name = self._any_queue(rng).name
        self._commit(queues={other: info for other, info in self.audit.image.queues.items() if other != name})
        self._make_queue(rng, name)

    # ---- topics

    def _produce(self, rng, *, is_transactional=False):
        records = [self._record(rng) for _ in range(rng.choice((1, 1, 2, 4, 9)))]
        compression = rng.choice((record_pb2.COMPRESSION_NONE, record_pb2.COMPRESSION_ZSTD))
        self.logs[self._any_place(rng)].append(
            records, is_transactional=is_transactional, compression=compression, as_kafka=rng.random() < 0.4
        )

    def _record(self, rng):
        self._produced += 1
        size = JOB_BYTES + 1 if rng.random() < 0.01 else rng.choice((0, 0, 0, 600))
        key = None if rng.random() < 0.15 else b"k%d" % rng.randrange(self.options.keys)
        record = record_pb2.Record(key=key, value=(b"v%d" % self._produced).ljust(size))
        if rng.random() < 0.1:
            record.headers.add(key=NOT_BEFORE_HEADER, value=b"%d" % (self.wall_ms + rng.randrange(-500, 2_500)))
        return record

    def _invalid_delay(self, rng):
        record = self._record(rng)
        record.headers.add(key=NOT_BEFORE_HEADER, value=INVALID_DELAY)
        self.logs[self._any_place(rng)].append(
            [record], is_transactional=False, compression=record_pb2.COMPRESSION_NONE, as_kafka=rng.random() < 0.4
        )

    def _transaction(self, rng):
        self._produce(rng, is_transactional=True)

    def _decide(self, rng):
        for log in self.logs.values():
            log.end_transaction(committed=rng.random() < 0.5)

    def _trim(self, rng):
        log = self.logs[self._any_place(rng)]
        log.trim(rng.randint(0, log.stable_end))

    def _compact(self, rng):
        self.logs[self._any_place(rng)].compact(rng)

    def _elect(self, rng):
        self.logs[self._any_place(rng)].elect()

    def _unclean(self, rng):
        log = self.logs[self._any_place(rng)]
        log.elect(rng.choice((1, 3, 100)))
        if rng.random() < 0.7:
            log.append([self._record(rng)])

    # ---- faults

    def _replace(self, rng):
        old, error = self.nodes[-1], PenstockError(Reason.NOT_COORDINATOR, "another node leads")
        self.audit.step_s = None
        self.nodes.append(Node(self, len(self.nodes) + 1))
        self.loop.call_later(rng.choice((0.0, 0.1, 2.0)) * rng.random(), old.coordinator.close, error)
        self.audit.facts["replaced coordinators"] += 1

    def _refuse(self, rng):
        self.audit.step_s = None
        self.state.refuses_until = self.scheduler.now + 2 * rng.random()

    def _refuse_long(self, rng):
        """For so long that all leases begin anew afterwards."""
        self.audit.step_s = None
        self.state.refuses_until = self.scheduler.now + core.MAX_STALL_MS / 1000 + rng.random()

    def _overload(self, rng):
        """For a while, the coordinator takes only one call that waits, for a step or for jobs."""
        self._limits.enter_context(mock.patch.object(*rng.choice(CALL_LIMITS), 1))
        self.loop.call_later(rng.random(), self._limits.close)

    def _limit_letters(self, rng):
        """For a while, the dead-letter topic takes one small letter at a time, or none. Some jobs die together."""
        huge = [record_pb2.Record(value=bytes(JOB_BYTES + 1)) for _ in range(rng.choice((0, 2, 3)))]
        self.logs[self._any_place(rng)].append([self._record(rng), *huge])
        limit = rng.choice((1, 700)), self.scheduler.now + 4 * rng.random()
        self.loop.call_later(0.3 * rng.random(), setattr, self, "_letter_limit", limit)

    def _look_past_gap(self, rng):
        self.guarded(check_gap, self.audit, self.state, rng)

    def _outage(self, rng):
        self._outage_until = self.scheduler.now + 2 * rng.random()

    def _crash_worker(self, rng):
        number = rng.randrange(len(self._workers))
        habits, task = self._workers[number]
        task.cancel()
        self._start_worker(number, habits)

    def _hang(self, rng):
        """For several leases, no job is settled. So batches of suspects reach their last delivery."""
        self.hangs_until = self.scheduler.now + 2 + 4 * rng.random()

    def _fail(self, rng):
        """For a while each job fails at once, as when a database is down. One queue has the defaults of order."""
        info = self._any_queue(rng)
        named = {"dead_letter_topic": "", "max_deliveries": 5, "default_deliveries_named": rng.random() < 0.1}
        self._set(info, info.settings._replace(ordered=True, **named))
        self.fails_until = self.scheduler.now + 2 + 3 * rng.random()
        self._produce(rng)

    def _overrun(self, rng):
        """For a while each job succeeds, but takes longer than its lease."""
        info = self._any_queue(rng)
        self._set(info, info.settings._replace(ordered=rng.random() < 0.8, max_deliveries=6))
        self.overruns_until = self.scheduler.now + 2 + 2 * rng.random()
        self._produce(rng)

    def _change_worker(self, rng):
        number = rng.randrange(len(self._workers))
        habits, task = self._workers[number]
        task.cancel()
        self._start_worker(number, habits._replace(is_patient=rng.random() < 0.7, is_watching=rng.random() < 0.3))

    def _clock(self, rng):
        """A clock is wrong for a while, or for ever if its node knows the time of the others."""
        node = self.nodes[-1]
        node.skew_ms, lasts_s = rng.randint(500, 5_000), 2 * rng.random()
        node.skew_ms *= rng.choice((1, -1, 1_000))
        node.knows_majority |= rng.random() < 0.3
        if not node.knows_majority:
            self.loop.call_later(lasts_s, setattr, node, "skew_ms", 0)
        if rng.random() < 0.3 and self.scheduler.now + lasts_s < START + SECONDS:
            self.loop.call_later(lasts_s, self._replace, rng)

    def _pressure(self, rng):
        """Other coordinators of the node take all its cache, or all its open jobs, for a while."""
        setattr(self.nodes[-1].others, rng.choice(("cached_bytes", "open_jobs")), 1 << 30)
        self.loop.call_later(3 * rng.random(), self._relieve, self.nodes[-1])

    def _relieve(self, node):
        node.others.cached_bytes = node.others.open_jobs = 0

    # ---- the operator

    def back_up(self, core):
        """Backups follow each other without a pause, and the queues take turns."""
        queues = list(core.queues.values())
        if not queues or any(one.context.dirty for one in queues):  # by loading: the log does not have that yet
            return
        backup = self._backup or Backup(self.audit, queues[self.audit.facts["backups"] % len(queues)])
        self._backup = backup if backup.go_on(core) else None

    def _pause(self, rng):
        """The nodes may hear of it late, and the coordinator may change before or after its confirmation."""
        info = self._any_queue(rng)
        self._set(info, info.settings._replace(paused=True), rng.choice((0.0, 2.0, 2.0)))
        if rng.random() < 0.5:
            self.loop.call_later(0.3 * rng.random(), self._replace, rng)
        self.spawn(self._confirm_pause(info, self.audit.image.version))

    async def _confirm_pause(self, info, version):
        request = ConfirmPauseRequest(queue=info.name, metadata_version=version)
        while not self.is_calm:
            try:
                await self._operate(administration.confirm_pause, request)
            except PenstockError:
                await asyncio.sleep(0.1)
            else:
                self.audit.on_paused(info.queue_id, version)
                return

    def _resume(self, rng):
        self._resume_queue(self._any_queue(rng))

    def _resume_queue(self, info):
        if info.settings.paused:
            self._set(info, info.settings._replace(paused=False))
            self.audit.on_resumed(info.queue_id)

    def _retry(self, rng):
        request = v1.RetryJobsRequest(queue=self._any_queue(rng).name, max_jobs=rng.choice((0, 0, 1)))
        self.spawn(self._operate(administration.retry, request))

    def _trim_and_retry(self, rng):
        """All finished records go, as with `finished_retention_ms`. So jobs come back from their letters."""
        image = self.audit.image
        for place in [place for place in self.logs if place[0] in map(image.topic_ids.get, self.topics)]:
            accounts = [self.audit.account(info.queue_id, *place) for info in image.queues.values()]
            self.logs[place].trim(min(min(one.entries, default=one.cursor) for one in accounts))
        self.loop.call_later(rng.random(), self._retry, rng)

    def _purge(self, rng):
        (topic_id, index), name = self._any_place(rng), self._any_queue(rng).name
        offset = rng.randint(0, self.logs[topic_id, index].stable_end)
        below = v1.QueueOffset(topic=self.audit.image.topics[topic_id].name, topic_id=topic_id, partition=index)
        below.offset = offset
        self.audit.on_purge(topic_id, index, offset)
        self.spawn(self._operate(administration.purge, v1.PurgeQueueRequest(queue=name, below=[below])))

    def _change_jobs(self, rng):
        """Drop, retry or release an open job or any other. The worker that is named may not be its holder."""
        (topic_id, index), info = self._any_place(rng), self._any_queue(rng)
        account, action = self.audit.account(info.queue_id, topic_id, index), rng.choice(("drop", "retry", "release"))
        anywhere = rng.randint(0, self.logs[topic_id, index].stable_end)
        offset = rng.choice([*account.entries, anywhere]) if rng.random() < 0.5 else anywhere
        worker = rng.choice([one.worker for one in account.entries.values() if one.worker] + [""])
        self._change(info, account, offset, action, worker)

    def _help_job(self, rng):
        """Retry a job that is delayed, or drop one that is dying. That must be refused unless it is oversized."""
        info = self._any_queue(rng)
        accounts = self.audit.accounts_of(info.queue_id, self.audit.image)
        jobs = [(one, *job) for one in accounts for job in one.entries.items() if job[1].letter_batch or job[1].due_ms]
        if jobs:
            account, offset, entry = rng.choice(jobs)
            self._change(info, account, offset, "drop" if entry.letter_batch else "retry", "")

    def _change(self, info, account, offset, action, worker):
        account.changed |= {(offset, action), *([] if action == "retry" else [(offset, worker)])}
        topic = self.audit.image.topics[account.topic_id]
        job = {"topic": topic.name, "topic_id": topic.topic_id, "partition": account.partition}
        request = v1.ChangeJobsRequest(queue=info.name, action=action, jobs=[job | {"offset": offset}], worker=worker)
        self.spawn(self._count_changes(request, info.queue_id))

    async def _count_changes(self, request, queue_id):
        coordinator = await self._reach()
        if (info := coordinator.dependencies.image().queues.get(request.queue)) and info.queue_id == queue_id:
            response = await administration.change_jobs(coordinator, request, 5.0)
            self.audit.facts[f"{request.action} of {response.states[0]}"] += response.changed[0]

    def _rest(self, rng):
        """All workers pause until the queues have forgotten them. Then one may be reset."""
        self.rests_until = self.scheduler.now + max(self.options.waits_ms) / 1000 + queue.IDLE_MS / 1000 + 4.0
        if rng.random() < 0.6:
            where = rng.choice(({"earliest": {}}, {"latest": {}}, {"forget": True}))
            request = v1.ResetQueueRequest(queue=self._any_queue(rng).name, **where)
            self.loop.call_at(self.rests_until - 1.0, lambda: self.spawn(self._reset(request)))

    async def _reset(self, request):
        self.audit.may_reset = True
        await self._operate(administration.reset, request)
        self.audit.facts["resets"] += 1
