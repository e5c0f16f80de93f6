"""What a node takes from the real machine."""

from pathlib import Path

import grpc
import pytest

from penstock.node.parts.platform import HostPlatform
from penstock.protocol.loop_grpc.channel import LoopChannel
from penstock.raft.cluster import RaftConfig
from penstock.raft.journal import RaftJournal
from penstock.raft.metadata.machine import MetadataStateMachine
from tests.nghttp2 import LIBRARIES


@pytest.mark.parametrize("library", LIBRARIES)
async def test_consensus_connects_with_the_chosen_library(library: str, tmp_path: Path) -> None:
    platform, address = HostPlatform(), "127.0.0.1:1"  # no call is made
    platform.choose_grpc(library)
    RaftJournal.format(tmp_path / "raft", "c", 1, founding=True)
    raft = platform.consensus(RaftConfig(1, tmp_path, {1: address}), MetadataStateMachine(lambda _: None))
    await raft.start()
    try:
        async with raft._transport.channel(address) as channel:
            assert isinstance(channel, LoopChannel if library == "nghttp2" else grpc.aio.Channel)
    finally:
        await raft.stop()
