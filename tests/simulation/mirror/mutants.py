"""Deliberate bugs of mirrors: each of their rules taken away. A scripted world shows each, by the check named."""

from penstock.internal.v1.offsets_pb2 import COMMIT_ORIGIN_UNSPECIFIED
from penstock.mirror import ends, groups, move, preview, promotion, queues, topics
from penstock.mirror.batches import run_of_nothing
from penstock.mirror.check.comparison import PartitionComparison
from penstock.mirror.kafka import batches, reader
from penstock.mirror.partition import PartitionMirrorCore
from penstock.mirror.source import NO_EPOCH
from penstock.node.coordinators.group.mirrors import copied_offsets, states
from penstock.node.coordinators.group.offsets import committer
from penstock.node.parts import records as record_subsystem
from penstock.node.requests import copied_batches
from penstock.raft.metadata import mirrors
from penstock.v1.mirror_service_pb2 import CopiedBatchesResult
from tests.mutation import Edit, Mutant, failures
from tests.simulation.mirror import run
from tests.simulation.mirror.scripts import SEEDS

_on_fetched, _state = PartitionMirrorCore.on_fetched, PartitionMirrorCore.state
_look = ends.OutputBarrier.look
_position = PartitionMirrorCore.position.fget


def _mutant(name, rule, what, shown, *changes):
    """`shown` is the script, and the check of the audit that must fail."""
    script, check = shown
    return Mutant(
        name, rule, what, changes, worlds=failures(run), budget=1, first_seed=SEEDS[script], shows=(f"{check}:",)
    )


def _nothing(*_):
    return None


def _fills(self, read, now_ms):
    _on_fetched(self, read, now_ms)
    if read.position == self.position and not read.fault and read.bounds.high_watermark > self._offset:
        self._enqueue([run_of_nothing(self._offset, read.bounds.high_watermark, NO_EPOCH)])


def _position_by_name(self):
    position = _position(self)
    return position and position._replace(topic_id=b"")


def _state_with_epoch(self, now_ms, interval_ms):
    state = _state(self, now_ms, interval_ms)
    if state is not None and self._epoch != NO_EPOCH:
        state.source_epoch = self._epoch
    return state


async def _any_end(self, asked, deadline_s):
    partition = self._writable(asked)
    return CopiedBatchesResult(end_offset=partition.log_end_offset, log_start_offset=partition.log_start_offset)


def _replaces_what_was_copied(present, _):
    return present is None or present.origin != COMMIT_ORIGIN_UNSPECIFIED


async def _always_passed(self, *arguments):
    await _look(self, *arguments)
    return ""


MUTANTS = [
    _mutant(
        "aborts ignored",
        "59",
        "the list of aborted transactions is not used",
        ("transactions", "CommittedOnly"),
        (batches, "abort_filter", lambda _: lambda *_: False),
    ),
    _mutant(
        "reads uncommitted",
        "59",
        "a fetch asks for uncommitted records too",
        ("transactions", "CommittedOnly"),
        (reader, "READ_COMMITTED", 0),
    ),
    _mutant(
        "fills to the high watermark",
        "60",
        "offsets below the high watermark that an answer lacks are taken for a gap",
        ("transactions", "NoGap"),
        (PartitionMirrorCore, "on_fetched", _fills),
    ),
    _mutant(
        "follows the start in silence",
        "60",
        "a copy goes on from the source's start when that has passed its end",
        ("retention passes", "NoGap"),
        Edit(PartitionMirrorCore, "_on_start_passed", "if has_begun and", "if False and"),
    ),
    _mutant(
        "resumes without the epoch",
        "61",
        "a new process does not name the stored epoch to the source",
        ("an unclean election", "OneHistory"),
        Edit(PartitionMirrorCore, "on_saved", 'state.HasField("source_epoch")', "False"),
    ),
    _mutant(
        "sources by name",
        "61",
        "a topic that is made again at the source continues the copy of the former one",
        ("a topic is made again", "CommittedOnly"),
        (PartitionMirrorCore, "position", property(_position_by_name)),
        Edit(topics, "stop_of_topic", "if origin.topic_id and", "if False and"),
    ),
    _mutant(
        "offsets of another history",
        "61",
        "a group's offset is copied although the source has diverged below it",
        ("a group reads another history", "NoSkip"),
        Edit(ends, "compare_partitions", 'state.HasField("source_epoch")', "False"),
    ),
    _mutant(
        "epoch stored afterwards",
        "62",
        "batches of a new epoch are sent at once, and the epoch goes with the next report",
        ("an election", "EpochFirst"),
        (PartitionMirrorCore, "_may_send", lambda *_: True),
        (PartitionMirrorCore, "state", _state_with_epoch),
    ),
    _mutant(
        "batches with any token",
        "63",
        "a leader appends the batches of a mirror that was replaced",
        ("a replaced mirror wakes", "Fenced"),
        (copied_batches, "check_token", _nothing),
    ),
    _mutant(
        "state with any token",
        "63",
        "the state of a partition is stored for a mirror that was replaced",
        ("a replaced mirror hears late", "Fenced"),
        (states, "check_token", _nothing),
    ),
    _mutant(
        "offsets with any token",
        "63",
        "offsets are copied for a mirror that was replaced",
        ("a replaced mirror hears late", "Fenced"),
        (copied_offsets, "check_token", _nothing),
    ),
    _mutant(
        "settings with any token",
        "63",
        "a mirror that was replaced changes the topic's settings",
        ("a replaced mirror hears late", "Fenced"),
        (mirrors, "check_expected", _nothing),
    ),
    _mutant(
        "any end counts",
        "64",
        "a leader tells the end of its log, committed or not",
        ("a deposed leader", "TrueEnd"),
        (copied_batches.CopiedBatchWriter, "_certain_end", _any_end),
    ),
    _mutant(
        "no clamp",
        "65",
        "an offset above the end of the copy is sent and taken",
        ("an offset beyond the end", "NoSkip"),
        Edit(groups, "_clamped", "committed.offset <= copy.end", "True"),
        (committer, "_above_end_errors", lambda *_: {}),
    ),
    _mutant(
        "only members protect",
        "66",
        "a copied offset replaces any offset of a group without members",
        ("a group runs on both sides", "CommitsStay"),
        (copied_offsets, "may_replace", lambda *_: True),
    ),
    _mutant(
        "a move is not final",
        "66",
        "a late copy of a running mirror replaces the offsets with which a group has moved",
        ("a group moves", "NoRepeat"),
        (copied_offsets, "may_replace", _replaces_what_was_copied),
    ),
    _mutant(
        "records first",
        "67",
        "records do not wait for the copy of the schemas",
        ("new schemas", "SchemasFirst"),
        (PartitionMirrorCore, "needs_schemas", lambda *_: False),
    ),
    _mutant(
        "no deadline",
        "68",
        "a copy that was behind for longer than tombstones stay is promoted like any other",
        ("a tombstone is missed", "NoStaleKey"),
        (PartitionMirrorCore, "_is_overdue", lambda *_: False),
    ),
    _mutant(
        "offsets do not wait",
        "78",
        "the offsets of groups are copied whatever other partitions lack",
        ("outputs wait behind a transaction", "OutputsFirst"),
        (ends.OutputBarrier, "look", _always_passed),
    ),
    _mutant(
        "offsets wait for decided records",
        "78",
        "offsets wait only for what lies below the first open transaction",
        ("outputs wait behind a transaction", "OutputsFirst"),
        Edit(ends.OutputBarrier, "_lacking", "(here, bounds.high_watermark)", "(here, bounds.stable_end)"),
    ),
    _mutant(
        "offsets do not wait for new topics",
        "78",
        "offsets wait only for topics that are here already",
        ("outputs go to a new topic", "OutputsFirst"),
        (ends, "missing_topics", lambda *_: []),
    ),
    _mutant(
        "a move does not wait",
        "78",
        "`move-group` copies offsets whose outputs are not here",
        ("outputs wait behind a transaction", "OutputsFirst"),
        Edit(move, "_move", "barrier is not None and", "False and"),
    ),
    _mutant(
        "a promotion does not wait",
        "78",
        "a promotion copies offsets whose outputs are in other topics, and not here",
        ("inputs are promoted before their outputs", "OutputsFirst"),
        (promotion, "rises", lambda *_: False),
    ),
    _mutant(
        "deleted offsets stay",
        "78",
        "an offset that the source has deleted stays here",
        ("a group is deleted", "TrueOffsets"),
        (groups, "with_deletions", lambda group, *_, **__: group),
    ),
    _mutant(
        "lag of decided records",
        "79",
        "the lag does not count what lies behind an open transaction",
        ("a transaction hangs", "TrueLag"),
        Edit(PartitionMirrorCore, "on_inspected", "asked_ms, bounds.high_watermark", "asked_ms, bounds.stable_end"),
    ),
    _mutant(
        "check of decided records",
        "79",
        "`check` does not count what lies behind an open transaction",
        ("a transaction hangs", "TrueCheck"),
        Edit(PartitionComparison, "_compare_bounds", "source.high_watermark - max", "source.stable_end - max"),
    ),
    _mutant(
        "dry run of decided records",
        "79",
        "the dry run does not count what lies behind an open transaction",
        ("a transaction hangs", "TrueDryRun"),
        Edit(preview, "left_of", "max(0, bounds.high_watermark", "max(0, bounds.stable_end"),
    ),
    _mutant(
        "lag of known topics",
        "79",
        "the lag does not count a topic that is not here yet",
        ("a new topic is not copied yet", "TrueLag"),
        Edit(PartitionMirrorCore, "state", "now_ms - max(coverage.topics_ms, former.topics_ms)", "0"),
    ),
    _mutant(
        "offsets of any round",
        "79",
        "a new partition reports the age of offsets that were copied without it",
        ("a new topic is not copied yet", "TrueOffsets"),
        Edit(PartitionMirrorCore, "state", "coverage.offsets_ms >= self._held_ms", "True"),
    ),
    _mutant(
        "producer ids from 0",
        "20",
        "both sites count their producer ids from 0",
        ("a site is lost", "Acknowledged"),
        (record_subsystem, "producer_id_base", lambda _: 0),
    ),
    _mutant(
        "open jobs are dropped",
        "80",
        "of a queue only the cursor is copied",
        ("a planned switch", "liveness"),
        Edit(queues, "held_back", "if offset < state.cursor", "if False"),
    ),
]
