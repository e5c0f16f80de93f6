"""The core of a queue coordinator on a stand: one queue and one partition, whose reads and steps end at once."""

from dataclasses import replace

from penstock.node.coordinators.queue.contents import JobContent
from penstock.node.coordinators.queue.core import QueueCoordinatorCore, StepInput
from penstock.node.coordinators.queue.messages import DONE, Settlement, WorkerRequest
from penstock.node.coordinators.queue.queue import WorkerCall
from penstock.node.coordinators.queue.reads import ReadKind, ReadResult
from penstock.node.coordinators.queue.records import QueueLogTable
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import EMPTY_IMAGE, PartitionInfo, TopicConfig, TopicInfo
from penstock.raft.metadata.queues import QueueInfo, QueueSettings
from tests.simulation.queues.counters import check_counters

QUEUE, QUEUE_ID = "mailing", 3
MAILS, DEAD = b"m" * 16, b"d" * 16
WALL_MS = 1_700_000_000_000
READ_RECORDS = 1_000
MOST_STEPS = 1_000


def topic(topic_id, name, partitions=1, **config):
    infos = tuple(PartitionInfo(index, (1,), (1,), (), 1, 0, 0, 1) for index in range(partitions))
    return TopicInfo(topic_id, name, TopicConfig(**config), infos)


class Stand:
    """The partition has `end` records. Time stands still until `wait`, and letter batches are only collected."""

    def __init__(self, end, *, key_of=lambda _: None, cache_bytes=1 << 27, **settings):
        self.image = replace(
            EMPTY_IMAGE,
            version=QUEUE_ID,
            topics={MAILS: topic(MAILS, "mails"), DEAD: topic(DEAD, "dead")},
            topic_ids={"mails": MAILS, "dead": DEAD},
            queues={QUEUE: QueueInfo(QUEUE, QUEUE_ID, QUEUE_ID, QueueSettings(**settings))},
        )
        self.end, self.key_of, self.cache_bytes = end, key_of, cache_bytes
        self.epoch_starts = [0]
        self.now_ms, self.is_clock_trusted = 1_000, True
        self.skew_ms, self.due_of = 0, lambda _: 0
        self.log, self.log_start_offset = [], 0
        """Of __queues, from its start on."""
        self.letter_batches, self._reads, self.is_slow = [], [], lambda _: False
        self.core = QueueCoordinatorCore(1)
        self.operate(lambda queue: queue.meet(self.image.topics[MAILS]))

    @property
    def queue(self):
        return self.core.queues[QUEUE_ID]

    @property
    def partition(self):
        return self.queue.partitions[MAILS][0]

    def replace_coordinator(self):
        table = QueueLogTable(self.log_start_offset)
        for value in self.log:
            table.apply(value) if value else table.apply_gap()
        self.core, self._reads = QueueCoordinatorCore(self.core.context.leader_epoch + 1), []
        list(self.core.load(table, self.image, self.now_ms))
        self.core.on_committed(self.now_ms)
        self.run()

    def alter(self, **settings):
        info = self.image.queues[QUEUE]
        self.image = replace(self.image, queues={QUEUE: replace(info, settings=info.settings._replace(**settings))})

    def alter_topic(self, topic_id, **changes):
        """All partitions of a topic have the same records."""
        altered = topic(topic_id, self.image.topics[topic_id].name, **changes)
        self.image = replace(self.image, topics={**self.image.topics, topic_id: altered})
        self.run()

    def elect_uncleanly(self, kept, end):
        """The new leader has only so many of the records, and takes new ones up to `end`."""
        self.epoch_starts = [*(min(start, kept) for start in self.epoch_starts), kept]
        self.end = end

    # ---- steps

    def run(self):
        """Make steps until nothing is left to do."""
        for _ in range(MOST_STEPS):
            self.step()
            self._answer_reads()
            if not self.core.has_work:
                return
        raise AssertionError(f"the core still has work after {MOST_STEPS} steps")

    def step(self):
        times = self.now_ms, WALL_MS + self.now_ms + self.skew_ms, self.is_clock_trusted
        log_end_offset = self.log_start_offset + len(self.log)
        step = self.core.step(StepInput(self.image, *times, log_end_offset, self.cache_bytes, 2_000_000))
        self.log += [] if step.record is None else [step.record]
        self.core.on_committed(self.now_ms)
        if step.log_start_offset is not None:
            del self.log[: step.log_start_offset - self.log_start_offset]
            self.log_start_offset = step.log_start_offset
        self._reads += step.reads
        self.letter_batches += step.letter_batches
        for reply, answer in (*((call.reply, answer) for call, answer in step.answers), *step.outcomes):
            reply(answer)
        return step

    def wait(self, ms):
        self.now_ms += ms
        self.core.tick()
        self.run()
        check_counters(self.core)

    def _answer_reads(self):
        reads, self._reads = self._reads, []
        for read in reads:
            if (read.wait_ms and read.known_end == self.end) or self.is_slow(read):
                self._reads.append(read)
            else:
                self.core.on_read(read, self._result(read))

    def _result(self, read):
        first, ends = max(0, read.offset), [*self.epoch_starts[1:], self.end]
        if read.last_epoch >= 0 and first > ends[read.last_epoch]:
            told = {"end_offset": str(ends[read.last_epoch]), "leader_epoch": str(read.last_epoch)}
            return PenstockError(Reason.DIVERGED, "", told)
        if first > self.end:
            return PenstockError(Reason.OFFSET_ABOVE_END, "", {"log_end_offset": str(self.end)})
        if read.kind is ReadKind.WATCH or not read.max_bytes or first == self.end:
            return ReadResult(0, self.end)
        contents = [self._content(offset) for offset in range(first, min(self.end, first + READ_RECORDS))]
        return ReadResult(0, self.end, contents, contents[-1].offset + 1, contents[-1].leader_epoch)

    def _content(self, offset):
        epoch = sum(start <= offset for start in self.epoch_starts) - 1
        return JobContent(offset, 0, self.key_of(offset), b"", (), epoch, 100, WALL_MS, self.due_of(offset))

    # ---- calls

    def submit(self, request):
        """Return the list that gets the answer."""
        answers = []
        self.core.submit(WorkerCall(request, self.now_ms, answers.append))
        return answers

    def call(self, request):
        answers = self.submit(request)
        self.run()
        if not answers:
            self.wait(2_000)
        return _unless_error(answers[0])

    def operate(self, operation):
        answers = []
        self.core.operate(QUEUE, QUEUE_ID, operation, answers.append)
        self.run()
        return _unless_error(answers[0])

    def take(self, max_jobs=1_000, worker="ada", **more):
        return self.call(WorkerRequest(QUEUE, QUEUE_ID, worker, (), (MAILS,), max_jobs=max_jobs, **more))

    def settle(self, taken, action=DONE, offsets=None, worker="ada", **more):
        """Settle the jobs of an answer, or some of them."""
        return list(
            self.call(WorkerRequest(QUEUE, QUEUE_ID, worker, settlements(taken, action, offsets, **more))).results
        )


def settlements(taken, action, offsets=None, **more):
    chosen = offsets_of(taken) if offsets is None else offsets
    return [Settlement(MAILS, 0, offset, taken.lease, action, **more) for offset in chosen]


def offsets_of(taken):
    return sorted(job.offset for job in taken.jobs)


def _unless_error(answer):
    if isinstance(answer, PenstockError):
        raise answer
    return answer
