"""What the user's programs need of each backup, and of the cluster that takes over.

Any copy has the output of each input below its positions. A restore point also has all that was acknowledged before it
began, each transaction whole or not at all, and no output or total of an exactly-once program beyond its position.
"""

from collections import Counter

from tests.simulation.cluster.checks import records_of
from tests.simulation.disasters.programs import (
    COMPACTED,
    STAGES,
    TOTALS,
    TRANSFER,
    TYPED,
    said_by,
    total_key,
    totals_in,
)
from tests.violation import Violation


class Audit:
    """Knows what the programs have written, and what they were told. Its checks raise Violation."""

    def __init__(self, world):
        self._world, self._count = world, world.checks.count
        self.stages = [stage for name, stage in STAGES.items() if name in world.traits.features]
        self.acknowledged, self.users = {}, {}
        """Values and names, each with the time of its acknowledgement."""
        self.transactions = []
        """The values of each."""
        self._written = {}
        """By value: the place and the offset in the first cluster."""

    def on_extended(self, _, truth, batch):
        topic = self._world.checks.image.topics.get(truth.key.topic_id)
        if topic is not None and topic.name in self._world.topics and not batch.header.control:
            for known in records_of(batch):
                self._written.setdefault(known.value, ((topic.name, truth.key.partition), known.offset))

    def acknowledge(self, values):
        self.acknowledged |= dict.fromkeys(values, self._world.scheduler.now)

    def users_before(self, moment):
        return [name for name, time in self.users.items() if time < moment.time]

    # ---- a copy of the first cluster

    def check_copy(self, what, contents, began, *, is_exact):
        """Check a backup or a promoted mirror, which must not be older than the moment `began`."""
        self.check_work(what, contents, is_exact=is_exact)
        if is_exact:
            self._check_transactions(what, contents)
            if missing := self._missing(contents, (one for one, at in self.acknowledged.items() if at < began.time)):
                raise Violation(f"Acknowledged: {what} lacks {missing}")

    def _missing(self, contents, values):
        found, has = ((value, self._written.get(value)) for value in values), self._world.backup_audit.has
        return [(value, where) for value, where in found if where is None or not has(contents, *where)][:3]

    def _check_transactions(self, what, contents):
        present = {record.value for log in contents.logs.values() for record in log.values()}
        for values in self.transactions:
            if some := [value for value in values if value in present]:
                if missing := self._missing(contents, values):
                    raise Violation(f"WholeTransactions: {what} has {self._written[some[0]]}, and lacks {missing}")
            elif any(self._is_left_out(contents, *self._written[one]) for one in values if one in self._written):
                self._count("committed transactions that a restore point leaves out")

    def _is_left_out(self, contents, place, offset):
        is_below = place[0] not in COMPACTED and offset < contents.ends.get(place, 0)
        return is_below and offset in self._world.backup_audit.records[contents.key_of(place)].jobs

    # ---- the work of the programs

    def check_work(self, what, contents, *, is_exact):
        for (name, *place), offset in contents.positions.items():
            if offset > (end := contents.ends[tuple(place)]):
                raise Violation(f"NoWorkSkipped: {what} has {name} at {offset} of {place}, which ends at {end}")
        for stage in self.stages:
            handled = contents.handled(stage.name)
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
        busy = (one.name for one in self.stages if len(contents.handled(one.name)) < len(contents.records(one.source)))
        return next(busy, None)


# ---- the second cluster


def check_kept(what, former, contents):
    """The cluster has the records of `former` at their offsets, and no others between them. Cleanup may have run."""
    for place, log in former.logs.items():
        end, found, config = former.ends[place], contents.logs.get(place, {}), former.configs[place[0]]
        start = contents.starts.get(place, 0) if _deletes(config) else 0
        due = {at: one for at, one in log.items() if at >= start} | {at: one for at, one in found.items() if at >= end}
        if "compact" in config["cleanup_policy"]:
            if contents.ends.get(place, 0) > end and not found.items() - due.items():
                continue  # a later tombstone may have come and gone
            due, found = _live(due), _live(found)
        if due != found or contents.ends.get(place, -1) < end:
            offsets = sorted({at for at, _ in due.items() ^ found.items()})
            raise Violation(f"Kept: {place} ends at {contents.ends.get(place)}, and differs from {what} at {offsets}")


def _deletes(config):
    by_age = (config.get(name) for name in ("retention_ms", "finished_retention_ms"))
    return config.get("retention_bytes") or any(time_ms is not None for time_ms in by_age)


def _live(log):
    latest = {record.key: at for at, record in log.items()}
    return {at: log[at] for at in latest.values() if log[at].value is not None}


def check_positions(what, former, contents, names=None):
    """Groups and queues have finished the same records as in `former`. A job that needs no worker may be over."""
    for name in names or sorted({name for name, *_ in (*former.positions, *contents.positions)}):
        for place, log in former.logs.items():
            both = log.keys() & contents.logs[place].keys()
            before, now = (both.intersection(one.finished(name, place)) for one in (former, contents))
            if odd := sorted(at for at in before ^ now if not former.open_jobs.get((name, *place, at))):
                raise Violation(f"Kept: {name} has finished {sorted(now)} of {place}, and {what} differs at {odd}")


def check_lineage(copy, cluster):
    """Each topic of the cluster continues the one that was copied, from exactly where the copy ends."""
    for place in copy.logs:
        ancestors = cluster.lineages[place[0]].ancestors
        ends = {one.topic_id: one.shared(place[1], 2**62) for one in ancestors}
        if ends != {copy.ids[place[0]]: copy.ends[place]}:
            raise Violation(f"Lineage: {place} was taken over at {copy.ends[place]}, and has {ancestors}")


def state_of(image):
    """Return what a restore changes in the metadata."""
    return image.topic_ids, image.schemas, image.access, image.quotas, image.queues, image.next_producer_id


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
