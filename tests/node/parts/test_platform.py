"""What a node takes from the real machine."""

import logging
from pathlib import Path

import grpc
import hpack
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


def test_a_node_that_uses_h2_logs_no_headers_at_the_level_debug(monkeypatch, caplog) -> None:
    monkeypatch.setenv("PENSTOCK_PURE", "1")
    caplog.set_level(logging.DEBUG)
    caplog.set_level(logging.NOTSET, "hpack")  # and back after the test
    HostPlatform().choose_grpc("nghttp2")
    hpack.Decoder().decode(hpack.Encoder().encode({"authorization": "Bearer secret"}))
    assert "with h2" in caplog.text
    assert "secret" not in caplog.text
