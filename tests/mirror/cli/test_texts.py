"""The statistics and sentences of `penstock mirror` that no small cluster shows."""

from types import SimpleNamespace

import pytest

from penstock.cli.mirror.loss_text import loss_statement
from penstock.cli.mirror.progress import FirstCopyMeter, following_text, is_in_first_copy
from penstock.cli.mirror.status import _document, has_all_of, problem_lines
from penstock.client import TopicPartition
from penstock.client.admin.descriptions import BrokerUsage
from penstock.mirror.failover import ForcedPartition, ForcedPromotion
from penstock.mirror.preview import free_bytes, left_of
from penstock.mirror.runner import TopicProgress
from penstock.mirror.source import SourceBounds
from penstock.node.coordinators.group.mirrors.status import mirror_status
from penstock.node.coordinators.group.offsets.mirror_state import MirrorReport, MirrorState
from penstock.v1 import mirror_service_pb2 as pb
from tests.mirror.node.test_mirrors import TOPIC, mirrored, setting

pytestmark = pytest.mark.long

MIB = 2**20


def topic(copied, behind, *, has_caught_up=False, stopped=0):
    return TopicProgress("t", copied, behind, 300, has_caught_up, stopped)


def test_the_time_left_leaves_out_what_an_earlier_mirror_has_copied():
    meter = FirstCopyMeter()
    meter.on_progress([topic(0, 0)], 0, 0)
    meter.on_progress([topic(9_000, 1_000)], 0, 1_000)
    assert meter.text() == "9,000 of 10,000 records, 0 B"
    meter.on_progress([topic(9_100, 900)], MIB, 2_000)
    meter.on_progress([topic(9_300, 700)], 3 * MIB, 4_000)
    assert meter.text() == "9,300 of 10,000 records, 3.0 MiB, 1.0 MiB/s, 7.0 s left"


def test_a_copy_that_is_slower_than_its_source_promises_no_end():
    meter = FirstCopyMeter()
    meter.on_progress([topic(100, 900)], MIB, 0)
    meter.on_progress([topic(200, 950)], 2 * MIB, 1_000)
    assert "left" not in meter.text()


def test_a_stopped_topic_does_not_keep_the_bar_and_is_not_called_followed():
    topics = [topic(5, 0, has_caught_up=True), topic(1, 9, stopped=1)]
    assert not is_in_first_copy(topics)
    assert following_text(topics).startswith("following 1 topic with 5 records, 300 ms behind; 1 topic stopped")


def test_a_report_from_before_the_wait_does_not_end_it():
    report = pb.MirrorProgress(has_caught_up=True, behind_ms=100, age_ms=700)
    mirrored = pb.MirroredTopic(status=pb.MIRROR_STATUS_FOLLOWING, partitions=[{"progress": report}])
    assert (has_all_of(mirrored, 799), has_all_of(mirrored, 800)) == (False, True)


def test_no_records_behind_are_shown_for_a_mirror_that_does_not_run():
    source = mirrored(setting("t"), 1).topics[TOPIC]
    states = {0: MirrorState(report=MirrorReport(0, 14, 0, 14, behind_ms=300, has_caught_up=True))}
    for now_ms, records in ((1_000, 0), (60_000, None)):
        document = _document(mirror_status(source, states, now_ms, with_partitions=True), with_partitions=True)
        for row in (document, *document["by_partition"]):
            assert (row["behind_records"], row["behind_ms"]) == (records, 300 + now_ms)
    assert _document(mirror_status(source, {}, 0), with_partitions=False)["behind_ms"] is None


def test_each_status_that_needs_somebody_has_its_next_step():
    mirrors = [
        pb.MirroredTopic(name="a", status=pb.MIRROR_STATUS_NOT_RUNNING),
        pb.MirroredTopic(name="b", status=pb.MIRROR_STATUS_PROMOTING),
        pb.MirroredTopic(name="c", partitions=[{"progress": {"problem": text}} for text in ("", "x", "y", "x")]),
    ]
    idle, promoting, *others = problem_lines(mirrors)
    assert "start `penstock mirror run`" in idle
    assert promoting.endswith("penstock mirror promote b")
    assert others == ["topic c, partition 1 and 1 more: x", "topic c, partition 2: y"]


def test_a_forced_promotion_promises_no_time_unless_every_partition_was_complete():
    whole = ForcedPartition(TopicPartition("t", 0), 10, 14, 2_000)
    assert "had committed 2.0 s ago is here" in "".join(loss_statement(ForcedPromotion([whole])))
    text = "".join(loss_statement(ForcedPromotion([whole, ForcedPartition(TopicPartition("t", 1), 3, 9, None)])))
    assert "ago is here" not in text
    assert all(words in text for words in ("10 records more", "first copy was not complete in partition 1 of t"))


def test_force_is_not_advised_while_the_source_answers():
    for complete_ms, is_told in ((200, True), (60_000, False)):
        result = ForcedPromotion([ForcedPartition(TopicPartition("t", 0), 10, 10, complete_ms)])
        assert ("without --force" in "".join(loss_statement(result))) is is_told


def test_what_is_left_of_a_log_has_its_share_of_the_bytes():
    bounds = SourceBounds(start=100, stable_end=190, high_watermark=200)
    assert [left_of(bounds, end, 1_000) for end in (0, 150, 195)] == [(100, 1000), (50, 500), (5, 50)]
    assert left_of(bounds, 0, None) == (100, None)


def test_a_disk_that_nodes_share_counts_once():
    def free(*machines):
        brokers = [SimpleNamespace(node_id=node, machine=name, host="") for node, name in enumerate(machines)]
        room = {"store_used_bytes": 100, "store_capacity_bytes": 1_000, "disk_free_bytes": 1_000}
        return free_bytes(brokers, [BrokerUsage(one.node_id, 0, 0, 0, **room) for one in brokers])

    assert (free("a", "b"), free("a", "a")) == (1_800, 1_000)
    assert free_bytes([], [BrokerUsage(1, None, None, None)]) is None
