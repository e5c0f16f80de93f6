"""What a node hears of the conditions of others, and what it says where it hears nothing."""

import grpc
import pytest

from penstock.internal.v1 import conditions_pb2_grpc
from penstock.node.cluster.vitals.conditions import HealthCondition
from penstock.node.cluster.vitals.shell import ActiveHealthCondition
from penstock.node.services.health import cluster_health
from penstock.node.services.health.cluster_health import NodeConditionsService
from penstock.raft.metadata.view import MetadataCache
from tests.node.cluster.test_metadata_propagation import image

pytestmark = pytest.mark.long

ENDED = HealthCondition("CERTIFICATE_ENDED", "it has ended", "node.pem", is_problem=True, details={"day": "today"})


@pytest.mark.parametrize(
    ("other", "problems", "warnings"),
    [("present", ["CERTIFICATE_ENDED"], []), ("gone", ["BROKER_SILENT"], [])],
)
async def test_the_other_node_is_asked(
    other: str, problems: list[str], warnings: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_health, "CONDITIONS_TIMEOUT_S", 60.0)
    server = grpc.aio.server()
    port = server.add_insecure_port("127.0.0.1:0")
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:

        async def to(_: int) -> grpc.aio.Channel:
            return channel

        second = NodeConditionsService(
            2, MetadataCache(image(1)), lambda now_ms: [ActiveHealthCondition(ENDED, now_ms - 7_000)], to
        )
        conditions_pb2_grpc.add_ConditionsServiceServicer_to_server(second, server)
        await server.start()
        if other == "gone":
            await server.stop(None)
        found = await NodeConditionsService(1, MetadataCache(image(1)), lambda _: [], to).of_all()
        await server.stop(None)
    assert [one.reason for one in found.problems] == problems
    assert [one.reason for one in found.warnings] == warnings
    assert all(one.metadata["node_id"] == "2" for one in (*found.problems, *found.warnings))
    assert all(one.details == {"day": "today"} for one in found.problems if one.age_ms)
    assert all((one.age_ms, one.metadata["file"]) == (7_000, "node.pem") for one in found.problems if one.age_ms)
