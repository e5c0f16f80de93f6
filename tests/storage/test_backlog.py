"""Which writes share a commit, and who waits."""

from types import SimpleNamespace
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from penstock.storage.backlog import COMMIT_BYTES, MOST_BYTES, SMALL_BYTES, WriteBacklog
from penstock.storage.types import PartitionKey
from penstock.storage.writes import Append, CreateLog, DropLog, Write

HALF = COMMIT_BYTES // 2


def append(log: int, size: int, number: int = 0) -> Any:
    """An append to a log, of one batch; `number` tells it from others."""
    batch: Any = SimpleNamespace(payload=bytes(size))
    owner: Any = SimpleNamespace(key=PartitionKey(b"t" * 16, log))
    return Append(owner, number, (batch,))


def groups(backlog: WriteBacklog, *writes: Write) -> list[list[Write]]:
    """What is committed, one group after the other."""
    found = [backlog.next_group(list(writes))]
    while backlog:
        found.append(backlog.next_group([]))
    return found


def test_what_fits_into_a_short_commit_leaves_as_it_came() -> None:
    writes = [append(1, 10), append(2, 10), append(1, 10), CreateLog(PartitionKey(b"t" * 16, 3))]
    assert groups(WriteBacklog(), *writes) == [writes]
    assert WriteBacklog().next_group([]) == []


def test_little_goes_before_much_and_much_takes_turns() -> None:
    heavy = [append(1, HALF, number) for number in range(4)]
    other = [append(2, HALF, number) for number in range(2)]
    quiet = append(3, 100)
    assert groups(WriteBacklog(), *heavy, *other, quiet) == [
        [quiet],
        [heavy[0], other[0]],
        [heavy[1], other[1]],
        [heavy[2], heavy[3]],
    ]


def test_logs_with_little_to_write_do_not_hold_up_the_others_for_ever() -> None:
    backlog = WriteBacklog()
    heavy = [append(1, HALF, number) for number in range(4)]
    quiet = [append(3, 100, number) for number in range(4)]
    assert backlog.next_group([*heavy, quiet[0]]) == [quiet[0]]
    assert backlog.next_group([quiet[1]]) == [quiet[1], *heavy[:2]]
    assert backlog.next_group([quiet[2]]) == [quiet[2]]
    assert backlog.next_group([quiet[3]]) == [quiet[3], *heavy[2:]]
    assert not backlog


def test_slow_syncs_do_not_limit_the_throughput() -> None:
    """Six logs get 2 MB a second in all, and a seventh a little. Each commit takes 1.6 s, whatever its size."""
    backlog = WriteBacklog()
    for number in range(3):
        arrived = [append(7, 100, number), *(append(log % 6, 100_000, number) for log in range(32))]
        assert backlog.next_group(arrived, 1.6) == arrived


def test_commits_stay_short_on_a_disk_that_is_slow_by_its_bandwidth() -> None:
    """The disk writes 10 MB a second, and one commit has stalled."""
    backlog, took_s = WriteBacklog(), 60.0
    arrived, sizes = [append(1, HALF, number) for number in range(40)], list[int]()
    for _ in range(5):
        sizes.append(len(backlog.next_group(arrived, took_s)) * HALF)
        arrived, took_s = [], sizes[-1] / 10e6
    assert (sizes[0], sizes[-1]) == (MOST_BYTES, COMMIT_BYTES)


def test_one_huge_write_is_a_commit_of_its_own() -> None:
    huge = [append(1, 3 * COMMIT_BYTES, number) for number in range(2)]
    assert groups(WriteBacklog(), *huge) == [[huge[0]], [huge[1]]]


SIZES = st.sampled_from([0, 100, SMALL_BYTES, SMALL_BYTES + 1, COMMIT_BYTES])


@given(st.lists(st.lists(st.tuples(st.integers(1, 4), SIZES), max_size=8), max_size=5))
def test_each_log_keeps_its_order_and_nothing_is_lost(arrivals: list[list[tuple[int, int]]]) -> None:
    backlog, taken, number = WriteBacklog(), list[Any](), 0
    for arrived in arrivals:
        writes = [append(log, size, number + place) for place, (log, size) in enumerate(arrived)]
        number += len(writes)
        taken += backlog.next_group(writes)
    while backlog:
        group = backlog.next_group([])
        assert group
        taken += group
    for log in range(1, 5):
        numbers = [write.leader_epoch for write in taken if write.log.key.partition == log]
        assert numbers == sorted(numbers)
    assert len(taken) == number


def test_a_log_is_not_dropped_or_made_again_before_its_earlier_writes() -> None:
    large = [append(1, COMMIT_BYTES, number) for number in range(3)]
    writes = [*large, DropLog(large[0].log.key), CreateLog(large[0].log.key)]
    assert [write for group in groups(WriteBacklog(), *writes) for write in group] == writes
