"""What a Consume stream says beside an error, so that clients can go on from there."""

import grpc
import pytest

from penstock.node.partitions import AppendRequest
from penstock.node.services.records.consumer_service import ConsumerService
from penstock.node.services.rpc.server import new_server
from penstock.node.settings.config import NodeLimits
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.protocol.errors import from_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.view import MetadataCache
from penstock.storage import MoveStart
from penstock.v1 import common_pb2, consumer_service_pb2, consumer_service_pb2_grpc
from tests.node.partitions.replica import KEY, TIMEOUT_MS, Replica
from tests.node.requests.locators import lone_locator


@pytest.mark.parametrize(
    ("position", "reason"),
    [({"fetch_offset": 1}, Reason.OFFSET_BELOW_START), ({"fetch_offset": 9}, Reason.OFFSET_ABOVE_END)],
)
async def test_beside_an_error_stand_the_bounds_of_the_log(position: dict[str, int], reason: Reason) -> None:
    """A client that begins again at a log start of 0 would be refused for ever."""
    replica = Replica()
    for _ in range(4):
        message = build([NewRecord(None, b"v", 1_700_000_000_000)])
        request = AppendRequest(
            header_of(message), message.SerializeToString(), common_pb2.ACKS_ALL, 1_700_000_000_000, TIMEOUT_MS
        )
        replica.send(request)
        replica.replicate()
    replica.submit(MoveStart(replica.log, 1, 2))
    replica.flush()

    class Replicas:
        def find(self, key: object) -> object:
            return replica.partition if key == KEY else None

    server = new_server()
    locator = lone_locator(1, MetadataCache(), Replicas(), lambda: True)
    server.add_generic_rpc_handlers((ConsumerService(locator, NodeLimits()).handler(),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    asked = consumer_service_pb2.ConsumeRequest
    start = consumer_service_pb2.ConsumePosition(assignment_id=1, topic_id=KEY.topic_id, **position)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        stream = consumer_service_pb2_grpc.ConsumerServiceStub(channel).Consume()
        isolation = common_pb2.ISOLATION_READ_UNCOMMITTED
        await stream.write(asked(start=consumer_service_pb2.ConsumeStart(isolation=isolation)))
        await stream.write(asked(credit=consumer_service_pb2.ConsumeCredit(records=10, bytes=10_000_000)))
        await stream.write(asked(assign=consumer_service_pb2.ConsumeAssign(positions=[start])))
        (part,) = (await stream.read()).partitions
    assert from_status(part.error).reason is reason
    assert (part.leader_epoch, part.log_start_offset, part.high_watermark, part.last_stable_offset) == (1, 2, 4, 4)
    await server.stop(None)
