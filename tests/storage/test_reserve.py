"""What a full store takes from its reserve, how far, and that room for deleting and compaction remains."""

import contextlib
import os

import pytest

from penstock.protocol.batch import header_of
from penstock.protocol.markers import marker
from penstock.storage import Append, DropLog, Flush, MoveStart, ReserveUse, StoreFullError
from penstock.storage.disk_space import DiskSpaceState
from tests.storage.support import batch, done, error_of, formatted, key, new_log, new_store
from tests.storage.test_disk_space import MIB, fill, sweep_all
from tests.storage.test_disk_space_state import fill_disk, free_bytes, look, open_default, shared  # noqa: F401  a fixture

LIMIT = 8 * MIB
RESERVE = LIMIT // 8
VALUE = os.urandom(20_000)


def write(store, log, *, is_marker=False):
    """Return whether the store took an append."""
    one = batch(log.state.log_end_offset, value=VALUE)
    if is_marker:
        message = marker(1, 0, committed=True, now_ms=1)
        one = one._replace(header=header_of(message), payload=message.SerializeToString())
    error = error_of(store, Append(log, 0, (one,)))
    assert error is None or isinstance(error, StoreFullError)
    return error is None


def use_up(store, log):
    """Return how many bytes the log took."""
    before = log.state.size_bytes
    while write(store, log):
        sweep_all(store)
    return log.state.size_bytes - before


def log_with(store, use, number):
    log = new_log(store, number)
    log.reserve_use = use
    return log


@pytest.fixture
def full(tmp_path):
    with contextlib.closing(new_store(tmp_path / "store", limit_bytes=LIMIT)) as store:
        fill(store, heap := new_log(store))
        use_up(store, heap)
        assert (look(store), store.room.has_reserve) == (DiskSpaceState.FULL, True)
        yield store


@pytest.mark.parametrize(
    ("use", "takes_marker", "takes_batch"),
    [
        (ReserveUse.NONE, False, False),
        (ReserveUse.MARKERS, True, False),
        (ReserveUse.REPLICATION, True, True),
        (ReserveUse.ALL, True, True),
    ],
)
def test_the_reserve_is_for_markers_needed_replicas_and_internal_topics(full, use, takes_marker, takes_batch):
    log = log_with(full, use, 2)
    assert (write(full, log, is_marker=True), write(full, log)) == (takes_marker, takes_batch)


@pytest.mark.parametrize(("lag_bytes", "is_copied"), [(RESERVE // 2, True), (RESERVE, False)])
def test_a_follower_gets_the_reserve_only_if_it_can_catch_up(full, lag_bytes, is_copied):
    log = log_with(full, ReserveUse.REPLICATION, 2)
    log.leader_mark = lag_bytes // len(VALUE)
    assert write(full, log) == is_copied


def test_replication_leaves_a_part_and_the_reserve_comes_back_when_an_internal_topic_shrinks(full):
    copied, internal = log_with(full, ReserveUse.REPLICATION, 2), log_with(full, ReserveUse.ALL, 3)
    assert not full.room.is_reserve_low
    assert use_up(full, copied) > RESERVE // 2
    assert (full.room.has_reserve, full.room.is_reserve_low) == (True, True)
    assert write(full, copied, is_marker=True)
    assert use_up(full, internal) > RESERVE // 8
    assert (look(full), full.room.has_reserve) == (DiskSpaceState.FULL, False)
    assert full.room.stats.used <= LIMIT + RESERVE
    assert not write(full, copied, is_marker=True)
    done(full, MoveStart(internal, 0, internal.state.log_end_offset), Flush(internal))
    sweep_all(full)
    assert (look(full), full.room.has_reserve) == (DiskSpaceState.FULL, True)
    assert write(full, internal)


@pytest.mark.long
@pytest.mark.parametrize("by_others", [False, True])
def test_a_reserve_that_is_used_up_on_a_real_disk_loses_nothing_and_deleting_works(shared, by_others):  # noqa: F811  the fixture
    path = formatted(shared / "store")
    with contextlib.closing(open_default(path)) as store:
        internal = log_with(store, ReserveUse.ALL, 2)
        fill(store, new_log(store))
        sweep_all(store)
        if by_others:
            fill_disk(shared)
        assert use_up(store, internal) > store.environment.ballast.kept_bytes
        assert (look(store), store.room.has_reserve) == (DiskSpaceState.FULL, False)
        assert by_others or free_bytes(shared) > store.environment.reserve_bytes // 4
        assert store.room.can_spare(store.environment.ballast.kept_bytes // 2), "compaction has room"
        end = internal.state.log_end_offset
    with contextlib.closing(open_default(path)) as store:
        assert len(store.log(key(2)).read(0, end, 2**40)) == end
        done(store, DropLog(key(1)))
        sweep_all(store)
        assert look(store) is not DiskSpaceState.FULL
