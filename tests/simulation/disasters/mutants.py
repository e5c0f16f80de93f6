"""Deliberate bugs in the rules of backups. Each is searched for in small worlds that have just what it endangers."""

from penstock.backup.calls.leaders import BackupLeaders
from penstock.backup.create import positions
from penstock.backup.create.backup_job import BackupJob
from penstock.backup.create.log_saver import LogSaver
from penstock.backup.create.restore_point import RestorePointFinder
from penstock.backup.formats.log_end import LogEnd
from penstock.backup.plans import backup_plan, expiry
from penstock.backup.plans.cluster_history import ClusterHistory
from penstock.backup.restore import metadata_restore, restore_job
from penstock.backup.restore.metadata_restore import MetadataRestore
from penstock.backup.restore.restore_job import RestoreJob
from penstock.node.coordinators.transaction import commit_pause
from penstock.node.coordinators.transaction.core import TransactionCoordinatorCore
from penstock.node.partitions.compaction_bounds import CompactionBounds
from penstock.node.services.admin import backup_service
from penstock.protocol.lineage import TopicLineage
from tests.mutation import Edit, Mutant, failures
from tests.simulation.disasters import scenes

WORLDS = scenes.__name__
TORN = "WholeTransactions", "ExactlyOnce", "NoWorkSkipped"
SKIPS, NO_POINT = ("NoWorkSkipped",), ("RestorePointWithoutFaults",)


def _mutant(rule, name, what, change, scene, shows):
    where = {"worlds": failures(scenes.run), "first_seed": scenes.first_seed(scene), "budget": 40}
    return Mutant(name, str(rule), what, (change,), shows=shows, **where)


async def _nothing(*_): ...


async def _no_commands(_):
    return []


MUTANTS = [
    _mutant(
        106,
        "no pause",
        "commits go on while the ends are read",
        (TransactionCoordinatorCore, "pause_commits", lambda self: None),
        "slow calls",
        TORN,
    ),
    _mutant(
        106,
        "markers not awaited",
        "the ends are read while a commit has reached only some of its partitions",
        (commit_pause, "_await_markers", _nothing),
        "slow markers",
        TORN,
    ),
    _mutant(
        106,
        "a pause outlives its backup",
        "a backup that is killed holds all commits back",
        (commit_pause, "PAUSE_S", 3_600.0),
        "killed in the pause",
        NO_POINT,
    ),
    _mutant(
        107,
        "pause not confirmed",
        "a pause that has lapsed counts as held",
        (RestorePointFinder, "_check_coordinators", lambda *_: None),
        "frozen in the pause",
        TORN,
    ),
    _mutant(
        107,
        "ends before offsets",
        "a plain program's offset is saved without its outputs",
        Edit(BackupJob, "_save_topics", "(found, attempt.offsets,", "(found, await saver.committed(),"),
        "plain programs",
        SKIPS,
    ),
    _mutant(
        107,
        "offsets from before the pause",
        "a commit just before the pause is saved without its offsets",
        Edit(positions, "offsets_at", "in found.offsets:", "in ():"),
        "slow calls",
        ("ExactlyOnce",),
    ),
    _mutant(
        107,
        "schemas before ends",
        "a record is saved without its schema",
        Edit(
            BackupJob,
            "_save_all",
            *("IN_ENTRIES, self._save_metadata", "IN_ENTRIES, ends"),
            *("attempt, before =", "await self._save_metadata(); attempt, before ="),
        ),
        "plain programs",
        ("SameSchemas",),
    ),
    _mutant(
        108,
        "ends at the stable offset",
        "an open transaction hides the outputs behind it",
        (LogEnd, "end", property(lambda self: self.stable)),
        "open transactions",
        (*SKIPS, "Acknowledged"),
    ),
    _mutant(
        108,
        "later markers count",
        "the first batches of a transaction that was open are saved",
        (LogEnd, "as_then", lambda self, batch: batch),
        "open transactions",
        ("WholeTransactions", "OnlyCommitted"),
    ),
    _mutant(
        109,
        "tail is reused",
        "a transaction that was open during one backup is missing from all later ones",
        Edit(backup_plan, "takeover", "former.stable.segments", "former.segments"),
        "open transactions",
        ("NoGaps", "WholeTransactions", "Acknowledged"),
    ),
    _mutant(
        109,
        "an attach leaves the tail out",
        "the records behind an open transaction are not restored",
        Edit(RestoreJob, "_fill", "log.saved.stable_end is not None", "False"),
        "attached",
        ("Kept",),
    ),
    _mutant(
        110,
        "compaction not confirmed",
        "a backup that has lost its safepoint loses keys",
        Edit(LogSaver, "_misfit", "now = await self._end_now(extent, ends_safepoint=True)", 'return ""'),
        "frozen in the reading",
        ("LiveKeys", "Acknowledged"),
    ),
    _mutant(
        110,
        "compaction ignores safepoints",
        "no backup of a busy compacted topic is a restore point",
        (CompactionBounds, "limit", lambda self, now_ms: None),
        "long reading",
        NO_POINT,
    ),
    _mutant(
        110,
        "safepoints are not renewed",
        "no long backup of a busy compacted topic is a restore point",
        (BackupLeaders, "renew_safepoint", _nothing),
        "long reading",
        NO_POINT,
    ),
    _mutant(
        107,
        "queues after ends",
        "a job is saved as given up without its dead letter",
        Edit(
            BackupJob,
            "_save_all",
            *("await self._save_topics(before, saver)", "await queues(); await self._save_topics(before, saver)"),
        ),
        "dead letters",
        SKIPS,
    ),
    _mutant(
        100,
        "pruning passes an attach",
        "the index that a restore has written is deleted before it is attached",
        Edit(backup_plan, "unneeded_in_tiers", "if cluster.is_attaching if", "if False if"),
        "pruned while attached",
        ("liveness", "Kept"),
    ),
    _mutant(
        118,
        "a new cluster replaces all backups",
        "the service of an empty cluster deletes the backups of the lost one",
        Edit(expiry, "expiry", "if one.name not in staying]", "if one is not ordered[-1]]"),
        "pruned while copied",
        ("TopicsStaySaved",),
    ),
    _mutant(
        "state",
        "schemas are not compared",
        "restored records are read with the schema that has their id in the second cluster",
        (MetadataRestore, "_plan_schemas", _no_commands),
        "other schema",
        ("SameSchemas",),
    ),
    _mutant(
        "state",
        "topics before the plan",
        "a restore that is refused has created topics",
        Edit(RestoreJob, "_topic_step", "new, restore, validate_only=True)", "new, restore, validate_only=False)"),
        "other schema",
        ("RefusedBeforeAnyChange",),
    ),
    _mutant(
        "state",
        "absent users count as lost",
        "the restore of a deleted topic brings deleted users back",
        (metadata_restore, "history_of", lambda *_: ClusterHistory.NEW),
        "same topic",
        ("NoRightsRevived",),
    ),
    _mutant(
        "state",
        "a cluster in use gets no users",
        "a new cluster with a topic of its own is restored without users",
        (metadata_restore, "history_of", lambda *_: ClusterHistory.SHARED),
        "same topic",
        ("Kept",),
    ),
    _mutant(
        "state",
        "a cancelled restore gets no answer",
        "the other partitions of its commit never hear that their writes are durable",
        Edit(backup_service, "_append", "asyncio.shield(answers[-1])", "answers[-1]"),
        "killed restore",
        ("liveness", "NobodyFails"),
    ),
    _mutant(
        "lineage",
        "a restored topic is a new one",
        "programs do not recognize the records that they have handled",
        (restore_job, "lineage_config", lambda _: {}),
        "slow calls",
        ("Lineage",),
    ),
    _mutant(
        "lineage",
        "a lineage without an end",
        "programs take new records for those that the lost cluster had at their offsets",
        Edit(TopicLineage, "ending_at", "range(len(ends)), ends,", "range(len(ends)), [end + 1 for end in ends],"),
        "forced switch",
        ("Lineage",),
    ),
]
