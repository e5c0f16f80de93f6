"""Which groups count as used once. Each case passes its records through their stored form."""

import pytest

from penstock.internal.v1.offsets_pb2 import COMMIT_ORIGIN_COPIED
from penstock.node.coordinators.group.client_assigned.core import SavedClassicGroup
from penstock.node.coordinators.group.offsets.records import (
    ClientAssignedGroupRecord,
    MemberPartitionCount,
    OffsetCommitRecord,
    OffsetCommitValue,
    RebalanceHistoryEntry,
    RebalanceRecord,
    decode,
    encode,
)
from penstock.node.coordinators.group.offsets.table import CommittedOffsetTable
from penstock.node.coordinators.group.offsets.usage import DAY_MS, Runs, with_first_commit, with_first_copy
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition

START, HOUR = 100 * DAY_MS, DAY_MS // 24
RUN = (DAY_MS, DAY_MS + 5)


class Group:
    """`counts` are the numbers of members in its generations. None stands for one that the log lacks."""

    def __init__(self, *counts):
        self.table, self.generation = CommittedOffsetTable(), len(counts)
        for generation, count in reversed(list(enumerate(counts, 1))):
            if count is not None:
                members = (MemberPartitionCount("m", "", 1),) * count
                self.store(RebalanceRecord("g", generation, RebalanceHistoryEntry(START, "", members)))

    def store(self, record):
        self.table.apply(decode(*encode(record)))
        return self

    def write(self, stamp, commit, index=0):
        partition = GroupPartition(bytes(16), index)
        return self.store(OffsetCommitRecord("g", partition, stamp(commit, self.table.committed("g", partition))))

    def commit(self, member="", after=0, index=0):
        return self.write(with_first_commit, OffsetCommitValue(1, None, "", START + after, member), index)

    def commit_at_older_node(self, member=""):
        return self.write(lambda commit, _: commit, OffsetCommitValue(1, None, "", START, member))

    def restore(self, run=None, index=0):
        commit = OffsetCommitValue(1, commit_time_ms=START, single_run=run)
        return self.write(lambda *both: with_first_commit(*both, is_restored=True), commit, index)

    def copy(self, offset=1, after=0, run=None):
        copy = OffsetCommitValue(offset, commit_time_ms=START + after, origin=COMMIT_ORIGIN_COPIED, single_run=run)
        return self.write(with_first_copy, copy)

    def assigned_by_clients(self, generation):
        return self.store(ClientAssignedGroupRecord("g", SavedClassicGroup(generation, "", "", "", ()), START))

    def usage(self, emptied_after=0):
        return self.table.usage(ConsumerGroupMetadata("g", 1, self.generation, emptied_ms=START + emptied_after))


CASES = {
    "one member": (Group(1, 0).commit("a").commit("a", 30 * DAY_MS), Runs.ONE),
    "workers that end in turns": (Group(1, 3, 3, 2, 1, 0).commit("a").commit("b", HOUR), Runs.ONE),
    "a second consumer at once": (Group(1, 0, 1, 0).commit("a").commit("b", HOUR - 1), Runs.ONE),
    "a second run after an hour": (Group(1, 0, 1, 0).commit("a").commit("b", HOUR), Runs.SEVERAL),
    "a first run without records": (Group(1, 0, 1, 0).commit("b", DAY_MS), Runs.SEVERAL),
    "a rolling restart": (Group(2, 1, 2, 0).commit("a").commit("a", HOUR), Runs.SEVERAL),
    "a static member that was replaced": (Group(1, 0).commit("a").commit("b", DAY_MS), Runs.SEVERAL),
    "a gap in the history": (Group(1, None, 1, 0).commit("a"), Runs.UNKNOWN),
    "one run without members": (Group().commit().commit(after=HOUR - 1), Runs.ONE),
    "two runs without members": (Group().commit().commit(after=HOUR), Runs.SEVERAL),
    "the second in another partition": (Group().commit().commit(after=HOUR, index=1), Runs.SEVERAL),
    "set by an operator before": (Group(1, 0).commit().commit("a").commit("a"), Runs.ONE),
    "set by an operator long before": (Group(1, 0).commit().commit("a", HOUR), Runs.SEVERAL),
    "set by an operator afterwards": (Group(1, 0).commit("a").commit(after=HOUR), Runs.SEVERAL),
    "one generation of clients that assign": (Group().assigned_by_clients(1).commit("a"), Runs.ONE),
    "two of them": (Group().assigned_by_clients(2).commit("a").commit("a", HOUR), Runs.SEVERAL),
    "two of them at once": (Group().assigned_by_clients(2).commit().commit("a"), Runs.ONE),
    "two of them at an older node": (Group().assigned_by_clients(2).commit_at_older_node("a"), Runs.SEVERAL),
    "one after other members": (Group(1, 0).assigned_by_clients(1).commit("a", HOUR), Runs.SEVERAL),
    "one run at an older node": (Group(1, 0).commit_at_older_node("a"), Runs.ONE),
    "two runs at an older node": (Group(1, 0, 1, 0).commit_at_older_node("b"), Runs.SEVERAL),
    "no members at an older node": (Group().commit_at_older_node().commit(), Runs.UNKNOWN),
    "restored": (Group().restore(), Runs.UNKNOWN),
    "restored, and run without members": (Group().restore().commit(), Runs.UNKNOWN),
    "restored, and run": (Group(1, 0).restore().commit("a"), Runs.SEVERAL),
    "restored after one run": (Group().restore(RUN), Runs.ONE),
    "restored after one run, in part": (Group().restore(RUN).restore(index=1), Runs.UNKNOWN),
    "restored after one run, and joined": (Group(1, 0).restore(RUN), Runs.UNKNOWN),
    "restored after one run, and run": (Group().restore(RUN).commit(), Runs.UNKNOWN),
    "mirrored after one run": (Group().copy().copy(run=RUN), Runs.ONE),
    "mirrored after a second run": (Group().copy(run=RUN).copy(), Runs.UNKNOWN),
    "mirrored": (Group().copy(), Runs.UNKNOWN),
    "mirrored, and run without members": (Group().copy().commit(), Runs.UNKNOWN),
    "mirrored, and run": (Group(1, 0).copy().commit("a"), Runs.SEVERAL),
}


@pytest.mark.parametrize(("group", "runs"), CASES.values(), ids=CASES)
def test_the_runs_of_a_group(group, runs):
    assert group.usage().runs is runs


def test_a_group_is_abandoned_seven_days_after_its_last_member_and_its_last_commit():
    for usage in (Group(1, 0).commit("a").usage(emptied_after=9), Group().commit(after=9).usage()):
        assert [usage.is_abandoned(START + 7 * DAY_MS + more) for more in (8, 9)] == [False, True]
    assert not Group(1, 0, 1, 0).commit("a").usage(emptied_after=HOUR).is_abandoned(START + 1_000 * DAY_MS)


def test_a_mirror_that_repeats_an_offset_does_not_use_the_group():
    assert Group().copy(1).copy(2, after=5).copy(2, after=DAY_MS).usage().last_ms == START + 5


def test_a_short_run_is_finished_but_a_service_that_has_stopped_is_not():
    group = Group(1, 0).commit("a")
    assert [group.usage(emptied_after=span).is_finished for span in (DAY_MS - 1, DAY_MS)] == [True, False]
    assert not Group(1, 0, 1, 0).commit("a").usage(emptied_after=HOUR).is_finished
    assert not Group().restore().usage().is_finished


def test_a_restored_or_copied_group_keeps_the_times_of_its_only_run():
    for usage in (Group().restore(RUN).usage(), Group().copy(run=RUN).usage()):
        assert (usage.first_ms, usage.last_ms, usage.is_finished) == (*RUN, True)
