"""The bugs that kept worlds have found, put back. Each of these worlds must still fail with its bug.

A change of timing anywhere can take a kept plan past the situation that it was kept for. It then passes and proves
nothing. The mutant of a plan has the plan's name, and counts only with the kind of violation that its file records.
"""

from penstock.node.cluster import flapping_log, peers
from penstock.node.cluster.links.table import LinkTable
from penstock.node.coordinators.queue.queue import Queue
from penstock.node.kafka.groups.members import KafkaGroupMembers
from penstock.node.partitions.repair.leader_check import LeaderChecks
from penstock.node.partitions.replicas import ReplicaManager
from penstock.node.partitions.replication import fetcher
from penstock.node.partitions.replication.leader import LeaderCore
from penstock.node.requests.queues import leader_reads
from penstock.protocol.keepalive import BETWEEN_NODES, overridden
from penstock.storage import conversion, directory
from penstock.storage.state_transaction import StateStoreTransaction
from tests.mutation import Change, Edit, Mutant
from tests.simulation import kept_scripts
from tests.simulation.cluster import world
from tests.simulation.cluster.clocks import ProcessTime
from tests.simulation.cluster.group import Group
from tests.simulation.cluster.invariants import MarksNeverGoBack
from tests.simulation.cluster.machine import SimBroker
from tests.simulation.cluster.producing import ProducingClient
from tests.simulation.consensus.invariants.progress import ChunksOnRequest
from tests.simulation.damage.world import DamageWorld
from tests.simulation.disasters import commands
from tests.simulation.members.world import World as MemberWorld
from tests.simulation.mirror.copies import Copy
from tests.simulation.runner.found import REGRESSIONS, read
from tests.simulation.runner.replay import short
from tests.simulation.store.expected import Expected
from tests.simulation.store.world import World as StoreWorld
from tests.simulation.tiering import leftovers
from tests.simulation.tiering.lasting import TierOracle
from tests.simulation.transactions.world import World as TransactionWorld


def _put_back(name: str, *changes: Change) -> Mutant:
    found = read(REGRESSIONS / f"{name}.json")
    kind = found.violation.partition(":")[0]

    def violation(_seed: int) -> str | None:
        failure = found.run().failure
        return None if failure is None else short(failure)

    return Mutant(name, "kept", found.shows, changes, worlds=violation, budget=1, shows=(kind,))


def _has_work_but_for_calls(queue: Queue) -> bool:
    return bool(queue.context.to_sweep or queue.context.unsent) and _has_work(queue)


async def _no_wait(_broker: SimBroker) -> None:
    pass


_has_work = vars(Queue)["has_work"].fget
_WAITING_CALLS_ARE_NO_WORK = (Queue, "has_work", property(_has_work_but_for_calls))

OF_SCRIPTS = [
    Mutant(
        "seed taken unchecked",
        "75",
        "a follower that is told to start anew drops its log before its leader has read those offsets",
        ((LeaderChecks, "is_whole", lambda *_: True),),
        worlds=kept_scripts.last_copy_dropped_for_a_seed,
        budget=1,
        shows=("LastCopyStays",),
    ),
    Mutant(
        "a follower waits a minute for a lost answer",
        "kept",
        "a follower sends nothing while it waits for its leader, and has the long timeout for its ping",
        (
            (fetcher, "KEEPALIVE_S", 3_600.0),
            (peers, "CHANNEL_OPTIONS", overridden(peers.CHANNEL_OPTIONS, BETWEEN_NODES)),
        ),
        worlds=kept_scripts.a_stream_that_the_leader_gave_up,
        budget=1,
        shows=("liveness",),
    ),
]
OF_PLANS = [
    _put_back(
        "a-coordinator-closed-by-the-end-of-a-session",
        Edit(ReplicaManager, "end_waits", " and not topic.internal", ""),
    ),
    _put_back("a-link-whose-connections-never-last", (LinkTable, "on_held", lambda *_, is_open: is_open)),
    _put_back(
        "an-undone-migration-that-was-not-synced",
        Edit(conversion, "_undo_renaming", "sync_directory(path)", "    sync_directory(path)"),
    ),
    _put_back(
        "deleted-by-a-leader-that-was-replaced-while-alone",
        Edit(LeaderCore, "_settle_start", "self._members()", "self._counted()"),
    ),
    _put_back("failed-commit-on-a-full-disk-is-durable", (StateStoreTransaction, "_has_panicked", lambda self: False)),
    _put_back(
        "lock-file-outlives-the-format", Edit(directory, "is_unused", "JOURNAL_FILE, LOCK_FILE", "JOURNAL_FILE,")
    ),
    _put_back("queue-waits-after-a-dropped-letter", _WAITING_CALLS_ARE_NO_WORK),
    _put_back("queue-waits-after-too-many-letters", _WAITING_CALLS_ARE_NO_WORK),
    _put_back("queue-waits-at-a-diverged-end", Edit(leader_reads, "_wait", "partition.check_position(", "(")),
    _put_back(
        "static-member-ends-in-its-join", Edit(KafkaGroupMembers, "join", "not self._is_in_group(member)", "True")
    ),
    _put_back("two-needed-nodes-flap", (flapping_log, "RELAPSES", 1_000_000)),
    # ---- mistakes of the worlds themselves
    _put_back("a-backlog-is-no-circle", (world, "EVENTS_PER_RECORD", 0)),
    _put_back("a-backlog-with-a-commit-for-each-record", (ProducingClient, "_has_full_backlog", lambda *_: False)),
    _put_back("a-late-answer-to-a-start", Edit(TransactionWorld, "_begun", " if one.identity < program.identity", "")),
    _put_back("a-single-node-starts-with-a-clock-ahead", (ProcessTime, "start_alone", lambda *_: None)),
    _put_back("a-slow-answer-shows-a-former-commit", Edit(Group, "shown", " and not is_slow", "")),
    _put_back("a-uuid-before-any-registration", (SimBroker, "_until_all_have_registered", _no_wait)),
    _put_back("an-outage-soon-after-slow-threads", (world.World, "_postpone_outage", lambda _: None)),
    _put_back("crash-during-expiry", Edit(Expected, "acknowledged", "if not is_expiring:", "if True:")),
    _put_back("dropped-by-a-commit-that-failed", (MarksNeverGoBack, "on_failed_commit", lambda *_: None)),
    _put_back("force-outwaited-by-pauses", (commands, "FORCE_PATIENCE_MS", 3_000)),
    _put_back("many-repairs-are-no-circle", Edit(DamageWorld, "_on_commit", "if not error:", "if False:")),
    _put_back(
        "members-static-one-in-its-lost-callback",
        Edit(MemberWorld, "_problem", "process.is_excused and process.program.is_in_callback", "False"),
    ),
    _put_back("mirror-compacted-key-whose-successor-is-cut", (Copy, "lost_key", lambda *_: None)),
    _put_back("mirror-tombstone-compacted-beyond-the-copy", (Copy, "key_deleted_beyond", lambda *_: None)),
    _put_back("pointer-dropped-before-the-log-follows", (leftovers, "_start_of", lambda _, truth: truth.start)),
    _put_back("records-that-expire-before-each-backup", (TierOracle, "_tells_of_expiry", lambda *_: False)),
    _put_back("segment-of-a-dropped-log", Edit(StoreWorld, "_judge_damage", " and not is_harmless", "")),
    _put_back(
        "snapshot-question-and-part-in-one-round",
        Edit(ChunksOnRequest, "on_send", "self._sent[key] =", "self._answered.discard(key); self._sent[key] ="),
    ),
]
MUTANTS = OF_SCRIPTS + OF_PLANS
