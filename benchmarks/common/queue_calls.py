"""Makes the calls of a queue's workers. They go through the generated stub, directly to the queue's coordinator."""

import contextlib
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

import grpc
from google.protobuf.duration_pb2 import Duration

from penstock.protocol.calls import answer_of
from penstock.v1 import queue_service_pb2 as pb
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub

if TYPE_CHECKING:
    from penstock.v1.queue_service_pb2_grpc import QueueServiceAsyncStub

CALL_TIMEOUT_S = 60.0


@dataclass(frozen=True, slots=True)
class Queue:
    """A queue that works off the topic of the same name. A failed call raises PenstockError."""

    name: str
    node_id: int
    """The node that coordinates the queue."""
    address: str
    stub: QueueServiceAsyncStub

    async def take(self, most: int, wait_s: float, done: Sequence[pb.Job] = ()) -> Sequence[pb.Job]:
        """Settle jobs as done, and take others. Raises RuntimeError unless each settlement is confirmed."""
        request = pb.TakeRequest(
            queue=self.name,
            topics=[self.name],
            max_jobs=most,
            wait=Duration(seconds=int(wait_s), nanos=int(wait_s % 1 * 1e9)),
            settlements=[pb.Settlement(receipt=job.receipt, action=pb.SETTLEMENT_ACTION_DONE) for job in done],
        )
        response: pb.TakeResponse = await answer_of(self.stub.Take(request, timeout=CALL_TIMEOUT_S))
        _check(response.results, done)
        return response.jobs

    async def settle(self, done: Sequence[pb.Job]) -> None:
        """Settle jobs as done. Raises RuntimeError unless each settlement is confirmed."""
        settlements = [pb.Settlement(receipt=job.receipt, action=pb.SETTLEMENT_ACTION_DONE) for job in done]
        request = pb.SettleRequest(queue=self.name, settlements=settlements)
        _check((await answer_of(self.stub.Settle(request, timeout=CALL_TIMEOUT_S))).results, done)

    async def counts(self) -> pb.QueueCounts:
        """Return the coordinator's counts of the queue's jobs."""
        request = pb.DescribeQueueRequest(queue=self.name)
        response: pb.DescribeQueueResponse = await answer_of(self.stub.DescribeQueue(request, timeout=CALL_TIMEOUT_S))
        return response.summary.counts


@contextlib.asynccontextmanager
async def new_queue(bootstrap: str, name: str, settings: pb.QueueSettings | None = None) -> AsyncIterator[Queue]:
    """Create a queue for an existing topic, and connect to its coordinator."""
    async with grpc.aio.insecure_channel(bootstrap.partition(",")[0]) as channel:
        stub = QueueServiceStub(channel)
        creation = pb.CreateQueueRequest(queue=name, settings=settings, topics=[name])
        await answer_of(stub.CreateQueue(creation, timeout=CALL_TIMEOUT_S))
        search = pb.FindQueueCoordinatorRequest(queue=name)
        found = await answer_of(stub.FindQueueCoordinator(search, timeout=CALL_TIMEOUT_S))
    address = f"{found.host}:{found.port}"
    async with grpc.aio.insecure_channel(address) as channel:
        yield Queue(name, found.node_id, address, QueueServiceStub(channel))


def _check(results: Sequence[int], done: Sequence[pb.Job]) -> None:
    confirmed = list(results).count(pb.SETTLEMENT_RESULT_OK)
    if confirmed != len(done):
        raise RuntimeError(f"{confirmed} of {len(done)} settlements were confirmed")
