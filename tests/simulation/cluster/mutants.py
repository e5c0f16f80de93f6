"""Deliberate bugs in the real code of nodes and clients, at least one for each rule; whole-system worlds find them all.

A mutant is looked for in the worlds of the first `budget` seeds: ordinary ones, or those of `scripted`. What breaks is
in `broken`, and for the cores of replication in tests/node/partitions/replication/broken. Those of consumer groups are
in `group_mutants`.

Shown elsewhere, since chance shows them too rarely here: by tests/node/partitions/replication/mutants and its golden
traces "2 one lookup", "2 not the lesser end", "2 exact epoch's end", "HW before agreement", "3 any leader epoch", "5
pending forgotten", "5 no compare-and-set", "11 old sessions heard", "11 late fetches counted", "12 lower leaderships
trusted", "26 old view and epoch", "26 appends while recovering", "26 writes behind a failed one move". A removed
voter's progress that is kept: tests/simulation/consensus/mutants.

Not found in the first 100 seeds, so not in the table; their code is in `broken`: expected_offset compared before the
duplicate (14), NOT_LEADER for whoever waits when a role ends, a fenced node elected. Not in 600: no guard of tombstones
(19, comparison._lacks_tombstones); alone, that is: "tombstones not held for replicas" takes it away too. The guard is
in tests/node/partitions/replication/test_rules.
"""

import gc
import signal
from collections.abc import Callable
from types import FrameType
from typing import Any

from penstock.client.consumer.fetcher import ConsumerFetcher
from penstock.client.producer import sequencing
from penstock.client.producer.sequencing import InFlightBatchWindow
from penstock.node.cluster import node_admin
from penstock.node.cluster.controller import election, heartbeats, reassignments, registrations
from penstock.node.cluster.controller.core import ControllerCore
from penstock.node.cluster.session.core import BrokerLifecycleCore
from penstock.node.partitions import Partition, replicas
from penstock.node.partitions.cleanup import cleaner
from penstock.node.partitions.producer_state import ProducerStateManager
from penstock.node.partitions.replicas import ReplicaManager
from penstock.node.partitions.replication import epochs, source
from penstock.node.partitions.replication.fetcher import ReplicaFetcherManager
from penstock.node.partitions.replication.replica import ReplicaCore
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.node.parts.partitions import PartitionSubsystem
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.raft.metadata import apply_nodes, apply_partitions, state
from penstock.raft.metadata import isr as members
from penstock.storage import producers
from penstock.storage.compaction import BatchRewriter, CompactionRun
from tests.mutation import Edit, Mutant, Patch
from tests.node.partitions.replication import broken as cores
from tests.simulation.cluster import scripted
from tests.simulation.cluster.broken import cleanup, clients, metadata, nodes
from tests.simulation.cluster.filling import with_full_nodes
from tests.simulation.cluster.late_calls import has_late_calls
from tests.simulation.cluster.plan import options_of
from tests.simulation.cluster.working_off import with_reserves
from tests.simulation.cluster.world import World
from tests.simulation.store import group
from tests.simulation.store.group import MemoryGroup
from tests.simulation.store.memory import MemoryLog

WORLD_CPU_S = 10.0
"""Many times what a world takes."""


class Stuck(KeyboardInterrupt):
    """A world does not end. Nothing but an interrupt passes an event loop."""


def _expired(_signal: int, _frame: FrameType | None) -> None:
    raise Stuck


def failure_of(seed: int, world_of: Callable[[int], World] = World) -> str | None:
    """Return how the world of a seed fails. A world that goes round in circles fails too."""
    former = signal.signal(signal.SIGVTALRM, _expired)
    gc.disable()  # garbage is collected between worlds
    signal.setitimer(signal.ITIMER_VIRTUAL, WORLD_CPU_S)
    try:
        return world_of(seed).run().failure
    except Stuck:
        return f"stuck: no end after {WORLD_CPU_S:g} s of CPU"
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, former)
        gc.enable()
        gc.collect()


def _mutant(name, rule, what, budget, patches, *, cleanup=False, late=False, world_of=World):
    """With `cleanup`, only worlds with cleanup are tried; with `late`, those with late calls to the controller."""

    def worlds(seed: int) -> str | None:
        is_tried = (not cleanup or options_of(seed).cleanup) and (not late or has_late_calls(seed))
        return failure_of(seed, world_of) if is_tried else None

    return Mutant(name, rule, what, patches, worlds=worlds, budget=budget)


def _leader(kind: type[Any]) -> Patch:
    return ReplicaCore, "leader_type", kind


def _follower(kind: type[Any]) -> Patch:
    return ReplicaCore, "follower_type", kind


def _replica(kind: type[Any]) -> Patch:
    return ReplicaShell, "core_type", kind


FEW = 20
SOME = 100
MANY = 300
ANY_VIEW: Patch = (ReplicaManager, "apply", nodes.apply_any_view)
ANY_EPOCH: tuple[Patch, ...] = ((apply_partitions, "compare_epoch", cores.any_partition_epoch),)

MUTANTS: tuple[Mutant, ...] = (
    # --- replication
    _mutant("cut to HW", "1", "a follower begins by cutting to its HW", SOME, (_replica(cores.CutToHighWatermark),)),
    _mutant("counted before agreement", "2", "a fetch counts before", MANY, (_leader(cores.CountBeforeAgreement),)),
    _mutant("any last epoch", "3", "the last epoch of a fetch is not looked at", MANY, (_leader(cores.AnyLastEpoch),)),
    _mutant("progress kept", "4", "acknowledgements outlive the leadership", MANY, (_replica(cores.KeepProgress),)),
    _mutant("pending not counted", "5", "an expansion is not counted", MANY, (_leader(cores.PendingNotCounted),)),
    _mutant("shrink at once", "5", "a shrink counts before it is applied", MANY, (_leader(cores.ShrinkAtOnce),)),
    _mutant(
        "unfenced in the same node_epoch",
        "5",
        "who was fenced is live again as it was",
        MANY,
        ((state._HANDLERS, "register_node", cores.unfencing_keeps_the_node_epoch),),
    ),
    _mutant("join before epoch start", "6", "at or past HW is enough", MANY, (_leader(cores.JoinBeforeEpochStart),)),
    _mutant("join below HW", "6", "at the epoch's start is enough", MANY, (_leader(cores.JoinBelowHighWatermark),)),
    _mutant(
        "no node_epochs",
        "7",
        "any registration may join",
        MANY,
        ((apply_partitions, "_check_member", cores.any_node_epoch),),
    ),
    _mutant(
        "node_epochs of the view",
        "7",
        "an addition carries the node_epoch of the view",
        MANY,
        ((ReplicaManager, "propose", nodes.propose_node_epochs_of_the_view),),
    ),
    _mutant(
        "streams stay open",
        "7",
        "a new node_epoch goes on in old streams",
        MANY,
        ((ReplicaFetcherManager, "restart", nodes.nothing),),
    ),
    _mutant("HW not frozen", "8", "HW moves below min_insync_replicas", MANY, (_leader(cores.NotFrozen),)),
    _mutant("pending ISR is enough", "8", "the pending ISR is compared", MANY, (_leader(cores.FrozenByPending),)),
    _mutant(
        "ELR not filled", "9", "removed members are not remembered", MANY, ((members, "_elr_after", cores.no_elr),)
    ),
    _mutant("ELR not emptied", "9", "it stays at a full ISR", MANY, ((members, "_elr_after", cores.elr_not_emptied),)),
    _mutant(
        "wiped in the ELR", "9, 27", "a lost store enters it", MANY, ((members, "_elr_after", cores.lost_enter_elr),)
    ),
    _mutant(
        "a restart loses its places",
        "9",
        "who restarts leaves ISR and ELR",
        MANY,
        ((apply_nodes, "keeps_places", cores.no_store_keeps_places),),
    ),
    _mutant("ack before durable", "10", "a follower acknowledges its log end", MANY, (_follower(cores.AckLogEnd),)),
    _mutant("own end counted", "10", "a leader counts its log end", MANY, (_leader(cores.CountOwnLogEnd),)),
    _mutant("end always known", "12", "a new leader answers its HW at once", MANY, (_leader(cores.EndAlwaysKnown),)),
    _mutant(
        "reads above HW",
        "12",
        "what is not committed is read",
        MANY,
        ((Partition, "_readable_end", nodes.readable_to_the_log_end),),
    ),
    _mutant(
        "producers kept on disk",
        "13",
        "truncation does not undo producer state",
        MANY,
        ((MemoryGroup, "_undo", nodes.nothing),),
    ),
    _mutant(
        "producers kept in memory",
        "13",
        "a new role goes on with the old one's producers",
        MANY,
        ((ProducerStateManager, "clear", nodes.nothing),),
    ),
    _mutant(
        "duplicate answered early", "14", "a duplicate is answered above HW", MANY, (_leader(cores.AnswerDuplicates),)
    ),
    _mutant(
        "producer ids given twice",
        "15",
        "a block of ids is given out again",
        MANY,
        ((state._HANDLERS, "allocate_producer_ids", metadata.same_producer_ids),),
    ),
    _mutant(
        "out of range confused",
        "23",
        "above the end is as below the start",
        MANY,
        ((ConsumerFetcher, "_above_end", clients.reset_above_end),),
    ),
    _mutant(
        "topic by name",
        "24",
        "a topic made again takes its predecessor's requests",
        SOME,
        ((PartitionLocator, "leading", nodes.leading_by_name), (PartitionLocator, "topic_of", nodes.topic_by_name)),
        world_of=scripted.with_a_topic_made_again,
    ),
    _mutant(
        "new numbers at a retry",
        "25",
        "what may have been appended goes again with new numbers",
        MANY,
        ((InFlightBatchWindow, "_mend", clients.mend_with_new_numbers),),
    ),
    _mutant(
        "lost and renumbered",
        "25",
        "after a broken stream all gets new numbers",
        MANY,
        ((InFlightBatchWindow, "lost", clients.lost_and_renumbered),),
    ),
    _mutant(
        "unanswered is not appended",
        "25",
        "a batch without an answer counts as refused",
        MANY,
        ((InFlightBatchWindow, "_unanswered", clients.lost_is_not_sent),),
    ),
    _mutant(
        "unknown is failed",
        "25",
        "an unknown outcome is reported as failure",
        MANY,
        ((sequencing, "_unknown", clients.unknown_is_failed),),
    ),
    _mutant(
        "reordered",
        "25",
        "a new producer epoch begins with the last batch",
        MANY,
        ((InFlightBatchWindow, "adopt", clients.adopt_in_reverse),),
    ),
    _mutant(
        "no duplicate check",
        "25",
        "a leader takes every sequence",
        MANY,
        ((ProducerStateManager, "check", lambda *_, **__: producers.ACCEPT),),
    ),
    _mutant(
        "any grant", "26", "leads again in a former registration's epoch", MANY, (_replica(cores.AnyGrant), ANY_VIEW)
    ),
    _mutant(
        "registering bumps nothing",
        "26",
        "epochs stay at a registration",
        MANY,
        ((apply_nodes, "_after_registration", cores.epoch_stays),),
    ),
    _mutant(
        "grant neither checked nor bumped",
        "26",
        "leads on in the former epoch",
        MANY,
        (_replica(cores.AnyGrant), (apply_nodes, "_after_registration", cores.epoch_stays)),
    ),
    _mutant(
        "no resignation",
        "26",
        "a leader goes on after a failed commit of what it pushed",
        FEW,
        (_leader(cores.NeverResign),),
        world_of=scripted.with_briefly_full_leaders,
    ),
    _mutant(
        "role begins undrained",
        "26",
        "a leadership begins before its writes are done",
        MANY,
        (_replica(cores.EnterUndrained),),
    ),
    _mutant(
        "wiped keeps its places",
        "27",
        "a new store stays in ISR and ELR",
        MANY,
        ((apply_nodes, "keeps_places", cores.every_store_keeps_places),),
    ),
    _mutant(
        "start ids not compared",
        "27",
        "an old copy stays in ISR and ELR",
        MANY,
        ((apply_nodes, "keeps_places", cores.same_store_keeps_places),),
    ),
    _mutant(
        "late registrations count",
        "27",
        "a former process of a node registers after the present one",
        MANY,
        ((registrations, "follows", nodes.always),),
        late=True,
    ),
    _mutant(
        "unknown data is deleted",
        "28",
        "logs that the image lacks are dropped",
        MANY,
        ((ReplicaManager, "apply", nodes.drop_unknown),),
    ),
    _mutant(
        "removed replica is deleted",
        "28",
        "a reassignment drops the log",
        MANY,
        ((ReplicaManager, "_release", nodes.release_and_drop),),
    ),
    _mutant("no shrink", "29", "nobody leaves the ISR for lag", MANY, (_leader(cores.NoShrink),)),
    # --- acknowledgements, controller, sessions, consensus
    _mutant(
        "acked at the local commit",
        "acks",
        "acks=all is answered as acks=leader",
        MANY,
        ((Partition, "append_batch", nodes.wait_for_local_commit),),
    ),
    _mutant(
        "success at the end of a role",
        "acks",
        "whoever waits is told success",
        MANY,
        ((Partition, "_finish_all", nodes.finish_all_well),),
    ),
    _mutant(
        "elected with the fences",
        "44",
        "elections are decided on metadata that are only expected",
        SOME,
        ((ControllerCore, "decide", metadata.elect_with_the_fences),),
    ),
    _mutant("no fencing", "controller", "silent nodes stay", MANY, ((ControllerCore, "_overdue", nodes.no_outputs),)),
    _mutant(
        "fenced but in the ISR",
        "controller",
        "a fenced node leads on",
        MANY,
        ((state._HANDLERS, "fence_node", metadata.fence_without_shrinking),),
    ),
    _mutant(
        "full but in the ISR",
        "full",
        "a node whose store is full stays in ISRs and leads on",
        MANY,
        ((state._HANDLERS, "note_store_state", metadata.note_full_without_shrinking),),
    ),
    _mutant(
        "the last full one leaves",
        "full",
        "the last ISR member leaves for its store is full",
        MANY,
        ((state._HANDLERS, "note_store_state", metadata.note_full_of_the_last),),
    ),
    _mutant(
        "full members join",
        "full",
        "whose store is full joins ISRs",
        MANY,
        ((apply_partitions, "_check_member", metadata.full_members_join),),
    ),
    _mutant(
        "serves without a session",
        "session",
        "a session never ends",
        MANY,
        ((BrokerLifecycleCore, "_is_heard", nodes.always),),
    ),
    _mutant(
        "session spins",
        "session",
        "a session that is over is waited for",
        MANY,
        ((BrokerLifecycleCore, "next_wake_ms", nodes.wake_at_the_end_of_the_session),),
    ),
    _mutant(
        "made but refused",
        "answers",
        "a change that was made is answered with a refusal",
        MANY,
        ((MetadataReader, "shows", MetadataReader.at_least),),
    ),
    # --- reassignment
    _mutant(
        "completed early",
        "reassignment",
        "ends before the target is in sync",
        MANY,
        ((reassignments, "is_complete", metadata.complete_early),),
    ),
    _mutant(
        "completed with all",
        "reassignment",
        "the ISR keeps who leaves",
        MANY,
        ((apply_partitions, "_complete", metadata.complete_with_all),),
    ),
    _mutant(
        "completed at once",
        "reassignment",
        "the target is the ISR, caught up or not",
        MANY,
        (
            (reassignments, "is_complete", lambda _, info, full: bool(info.target)),
            (apply_partitions, "_complete", metadata.complete_with_the_target),
        ),
    ),
    _mutant(
        "122 a full new replica is not awaited",
        "122",
        "a move to a full node ends, and the partition has a copy less",
        FEW,
        (Edit(reassignments, "_awaited", " and node not in info.adding", ""),),
        world_of=with_full_nodes,
    ),
    _mutant(
        "122 fewer replicas, and a full one counts",
        "122",
        "a replica in sync leaves for none, while a full one lacks records",
        FEW,
        (Edit(reassignments, "_awaited", "is_each_replaced and ", ""),),
        world_of=with_full_nodes,
    ),
    _mutant(
        "122 full replicas are awaited",
        "122",
        "a move waits for the room that only its end can free",
        FEW,
        (Edit(reassignments, "_awaited", "node in full", "False"),),
        world_of=with_full_nodes,
    ),
    _mutant(
        "122 no full member of the ELR leads",
        "122",
        "the only full node in sync cannot give its replicas away",
        FEW,
        ((election, "full_leader_for_move", nodes.nothing),),
        world_of=with_full_nodes,
    ),
    _mutant(
        "124 needed full nodes leave",
        "124",
        "an ISR falls below its minimum, so that nothing is committed",
        FEW,
        (Edit(heartbeats.HeartbeatReports, "heard", "request.has_reserve and", "False and"),),
        world_of=with_reserves,
    ),
    _mutant(
        "124 new records use the reserve",
        "124",
        "a leader with room fills the reserves of its followers",
        FEW,
        (Edit(Partition, "_full_followers", "view.full & view.isr", "frozenset()"),),
        world_of=with_reserves,
    ),
    _mutant(
        "124 full replicas do not catch up",
        "124",
        "a marker waits behind a batch that a full follower lacks",
        FEW,
        (Edit(replicas, "_reserve_use", "ReserveUse.REPLICATION", "ReserveUse.MARKERS"),),
        world_of=with_reserves,
    ),
    _mutant(
        "28 a full node keeps what has moved",
        "28",
        "the space comes back only with a restart",
        FEW,
        ((PartitionSubsystem, "_reclaim", nodes.nothing),),
        world_of=with_full_nodes,
    ),
    _mutant(
        "removed members join",
        "reassignment",
        "who is no replica any more joins the ISR",
        MANY,
        (_leader(nodes.FormerReplicasCount), (apply_partitions, "_alter_isr", metadata.any_isr_change)),
    ),
    # --- trimming, retention, compaction
    _mutant(
        "tombstones not held for replicas",
        "19",
        "what is committed counts as what every replica has",
        MANY,
        (_leader(cleanup.PassedByHighWatermark), (epochs, "_lacks_tombstones", nodes.nothing)),
        cleanup=True,
    ),
    _mutant(
        "seed without tombstones",
        "19",
        "a replica that is filled anew does not know which tombstones it need not see",
        FEW,
        (_follower(cleanup.SeedForgetsTombstones),),
        world_of=scripted.with_a_late_wipe,
    ),
    _mutant(
        "tombstones go at once",
        "19",
        "delete_retention_time is not waited for",
        MANY,
        ((BatchRewriter, "take", cleanup.take_as_aged),),
        cleanup=True,
    ),
    _mutant(
        "log start not followed",
        "22",
        "followers keep what the leader dropped",
        MANY,
        (_follower(cleanup.StartNotFollowed),),
        cleanup=True,
    ),
    _mutant(
        "first batch not served",
        "22",
        "a replica is not given what is below the log start in its batch",
        MANY,
        ((MemoryLog, "read", cleanup.read_from_the_start),),
        cleanup=True,
    ),
    _mutant(
        "log start above HW",
        "retention",
        "what is not committed is dropped with all that is",
        MANY,
        (_leader(cleanup.StartAboveHighWatermark),),
        cleanup=True,
    ),
    _mutant(
        "retention leaves half",
        "retention",
        "less than retention_bytes is left",
        MANY,
        ((cleaner, "choose_log_start", cleanup.keep_half),),
        cleanup=True,
    ),
    _mutant(
        "retention counts all",
        "retention",
        "what is not committed counts as left",
        MANY,
        ((MemoryLog, "look_at_oldest", cleanup.count_uncommitted),),
        cleanup=True,
    ),
    _mutant(
        "compaction above HW",
        "compaction",
        "what is not committed is compacted",
        MANY,
        ((CompactionRun, "_fill_key_map", cleanup.survey_all), (group, "check_content", nodes.nothing)),
        cleanup=True,
    ),
    _mutant(
        "compaction over epochs",
        "compaction",
        "batches of several leader epochs are made into one",
        MANY,
        ((BatchRewriter, "_fits", cleanup.fits_any_epoch), (group, "check_tiling", nodes.nothing)),
        cleanup=True,
    ),
    _mutant(
        "compaction of another log",
        "compaction",
        "a compaction is written whatever became of the log that was read",
        2 * MANY,
        (
            (CompactionRun, "_rows", cleanup.rows_as_they_come),
            (group, "check_content", nodes.nothing),
            (group, "check_tiling", nodes.nothing),
            (group, "check_replaced", nodes.nothing),
        ),
        cleanup=True,
    ),
    _mutant(
        "producers not remembered",
        "14",
        "what the log remembers of producers is merged",
        MANY,
        ((MemoryLog, "stored_rows", cleanup.nothing_pinned),),
        cleanup=True,
    ),
    _mutant(
        "seeds cut short",
        "14",
        "a replica starts anew with the first portion of a seed",
        MANY,
        ((MemoryLog, "seed_portion", cleanup.first_portion_only),),
        cleanup=True,
    ),
    _mutant(
        "batches not divided",
        "compaction",
        "a replica that ends within a merged batch is sent all of it",
        2 * MANY,
        ((source, "begin_at", cleanup.whole),),
        cleanup=True,
    ),
    _mutant(
        "any node may go offline",
        "restart-check",
        "an operator is told that a node may go offline without which a partition takes no writes",
        MANY,
        ((node_admin, "all_objections", lambda *_, **__: []),),
    ),
)
