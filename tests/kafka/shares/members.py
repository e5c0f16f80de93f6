"""A member of a share group that sends each request by itself."""

import time

from tests.cluster.queues.queueing import PATIENCE_S
from tests.kafka.access.raw_client import RawClient
from tests.waiting import wait_until

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
PASSING = {14, 15, 16}
"""The codes of a coordinator that is not ready."""


def at_coordinator(client, group):
    """Connect to the node that keeps a group's members, once it does."""
    found = wait_until(
        lambda: client.call("FindCoordinator", coordinator_keys=[group]).coordinators[0], lambda one: one.port > 0
    )
    coordinator = RawClient(found.port)
    wait_until(lambda: coordinator.call("ShareGroupDescribe", group_ids=[group]).groups[0].error_code not in PASSING)
    return coordinator


class Member:
    """It fetches from partition 0 of one topic. `client` is its connection to the leader."""

    def __init__(self, client, group, topic_id, member_id="m", client_id="app"):
        self.client, self.topic_id, self.epoch = client, topic_id, 0
        self._who = {"group_id": group, "member_id": member_id, "client_id": client_id}

    def _call(self, api, partition, **fields):
        fields = {"share_session_epoch": self.epoch, "topics": [(self.topic_id, [partition])]} | self._who | fields
        response = self.client.call(api, **fields)
        self.epoch += 1
        return response

    def fetch(self, *ranges, most=100, **fields):
        return self._call("ShareFetch", (0, 0, ranges), max_records=most, **fields)

    def take(self, count, *ranges):
        """Fetch until it has so many jobs, and return each offset with its number of deliveries."""
        taken, end = {}, time.monotonic() + PATIENCE_S
        while len(taken) < count:
            assert time.monotonic() < end, taken
            taken |= acquired(self.fetch(*ranges, most=count - len(taken), max_wait_ms=1000))
            ranges = ()
        return taken

    def acknowledge(self, *ranges, **fields):
        """Return the code of the whole request, or else that of the partition."""
        response = self._call("ShareAcknowledge", (0, ranges), **fields)
        return response.error_code or response.responses[0].partitions[0].error_code

    def close(self, *ranges):
        return self.acknowledge(*ranges, share_session_epoch=-1)


def only(response):
    """Return the one partition of a ShareFetch response."""
    assert response.error_code == 0, response
    (topic,) = response.responses
    (partition,) = topic.partitions
    return partition


def acquired(response):
    partition = only(response)
    assert partition.acknowledge_error_code == 0, partition
    return {offset: count for first, last, count in partition.acquired_records for offset in range(first, last + 1)}
