"""Which calls between nodes are refused, and what their callers hear. Over real gRPC."""

import asyncio
import contextlib

import grpc
import pytest

from penstock.node.cluster import peers
from penstock.node.services.rpc.callee_check import PeerCalleeCheckInterceptor, at_both_paths
from penstock.node.services.rpc.server import new_server
from penstock.node.settings.config import Endpoint
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome
from penstock.raft.callee import (
    CONSENSUS_PATH,
    HEADER,
    WRONG_CALLEE,
    Callee,
    addressed,
    metadata_for,
    refusal,
    wrong_callee,
)
from tests.lost_status import refusing_during_a_write

OLDER = None
"""A caller of a version before 0.8, which names nobody."""
OTHER_PATH = "/service/Method"
SESSION_PATHS = [f"/penstock.internal.v1.ControllerService/{method}" for method in ("Register", "Heartbeat")]


@pytest.mark.parametrize(
    ("own", "callers", "consensus", "sessions", "others"),
    [
        ("a", "a", True, True, True),
        ("a", "b", False, False, False),
        ("a", "", True, True, False),
        ("", "a", True, False, False),
        ("a", "upgraded:", False, False, False),
        ("upgraded:", "a", False, False, False),
        ("upgraded:a", "upgraded:a", True, True, True),
        ("upgraded:a", "upgraded:b", False, False, False),
        ("upgraded:a", "upgraded:", True, True, False),
        ("upgraded:", "upgraded:a", True, False, False),
        ("upgraded:", "upgraded:", True, True, True),
        ("upgraded:", OLDER, False, False, False),
        ("", OLDER, False, False, False),
        ("upgraded:a", OLDER, False, False, False),
        ("a", OLDER, False, False, False),
    ],
)
def test_a_node_that_is_behind_may_only_catch_up(own, callers, consensus, sessions, others):
    metadata = () if callers is OLDER else metadata_for(Callee("c", callers, 1, frozenset({b"former", b"kept"})))
    paths = (CONSENSUS_PATH, *SESSION_PATHS, OTHER_PATH)
    admitted = [refusal(Callee("c", own, 1, frozenset({b"kept", b"new"})), path, metadata) is None for path in paths]
    assert admitted == [consensus, sessions, sessions, others]


@pytest.mark.parametrize("path", SESSION_PATHS)
def test_a_namesake_without_a_uuid_gets_no_session(path):
    metadata = metadata_for(Callee("c", "upgraded:", 1, frozenset({b"theirs"})))
    refused = refusal(Callee("c", "upgraded:a", 1, frozenset({b"ours"})), path, metadata)
    assert refused.is_stranger
    assert "another cluster of the same name" in refused.text


def test_the_journals_of_a_large_cluster_fit_into_the_metadata_of_a_call():
    journal_ids = frozenset(number.to_bytes(16) for number in range(1000))
    metadata = metadata_for(Callee("c", "upgraded:", 1, journal_ids))
    assert len(metadata[0][1]) < 2000
    assert refusal(Callee("c", "upgraded:a", 1, journal_ids), SESSION_PATHS[0], metadata) is None


@pytest.mark.parametrize("path", [CONSENSUS_PATH, OTHER_PATH])
@pytest.mark.parametrize("cluster_uuid", ["", "upgraded:", "a"])
def test_a_call_for_another_node_or_name_is_refused(path, cluster_uuid):
    own = Callee("c", cluster_uuid, 1)
    assert "is for node 2 of cluster 'c'" in refusal(own, path, metadata_for(own._replace(node_id=2))).text
    assert "is for node 1 of cluster 'd'" in refusal(own, path, metadata_for(own._replace(cluster_id="d"))).text
    assert "cannot read" in refusal(own, path, [(HEADER, b"\xff")]).text


def test_a_strangers_name_is_shown_short_and_as_text():
    text = refusal(Callee("c", "a", 1), OTHER_PATH, metadata_for(Callee("\x1b\n" * 2000, "x" * 4000, 1))).text
    assert text.isprintable()
    assert len(text) < 1500


@contextlib.asynccontextmanager
async def listener(own):
    """A peer listener, and the requests that its handler has got. Without `own`, as versions before 0.8 have it."""
    served = []

    async def serve(request, _):
        served.append(request)
        return request

    async def stream(request, _):
        served.append(request)
        yield request

    server = new_server([] if own is OLDER else [PeerCalleeCheckInterceptor(lambda: own)])
    methods = {
        "Method": grpc.unary_unary_rpc_method_handler(serve),
        "Stream": grpc.unary_stream_rpc_method_handler(stream),
    }
    services = server if own is OLDER else at_both_paths(server)
    services.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("service", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            yield channel, served
    finally:
        await server.stop(None)


@pytest.mark.parametrize(
    ("own", "named"),
    [
        (Callee("größe", "a", 1), Callee("größe", "a", 1)),
        (Callee("c", "upgraded:", 1), Callee("c", "upgraded:", 1)),
        (OLDER, Callee("c", "upgraded:", 1)),
    ],
)
async def test_the_node_that_is_meant_serves(own, named):
    async with listener(own) as (channel, _):
        channel = addressed(channel, lambda: named)  # noqa: PLW2901  the bare one is of no use here
        assert await channel.unary_unary(OTHER_PATH)(b"x", timeout=60) == b"x"
        assert [item async for item in channel.unary_stream("/service/Stream")(b"y", timeout=60)] == [b"y"]


@pytest.mark.parametrize("own", [Callee("c", "b", 1), Callee("d", "a", 1), Callee("c", "a", 2), OLDER])
async def test_a_stranger_serves_nothing_and_the_caller_hears_that_nothing_happened(own):
    async with listener(own) as (bare, served):
        channel = addressed(bare, lambda: Callee("c", "a", 1))
        with pytest.raises(PenstockError) as refused:
            await answer_of(channel.unary_unary(OTHER_PATH)(b"x", timeout=60))
        with pytest.raises(grpc.aio.AioRpcError):
            await channel.unary_stream("/service/Stream")(b"y", timeout=60).read()
    assert served == []
    assert refused.value.outcome is Outcome.RETRIABLE
    assert WRONG_CALLEE in refused.value.metadata


@pytest.mark.parametrize("kind", ["unary", "stream"])
@pytest.mark.parametrize(("own", "cluster_uuid"), [(Callee("c", "upgraded:", 2), "upgraded:"), (OLDER, "a")])
async def test_a_channel_that_has_reached_a_stranger_is_replaced(own, cluster_uuid, kind, monkeypatch):
    """gRPC looks a name up again only when it cannot connect, and a stranger lets it connect."""
    monkeypatch.setattr(peers, "FAILING_S", -1.0)
    meant = Callee("c", cluster_uuid, 1)
    async with listener(own) as (to_stranger, _), listener(meant) as (to_meant, served):
        opened, peer = iter((to_stranger, to_meant)), peers.PeerEndpoint(Endpoint("name", 1))
        channels = peers.PeerChannelPool(lambda _: peer, lambda _: meant, lambda *_: next(opened))
        async with asyncio.timeout(60):
            while not served:
                channel = channels.present(1)
                with contextlib.suppress(grpc.aio.AioRpcError):
                    if kind == "unary":
                        await channel.unary_unary(OTHER_PATH)(b"x")
                    else:
                        await channel.unary_stream("/service/Stream")(b"x").read()
        assert channels.present(1) is channel
        await channels.close()


async def test_a_channel_notes_a_stranger_whose_refusal_has_crossed_a_write() -> None:
    async with refusing_during_a_write(wrong_callee("this is node 3")) as address:
        async with addressed(grpc.aio.insecure_channel(address), lambda: Callee("c", "", 2)) as channel:
            with pytest.raises(grpc.aio.AioRpcError, match="Internal error from Core"):
                await channel.stream_stream(OTHER_PATH)().write(b"")
        assert channel.has_met_stranger
