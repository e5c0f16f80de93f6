"""A client that ends its Consume stream while the node writes to it gets what was written, and a proper end."""

import grpc

from penstock.node.partitions import AppendRequest
from penstock.node.services.records.consumer_service import ConsumerService
from penstock.node.services.rpc.server import new_server
from penstock.node.settings.config import NodeLimits
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import common_pb2, consumer_service_pb2, consumer_service_pb2_grpc
from tests.node.partitions.replica import KEY, TIMEOUT_MS, Replica
from tests.node.requests.locators import lone_locator

VALUE = bytes(900_000)
"""More than gRPC takes before the client reads."""


def filled() -> Replica:
    replica = Replica()
    message = build([NewRecord(None, VALUE, 1_700_000_000_000)])
    header, payload = header_of(message), message.SerializeToString()
    replica.send(AppendRequest(header, payload, common_pb2.ACKS_ALL, 1_700_000_000_000, TIMEOUT_MS))
    replica.replicate()
    return replica


async def test_a_stream_that_ends_during_a_write_has_the_status_ok() -> None:
    replica = filled()

    class Replicas:
        def find(self, key: object) -> object:
            return replica.partition if key == KEY else None

    server = new_server()
    locator = lone_locator(1, MetadataCache(), Replicas(), lambda: True)
    server.add_generic_rpc_handlers((ConsumerService(locator, NodeLimits()).handler(),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    asked = consumer_service_pb2.ConsumeRequest
    position = consumer_service_pb2.ConsumePosition(assignment_id=1, topic_id=KEY.topic_id, fetch_offset=0)
    options = [("grpc.http2.lookahead_bytes", 16_384), ("grpc.http2.bdp_probe", 0)]
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", options=options) as channel:
        stream = consumer_service_pb2_grpc.ConsumerServiceStub(channel).Consume()
        start = consumer_service_pb2.ConsumeStart(isolation=common_pb2.ISOLATION_READ_COMMITTED)
        await stream.write(asked(start=start))
        await stream.write(asked(credit=consumer_service_pb2.ConsumeCredit(records=10, bytes=10_000_000)))
        await stream.write(asked(assign=consumer_service_pb2.ConsumeAssign(positions=[position])))
        await stream.initial_metadata()  # the node has begun to write
        await stream.done_writing()
        (part,) = (await stream.read()).partitions
        assert part.batches[0].batch.record_count == 1
        assert await stream.read() is grpc.aio.EOF
        assert await stream.code() is grpc.StatusCode.OK
    await server.stop(None)
