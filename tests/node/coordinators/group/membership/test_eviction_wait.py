"""A new group waits at a limit only for a short time, and only if an idle group may be evicted."""

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.coordinators.group.membership.eviction_wait import EVICTION_WAIT_MS, EvictionWait
from penstock.raft.metadata.image import ConsumerGroupMetadata, MetadataImage

NOW_MS = 10**9
REFUSED = pb.ChangeResult(refusal=pb.REFUSAL_LIMIT, prefix="ads.")


def with_group(name, emptied_ms):
    return MetadataImage(groups={name: ConsumerGroupMetadata(name, 1, 2, emptied_ms=emptied_ms)})


@pytest.mark.parametrize(("name", "emptied_ms"), [("shop.old", 1), ("ads.new", NOW_MS - 1), ("ads.running", 0)])
def test_without_an_idle_group_of_the_prefix_the_refusal_comes_at_once(name, emptied_ms):
    assert not EvictionWait().goes_on("ads.a", REFUSED, with_group(name, emptied_ms), 0, NOW_MS)


def test_the_wait_ends():
    wait, image = EvictionWait(), with_group("ads.old", 1)
    times = (0, EVICTION_WAIT_MS - 1, EVICTION_WAIT_MS)
    assert [wait.goes_on("ads.a", REFUSED, image, at, NOW_MS + at) for at in times] == [True, True, False]
    assert not wait.goes_on("ads.b", pb.ChangeResult(), image, EVICTION_WAIT_MS, NOW_MS)
