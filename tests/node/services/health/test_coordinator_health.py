"""Coordinators that failed on any node are warned of for a while."""

import grpc

from penstock.internal.v1 import faults_pb2_grpc
from penstock.node.process.counters import NodeCounters
from penstock.node.services.health.cluster_health import RECENT_MS, CoordinatorFaultsService
from penstock.raft.metadata.view import MetadataCache
from tests.node.cluster.test_metadata_propagation import image


async def test_a_fault_on_another_node_is_told_for_ten_minutes() -> None:
    here, there = NodeCounters(), NodeCounters()
    here.note_fault("__offsets", 3, 1_000)
    there.note_fault("__transactions", 0, 2_000)
    there.note_fault("__transactions", 0, 3_000)
    now_ms = 4_000
    server = grpc.aio.server()
    port = server.add_insecure_port("127.0.0.1:0")
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:

        async def to(_: int) -> grpc.aio.Channel:
            return channel

        first, second = (
            CoordinatorFaultsService(node_id, MetadataCache(image(1)), counters, to, lambda: now_ms)
            for node_id, counters in ((1, here), (2, there))
        )
        faults_pb2_grpc.add_FaultsServiceServicer_to_server(second, server)
        await server.start()
        told = [(one.metadata["node_id"], one.message) for one in await first.warnings()]
        assert [node_id for node_id, _ in told] == ["1", "2"]
        assert "partition 3 of '__offsets' has failed once on broker 1" in told[0][1]
        assert "partition 0 of '__transactions' has failed 2 times on broker 2" in told[1][1]
        now_ms += RECENT_MS
        assert await first.warnings() == []
        await server.stop(None)
