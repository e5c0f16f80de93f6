"""The deliberate bugs of the tests of tiers that whole clusters must show too."""

import inspect

from penstock.backup.create.backup_job import BackupJob
from penstock.backup.create.manifest_pruner import ManifestPruner
from penstock.backup.create.prune_job import PruneJob
from penstock.backup.create.topic_saver import TopicSaver
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.restore import backup_reader
from penstock.backup.restore.pruning_follower import PruningFollower
from penstock.backup.restore.verify_job import VerifyJob
from penstock.backup.tiers.catalog_writer import CatalogWriter
from penstock.backup.tiers.inspection import TierInspection
from penstock.backup.tiers.segment_writer import SegmentWriter
from penstock.node.partitions.tier.manager import TierManager
from penstock.node.services.health import tier_health
from penstock.raft.metadata import apply_tiers
from tests.backup.tiered_partitions.test_mutants import MUTANTS as OF_RULES
from tests.mutation import Edit, Mutant, failures
from tests.simulation.tiering import run, scenes


def _mutant(rule, name, what, edit, *, first_seed=0):
    return Mutant(name, str(rule), what, (edit,), worlds=failures(run), budget=30, first_seed=first_seed)


def _of_rules(name, what, first_seed):
    rule, owner, function, *texts = OF_RULES[name]
    if inspect.isclass(owner):  # a method is changed without the indentation of its class
        texts = [text.replace("\n    ", "\n") for text in texts]
    return _mutant(rule, name, what, Edit(owner, function, *texts), first_seed=first_seed)


def _in_scene(rule, name, what, scene, shows, *changes):
    where = {"worlds": failures(scenes.run), "first_seed": scenes.first_seed(scene), "budget": 30}
    return Mutant(name, str(rule), what, changes, shows=(shows,), **where)


async def _no(*_):
    return False


MUTANTS = [
    _in_scene(
        93,
        "attach before the manifest",
        "records leave the disks that no backup has",
        "two services",
        "GoneIsSaved",
        Edit(
            BackupJob,
            "_make",
            "await destination.check_complete(manifest)",
            "destination.tiers and await destination.tiers.attach(lambda log: leader_of(self._leaders, log))",
        ),
    ),
    _in_scene(
        112,
        "no compare-and-set",
        "two runs that continue one catalog both commit theirs",
        "two services",
        "TiersAreWhole",
        Edit(apply_tiers, "_update_location", "if former != current.sequence:", "if False:"),
    ),
    _in_scene(
        112,
        "a late attach is not fenced",
        "a pointer names a catalog that pruning no longer spares",
        "two services",
        "TiersAreWhole",
        Edit(TierManager, "_stale_part", "request.catalog_sequence < committed", "False"),
        Edit(apply_tiers, "_stale_part", "if is_attach and", "if False and"),
    ),
    _in_scene(
        112,
        "pruning ahead of the manifest",
        "a backup that is committed loses its objects",
        "two services",
        "GoneIsSaved",
        Edit(PruneJob, "_unneeded_in_tiers", "if tiers.state.catalog != catalog:", "if False:"),
    ),
    _in_scene(
        113,
        "a lost copy stays lost",
        "an index that has lost one copy is not written again",
        "index_copy_lost",
        "liveness: a copy is lost",
        Edit(TierInspection, "mend_indexes", "await self._repository.store.write(lost, intact[0])", "pass"),
    ),
    _in_scene(
        114,
        "backups read nothing old",
        "nobody hears of a damaged segment until a client needs it",
        "segment_damaged",
        "H1-",
        Edit(TierInspection, "_verify_segment", "await segment.read(self._repository)", "pass"),
    ),
    _in_scene(
        115,
        "one partition fails the run",
        "no record leaves any disk while one partition has no replica",
        "no_replica",
        "liveness: one partition holds",
        Edit(TopicSaver, "carry", "attempt.miss(self._leaders.name_of(log), error)", "raise error"),
    ),
    _in_scene(
        115,
        "an unread partition is saved empty",
        "the newest backup loses records that have left the disks",
        "no_replica",
        "NoGaps",
        Edit(TopicSaver, "carry", "await carried(self._destination.tiers, log, saved)", "NOTHING"),
    ),
    _in_scene(
        115,
        "an incomplete run succeeds",
        "nobody hears that a partition is not saved",
        "no_replica",
        "liveness: backups hide",
        Edit(BackupJob, "_finish", "[*self._attempt.unread.values()]", "[]"),
    ),
    _in_scene(
        116,
        "verify keeps pruned backups",
        "what pruning has deleted is reported as damage",
        "trims",
        "Verifier",
        Edit(VerifyJob, "_refresh", "self.backups.keys() - await self._existing(names)", "set()"),
    ),
    _in_scene(
        116,
        "verify skips packs",
        "damage in a pack is not reported",
        "segment_damaged",
        "Verifier",
        (VerifyJob, "_check_whole", _no),
    ),
    _in_scene(
        116,
        "a restore ends with its backup",
        "a restore without a hold fails when its backup is pruned",
        "trims",
        "BackupCopier",
        (PruningFollower, "switch_if_pruned", _no),
    ),
    _in_scene(
        116,
        "a restore reads past its backup",
        "it gets records that only a later backup has",
        "trims",
        "BackupCopier",
        Edit(
            backup_reader,
            "_up_to",
            "return kept",
            "return [*batches]",
            "min(batch.last_offset, end - 1)",
            "batch.last_offset",
        ),
    ),
    _in_scene(
        100,
        "second copies are not pruned",
        "the location grows with each run",
        "trims",
        "liveness: the location keeps",
        Edit(PruneJob, "run", "[*map(spare_of, indexes)]", "[]"),
    ),
    _in_scene(
        100,
        "cut segments stay whole",
        "trimmed records stay in the location for ever",
        "trims",
        "liveness: the location keeps",
        Edit(CatalogWriter, "_purge", "await self._without_batches(log, cut, start)", "[cut]"),
    ),
    _in_scene(
        121,
        "a short listing is believed",
        "pruning deletes what the newest backup needs",
        "short listings",
        "GoneIsSaved",
        Edit(BackupRepository, "listing", " | await self.store.list(folder)", ""),
        Edit(ManifestPruner, "read", "if path_of(name) not in self._listed and", "if False and"),
        Edit(ManifestPruner, "_delete", ", *names_in(new)", ""),
        Edit(PruneJob, "_unneeded_in_tiers", "if tiers.state.catalog != catalog:", "if False:"),
    ),
    _of_rules("local retention passes the tier", "records leave the disks before a backup has them", 13),
    _of_rules("clients hear the local start", "the records of the tier count as deleted", 13),
    _of_rules("searches ignore the tier", "a search by time finds only records on the disks", 13),
    _mutant(
        95,
        "segments are not read back",
        "a torn segment is attached",
        Edit(SegmentWriter, "write_checked", "await self._repository.read(path)", "pass"),
        first_seed=11,
    ),
    _in_scene(
        96,
        "any pointer may be replaced",
        "a trim and a backup undo each other's changes",
        "racing trims",
        "StartsMoveForAReason",
        Edit(apply_tiers, "_stale_part", 'else "tier has"', 'else ""'),
    ),
    _of_rules("a trim leaves the pointer", "trimmed records are still read from the tier", 26),
    _of_rules("a backup brings its own start", "an attach brings deleted records back", 13),
    _of_rules("forgotten epochs are another history", "after a restart, a leader refuses its own tier", 13),
    _mutant(
        "health",
        "healthy without the location",
        "a leader that cannot read its tier says nothing",
        Edit(tier_health.TierHealthMonitor, "_of_reading", "if failed:", "if False:"),
        first_seed=9,
    ),
    _mutant(
        "health",
        "healthy without backups",
        "records wait for a backup for ever, and nobody says so",
        Edit(tier_health.TierHealthMonitor, "_of_saving", "elif late:", "elif False:"),
        first_seed=18,
    ),
]
