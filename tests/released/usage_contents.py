"""Groups of a release's cluster that were used once, and a deleted transactional id (see contents.py).

None of them has a prefix with a quota, so no group is evicted when the record is 7 days old.
"""

from collections.abc import Iterator
from typing import Any

from penstock.client import TopicPartition, blocking
from penstock.v1 import group_service_pb2 as pb
from penstock.v1.group_service_pb2_grpc import GroupServiceStub
from tests.released import mirror_contents
from tests.released.calls import ask
from tests.waiting import wait_until

HERE, AT_THE_SOURCE = GROUPS = "used-once", "used-once-at-the-source"
COPIED_RUN = pb.SingleRun(first_ms=1_700_000_000_000, last_ms=1_700_000_060_000)
DELETED_ID = "deleted"


def fill(bootstrap: str, admin: blocking.Admin) -> None:
    """The second commit of the first group must remember the time of the first."""
    admin.create_topic(HERE, 1, 3)
    admin.alter_offsets(HERE, {TopicPartition(HERE, 0): 0})
    with blocking.Producer(bootstrap, transactional_id=DELETED_ID) as producer, producer.transaction() as transaction:
        transaction.send(HERE, b"stays")
    admin.alter_offsets(HERE, {TopicPartition(HERE, 0): 1})
    mirror_contents.add_group(bootstrap, admin, AT_THE_SOURCE, single_run=COPIED_RUN)
    wait_until(
        lambda: admin.describe_transaction(DELETED_ID).summary.state == "empty", what="the transaction has ended"
    )
    admin.delete_transactional_id(DELETED_ID)


def describe(bootstrap: str, admin: blocking.Admin) -> Iterator[tuple[str, Any]]:
    """Give the only run of each group. A restore moves it by the time in the backup."""
    if not any(each.name == HERE for each in admin.list_topics()):
        return
    for group in GROUPS:
        run = ask(bootstrap, GroupServiceStub, "FetchOffsets", pb.FetchOffsetsRequest(group_id=group)).single_run
        yield f"group {group} run live", [run.first_ms, run.last_ms]
        yield f"group {group} length of run", run.last_ms - run.first_ms
    listed = wait_until(admin.list_transactions, lambda found: not found.errors, what="all coordinators answer")
    yield "deleted transactional id is listed", any(each.transactional_id == DELETED_ID for each in listed.transactions)
