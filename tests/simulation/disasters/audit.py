"""What each backup must hold, and the cluster that takes over.

Any copy has only committed records, loses no live key, and has the output of each input below its positions.
A restore point also has all that was acknowledged before it began, each transaction whole or not at all, and no output
or total of an exactly-once program beyond its position.
"""

from collections import Counter, defaultdict
from typing import NamedTuple

from tests.simulation.cluster.checks import records_of
from tests.simulation.disasters.programs import (
    COMPACTED,
    SCRATCH,
    STAGES,
    TOTALS,
    TRANSFER,
    TYPED,
    said_by,
    total_key,
    totals_in,
)
from tests.simulation.queues.records import Records
from tests.violation import Violation


class Moment(NamedTuple):
    """What the first cluster had at some time."""

    acknowledged: tuple = ()
    users: tuple = ()
    stable_ends: tuple = ()


class Audit:
    """Knows all that the first cluster has committed, and what the programs were told. Its checks raise Violation."""

    def __init__(self, world):
        self._world, self._count = world, world.checks.count
        self.stages = [stage for name, stage in STAGES.items() if name in world.traits.features]
        self.acknowledged, self.users = [], []
        self.transactions = []
        """The values of each."""
        self.records = defaultdict(Records)
        """By the partition's key."""
        self._logs = {}
        """The same by topic and partition, without the topic that is recreated."""
        self._written = {}
        """By value: the place, the offset and the key."""

    def on_extended(self, _, truth, batch):
        topic = self._world.checks.image.topics.get(truth.key.topic_id)
        if topic is not None and not topic.internal and topic.name != SCRATCH:
            place = topic.name, truth.key.partition
            self._logs.setdefault(place, self.records[truth.key]).append(batch)
            for known in () if batch.header.control else records_of(batch):
                self._written.setdefault(known.value, (place, known.offset, known.key))

    def now(self):
        stable_ends = tuple((place, log.stable_end) for place, log in self._logs.items())
        return Moment(tuple(self.acknowledged), tuple(self.users), stable_ends)

    # ---- a copy of the first cluster

    def check_copy(self, what, contents, began, *, is_exact):
        """Check a backup or a promoted mirror, which must not be older than the moment `began`."""
        stable_ends = dict(began.stable_ends)
        for place, truth in self._logs.items():
            log, stable_end = contents.logs.get(place, {}), stable_ends.get(place, 0)
            if wrong := [at for at, record in log.items() if truth.jobs.get(at, ())[:2] != record]:
                raise Violation(f"OnlyCommitted: {what} has {log[wrong[0]]} at {wrong[0]} of {place}")
            for offset, record in truth.jobs.items():
                if offset < stable_end and not self._has(contents, place, offset, record.key):
                    rule = "LiveKeys" if place[0] in COMPACTED else "NoGaps"
                    raise Violation(f"{rule}: {what} lacks {record[:2]} at {offset} of {place}, and all later ones")
            if place[0] in COMPACTED and any(at < stable_end and at not in log for at in truth.jobs):
                self._count("copies of logs that compaction has changed")
        self.check_work(what, contents, is_exact=is_exact)
        if is_exact:
            self._check_transactions(what, contents)
            if missing := self._missing(contents, began.acknowledged):
                raise Violation(f"Acknowledged: {what} lacks {missing}")

    def _has(self, contents, place, offset, key):
        """Whether a record is there, or compaction has a reason that it is not."""
        log = contents.logs.get(place, {})
        if offset in log or place[0] not in COMPACTED:
            return offset in log
        latest = max((at for at, record in log.items() if record.key == key), default=None)
        if latest is not None:
            return latest > offset
        return any(at >= offset and record[:2] == (key, None) for at, record in self._logs[place].jobs.items())

    def _missing(self, contents, values):
        found = ((value, self._written.get(value)) for value in values)
        return [(value, where) for value, where in found if where is None or not self._has(contents, *where)][:3]

    def _check_transactions(self, what, contents):
        present = {record.value for log in contents.logs.values() for record in log.values()}
        for values in self.transactions:
            if some := [value for value in values if value in present]:
                if missing := self._missing(contents, values):
                    raise Violation(f"WholeTransactions: {what} has {self._written[some[0]]}, and lacks {missing}")
            elif any(
                at < contents.ends.get(place, 0) and at in self._logs[place].jobs for place, at in self._at(values)
            ):
                self._count("committed transactions that a restore point leaves out")

    def _at(self, values):
        places = (self._written[value][:2] for value in values if value in self._written)
        return [(place, offset) for place, offset in places if place[0] not in COMPACTED]

    # ---- the work of the programs

    def check_work(self, what, contents, *, is_exact):
        for (name, *place), offset in contents.positions.items():
            if offset > (end := contents.ends[tuple(place)]):
                raise Violation(f"NoWorkSkipped: {what} has {name} at {offset} of {place}, which ends at {end}")
        for stage in self.stages:
            handled = contents.handled(stage)
            outputs = Counter(said_by(record.value) for record in contents.records(stage.target))
            del outputs[TRANSFER]
            compared = [(stage.target, Counter(record.value for _, record in handled), outputs)]
            if stage is STAGES["totals"]:
                orders = Counter(total_key(partition, record.key) for partition, record in handled)
                compared.append((TOTALS, orders, totals_in(contents.records(TOTALS))))
            for topic, due, found in compared:
                if due - found:
                    raise Violation(f"NoWorkSkipped: in {what}, {topic} lacks {(due - found).most_common(3)}")
                if found - due and is_exact and stage.is_exactly_once:
                    raise Violation(f"ExactlyOnce: in {what}, {topic} has too many {(found - due).most_common(3)}")

    def busy_stage(self, contents):
        """Return the name of a stage that has inputs left, or None."""
        busy = (one.name for one in self.stages if len(contents.handled(one)) < len(contents.records(one.source)))
        return next(busy, None)


# ---- the second cluster


def check_kept(what, former, contents):
    """The cluster has the records of `former` at their offsets, and no others between them. Compaction may have run."""
    for place, log in former.logs.items():
        end, found = former.ends[place], contents.logs.get(place, {})
        due = log | {at: record for at, record in found.items() if at >= end}
        if place[0] in COMPACTED:
            if contents.ends.get(place, 0) > end and not found.items() - due.items():
                continue  # a later tombstone may have come and gone
            due, found = _live(due), _live(found)
        if due != found or contents.ends.get(place, -1) < end:
            offsets = sorted({at for at, _ in due.items() ^ found.items()})
            raise Violation(f"Kept: {place} ends at {contents.ends.get(place)}, and differs from {what} at {offsets}")


def _live(log):
    latest = {record.key: at for at, record in log.items()}
    return {at: log[at] for at in latest.values() if log[at].value is not None}


def check_positions(what, former, contents, stages):
    """The groups and queues of the stages have handled the same inputs as in `former`."""
    for stage in stages:
        if sorted(former.handled(stage)) != sorted(contents.handled(stage)):
            raise Violation(
                f"Kept: {stage.name} is not where it is in {what}: {contents.positions}, {former.positions}"
            )


def check_saved_schemas(what, contents, metadata):
    for record in contents.records(TYPED):
        if said_by(record.value).split()[1] not in metadata:
            raise Violation(f"SameSchemas: {what} has {record.value} without its schema")


def check_schemas(contents, image):
    for record in contents.records(TYPED):
        schema_id, subject = said_by(record.value).split()
        schema = image.schemas.schemas.get(int(schema_id))
        if schema is None or subject not in schema.record:
            raise Violation(f"SameSchemas: {record.value} is read with {schema and schema.places}")


def check_users(names, image):
    principals = {acl.principal for acl in image.access.acls}
    if missing := [name for name in names if name not in image.access.users or f"User:{name}" not in principals]:
        raise Violation(f"Kept: the users {missing} or their ACLs are missing")
