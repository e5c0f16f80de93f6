"""Keeps with each committed offset of a compacted topic since when its group reads on (rule 133). Pure.

Consumers need that to tell a group that tombstones have not waited for from one that began after they had gone.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from penstock.node.coordinators.group.offsets.records import OffsetCommitValue
from penstock.protocol.tombstones import ReadingStart


def with_reading_start(commit: OffsetCommitValue, replaced: OffsetCommitValue | None) -> OffsetCommitValue:
    """Return the commit, with the start of the one that it replaces if a member has read on from there.

    Otherwise it keeps its own: the group is new, has gone back, or was moved by an operator.
    """
    if commit.reading_start is None or replaced is None or not commit.member_id or commit.offset < replaced.offset:
        return commit
    return commit._replace(reading_start=replaced.reading_start or ReadingStart(replaced.commit_time_ms))
