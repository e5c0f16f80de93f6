"""Orders of events that the worlds of the store meet only rarely, arranged by hand."""

import contextlib
import gc
import random

import pytest

from penstock.protocol.batch import ProducerStamp, header_of
from penstock.protocol.markers import marker
from penstock.storage import Append, CommitFailedError, Committer, DropLog, Flush, LogBatch, MoveStart, Store
from penstock.storage.block_index import AT_LATEST_MS
from tests.simulation.store.jobs import Jobs
from tests.simulation.store.volume import Ended, Volume
from tests.storage.integrity import check_integrity
from tests.storage.support import append, batch, done, key, new_log, new_store, options, settle, use_small_limits
from tests.storage.test_transactions import ended, written

pytestmark = pytest.mark.long


def test_batches_leave_the_memory_without_the_garbage_collector(tmp_path, monkeypatch):
    """It goes by the number of objects, so in a node it lets gigabytes of large batches wait."""
    use_small_limits(monkeypatch)
    with contextlib.closing(new_store(tmp_path)) as store:
        log, committer, jobs = new_log(store), Committer(store), Jobs()
        committer.use_threads(jobs)
        gc.collect()
        gc.disable()
        try:
            for at in range(0, 100, 20):
                committer.commit([Append(log, 0, tuple(batch(at + i, value=bytes(500)) for i in range(20)))])
                committer.commit([MoveStart(log, 0, at)])
                while committer.sweep() or jobs.unfinished:
                    for job in list(jobs.unfinished):
                        job.finish()
                assert log.read(at, at + 1, 1 << 20)
            assert store.segments.files()
            assert gc.collect() == 0
        finally:
            gc.enable()


def test_files_are_removed_in_one_job_at_a_time(tmp_path, monkeypatch):
    """Else checkpoints wait behind thousands of them, and appends for the checkpoints."""
    use_small_limits(monkeypatch)
    with contextlib.closing(new_store(tmp_path)) as store:
        logs, committer, jobs = [new_log(store, number) for number in range(4)], Committer(store), Jobs()
        for log in logs:
            append(store, log, *(batch(at, value=bytes(500)) for at in range(20)))
        settle(store)
        assert len(store.environment.segments.lengths()) == 4
        committer.use_threads(jobs)
        for dropped in (logs[:2], logs[2:]):
            done(store, *(DropLog(log.key) for log in dropped))
            while committer.sweep():
                pass
        for _ in range(4):
            (removing,) = jobs.unfinished
            removing.finish()
            committer.sweep()
        assert store.environment.segments.lengths() == {}


def test_records_that_are_trimmed_while_their_segment_is_rewritten_leave_the_disk(tmp_path, monkeypatch):
    use_small_limits(monkeypatch)
    with contextlib.closing(new_store(tmp_path)) as store:
        log, committer, jobs = new_log(store), Committer(store), Jobs()
        append(store, log, *(batch(at, value=b"<value %d>" % at) for at in range(20)))
        settle(store)
        store.environment.now_ms = lambda: 0
        done(store, MoveStart(log, 0, 1))
        settle(store)
        store.environment.now_ms = lambda: AT_LATEST_MS
        committer.use_threads(jobs)
        committer.sweep()
        (rewriting,) = jobs.unfinished
        rewriting.finish()
        done(store, MoveStart(log, 0, 2), Flush(log))
        committer.use_threads(None)
        committer.sweep()  # deletes first, then commits the move
        settle(store)
        store.environment.now_ms = lambda: 2 * AT_LATEST_MS
        settle(store)
        files = b"".join(file.read_bytes() for file in store.environment.segments.path.iterdir())
        assert (b"<value 1>" in files, b"<value 2>" in files) == (False, True)


def test_a_start_after_a_failed_sync_builds_only_on_what_the_disk_has(tmp_path):
    for seed in range(6):
        path, volume = tmp_path / str(seed), Volume(tmp_path / str(seed), random.Random(seed))
        with contextlib.closing(new_store(path, ballast_bytes=0)) as store:
            append(store, new_log(store), batch(0))
        for fails in (True, False):
            volume.mount()
            with contextlib.ExitStack() as stack:
                stack.callback(volume.unmount)
                store = stack.enter_context(contextlib.closing(Store.open(path, options(ballast_bytes=0))))
                log = store.log(key(1))
                if fails:
                    volume.arm("fail", "sync journal", 0)
                    stack.enter_context(pytest.raises(CommitFailedError))
                append(store, log, batch(log.state.log_end_offset))
        volume.lose_power()
        with contextlib.closing(Store.open(path, options(ballast_bytes=0))) as store:
            assert store.log(key(1)).state == log.state


def test_a_store_stays_whose_formatting_was_killed_before_its_last_sync(tmp_path):
    for seed in range(6):
        volume = Volume(tmp_path / str(seed), random.Random(seed))
        volume.path.mkdir()
        with contextlib.ExitStack() as stack:
            stack.callback(volume.unmount)
            while not (volume.path / "data.mdb").exists():
                volume.unmount()
                volume.mount()
                volume.arm("crash", "rename", 0)
                with pytest.raises(Ended):
                    Store.format(volume.path, cluster_id="cluster", node_id=1)
            volume.unmount()
            volume.mount()
            store = stack.enter_context(contextlib.closing(Store.open(volume.path, options(ballast_bytes=0))))
            append(store, new_log(store), batch(0))
        volume.lose_power()
        with contextlib.closing(Store.open(volume.path, options(ballast_bytes=0))) as store:
            assert store.log(key(1)).state.log_end_offset == 1


def test_a_checkpoint_does_not_change_which_batches_are_aborted(tmp_path):
    """The first marker is of another epoch, and ends nothing."""
    aborts = [marker(7, epoch, committed=False, now_ms=1) for epoch in (1, 0)]
    batches = [batch(0, stamp=ProducerStamp(7, 0, 0), transactional=True)]
    batches += [LogBatch(at, at, 0, 1, header_of(one), one.SerializeToString()) for at, one in enumerate(aborts, 1)]
    with contextlib.closing(new_store(tmp_path)) as store:
        for stored in range(3):
            log = new_log(store, stored)
            done(store, Append(log, 0, tuple(batches[:stored])), Flush(log))
            append(store, log, *batches[stored:])
            before = log.aborted([(7, 0)])
            settle(store)
            assert log.aborted([(7, 0)]) == before


def begin_checkpoint(store):
    """Let a checkpoint write its segments. The next `finish` commits it."""
    committer, jobs = Committer(store), Jobs()
    committer.use_threads(jobs)
    store.checkpoints._begin(is_urgent=True)
    assert jobs.unfinished
    for job in jobs.unfinished:
        job.finish()
    committer.use_threads(None)


def test_transactions_that_are_aborted_during_a_checkpoint_stay_aborted(tmp_path):
    with contextlib.closing(new_store(tmp_path)) as store:
        log = new_log(store)
        append(store, log, written(0, 7), ended(1, 7, committed=False), written(2, 7, 1), written(3, 8))
        begin_checkpoint(store)
        append(store, log, ended(4, 7, 1, committed=False), ended(5, 8, committed=True))
        for step in (store.checkpoints.finish, lambda: settle(store)):
            step()
            assert log.read_decided(0, 6, 2**20)[1] == {0, 1, 2, 4}
        check_integrity(store)


def test_a_checkpoint_names_no_segment_that_was_deleted_while_it_appended_to_it(tmp_path, monkeypatch):
    use_small_limits(monkeypatch)
    sent = [batch(at, value=bytes(700)) for at in range(4)]
    with contextlib.closing(new_store(tmp_path)) as store:
        log = new_log(store)
        append(store, log, *sent[:2])
        settle(store)
        done(store, MoveStart(log, 0, 2), Flush(log))
        append(store, log, *sent[2:])
        begin_checkpoint(store)
        Committer(store).sweep()  # deletes first, then commits the move
        settle(store)
    with contextlib.closing(Store.open(tmp_path, options())) as store:
        assert store.log(key(1)).read(2, 4, 2**20) == sent[2:]


def test_a_segment_that_is_deleted_while_it_is_rewritten_is_no_damage(tmp_path, monkeypatch):
    use_small_limits(monkeypatch)
    with contextlib.closing(new_store(tmp_path)) as store:
        log, committer, jobs, files = new_log(store), Committer(store), Jobs(), store.environment.segments
        append(store, log, *(batch(at) for at in range(20)))
        settle(store)
        store.environment.now_ms = lambda: 0
        done(store, MoveStart(log, 0, 1))
        settle(store)
        store.environment.now_ms = lambda: AT_LATEST_MS
        files.read = jobs.pausing(files.read)
        committer.use_threads(jobs)
        committer.sweep()
        (rewriting,) = jobs.unfinished
        rewriting.advance()
        committer.use_threads(None)
        done(store, MoveStart(log, 0, 20), Append(log, 0, (batch(20),)), Flush(log))
        while files.lengths():
            committer.sweep()
        rewriting.finish()
        settle(store)
        assert (log.read(20, 21, 1), list(store.environment.early_damage)) == ([batch(20)], [])
