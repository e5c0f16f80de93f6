"""Records of several partitions in the order of their times."""

from hypothesis import given
from hypothesis import strategies as st

from penstock.cli.copying.merge_queue import TimestampMergeQueue
from penstock.client.records import Record


def records(partition: int, times) -> list[Record]:
    return [Record("orders", partition, offset, time, b"k", b"", (), 0) for offset, time in enumerate(times)]


@given(st.lists(st.lists(st.integers(0, 30), max_size=12).map(sorted), min_size=1, max_size=4), st.randoms())
def test_records_come_in_the_order_of_their_times_however_they_arrive(times, rng) -> None:
    logs = {partition: records(partition, each) for partition, each in enumerate(times)}
    left, merging, taken = {partition: list(log) for partition, log in logs.items()}, TimestampMergeQueue(), []
    while any(left.values()):
        partition = rng.choice([partition for partition, log in left.items() if log])
        count = rng.randint(1, 5)
        merging.add(left[partition][:count])
        del left[partition][:count]
        taken += merging.take(logs, lambda partition: not left[partition])
        for partition, log in logs.items():
            done = sum(record.partition == partition for record in taken)
            waiting = merging.waiting(partition)
            assert merging.next_offset(partition) == (done if waiting else None)
            assert done + waiting + len(left[partition]) == len(log)
    assert not merging
    assert [record.timestamp_ms for record in taken] == sorted(time for each in times for time in each)


def test_a_partition_keeps_its_order_if_its_times_go_back() -> None:
    merging = TimestampMergeQueue()
    merging.add(records(0, [5, 1, 9]))
    merging.add(records(1, [2, 3, 4]))
    taken = merging.take([0, 1], lambda _: True)
    assert [(record.partition, record.offset) for record in taken] == [(1, 0), (1, 1), (1, 2), (0, 0), (0, 1), (0, 2)]


def test_what_is_forgotten_may_come_again() -> None:
    merging = TimestampMergeQueue()
    merging.add(records(0, [1, 2]))
    assert merging.take([0, 1], lambda _: False) == []
    merging.clear()
    merging.add(records(0, [1, 2]))
    assert len(merging.take([0], lambda _: True)) == 2
