"""What the user can hold against a switch: acknowledgements, outputs, jobs, and what the commands have said."""

from collections import Counter

from penstock.storage import PartitionKey
from tests.simulation.cluster.checks import records_of
from tests.simulation.cluster.copying import COPIES, SOURCE
from tests.simulation.mirror.audit import ROUNDING_S
from tests.simulation.mirror.stats import RUNNING
from tests.violation import Violation


def truths_of(site, name):
    """Return all that a site has committed of a topic, by partition."""
    topic = site.checks.image.topics.get(site.checks.image.topic_ids.get(name))
    return [site.checks.truth(PartitionKey(topic.topic_id, one.partition)) for one in topic.partitions] if topic else []


class SwitchAudit:
    def __init__(self, world):
        self._world, self._count = world, world.checks.count
        self.jobs_done = Counter()
        """By value."""
        self._was_forced = False
        self.begin()

    def begin(self):
        """Of a switch, there or back."""
        self.acknowledged = []
        self.reports = {}
        """By process: when each was sent, and answered."""
        self._stated = {}
        """By topic and partition: the end that a forced promotion has said."""

    def _breach(self, text):
        self._world.fail(Violation(text))

    # ---- statistics

    def _since(self, asked, ago_ms):
        """An age does not count how long reports were on their way. One without an answer may be so still."""
        now = self._world.scheduler.now
        transit_s = sum(max((answered or now) - sent for sent, answered in some) for some in self.reports.values())
        return asked - ago_ms / 1000 - transit_s - ROUNDING_S

    def _missing(self, name, index, since):
        """Return how many offsets are not here which the source had committed at a time."""
        there, here = truths_of(self._world.source, name)[index], truths_of(self._world.target, name)
        end = here[index].end if index < len(here) else 0
        return sum(there.committed_at(offset) < since for offset in range(end, there.end))

    def _check_ages(self, who, asked, name, ages_ms):
        """The largest age also holds for partitions that are not here."""
        for index in range(len(truths_of(self._world.source, name))):
            ages = ages_ms[index : index + 1] or ages_ms
            if None not in ages and (missing := self._missing(name, index, self._since(asked, max(ages)))):
                self._breach(f"TrueLag: {name}-{index}: {who} says {max(ages)} ms, and {missing} older offsets lack")

    def on_status(self, asked, mirrors):
        self._count("statuses")
        for topic in mirrors:
            reports = [one.progress for one in topic.partitions]
            if topic.stopped_partitions:
                self._breach(f"TrueStop: {topic.name}: {topic.problem}")
            if topic.status in RUNNING:
                ages_ms = [one.age_ms + one.behind_ms if one.has_caught_up else None for one in reports]
                self._check_ages("`status`", asked, topic.name, ages_ms)

    def on_checked(self, began, check):
        self._count(f"checks: {check.verdict.value}")
        if check.pair.copy.topic not in {name for name, _ in self._stated}:
            missing = self._missing(*check.pair.source, began)
            if not check.is_ok or check.behind_offsets < missing:
                self._breach(f"TrueCheck: {missing} offsets lack, and it says {check}")

    def on_forced(self, began, result):
        for name in {one.partition.topic: None for one in result.partitions}:
            stated = [one for one in result.partitions if one.partition.topic == name]
            self._check_ages("`promote --force`", began, name, [one.complete_ms for one in stated])
            self._was_forced = True
            self._stated |= {tuple(one.partition): one.end for one in stated}

    # ---- when the programs have worked off everything at the promoted site

    def inputs(self):
        """Return the values that the promoted site has, by partition and offset."""
        return {
            (index, record.offset): record.value
            for index, truth in enumerate(truths_of(self._world.target, SOURCE))
            for batch in truth.batches
            for record in records_of(batch)
        }

    def undone_job(self):
        return next((f"the job at {at}" for at, value in self.inputs().items() if not self.jobs_done[value]), None)

    def check_records(self, switched):
        """Each acknowledged record is here, unless it lies beyond an end that a forced promotion has stated."""
        inputs = self.inputs()
        for one in self.acknowledged:
            site = "old" if one.time < switched else "new"
            if inputs.get((one.partition, one.offset)) == one.value:
                self._count(f"records of the {site} site")
            elif site == "old" and self._stated and one.offset >= (self._stated.get((SOURCE, one.partition)) or 0):
                self._count("records that were said to be missing")
            else:
                raise Violation(f"Acknowledged: the {site} site has acknowledged {one}, which is not here")

    def check_outputs(self, outputs):
        """No input lacks its output. Only a forced promotion may repeat one."""
        inputs = self.inputs()
        copies = Counter(inputs.values())  # a writer repeats under a new epoch what got no answer
        for at, value in inputs.items():
            if not outputs[value] or (outputs[value] > copies[value] and not self._was_forced):
                raise Violation(f"OutputsFirst: the input at {at} has {outputs[value]} outputs in {COPIES}")
            self._count("repeated outputs" if outputs[value] > 1 else "single outputs")
            self._count("repeated jobs" if self.jobs_done[value] > 1 else "single jobs")
