"""Topics that are deleted and made again, by hand: what must pass, and what must fail."""

from pathlib import Path

import pytest

from tests.chaos.checker.group_book import GroupBook

pytestmark = pytest.mark.long


def book_with(folder: Path, *rounds: dict[str, list[int]]) -> GroupBook:
    book = GroupBook(folder)
    book.write(2)
    book.recorder.note("again-1-java", "remade_told", line={"f": "group_joined"})
    for unread in rounds:
        book.recorder.read("c1/remake1.0", "remade", book.now, topic="again", written=9, unread=unread)
    return book


def test_readers_get_all_of_each_topic(tmp_path: Path) -> None:
    verdict = book_with(tmp_path, {}, {}).judge(2)
    assert (verdict.valid, verdict.counts["remade"]["ok"]) == (True, 2)


def test_a_reader_goes_on_at_its_old_offset(tmp_path: Path) -> None:
    verdict = book_with(tmp_path, {}, {"again-1-java": [11, 12]}).judge(2)
    assert verdict.found == {"remade-unread": 1}
    assert verdict.anomalies[0].message == "group again-1-java did not get 2 of 9 records of the new topic: 11, 12"
