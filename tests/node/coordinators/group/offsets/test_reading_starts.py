"""Since when a group reads on in a compacted partition (rule 133)."""

import pytest

from penstock.node.coordinators.group.offsets.reading_starts import with_reading_start
from penstock.node.coordinators.group.offsets.records import OffsetCommitRecord, OffsetCommitValue, decode, encode
from penstock.protocol.tombstones import ReadingStart
from penstock.raft.metadata.image import GroupPartition

FIRST, LATER = ReadingStart(1_000, 3), ReadingStart(9_000, 8)
STORED = OffsetCommitValue(5, commit_time_ms=2_000, member_id="a", reading_start=FIRST)


@pytest.mark.parametrize(
    ("offset", "member_id", "replaced", "expected"),
    [
        (5, "b", STORED, FIRST),
        (6, "a", STORED, FIRST),
        (4, "a", STORED, LATER),
        (5, "", STORED, LATER),
        (5, "a", None, LATER),
        (6, "a", STORED._replace(reading_start=None), ReadingStart(2_000, 0)),
    ],
)
def test_rule_133_a_start_lasts_while_members_read_on(offset, member_id, replaced, expected):
    commit = OffsetCommitValue(offset, member_id=member_id, reading_start=LATER)
    assert with_reading_start(commit, replaced).reading_start == expected


def test_the_start_is_stored():
    record = OffsetCommitRecord("g", GroupPartition(bytes(16), 0), STORED)
    assert decode(*encode(record)) == record
