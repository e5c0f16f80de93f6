"""Reads of the metadata, and the answers to changes."""

from dataclasses import replace
from typing import Any, cast

import pytest

from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.status import Context
from penstock.protocol.callee import WENT_BACK
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.errors import SubmitRefused
from penstock.raft.metadata.image import EMPTY_IMAGE
from penstock.raft.metadata.view import MetadataCache
from tests.mutation import mutant_of


class Call:
    def __init__(self, left_s: float) -> None:
        self.left_s = left_s

    def time_remaining(self) -> float:
        return self.left_s


def call(left_s: float = 30.0) -> Context:
    context: Any = Call(left_s)
    return cast("Context", context)


async def test_a_node_that_has_not_served_yet_answers_no_read() -> None:
    reader = MetadataReader(MetadataCache(EMPTY_IMAGE), lambda: False)
    with pytest.raises(PenstockError, match="starting"):
        await reader.at_least(0, call())


async def test_a_read_of_a_version_that_does_not_come_says_so() -> None:
    reader = MetadataReader(MetadataCache(EMPTY_IMAGE), lambda: True)
    with pytest.raises(PenstockError, match="version 7"):
        await reader.at_least(7, call(0.02))


async def test_a_node_that_does_not_serve_waits_for_no_version() -> None:
    def check_serving() -> None:
        raise PenstockError(Reason.NOT_SERVING, "cut off")

    reader = MetadataReader(MetadataCache(EMPTY_IMAGE), lambda: True, check_serving=check_serving)
    assert await reader.at_least(0, call()) is EMPTY_IMAGE
    with pytest.raises(PenstockError, match="cut off"):
        await reader.at_least(7, call())


@pytest.mark.parametrize("serves", [False, True])
async def test_a_change_that_was_made_is_never_answered_with_a_refusal(serves: bool) -> None:
    """Otherwise the client would repeat it on another node. A repeated deletion would fail with UNKNOWN_TOPIC."""
    reader = MetadataReader(MetadataCache(EMPTY_IMAGE), lambda: serves)
    await reader.shows(7, call(0.02))


@pytest.mark.parametrize("committed", [6, 7, None], ids=["the cluster went back", "the node lags", "it is cut off"])
async def test_only_a_barrier_shows_that_the_cluster_has_lost_a_version(committed: int | None) -> None:
    assert await says_went_back(MetadataReader, committed) == (committed == 6)
    check = "\n                if self.view.image.version < version:"
    without_barrier = mutant_of(MetadataReader, f"await self._barrier(_wait_s(context)){check}", f"pass{check}")
    assert await says_went_back(without_barrier, committed)


async def says_went_back(kind: type[MetadataReader], committed: int | None) -> bool:
    view = MetadataCache(EMPTY_IMAGE)

    async def barrier(_: float) -> int:
        if committed is None:
            raise SubmitRefused("no leader")
        view.publish(replace(EMPTY_IMAGE, version=committed))
        return (await view.wait_for(committed, 60)).version + 1

    with pytest.raises(PenstockError) as raised:
        await kind(view, lambda: True, barrier).at_least(7, call(0.02))
    return WENT_BACK in raised.value.metadata
