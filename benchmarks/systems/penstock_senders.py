"""The kind `senders` on Penstock: unary calls of Publish, from a program in Go, so that the client is not the limit.

The senders are spread evenly over the nodes. Their records name no partition, so the node chooses one: by the key, if
there is one. A sender always calls the same node, which passes the record on unless it leads that partition.
"""

from base64 import b64encode

from benchmarks.go_programs import PUBLISH_CLIENT
from benchmarks.pace import payload
from benchmarks.result import Load
from benchmarks.workloads import Workload
from penstock.v1.producer_service_pb2 import PublishRecord, PublishRequest

METHOD = "/penstock.v1.ProducerService/Publish"
HEALTH_CHECK = "/grpc.health.v1.Health/Check"


def drive(bootstrap: str, workload: Workload) -> Load:
    """Run the workload. Raises ClientError if a call fails."""
    if workload.empty_calls:
        return PUBLISH_CLIENT.drive(bootstrap, {**workload.to_json(), "method": HEALTH_CHECK, "requests": [""]})
    value = payload(workload)
    records = [PublishRecord(key=b"key-%d" % key, value=value) for key in range(workload.keys)]
    requests = [PublishRequest(topic=workload.name, records=[one]) for one in records or [PublishRecord(value=value)]]
    call = {"method": METHOD, "requests": [b64encode(request.SerializeToString()).decode() for request in requests]}
    return PUBLISH_CLIENT.drive(bootstrap, {**workload.to_json(), **call})
