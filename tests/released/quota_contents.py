"""The quotas of prefixes in a release's cluster, and copies that exceed one (see contents.py)."""

from collections.abc import Iterator
from typing import Any

import pytest

from penstock.client import InvalidRequestError, blocking
from penstock.v1 import quota_service_pb2 as pb
from penstock.v1.queue_service_pb2 import CreateQueueRequest
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from penstock.v1.quota_service_pb2_grpc import QuotaServiceStub
from tests.released import mirror_contents
from tests.released.calls import ask
from tests.waiting import wait_until

PREFIX, MIRRORED_PREFIX = "ads.", "east."
LIMITS = {
    "stored_bytes": 200_000_000_000,
    "partitions": 2,
    "groups": 0,
    "queues": 0,
    "open_jobs": 300_000,
    "schema_versions": 40,
    "transactional_ids": 50,
}
MEASURED = ("stored_bytes", "transactional_ids")
"""The nodes measure the usage of these anew, so it is no fact."""


def fill(bootstrap: str, admin: blocking.Admin) -> None:
    """Leave a prefix with every limit and some usage, and one whose quota a mirror has set."""
    admin.set_prefix_quota(PREFIX, LIMITS)
    admin.create_topic(f"{PREFIX}clicks", LIMITS["partitions"], 3)
    with blocking.Producer(bootstrap) as producer:
        producer.send(f"{PREFIX}clicks", b"click")
    # The metadata's journal must remember that no quota refuses these two.
    mirror_contents.add_group(bootstrap, admin, f"{PREFIX}readers")
    ask(bootstrap, QueueServiceStub, "CreateQueue", CreateQueueRequest(queue=f"{PREFIX}work", is_copy=True))
    copy = pb.AlterPrefixQuotaRequest(prefix=MIRRORED_PREFIX, put={"groups": 9}, mirror_origin="the source's east.")
    ask(bootstrap, QuotaServiceStub, "AlterPrefixQuota", copy)
    wait_until(
        lambda: any(each.used for each in admin.list_prefix_quotas() if each.key == "stored_bytes"),
        what="the prefix's bytes are measured",
    )


def describe(bootstrap: str) -> Iterator[tuple[str, Any]]:
    """Give each limit, with its usage and its origin."""
    for quota in ask(bootstrap, QuotaServiceStub, "ListPrefixQuotas", pb.ListPrefixQuotasRequest()).quotas:
        name = f"prefix {quota.prefix} {quota.key}"
        yield f"{name} limit", quota.limit
        yield f"{name} origin live", quota.mirror_origin
        if quota.key not in MEASURED:
            yield f"{name} used", quota.used


def check_that_growth_is_refused(admin: blocking.Admin) -> None:
    with pytest.raises(InvalidRequestError) as refused:
        admin.create_topic(f"{PREFIX}views", 1, 3)
    assert (refused.value.metadata["prefix"], refused.value.metadata["quota"]) == (PREFIX, "partitions")
