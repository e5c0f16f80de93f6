"""Work off the topic "orders" in the queue "packing", until it is empty. Needs only grpcio and the generated stubs."""

import os
import socket
import sys
import time
from pathlib import Path

import grpc
from google.protobuf.duration_pb2 import Duration

from penstock.v1 import queue_service_pb2 as queues
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub

# A call may end with these codes while a node or a proxy restarts.
PASSING = {
    "UNAVAILABLE", "UNKNOWN", "INTERNAL", "CANCELLED", "UNIMPLEMENTED", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED",
}  # fmt: skip


def pack(order: str) -> None:
    """Do the work. It must end within the lease, and may be done twice."""
    if not order:
        raise ValueError("the order is empty")
    print("packed", order)


def work(job: queues.Job, held_until: float) -> queues.Settlement:
    """Return what became of a job."""
    if time.monotonic() >= held_until:  # another worker may have it
        return queues.Settlement(receipt=job.receipt, action=queues.SETTLEMENT_ACTION_UNTOUCHED)
    try:
        pack(job.value_text)
    except ValueError as error:  # after its last attempt, the queue gives it up
        again, delay = queues.SETTLEMENT_ACTION_AGAIN, Duration(seconds=30 * job.deliveries)
        return queues.Settlement(receipt=job.receipt, action=again, delay=delay, reason=str(error))
    return queues.Settlement(receipt=job.receipt, action=queues.SETTLEMENT_ACTION_DONE)


ca, certificate, key = (Path(os.environ[f"PENSTOCK_TLS_{name}"]).read_bytes() for name in ("CA", "CERTIFICATE", "KEY"))
tls = grpc.ssl_channel_credentials(ca, key, certificate)
token = grpc.access_token_call_credentials(os.environ["PENSTOCK_TOKEN"])

with grpc.secure_channel(os.environ["PENSTOCK_BOOTSTRAP"], grpc.composite_channel_credentials(tls, token)) as channel:
    stub, name = QueueServiceStub(channel), f"{socket.gethostname()}-{os.getpid()}"
    request = queues.TakeRequest(queue="packing", topics=["orders"], worker=name, max_jobs=10, text=True)
    while True:
        sent = time.monotonic()
        try:
            response = stub.Take(request, timeout=15)  # without settlements, it waits up to 5 s for a job
        except grpc.RpcError as error:
            if error.code().name not in PASSING:
                raise
            print("trying again:", error.details(), file=sys.stderr)
            time.sleep(1)
            continue  # with the same settlements
        if not response.jobs and not request.settlements:
            break  # a real worker would go on
        held_until = sent + (response.waited.ToMilliseconds() + response.lease.ToMilliseconds()) / 1000
        request.queue_id = response.queue_id  # if the queue is deleted, fail and do not make it again
        del request.settlements[:]
        request.settlements.extend(work(job, held_until) for job in response.jobs)
