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
from tests.simulation.runner.found import REGRESSIONS, read
from tests.simulation.runner.replay import short


def _put_back(name: str, *changes: Change) -> Mutant:
    found = read(REGRESSIONS / f"{name}.json")
    kind = found.violation.partition(":")[0]

    def violation(_seed: int) -> str | None:
        failure = found.run().failure
        return None if failure is None else short(failure)

    return Mutant(name, "kept", found.shows, changes, worlds=violation, budget=1, shows=(kind,))


def _has_work_but_for_calls(queue: Queue) -> bool:
    return bool(queue.context.to_sweep or queue.context.unsent) and _has_work(queue)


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
]
MUTANTS = OF_SCRIPTS + OF_PLANS
