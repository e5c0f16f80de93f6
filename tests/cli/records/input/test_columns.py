"""Columns become a record's key, partition, timestamp and headers."""

import pytest

from penstock.client.text.entries import ColumnError, ColumnMapping, InputRecord

pytestmark = pytest.mark.long

ROW = {"a": "1", "b": '2"', "c": "", "d": None, "p": "3", "t": "2026-01-31 12:00:00+01:00", "ms": "1769857200000"}


def test_each_part_of_a_record() -> None:
    columns = ColumnMapping(("a",), "p", "t", ("b", "d"))
    headers = [("b", b'2"'), ("d", None)]
    assert columns.entry(7, b"v", ROW.__getitem__) == InputRecord(7, b"1", b"v", headers, 3, 1_769_857_200_000)
    assert columns.names == ["a", "p", "t", "b", "d"]
    assert ColumnMapping(timestamp="ms").entry(1, b"", ROW.__getitem__).timestamp_ms == 1_769_857_200_000
    assert ColumnMapping((), "c", "d").entry(1, b"", ROW.__getitem__)[4:6] == (None, None)


def test_one_column_can_be_the_value() -> None:
    assert ColumnMapping(value="b").entry(1, b"whole", ROW.__getitem__).value == b'2"'
    assert ColumnMapping(value="d").entry(1, b"whole", ROW.__getitem__).value is None


def test_several_columns_are_one_key() -> None:
    assert ColumnMapping(("a", "b", "d")).entry(1, b"", ROW.__getitem__).key == b'["1","2\\"",null]'


@pytest.mark.parametrize("text", ["1769857200", "1769857200000000", "01/02/2026", "-2h", "9" * 30, "@5", "²"])
def test_a_time_that_may_be_another_is_refused(text: str) -> None:
    with pytest.raises(ColumnError, match="ms since 1970"):
        ColumnMapping(timestamp="t").entry(1, b"", lambda _: text)


@pytest.mark.parametrize("text", ["-1", "1.0", "x", "9" * 30])
def test_a_partition_is_a_number(text: str) -> None:
    with pytest.raises(ColumnError, match="no number of a partition"):
        ColumnMapping(partition="p").entry(1, b"", lambda _: text)
