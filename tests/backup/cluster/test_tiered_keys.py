"""Keys whose records are only in a tier, on real nodes."""

import pytest

from penstock.protocol.reasons import Reason
from tests.backup.cluster.test_tiered_topics import tiered_cluster
from tests.backup.operating import (
    TIERED,
    backup,
    local_start_reaches,
)
from tests.cluster.keys.calling import Keys, refusal

pytestmark = pytest.mark.nightly


async def check(topic):
    assert [one and one.value for one in await topic.get(b"k", b"deleted", b"absent")] == [b"2", None, None]
    assert await topic.history(b"k") == [b"1", b"2"]
    error = await refusal(topic.append(b"k", None, b"v"))
    assert (error.reason, error.metadata["offset"]) == (Reason.KEY_CHANGED, "1")


async def test_keys_are_found_in_the_tier_also_where_a_restore_has_left_empty_batches(tmp_path):
    location = tmp_path / "location"
    with tiered_cluster(tmp_path / "old", location) as cluster:
        async with Keys(cluster, 1, **TIERED) as topic:
            await topic.put(b"k", b"1", b"2")
            await topic.put(b"deleted", b"v", None)
            last = await topic.put(b"last", b"v")
            await backup(cluster, "create", location)
            await local_start_reaches(topic.admin, topic.name, last)
            await check(topic)
    with tiered_cluster(tmp_path / "new", location) as cluster:
        await backup(cluster, "restore", location, "--attach", "--take-over")
        async with Keys(cluster, 1) as restored:
            restored.name = topic.name
            await check(restored)
            await restored.append(b"k", 1, b"3")
            assert await restored.history(b"k") == [b"1", b"2", b"3"]
