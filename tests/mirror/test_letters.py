"""Whatever part of a queue's progress a mirror has written, each unfinished job is open or can be retried."""

import random

import pytest

from penstock.client import TopicPartition
from penstock.mirror.letters import position_note, shared_positions
from penstock.mirror.queues import add_positions, copy_pages, first_jobs, first_page, held_back
from penstock.v1.queue_service_pb2 import QueuePartitionState, RetiredLetters

AT, JOBS = TopicPartition("mails", 0), 8


class Source:
    """A queue whose jobs have all been given up once, and whose records are deleted."""

    def __init__(self, rng):
        self.rng, self.letters, self.position = rng, rng.sample(range(JOBS), JOBS), 0
        self.open, self.notes, self.finished = {}, {}, set()

    def is_dead(self, letter):
        return letter >= max(self.position, self.notes.get(self.letters[letter], 0))

    def step(self):
        action = self.rng.choice(["retry", "retry one", "drop", "done", "fail"])
        dead = [*filter(self.is_dead, range(len(self.letters)))]
        if action == "retry" and dead:
            self.open[self.letters[dead[0]]], self.position = dead[0], dead[0] + 1
            self.notes = {job: below for job, below in self.notes.items() if below > self.position}
        elif action in {"retry one", "drop"} and dead:
            job = self.letters[letter := self.rng.choice(dead)]
            self.notes[job] = letter + 1
            self.finished.add(job) if action == "drop" else self.open.update({job: letter})
        elif action in {"done", "fail"} and self.open:
            del self.open[job := self.rng.choice(sorted(self.open))]
            self.finished.add(job) if action == "done" else self.letters.append(job)

    def progress(self):
        jobs = [{"offset": job, "letter": {"offset": letter}} for job, letter in sorted(self.open.items())]
        notes = [RetiredLetters(offset=job, below=below) for job, below in self.notes.items()]
        return {AT: QueuePartitionState(cursor=JOBS, jobs=jobs, retired=[*notes, position_note(0, self.position)])}


def reachable(jobs, notes, letters):
    """Return the jobs that are open by one of these letters, or have one that is not retired."""

    def is_retired(letter, job):
        return any(letter < one.below and (one.offset == job or (one.onward and one.offset < job)) for one in notes)

    found = [job.offset for job in jobs if job.letter.offset < len(letters)]
    return sorted(found + [job for letter, job in enumerate(letters) if not is_retired(letter, job)])


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    for module in ("mirror.queues", "backup.plans.queue_plan"):
        monkeypatch.setattr(f"penstock.{module}.PAGE_JOBS", 2)


def test_rule_80_a_letter_is_retired_only_together_with_the_job_that_it_has_opened():
    for seed in range(300):
        source = Source(random.Random(seed))
        for _ in range(seed % 12):
            source.step()
        older, letters, unfinished = source.progress(), [*source.letters], set(range(JOBS)) - source.finished
        (exact,) = held_back(older, older, {}).values()
        assert reachable(exact.jobs, exact.retired, letters) == sorted(unfinished), seed
        for _ in range(6):
            source.step()
        for newer in (source.progress(), first_page(source.progress())):
            for safe in (older, first_page(older)):
                (state,) = held_back(newer, safe, {}).values()
                assert unfinished <= {*reachable(state.jobs, state.retired, letters)}, seed


def test_rule_80_no_page_retires_the_letter_of_a_job_in_a_later_page():
    for seed in range(300):
        source = Source(random.Random(seed))
        for _ in range(12):
            source.step()
        (state,) = held_back(source.progress(), source.progress(), {}).values()
        pages, jobs, notes, positions = copy_pages([state]), [], [], {0: source.position}
        add_positions(pages, "letters", [state], positions)
        for page in pages:
            jobs, notes = [*jobs, *page.partitions[0].jobs], [*notes, *page.partitions[0].retired]
            positions |= {one.partition: one.offset for one in page.retried}
            found = reachable(jobs, [*notes, position_note(0, positions[0])], source.letters)
            assert set(range(JOBS)) - source.finished <= {*found}, seed
        assert (found, positions) == (sorted(set(range(JOBS)) - source.finished), {0: source.position})


def test_a_retry_position_is_the_lowest_of_all_partitions():
    states = [QueuePartitionState(retired=[position_note(0, offset)]) for offset in (5, 3)]
    assert (shared_positions(states), shared_positions([*states, QueuePartitionState()])) == ({0: 3}, {0: 0})


def test_a_job_that_is_open_by_its_letter_needs_no_record():
    state = QueuePartitionState(cursor=9, jobs=[{"offset": 1, "letter": {}}, {"offset": 4}])
    assert first_jobs({"mailing": {AT: state}}) == {"mailing": {AT: 4}}
