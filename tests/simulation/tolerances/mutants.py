"""Deliberate bugs that overstep a tolerance of an oracle at the scale of its world. That oracle must notice each."""

from penstock.client import Consumer
from penstock.client.producer.sequencing import InFlightBatchWindow
from penstock.node.cluster.clock_trust import ClockSkewDetector
from penstock.node.cluster.controller.heartbeats import NodeSessionTable
from penstock.node.cluster.session.core import BrokerLifecycleCore
from penstock.node.coordinators.group.membership.member_session import MemberSession
from penstock.node.coordinators.queue.core import QueueCoordinatorCore
from penstock.node.coordinators.transaction.core import TransactionCoordinatorCore
from penstock.node.partitions.cleanup import cleaner
from penstock.node.partitions.cleanup.cleaner import RetentionCleaner, RetentionClock
from penstock.node.partitions.replication.leader import FollowerProgress
from penstock.node.partitions.tier.partition_tier import PartitionTier
from penstock.node.services.admin import cluster_service
from penstock.node.services.health.tier_health import TierHealthMonitor
from penstock.raft.machine import RaftMachine
from penstock.storage.compaction import BatchRewriter, CompactionRun
from penstock.v1 import cluster_service_pb2 as pb
from tests.mutation import Edit, Mutant
from tests.simulation.tolerances import scenes

FIRST_SEED = 10
"""Lower seeds have scenes of their own in some worlds."""
STARTS, KEPT = "StartsMoveForAReason", "NothingOwedIsGone"


def _mutant(name, rule, what, shown, *changes):
    """`shown` is the scene, and how its failure must begin."""
    scene, shows = shown
    return Mutant(name, rule, what, changes, worlds=scene, budget=1, first_seed=FIRST_SEED, shows=(shows,))


_poll = Consumer.poll


async def _poll_without_the_first(self, *arguments, **named):
    return [record for record in await _poll(self, *arguments, **named) if record.offset]


_AGE = "(config.retention_time_ms,"
_EARLY = Edit(cleaner, "retention_of", _AGE, "(config.retention_time_ms and config.retention_time_ms // 2,")
_TIMEOUT = "activity.since_ms + state.timeout_ms"
_SESSION = "member.session_timeout_ms"

MUTANTS = [
    # ---- cleanup
    _mutant(
        "retention a fifth early",
        "retention",
        "records go after four fifths of retention_ms",
        (scenes.retention_beside_a_wrong_clock, STARTS),
        Edit(cleaner, "retention_of", _AGE, "(config.retention_time_ms and config.retention_time_ms * 4 // 5,"),
    ),
    _mutant(
        "retention by any clock",
        "30",
        "a leader deletes by a clock that has jumped",
        (scenes.retention_beside_a_wrong_clock, STARTS),
        Edit(RetentionClock, "trusted_ms", "self.is_trusted()", "True"),
        Edit(ClockSkewDetector, "corrected", "self.agreed(wall_ms, monotonic_ms)", "wall_ms"),
    ),
    _mutant(
        "compacted and retained half as long",
        "retention",
        "the latest record of a key goes after half of retention_ms",
        (scenes.compaction_and_retention_by_age, STARTS),
        _EARLY,
    ),
    _mutant(
        "compacted and a third retained",
        "retention",
        "a third of retention_bytes is left of a compacted log",
        (scenes.compaction_and_retention_by_size, STARTS),
        Edit(cleaner, "retention_of", "config.retention_bytes", "config.retention_bytes // 3"),
    ),
    _mutant(
        "former retention goes on",
        "22",
        "a leader keeps deleting by the first settings that it knew",
        (scenes.retention_that_is_lifted, STARTS),
        Edit(RetentionCleaner, "_learn", "self._limited = {", "self._limited = self._limited | {"),
        Edit(RetentionCleaner, "_still_holds", " and self._scope.policy(topic.config) == retention", ""),
    ),
    _mutant(
        "young records compacted",
        "compaction",
        "records are compacted after a quarter of min_compaction_lag_ms",
        (scenes.compaction_beside_a_wrong_clock, KEPT),
        Edit(CompactionRun, "_fill_key_map", "task.now_ms - task.min_lag_ms", "task.now_ms - task.min_lag_ms // 4"),
    ),
    _mutant(
        "tombstones stay a fifth as long",
        "19",
        "tombstones go after a fifth of delete_retention_ms",
        (scenes.tombstones_beside_a_wrong_clock, KEPT),
        Edit(BatchRewriter, "_is_aged", "policy.delete_retention_ms", "policy.delete_retention_ms // 5"),
    ),
    # ---- sessions, lags and timeouts
    _mutant(
        "records fail late",
        "25",
        "a record fails 600 ms after its delivery timeout",
        (scenes.a_producer_that_is_cut_off, "ClientFault"),
        Edit(InFlightBatchWindow, "expire", "deadline_ms <= over_ms", "deadline_ms + 600 <= over_ms", times=2),
    ),
    _mutant(
        "a node serves a third longer",
        "session",
        "a node serves for 500 ms after its session has ended",
        (scenes.a_node_that_is_cut_off, "SessionEnds"),
        Edit(BrokerLifecycleCore, "_is_heard", "self._session_timeout_ms", "self._session_timeout_ms + 500"),
        Edit(BrokerLifecycleCore, "next_wake_ms", "self._session_timeout_ms", "self._session_timeout_ms + 500"),
    ),
    _mutant(
        "fenced after two sessions",
        "controller",
        "a silent node is fenced 900 ms after its session has ended",
        (scenes.a_node_without_power, "late"),
        Edit(NodeSessionTable, "is_overdue", "session.deadline_ms", "session.deadline_ms + 900"),
    ),
    _mutant(
        "twice the lag",
        "29",
        "a follower stays in the ISR for twice replica_lag_max_ms",
        (scenes.a_follower_whose_disk_hangs, "late"),
        Edit(FollowerProgress, "lags", ">= lag_max_ms", ">= 2 * lag_max_ms"),
    ),
    _mutant(
        "a deposed leader stays twice as long",
        "machine._library_conf",
        "a leader without a majority leads on for two election timeouts",
        (scenes.a_leader_of_consensus_that_is_cut_off, "LeaderStepsDown"),
        Edit(RaftMachine, "_library_conf", "leaderFallbackTimeout=high", "leaderFallbackTimeout=2 * high"),
    ),
    # ---- groups and transactions
    _mutant(
        "members get a third of a session",
        "21",
        "a silent member is removed after a third of its session",
        (scenes.a_member_that_is_cut_off_briefly, "healthy member removed"),
        Edit(MemberSession, "end_ms", _SESSION, f"{_SESSION} // 3"),
    ),
    _mutant(
        "members get three sessions",
        "21",
        "a dead member keeps its partitions for three sessions",
        (scenes.a_member_that_dies, "unread"),
        Edit(MemberSession, "end_ms", _SESSION, f"3 * {_SESSION}"),
    ),
    _mutant(
        "transactions time out early",
        "transactions",
        "a transaction is aborted after three quarters of its timeout",
        (scenes.a_slow_transaction, "ended"),
        Edit(TransactionCoordinatorCore, "_time_out", _TIMEOUT, f"{_TIMEOUT} * 3 // 4"),
    ),
    _mutant(
        "transactions time out late",
        "transactions",
        "a transaction stays open for twice its timeout",
        (scenes.transactions_that_are_left_open, "late"),
        Edit(TransactionCoordinatorCore, "_time_out", _TIMEOUT, f"{_TIMEOUT} * 2"),
    ),
    # ---- queues and tiers
    _mutant(
        "leases last twice as long",
        "48",
        "a job comes again only after twice its lease",
        (scenes.workers_that_overrun_their_leases, "LeaseEnds"),
        Edit(QueueCoordinatorCore, "on_committed", "entry.lease.duration_ms", "2 * entry.lease.duration_ms"),
    ),
    _mutant(
        "wakes early beside a wrong clock",
        "52",
        "delays end a second too soon",
        (scenes.delays_beside_a_wrong_clock, "NothingEarly"),
        Edit(QueueCoordinatorCore, "step", "delays, context.trusted_ms)", "delays, context.trusted_ms + 1_000)"),
    ),
    _mutant(
        "tiers retained half as long",
        "94",
        "records of a tier go after half of retention_ms",
        (scenes.tiers_beside_a_wrong_clock, STARTS),
        _EARLY,
    ),
    _mutant(
        "local retention at once",
        "93",
        "records leave the disks as soon as the tier has them, whatever local_retention_ms says",
        (scenes.tiers_beside_a_wrong_clock, STARTS),
        Edit(cleaner, "local_retention_of", "(config.local_retention_ms,", "(config.local_retention_ms and 1,"),
    ),
    _mutant(
        "unsaved for twice as long",
        "health",
        "health tells of records that wait for a backup only after twice tier_unsaved_ms",
        (scenes.a_tier_without_backups, "H1-"),
        Edit(TierHealthMonitor, "_look", ">= self._node.unsaved_ms", ">= 2 * self._node.unsaved_ms"),
    ),
    # ---- exemptions
    _mutant(
        "a leader's start goes back",
        "94",
        "a leader tells 0 as the start of a tier while it has not taken the new index",
        (scenes.tiers_beside_a_wrong_clock, "MarksNeverGoBack"),
        Edit(
            PartitionTier,
            "log_start",
            "pointer.start_offset",
            "pointer.start_offset if self._index.path == pointer.index else 0",
        ),
    ),
    _mutant(
        "no node may go",
        "H3-stay-up",
        "restart-check always objects",
        (scenes.a_link_that_is_reset_now_and_then, "H3-stay-up"),
        (cluster_service, "check_downtime", lambda *_, **__: pb.CheckDowntimeResponse(objections=["it is needed"])),
    ),
    _mutant(
        "the first record is not read",
        "77",
        "a reader never gets the record at offset 0",
        (scenes.writes_that_wait_for_an_operator, "ReadersAreTold"),
        (Consumer, "poll", _poll_without_the_first),
    ),
]
