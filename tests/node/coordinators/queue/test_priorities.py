"""Rule 125 on the stand: a queue with a topic for each priority, whose reads may hang or fail."""

from collections import Counter
from dataclasses import replace

import pytest

from penstock.node.coordinators.queue import priorities, reads
from penstock.node.coordinators.queue.contents import JobContent
from penstock.node.coordinators.queue.messages import AGAIN, DONE, Settlement, WorkerRequest
from penstock.node.coordinators.queue.reads import ReadKind, ReadResult
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.node.coordinators.queue.stand import QUEUE, QUEUE_ID, WALL_MS, Stand, topic

READ_RECORDS = 100
TICK_MS = 100


def id_of(name):
    return name.encode().ljust(16)


def names(taken):
    return [job.topic_id.decode().strip() for job in taken.jobs]


class Topics(Stand):
    """`ends` has the records of each partition of a topic. Only the topic `mails` of the plain stand is never asked."""

    def __init__(self, ends, priorities, *, partitions=None, delayed=(), **settings):
        self.ends, self.delayed = Counter(ends), delayed
        self.hanging, self.failing = set(), set()
        super().__init__(0, priorities=tuple(priorities.items()), **settings)
        made = {id_of(name): topic(id_of(name), name, (partitions or {}).get(name, 1)) for name in ends}
        self.image = replace(self.image, topics=made, topic_ids={name: id_of(name) for name in ends})
        for one in made.values():
            self.operate(lambda queue, one=one: queue.meet(one))

    def _answer_reads(self):
        planned, self._reads = self._reads, []
        for read in planned:
            name = read.partition.topic_id.decode().strip()
            if name in self.failing:
                self.core.on_read(read, PenstockError(Reason.LEADER_NOT_AVAILABLE, "it has no leader"))
            elif name in self.hanging or (read.wait_ms and read.known_end == self.ends[name]):
                self._reads.append(read)
            else:
                self.core.on_read(read, self._found(read, name))

    def _found(self, read, name):
        first, end = max(0, read.offset), self.ends[name]
        if read.kind is ReadKind.WATCH or not read.max_bytes or first == end:
            return ReadResult(0, end)
        due_ms, offsets = 2 * WALL_MS * (name in self.delayed), range(first, min(end, first + READ_RECORDS))
        contents = [JobContent(one, 0, self.key_of(one), b"", (), 0, 100, WALL_MS, due_ms) for one in offsets]
        return ReadResult(0, end, contents, offsets.stop, 0)

    def send(self, name, count):
        self.ends[name] += count
        self.run()

    def request(self, max_jobs, worker="ada", **more):
        return WorkerRequest(QUEUE, QUEUE_ID, worker, (), tuple(map(id_of, self.ends)), max_jobs=max_jobs, **more)

    def take(self, max_jobs=1_000, worker="ada", **more):
        return self.call(self.request(max_jobs, worker, **more))

    def fetch(self, name, max_jobs=10, worker="ada", **more):
        """Call as a member of a share group does at the node that leads only this topic."""
        request = self.request(max_jobs, worker, **more)._replace(topic_ids=(), partitions=((id_of(name), 0),))
        return self.answer_to(request)[0]

    def answer_to(self, request):
        """Return the answer, and how long it took."""
        answers, began_ms = self.submit(request), self.now_ms
        self.run()
        while not answers:
            self.wait(TICK_MS)
        return answers[0], self.now_ms - began_ms

    def finish(self, taken, action=DONE):
        said = [Settlement(*job[:3], taken.lease, action) for job in taken.jobs]
        self.call(WorkerRequest(QUEUE, QUEUE_ID, "ada", said))
        return names(taken)

    def work(self, count, at_once=4):
        """Return the topics of the next jobs."""
        done = []
        while len(done) < count:
            taken = self.take(min(at_once, count - len(done)))
            assert taken.jobs
            done += self.finish(taken)
        return done


def two(urgent=0, ordinary=10_000, **more):
    return Topics({"ordinary": ordinary, "urgent": urgent}, {"urgent": 10}, **more)


@pytest.mark.parametrize("cache_bytes", [0, 1 << 27])
@pytest.mark.parametrize("count", [1, 300, 3_000])
def test_rule_125_no_ordinary_job_passes_urgent_ones_that_are_not_read_yet(count, cache_bytes):
    stand = two(partitions={"ordinary": 6}, cache_bytes=cache_bytes)
    assert stand.work(8) == ["ordinary"] * 8
    stand.send("urgent", count)
    assert stand.work(count + 1, 50) == ["urgent"] * count + ["ordinary"]


def test_a_change_takes_effect_at_once_and_outlasts_the_coordinator():
    stand = Topics({"a": 500, "b": 500, "c": 500}, {})
    assert set(stand.work(12)) == {"a", "b", "c"}
    stand.alter(priorities=(("a", -1), ("c", 1)))
    assert stand.work(20) == ["c"] * 20
    stand.alter(priorities=(("a", 5), ("c", 1)))
    assert stand.work(20) == ["a"] * 20
    stand.replace_coordinator()
    assert stand.work(20) == ["a"] * 20
    stand.alter(priorities=())
    assert set(stand.work(12)) == {"a", "b", "c"}


def test_waiting_calls_share_the_urgent_jobs():
    stand = two(urgent=8)
    stand.hanging = {"urgent"}
    answers = [stand.submit(stand.request(100, wait_ms=5_000)) for _ in range(4)]
    stand.run()
    stand.hanging = set()
    stand.run()
    assert [names(one[0])[:3] for one in answers] == [["urgent"] * 2] * 3 + [["urgent", "urgent", "ordinary"]]


def test_retries_go_first_only_within_their_priority():
    stand = two()
    stand.finish(stand.take(50), AGAIN)
    stand.send("urgent", 3)
    assert [job.deliveries for job in stand.take(5).jobs] == [1, 1, 1, 2, 2]


def test_an_ordinary_suspect_waits_for_urgent_jobs_and_goes_before_other_ordinary_ones():
    stand = two(lease_ms=1_000, max_deliveries=3)
    for _ in range(2):
        stand.take(1)
        stand.wait(2_000)
    stand.send("urgent", 2)
    assert names(stand.take(2, is_busy=True)) == ["urgent"] * 2
    told = stand.take(10, is_busy=True)
    assert (names(told), told.is_suspect) == ([], True)
    assert [job.deliveries for job in stand.take(10).jobs] == [3]


def test_with_a_share_no_backlog_of_urgent_jobs_starves_an_ordinary_suspect():
    stand = two(lease_ms=1_000, max_deliveries=3, lower_priority_percent=10)
    for _ in range(2):
        stand.take(1)
        stand.wait(2_000)
    stand.send("urgent", 1_000)
    assert [job.deliveries for job in stand.take(100).jobs] == [3]
    assert Counter(names(stand.take(50))) == {"urgent": 45, "ordinary": 5}


def test_rule_125_a_hanging_urgent_partition_holds_the_others_for_a_moment():
    stand = two(urgent=1_000)
    stand.hanging = {"urgent"}
    waits_ms = []
    for _ in range(100):
        taken, waited_ms = stand.answer_to(stand.request(1))
        assert stand.finish(taken) == ["ordinary"]
        waits_ms.append(waited_ms)
        stand.wait(TICK_MS)
    assert [one for one in waits_ms if one] == [priorities.HOLD_MS] * 3


def test_an_urgent_partition_without_a_leader_holds_nothing():
    stand = two(urgent=1_000)
    stand.failing = {"urgent"}
    taken, waited_ms = stand.answer_to(stand.request(1))
    assert (names(taken), waited_ms) == (["ordinary"], 0)


@pytest.mark.parametrize(("hanging", "other"), [("ordinary", "urgent"), ("urgent", "ordinary")])
def test_reads_that_hang_in_one_priority_leave_a_read_to_the_other(hanging, other):
    stand = two(ordinary=0, partitions={hanging: 2 * reads.BACKLOG_READS})
    stand.take()
    stand.ends[hanging] = 10_000
    stand._answer_reads()
    stand.hanging = {hanging}
    stand.run()
    stand.send(other, 1_000)
    assert Counter(stand.work(1_000 + 2 * reads.BACKLOG_READS * READ_RECORDS, 100))[other] == 1_000


def test_urgent_jobs_are_read_ahead_when_ordinary_ones_fill_the_queues_memory(monkeypatch):
    monkeypatch.setattr(reads, "QUEUE_AHEAD_BYTES", 200_000)
    stand = two(partitions={"ordinary": 6})
    stand.work(1)
    stand.send("urgent", 300)
    stand.hanging = {"urgent"}
    assert names(stand.take(300)) == ["urgent"] * 300


@pytest.mark.parametrize("backlog", ["leased", "delayed", "blocked"])
@pytest.mark.parametrize("is_set_later", [False, True])
def test_rule_125_a_full_queue_still_opens_urgent_jobs(backlog, is_set_later):
    stand = two(
        partitions={"ordinary": 20},
        max_open=1_000,
        delayed=["ordinary"] * (backlog == "delayed"),
        ordered=backlog == "blocked",
    )
    stand.key_of = lambda _: b"key"
    stand.alter(priorities=() if is_set_later else (("urgent", 10),))
    while stand.take().jobs:
        pass
    assert stand.queue.context.is_full
    stand.key_of = lambda _: None
    stand.send("urgent", 500)
    stand.alter(priorities=(("urgent", 10),))
    taken = stand.take()
    assert names(taken).count("urgent") == 50
    assert stand.queue.context.open_jobs <= 1_100
    stand.finish(taken)
    assert stand.work(450, 50) == ["urgent"] * 450


@pytest.mark.parametrize("sign", [1, -1])
def test_delayed_topics_of_ten_priorities_hold_up_no_job_without_a_delay(sign):
    delayed, due = [f"delayed{level}" for level in range(10)], [f"tasks{level}" for level in range(10)]
    ranks = {name: sign * int(name[-1]) for name in delayed + due}
    stand = Topics(dict.fromkeys(delayed, 2_000) | dict.fromkeys(due, 0), ranks, delayed=delayed, max_open=2_000)
    assert not stand.take().jobs
    assert 1_800 <= stand.queue.context.open_jobs <= 2_200
    for name in due:
        stand.send(name, 30)
    assert stand.work(300) == [name for name in due[::-sign] for _ in range(30)]


@pytest.mark.parametrize("at_once", [1, 7, 100])
@pytest.mark.parametrize("percent", [1, 10, 33, 50])
def test_rule_125_lower_priorities_share_their_percent_equally(percent, at_once):
    ends = dict.fromkeys("abcd", 1_000)
    stand = Topics(ends, {"a": 2, "b": 1, "d": -1}, lower_priority_percent=percent)
    done = Counter(stand.work(600, at_once))
    assert all(2 * percent - 1 <= done[name] <= 2 * percent for name in "bcd"), done


def test_the_share_is_read_although_the_cache_is_full_and_no_call_waits():
    stand = two(urgent=10_000, lower_priority_percent=50, cache_bytes=0)
    assert 498 <= stand.work(1_000, 1).count("ordinary") <= 500


def test_nothing_is_owed_for_a_time_without_ordinary_jobs():
    stand = two(urgent=1_000, ordinary=0, lower_priority_percent=25)
    stand.work(500)
    stand.send("ordinary", 100)
    assert stand.work(8) == (["urgent"] * 3 + ["ordinary"]) * 2


def test_a_worker_that_names_no_urgent_topic_is_not_held():
    stand = two(urgent=100)
    stand.take(1)
    taken, waited_ms = stand.answer_to(stand.request(2)._replace(topic_ids=(id_of("ordinary"),)))
    assert (names(taken), waited_ms) == (["ordinary"] * 2, 0)


def test_rule_125_members_get_no_ordinary_job_while_another_node_has_urgent_ones():
    stand, done = two(urgent=300), []
    for _ in range(16):
        for member in ("ada", "bob"):
            for name in ("ordinary", "urgent"):
                done += stand.finish(stand.fetch(name, worker=member, wait_ms=500, yield_ms=10))
    assert done == ["urgent"] * 300 + ["ordinary"] * 20


def test_a_member_that_never_asks_for_the_urgent_topic_is_held_once():
    stand = two(urgent=10_000)
    stand.fetch("urgent", worker="bob")
    fetched = [len(stand.fetch("ordinary", wait_ms=400).jobs) for _ in range(6)]
    assert fetched == [0, 0, 10, 10, 10, 10]
    assert not stand.fetch("ordinary", worker="bob", wait_ms=400).jobs
    stand.wait(20_000)
    assert not stand.queue.priorities.members


def test_members_get_the_share_at_the_node_of_the_ordinary_jobs():
    stand, done = two(urgent=10_000, lower_priority_percent=20), Counter()
    for _ in range(10):
        for name in ("urgent", "ordinary"):
            done.update(stand.finish(stand.fetch(name, 40, wait_ms=500, yield_ms=10)))
    assert done == {"urgent": 400, "ordinary": 100}
