"""The warnings and metrics of mirrored topics."""

from dataclasses import replace

import pytest

from penstock.node.coordinators.group.mirrors.status import mirror_status
from penstock.node.coordinators.group.offsets.mirror_state import MirrorState
from penstock.node.listeners.metrics.families import MAX_MIRRORS, mirror_metrics
from penstock.node.process.scheduling import TURN_ITEMS
from penstock.node.services.health.mirror_health import ROUND_MS, MirrorHealthMonitor
from penstock.raft.metadata.image import MetadataImage
from penstock.v1 import mirror_service_pb2 as pb
from tests.mirror.cluster.mirror_calls import setting
from tests.mirror.node.test_mirrors import FRESH, STOPPED, mirrored
from tests.node.coordinators.group.test_local_coordinators import TOPIC, WALL_MS

pytestmark = pytest.mark.long


class Watched:
    """Mirrored topics of one partition, by name, with their reports."""

    def __init__(self, mirror: str = setting("t"), **reports) -> None:
        self.reports, self.is_responsible, self.now_ms, self.looks = reports, True, 0, 0
        topic = mirrored(mirror).topics[TOPIC]
        image = MetadataImage(
            topics={name.encode(): replace(topic, topic_id=name.encode(), name=name) for name in reports}
        )
        self.monitor = MirrorHealthMonitor(lambda: image, lambda: self._describe if self.is_responsible else None)

    def _describe(self, topic):
        self.looks += 1
        return mirror_status(topic, {0: MirrorState(report=self.reports[topic.name])}, WALL_MS)

    def after(self, pass_ms: int) -> dict[str, str]:
        self.now_ms += pass_ms
        self.monitor.tick(self.now_ms)
        return {one.reason: one.message for one in self.monitor.conditions}


def test_topics_without_a_mirror_share_one_warning_when_that_has_lasted() -> None:
    watched = Watched(**dict.fromkeys("abcde"), fine=FRESH)
    assert watched.after(0) == watched.after(18_000) == {}
    assert watched.after(2_000) == {"MIRROR_NOT_RUNNING": "no running mirror reports on 'a', 'b', 'c' and 2 more"}
    watched.reports = dict.fromkeys(watched.reports, FRESH)
    assert watched.after(ROUND_MS) == {}
    watched.reports["a"] = None
    assert watched.after(ROUND_MS) == {}


def test_a_stop_is_told_at_once_and_its_text_controls_no_terminal() -> None:
    found = Watched(a=STOPPED._replace(problem="a\x1b[2J gap"), b=STOPPED).after(0)
    assert found == {"MIRROR_STOPPED": r"the mirror has stopped 2 partitions of 'a', 'b'; in 'a': a\x1b[2J gap"}
    assert Watched(a=STOPPED).after(0) == {"MIRROR_STOPPED": "the mirror has stopped 1 partition of 'a': a gap"}


def test_a_promotion_has_a_minute() -> None:
    watched = Watched(setting("t", is_closing=True), a=FRESH)
    assert watched.after(0) == watched.after(58_000) == {}
    assert watched.after(2_000) == {"PROMOTION_UNFINISHED": "the promotion of 'a' has begun, and is not complete"}


def test_a_node_that_is_no_longer_responsible_shows_nothing() -> None:
    watched = Watched(a=STOPPED)
    assert watched.after(0)
    watched.is_responsible = False
    assert (watched.after(ROUND_MS), watched.monitor.topics) == ({}, [])


def test_many_topics_take_several_ticks_and_a_limited_number_of_series() -> None:
    watched = Watched(**{f"t{number}": FRESH for number in range(TURN_ITEMS)})
    watched.after(0)
    assert 0 < watched.looks < TURN_ITEMS / 4
    while not watched.monitor.topics:
        watched.after(1)
    count, *others = mirror_metrics(watched.monitor.topics)
    assert count.samples[0].value == TURN_ITEMS
    assert {len(family.samples) for family in others} == {MAX_MIRRORS}


def test_a_mirror_in_trouble_keeps_its_series() -> None:
    topics = [pb.MirroredTopic(name=f"t{number}", status=pb.MIRROR_STATUS_FOLLOWING) for number in range(MAX_MIRRORS)]
    _, status, *_ = mirror_metrics([*topics, pb.MirroredTopic(name="t999x", status=pb.MIRROR_STATUS_STOPPED)])
    assert {"topic": "t999x", "status": "stopped"} in [one.labels for one in status.samples]


def test_a_lag_that_is_unknown_has_no_sample() -> None:
    ended = pb.MirroredTopic(name="ended", behind_ms=60_000, is_behind_records_unknown=True)
    new = pb.MirroredTopic(name="new", is_behind_records_unknown=True, is_behind_ms_unknown=True)
    values = {one.name: [sample.value for sample in one.samples] for one in mirror_metrics([ended, new])}
    assert (values["penstock_mirror_lag_records"], values["penstock_mirror_lag_seconds"]) == ([], [60])
