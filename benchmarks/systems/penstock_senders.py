"""The kind `senders` on Penstock: unary calls of Publish, from a program in Go, so that the client is not the limit.

The senders are spread evenly over the nodes. Their records have no key and no partition, so the node chooses one.
"""

from base64 import b64encode

from benchmarks.go_programs import PUBLISH_CLIENT
from benchmarks.pace import payload
from benchmarks.result import Load
from benchmarks.workloads import Workload
from penstock.v1.producer_service_pb2 import PublishRecord, PublishRequest

METHOD = "/penstock.v1.ProducerService/Publish"


def drive(bootstrap: str, workload: Workload) -> Load:
    """Run the workload. Raises ClientError if a call fails."""
    request = PublishRequest(topic=workload.name, records=[PublishRecord(value=payload(workload))])
    call = {"method": METHOD, "request": b64encode(request.SerializeToString()).decode()}
    return PUBLISH_CLIENT.drive(bootstrap, {**workload.to_json(), **call})
