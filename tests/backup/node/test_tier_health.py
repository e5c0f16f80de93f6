"""What health says about a tier that cannot be read, and about records that wait for a backup."""

from types import SimpleNamespace

import pytest

from penstock.node.partitions.tier.partition_tier import TierFailure
from penstock.node.partitions.transaction_ports import TransactionRegistrationStatus
from penstock.node.services.health.tier_health import UNREADABLE_MS, TierHealthMonitor, TierHealthSources, _unreadable
from penstock.protocol.batch import ProducerStamp
from penstock.protocol.health_advice import ATTACHING, SKIPPING
from penstock.raft.metadata.image import MetadataImage, TopicConfig, TopicInfo
from penstock.v1.backup_service_pb2 import TierPointer
from tests.node.partitions.replica import KEY, Replica, request

pytestmark = pytest.mark.long

UNSAVED_MS = 120_000


class Watched:
    """A leader with one record, and the monitor of its node. The test sets the pointer of its tier."""

    def __init__(self, restoring=""):
        self.replica, self.pointer, self.now_ms = Replica(), TierPointer(), 0
        self.replica.send(request())
        self.replica.replicate()
        self.tier = SimpleNamespace(pointer=self.pointer, failure=None, lacks_segments=False, log_has=lambda *_: True)
        topic = TopicInfo(KEY.topic_id, "t", TopicConfig(remote_storage=True, restoring=restoring), ())
        image, partition = MetadataImage(topics={KEY.topic_id: topic}), self.replica.partition
        self.monitor = TierHealthMonitor(
            TierHealthSources(
                1,
                has_location=True,
                unsaved_ms=UNSAVED_MS,
                image=lambda: image,
                partitions=lambda: [partition],
                room_bytes=lambda: 1 << 40,
            )
        )

    def open_transaction(self):
        self.replica.send(request(ProducerStamp(7, 0, 0)))
        self.replica.tell(TransactionRegistrationStatus.REGISTERED)
        self.replica.replicate()
        return self.replica.partition.open_transaction(7)

    def save(self, end_offset):
        self.pointer.sequence, self.pointer.end_offset = self.pointer.sequence + 1, end_offset

    def said_after(self, ms):
        self.now_ms += ms
        self.replica.partition.tier = self.tier
        self.monitor.tick(self.now_ms)
        self.replica.partition.tier = None
        assert all(one.reason == "TIER_NOT_SAVED" and one.is_problem for one in self.monitor.conditions)
        return "".join(one.message for one in self.monitor.conditions)


def test_a_read_that_keeps_failing_does_not_hide_what_a_backup_has_found_missing():
    failure, finding = TierFailure(9, "no answer", 0), "the last backup has found its object missing"
    tier = SimpleNamespace(failure=failure, lacks_segments=True, pointer=TierPointer(missing_end_offset=3))
    assert _unreadable(tier, UNREADABLE_MS - 1) == (2, finding)
    assert _unreadable(tier, UNREADABLE_MS) == (9, f"no answer; for offset 2, {finding}")


def test_a_transaction_is_named_as_the_cause_once_all_before_it_is_saved():
    watched = Watched()
    watched.open_transaction()
    assert not watched.said_after(0)
    assert watched.said_after(UNSAVED_MS) == "no backup of partition 0 of 't' has been completed for 2 min on broker 1"
    watched.save(1)
    assert not watched.said_after(1_000)
    assert watched.said_after(UNSAVED_MS) == (
        "an open transaction has kept the records from offset 1 of partition 0 of 't' on broker 1 "
        "out of the tier for 2 min"
    )


def test_the_backup_gets_its_full_time_after_a_long_transaction():
    watched = Watched()
    transaction = watched.open_transaction()
    watched.save(1)
    watched.said_after(0)
    assert "transaction" in watched.said_after(UNSAVED_MS)
    watched.replica.end(transaction)
    watched.replica.replicate()
    assert not watched.said_after(1_000)
    assert watched.said_after(UNSAVED_MS).startswith("no backup")


def test_a_transaction_does_not_hide_that_backups_fail():
    watched = Watched()
    watched.open_transaction()
    watched.save(1)
    watched.pointer.is_backup_failing = True
    watched.said_after(0)
    assert watched.said_after(UNSAVED_MS).startswith("no backup")


@pytest.mark.parametrize(("mark", "waits"), [("b", True), ("b" + SKIPPING, True), ("b" + ATTACHING + SKIPPING, False)])
def test_restored_records_wait_for_a_backup_unless_the_restore_attaches_a_tier(mark, waits):
    watched = Watched(restoring=mark)
    watched.said_after(0)
    assert bool(watched.said_after(UNSAVED_MS)) is waits
