"""The kind `queue` on Penstock: the stream Work at the coordinator, from Go, so that the client is not the limit."""

from base64 import b64encode
from collections.abc import Sequence

import uvloop
from google.protobuf.message import Message

from benchmarks.common.queue_calls import new_queue
from benchmarks.go_programs import TAKE_CLIENT
from benchmarks.pace import payload
from benchmarks.result import Load
from benchmarks.workloads import Workload
from penstock.client import Admin
from penstock.v1.producer_service_pb2 import PublishRecord, PublishRequest
from penstock.v1.queue_service_pb2 import QueueSettings, SettleRequest, TakeRequest


def drive(bootstrap: str, workload: Workload) -> Load:
    """Run the workload. Raises ClientError if a call fails, or a job is not settled exactly once."""
    name, records = workload.name, [PublishRecord(value=payload(workload))]
    preferred = [f"{name}.{priority}" for priority in range(1, workload.priorities)]
    topics = [name, *preferred]
    calls = {
        "topics": topics,
        "publish": [_encoded(PublishRequest(topic=topic, records=records)) for topic in topics],
        "take": _encoded(TakeRequest(queue=name, topics=topics, max_jobs=workload.per_take)),
        "settle": _encoded(SettleRequest(queue=name)),
        "unary": "-take" in name,
    }
    load = TAKE_CLIENT.drive(uvloop.run(_create(bootstrap, workload, preferred)), workload.to_json() | calls)
    if preferred:
        uvloop.run(_delete(bootstrap, preferred))
    return load


def _encoded(request: Message) -> str:
    return b64encode(request.SerializeToString()).decode()


async def _create(bootstrap: str, workload: Workload, preferred: Sequence[str]) -> str:
    """Create the queue and its topics of higher priorities, and return the address of its coordinator."""
    async with Admin(bootstrap) as admin:
        for topic in preferred:
            await admin.create_topic(topic, workload.partitions, workload.replication)
    settings = QueueSettings(priorities={topic: priority for priority, topic in enumerate(preferred, 1)})
    async with new_queue(bootstrap, workload.name, settings) as queue:
        return queue.address


async def _delete(bootstrap: str, topics: Sequence[str]) -> None:
    """Idle partitions would cost the later turns CPU."""
    async with Admin(bootstrap) as admin:
        for topic in topics:
            await admin.delete_topic(topic)
