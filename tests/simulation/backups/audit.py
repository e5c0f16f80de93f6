"""What each copy of a cluster must hold, whatever its programs are.

It has only committed records. From a log start that the cluster has had, it lacks none that was decided when it began,
unless compaction explains that. Its queues skip no job, and it has the dead letters of those that were given up.
"""

from collections import defaultdict
from typing import NamedTuple

from penstock.storage import PartitionKey
from tests.simulation.queues.records import Records
from tests.violation import Violation


class Moment(NamedTuple):
    """What the cluster had at some time."""

    time: float = 0.0
    stable_ends: tuple = ()


class BackupAudit:
    """Knows all that the cluster has committed. Its checks raise Violation."""

    def __init__(self, world):
        self._world, self._checks = world, world.checks
        self.records = defaultdict(Records)
        """By the partition's key."""

    def on_extended(self, _, truth, batch):
        topic = self._checks.image.topics.get(truth.key.topic_id)
        if topic is None or not topic.internal:
            self.records[truth.key].append(batch)

    def now(self):
        return Moment(self._world.scheduler.now, tuple((key, log.stable_end) for key, log in self.records.items()))

    # ---- records

    def check_records(self, what, contents, began, topics=None):
        """Check a copy of these topics, or of all. It must not be older than the moment `began`."""
        for place, log in contents.logs.items():
            key = contents.key_of(place)
            if wrong := [at for at, record in log.items() if self.records[key].jobs.get(at, ())[:2] != record[:2]]:
                raise Violation(f"OnlyCommitted: {what} has {log[wrong[0]]} at {wrong[0]} of {place}")
            truth = self._checks.truth(key)
            if contents.starts[place] > max(truth.start, truth.trim_asked):
                raise Violation(f"NoGaps: {what} begins at {contents.starts[place]} of {place}, not {truth.start}")
        for key, stable_end in began.stable_ends:
            topic = self._checks.image.topics.get(key.topic_id)
            if topic is not None and (topics is None or topic.name in topics):
                self._check_log(what, contents, (topic.name, key.partition), key, stable_end)

    def _check_log(self, what, contents, place, key, stable_end):
        if contents.ids.get(place[0]) != key.topic_id or contents.ends.get(place, 0) < stable_end:
            raise Violation(f"NoGaps: {what} ends at {contents.ends.get(place)} of {place}, before {stable_end}")
        for offset, record in self.records[key].jobs.items():
            if offset < stable_end and not self.has(contents, place, offset):
                rule = "LiveKeys" if self.was_compacted(key) else "NoGaps"
                raise Violation(f"{rule}: {what} lacks {record[:2]} at {offset} of {place}, and all later ones")
            if contents.starts[place] <= offset < stable_end and offset not in contents.logs[place]:
                self._checks.count("records that compaction has taken before a backup")

    def was_compacted(self, key):
        return any(config.compacts for config in self._checks.configs.get(key.topic_id, ()))

    def has(self, contents, place, offset):
        """Whether a committed record is there, or deletion or compaction is the reason that it is not."""
        if place not in contents.logs:
            return False
        log, key = contents.logs[place], contents.key_of(place)
        if offset in log or offset < contents.starts[place]:
            return True
        committed = self.records[key].jobs
        if not self.was_compacted(key) or offset not in committed:
            return False
        record_key = committed[offset].key
        if (latest := max((at for at, record in log.items() if record.key == record_key), default=None)) is not None:
            return latest > offset
        return any(committed.get(at, ())[:2] == (record_key, None) for at in range(offset, contents.ends[place]))

    # ---- queues

    def check_jobs(self, what, contents, queues):
        """Hold the states of queues against the audit `queues`, which knows what has become of each job."""
        for (name, *place), source in contents.sources.items():
            key = contents.key_of(tuple(place))
            account = queues.accounts.get((int.from_bytes(source[:8]), *key))
            for offset in contents.finished(name, tuple(place)) if account is not None else ():
                if not queues.may_be_closed(account, offset):
                    raise Violation(f"NoWorkSkipped: in {what}, {name} has finished {offset} of {place}")
                if offset in account.buried:
                    self._check_letter(what, contents, account.letters[offset])

    def _check_letter(self, what, contents, letters):
        self._checks.count("dead letters that a backup needs")
        names = {topic_id: name for name, topic_id in contents.ids.items()}
        if not any(self.has(contents, (names.get(key.topic_id), key.partition), at) for key, at in _keyed(letters)):
            raise Violation(f"NoWorkSkipped: {what} has a job as given up, and lacks its dead letter {letters}")


def _keyed(letters):
    return ((PartitionKey(topic_id, partition), offset) for topic_id, partition, offset in letters)
