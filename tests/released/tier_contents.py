"""The tiered topic of a release's cluster (see contents.py). The release's backup is its location too."""

from collections.abc import Callable

from penstock.client import blocking
from tests.waiting import wait_until

TOPIC = "tiered"
OLD_RECORDS, NEW_RECORDS, TRIMMED = 40, 10, 5


def fill(bootstrap: str, back_up: Callable[[], object]) -> None:
    """Leave a trimmed topic whose old records are only in its tier, and whose new ones are on the disks."""
    with blocking.Admin(bootstrap) as admin, blocking.Producer(bootstrap) as producer:
        admin.create_topic(TOPIC, 1, 3, {"remote_storage": True, "local_retention_bytes": 1})
        for number in range(OLD_RECORDS):
            producer.send(TOPIC, b"old %d" % number, key=b"%d" % number).result()
        back_up()
        wait_until(lambda: min(local_starts(admin)) >= OLD_RECORDS - 1, what="the old records have left the disks")
        admin.trim_topic(TOPIC, {0: TRIMMED})
        for number in range(NEW_RECORDS):
            producer.send(TOPIC, b"new %d" % number).result()


def local_starts(admin: blocking.Admin) -> list[int]:
    """Return the first offset on each node's disk."""
    return [log.log_start_offset for node in admin.list_logs(topics=[TOPIC]) for log in node.logs]
