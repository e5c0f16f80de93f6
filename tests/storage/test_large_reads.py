"""A read does not load a large batch for which it has no room."""

import contextlib
from pathlib import Path
from unittest import mock

from penstock.storage.blocks import BLOCK_BYTES
from tests.storage.support import append, batch, new_log, new_store, settle


def test_a_large_batch_that_does_not_fit_is_not_loaded(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path, ballast_bytes=0)) as store:
        log = new_log(store)
        batches = [batch(at, value=b"v" * 2 * BLOCK_BYTES) for at in range(3)]
        append(store, log, *batches)
        settle(store)
        size, segments = len(batches[0].payload), store.environment.segments
        for max_bytes, count in ((1, 1), (2 * size - 1, 1), (2 * size, 2), (3 * size - 1, 2), (4 * size, 3)):
            with mock.patch.object(segments, "read", wraps=segments.read) as read:
                assert log.read(0, 3, max_bytes) == batches[:count]
            assert read.call_count == count
