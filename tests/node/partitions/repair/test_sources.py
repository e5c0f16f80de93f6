"""Rule 74 as a model: whatever logs compact and take from each other, in any order, a key keeps its value.

The tests try two histories of one key. As a program, this module tries all of their length, in some minutes.
"""

from collections.abc import Iterator
from itertools import product

import pytest

from penstock.node.partitions.repair.sources import CompactionStage, Mismatch, RepairedLog
from penstock.storage import LogState

pytestmark = pytest.mark.long

OFFSETS = 4
VALUE, TOMBSTONE, OTHER = "vto"
"""What an offset has. Other keys matter too: the removal of their tombstones raises `tombstones_below`."""

Log = tuple[frozenset[int], CompactionStage]
"""The offsets of the key that are left, and how far the log is compacted."""


def compacted(history: str, log: Log) -> Iterator[Log]:
    """As the real compaction: it looks for keys only from `cleaned_offset` on, and removes tombstones in order."""
    left, (cleaned, removed) = log
    for end in range(cleaned, OFFSETS + 1):
        latest = max((at for at in left if cleaned <= at < end), default=0)
        for below in range(end + 1):
            staying = frozenset(at for at in left if at >= latest and not (history[at] == TOMBSTONE and at < below))
            yield staying, CompactionStage(end, max(removed, below))


def repaired(log: Log, sources: set[Log]) -> Iterator[Log]:
    """Replace ranges that follow each other, each from any source."""
    left, stage = log
    state = LogState(cleaned_offset=stage.cleaned_offset, tombstones_below=stage.tombstones_below)
    drafts = {start: {(left, RepairedLog.at(state, start))} for start in range(OFFSETS + 1)}
    for start, end in product(range(OFFSETS), range(OFFSETS + 1)):
        offsets = frozenset(range(start, end))
        pieces = {(theirs & offsets, source) for theirs, source in sources if offsets}
        for (own, draft), (piece, source) in product(drafts[start], pieces):
            if draft.mismatch(source, start, end) is None:
                drafts[end].add((own - offsets | piece, draft.after(source, start, end)))
    return ((own, draft.stage) for found in drafts.values() for own, draft in found)


def wrong_logs(history: str) -> set[Log]:
    written = frozenset(at for at, kind in enumerate(history) if kind != OTHER)
    logs: set[Log] = set()
    found = {(written, CompactionStage(0, 0))}

    def value(left: frozenset[int]) -> int | None:
        return max(left) if left and history[max(left)] == VALUE else None

    while found != logs and not (wrong := {log for log in found if value(log[0]) != value(written)}):
        logs = found
        found = logs | {each for log in logs for each in (*compacted(history, log), *repaired(log, logs))}
    return wrong


@pytest.mark.parametrize("history", [pytest.param("vtvt", marks=pytest.mark.nightly), "vvto"])
def test_rule_74_no_log_has_a_wrong_value(history: str) -> None:
    assert not wrong_logs(history)


@pytest.mark.parametrize("ignored", Mismatch)
def test_each_mismatch_is_needed(ignored: Mismatch, monkeypatch: pytest.MonkeyPatch) -> None:
    mismatch = RepairedLog.mismatch
    monkeypatch.setattr(RepairedLog, "mismatch", lambda *all_: None if (found := mismatch(*all_)) is ignored else found)
    assert wrong_logs("vtoo")


if __name__ == "__main__":
    for kinds in product((VALUE, TOMBSTONE, OTHER), repeat=OFFSETS):
        print(*kinds, wrong_logs("".join(kinds)) or "right")
