"""The invariants of tiers. They look at the pointers, the disks and the location whenever one of these changes."""

from itertools import pairwise

from penstock.backup.formats.backup_format import TIER, backup_at
from penstock.backup.formats.tier_format import SPARE
from penstock.storage import MoveStart, PartitionKey, ResetLog
from tests.simulation.backups import stored
from tests.simulation.backups.part import Backups
from tests.simulation.cluster import kept
from tests.simulation.cluster.checks import Invariant


def pointer_of(image, key):
    return image.tiers.get(key.topic_id, {}).get(key.partition)


def _changed_pointers(old, new):
    """Yield the key, the former pointer or None, and the new pointer."""
    for topic_id, pointers in new.tiers.items() if new.tiers is not old.tiers else ():
        for partition, pointer in pointers.items():
            key = PartitionKey(topic_id, partition)
            if pointer != (former := pointer_of(old, key)):
                yield key, former, pointer


class StartsMoveForAReason(kept.StartsMoveForAReason):
    """The start that clients hear passes only what a trim or the retention allows (rules 93, 94 and 96).

    It keeps the highest such start in `truth.start`. The disks may drop more: what the local retention allows, up to
    the end of the tier.
    """

    def __init__(self, checks):
        super().__init__(checks)
        self._local_starts = {}
        """For each partition, the highest start that a disk has had."""

    def on_image(self, old, new):
        super().on_image(old, new)
        for key, former, pointer in _changed_pointers(old, new):
            if former is not None and _goes_back(former, pointer):
                self.breach(f"{key}: the pointer goes back from {_range(former)} to {_range(pointer)}")
            is_next = former is not None and new.version == old.version + 1
            settings = {new.topics[key.topic_id].config: self.checks.world.scheduler.now} if is_next else None
            self._allow(key, pointer.start_offset, "the pointer", settings)

    def on_progress(self, machine, partition):
        if partition.is_leader and partition.tier is not None:
            self._allow(partition.key, partition.log_start_offset, f"leader {machine.node_id}")

    def on_commit(self, machine, outcomes):
        for write, log, error in (outcome[:3] for outcome in outcomes):
            if isinstance(write, MoveStart | ResetLog) and log is not None and error is None:
                pointer, start = pointer_of(self.checks.image, log.key), log.state.log_start_offset
                if pointer is None or start > pointer.end_offset:
                    self._allow(log.key, start, f"the disk of node {machine.node_id}")
                elif start > pointer.start_offset:
                    self.checks.count("moves of records off a disk")
                    self._allow_locally(log.key, start, machine)

    def _allow_locally(self, key, start, machine):
        truth = self.checks.truth(key)
        gone = range(max(self._local_starts.get(key, 0), truth.start, truth.trim_asked), start)
        self._local_starts[key] = max(gone.start, start)
        settings = self.settings_of(key.topic_id).items()
        retentions = [kept.Retention(one.local_retention_ms, one.local_retention_bytes, at) for one, at in settings]
        if known := self.unexplained(truth, gone, retentions):
            self.breach(f"{key}: the disk of node {machine.node_id} begins at {start}, past {known}: {retentions}")

    def _allow(self, key, start, whose, settings=None):
        """`settings`: those by which it was decided. None: any that a node has had."""
        truth = self.checks.truth(key)
        if key.topic_id not in self.checks.image.topics:
            truth.start = max(truth.start, start)
        if start <= truth.start:
            return
        if start > truth.end:
            self.breach(f"{key}: {whose} begins at {start}, committed is {truth.end}")
        elif start > truth.trim_asked:
            self.checks.count("retained")
            retentions = kept.retentions_of(settings or self.settings_of(key.topic_id))
            if known := self.unexplained(truth, range(max(truth.start, truth.trim_asked), start), retentions):
                self.breach(f"{key}: {whose} begins at {start}, past {known}: {retentions}")
        truth.start = start

    def with_an_age(self, truth, records):
        """A tier has neither markers nor the records of aborted transactions."""
        committed = self.checks.world.backup_audit.records[truth.key].jobs
        return (known for known in records if known.offset in committed)


def _goes_back(former, pointer):
    """Only an unclean election allows that, and these worlds have none."""
    return (
        pointer.start_offset < former.start_offset or max(pointer.start_offset, pointer.end_offset) < former.end_offset
    )


def _range(pointer):
    return f"[{pointer.start_offset}, {pointer.end_offset})"


def _flaw_of(world, name):
    """Return what is wrong with an object, unless a fault has taken it. Only those of tiers are read back."""
    if name in world.location.lost_copies:
        return ""
    if name not in world.location.objects:
        return "missing"
    return "damaged" if name in world.location.torn and name.startswith((TIER, SPARE)) else ""


class TiersAreWhole(Invariant):
    """The location always has each pointer's indexes twice, and its segments from the start on (rules 95, 100, 113).

    These have exactly the committed batches, without the records of aborted transactions.
    """

    def __init__(self, checks):
        super().__init__(checks)
        self._needed = {}
        """For each partition, the names of its objects, with the end of each segment."""
        self._compared = set()

    def on_image(self, old, new):
        for key, former, pointer in _changed_pointers(old, new):
            if not pointer.index:
                self._needed.pop(key, None)
            elif former is None or former.index != pointer.index:
                self.checks.count("indexes attached")
                self._check(key, pointer)
                self._check_source(key, pointer, new.tier_location.catalog)

    def on_change(self, name):
        """An object was written or deleted."""
        for key in self._needed:
            self._check_object(key, name)

    def _check_object(self, key, name):
        pointer = pointer_of(self.checks.image, key)
        is_needed = pointer is not None and self._needed[key].get(name, 0) > pointer.start_offset
        if is_needed and (flaw := _flaw_of(self.checks.world, name)):
            self.breach(f"{key}: its tier needs {name}, which is {flaw}")

    def _check(self, key, pointer):
        objects, start = self.checks.world.part(Backups).objects, pointer.start_offset
        self._needed[key] = stored.needed_by_index(objects, pointer.index, key)
        for name in self._needed[key]:
            self._check_object(key, name)
        segments = stored.segments_of(objects, stored.row_of(objects, pointer.index, key), key.partition)
        segments = [one for one in segments if one.end > start]
        is_gapless = all(one.end == later.start for one, later in pairwise(segments))
        if segments and not (is_gapless and segments[0].start <= start and segments[-1].end == pointer.end_offset):
            self.breach(f"{key}: the tier is {_range(pointer)}, and its index has {[one[:2] for one in segments]}")
        for entry in segments:
            if (key, entry) not in self._compared:
                self._compared.add((key, entry))
                self._compare(key, entry, stored.batches_of(objects, entry, key.partition), start)

    def _check_source(self, key, pointer, catalog):
        """A pointer is set only from the last committed catalog, since pruning relies on that (rule 112)."""
        entries = stored.row_of(self.checks.world.part(Backups).objects, catalog, key).entries
        if pointer.index not in {catalog, *(one.path(key.partition) for one in entries)}:
            self.breach(f"{key}: {pointer.index} is attached, and is not of the last catalog {catalog}")

    def _compare(self, key, entry, batches, start):
        truth, records = self.checks.truth(key), self.checks.world.backup_audit.records[key]
        if [entry.start, *(one.last_offset + 1 for one in batches)] != [
            *(one.base_offset for one in batches),
            entry.end,
        ]:
            self.breach(f"{key}: the batches of its segment do not cover {entry.start} to {entry.last_offset}")
        for batch in batches:
            offsets = range(max(start, batch.base_offset), batch.last_offset + 1)
            if offsets and batch.last_offset >= records.stable_end:
                self.breach(f"{key}: its tier has {batch.last_offset}, and {records.stable_end} is not decided")
            elif any(offset in records.jobs for offset in offsets):
                committed = truth.batches[truth.places.get(batch.base_offset, -1)]
                found = batch.base_offset, batch.last_offset, entry.leader_epoch, batch.kafka_batch or batch.batch
                if found != (*committed[:3], committed.payload):
                    self.breach(f"{key}: its tier has another batch at {batch.base_offset} than was committed")


class GoneIsSaved(Invariant):
    """The newest backup in the location is whole, and has each record that has left a disk undeleted (rule 93)."""

    def __init__(self, checks):
        super().__init__(checks)
        self._local_starts = {}
        """For each tiered partition, the highest start that a disk has had."""

    def on_commit(self, machine, outcomes):
        for write, log, error in (outcome[:3] for outcome in outcomes):
            is_moved = isinstance(write, MoveStart | ResetLog) and log is not None and error is None
            if is_moved and log.state.log_start_offset > self._local_starts.get(log.key, 0):
                self._local_starts[log.key] = log.state.log_start_offset
                self._check_records(log.key, self.checks.world.part(Backups).newest())

    def on_change(self, name):
        """An object was written or deleted."""
        world = self.checks.world
        if backup_at(name) or _flaw_of(world, name):
            newest = world.part(Backups).newest()
            for needed in (
                () if newest is None else sorted(newest.needed) if backup_at(name) else newest.needed & {name}
            ):
                if flaw := _flaw_of(world, needed):
                    self.breach(f"the newest backup {newest.manifest.name} needs {needed}, which is {flaw}")
            for key in self._local_starts if backup_at(name) else ():
                self._check_records(key, newest)

    def _check_records(self, key, newest):
        if pointer_of(self.checks.image, key) is None:
            return
        truth, name = self.checks.truth(key), self.checks.image.topics[key.topic_id].name
        committed = self.checks.world.backup_audit.records[key].jobs
        is_saved = newest is not None and newest.contents.ids.get(name) == key.topic_id
        saved = newest.contents.logs.get((name, key.partition), {}) if is_saved else {}
        gone = range(max(truth.start, truth.trim_asked), self._local_starts[key])
        if lost := [at for at in gone if at in committed and saved.get(at) != committed[at][:2]]:
            self.breach(f"{key}: {lost[:5]} have left a disk, and are not in {newest and newest.manifest.name}")


TIER_INVARIANTS = (StartsMoveForAReason, TiersAreWhole, GoneIsSaved, kept.TrimsLast, kept.ProducersAreKnown)
