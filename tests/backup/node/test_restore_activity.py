"""What the health of a cluster says about whether a restore still runs."""

from dataclasses import replace

import pytest

from penstock.internal.v1.conditions_pb2 import RestoreSight
from penstock.node.services.health.problems import unfinished
from penstock.node.services.health.restore_activity import RestoreActivityTracker, activity
from penstock.raft.metadata.image import MetadataImage
from penstock.v1.cluster_service_pb2 import HealthProblem
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long

HOUR_MS = 3_600_000


def restoring(mark: str) -> MetadataImage:
    world = World.with_nodes(3)
    world.create("t")
    topic = world.topic()
    return replace(world.image, topics={topic.topic_id: replace(topic, config=replace(topic.config, restoring=mark))})


def test_a_node_tells_when_the_restore_last_sent_it_something() -> None:
    image, seen = restoring("b"), RestoreActivityTracker(1_000)
    assert seen.sights(image, 5_000) == [RestoreSight(backup="b", quiet_ms=4_000)]
    seen.note(image, b"a topic of an earlier restore", "b", 5_000)
    assert seen.sights(image, 6_000) == [RestoreSight(backup="b", quiet_ms=1_000)]
    seen.note(image, next(iter(image.topics)), "b", 7_000)
    assert seen.sights(image, 9_000) == [RestoreSight(backup="b", quiet_ms=2_000, has_sent=True)]
    assert seen.sights(restoring(""), 9_000) == []


@pytest.mark.parametrize(
    ("seen", "age_ms", "text"),
    [
        ([(HOUR_MS, True), (2_500, True)], HOUR_MS, "it last sent records 2 s ago, so it still runs"),
        ([(2_500, True)], HOUR_MS, "it last sent records 2 s ago"),
        ([(HOUR_MS, False), (300_000, True)], HOUR_MS, "it has sent nothing for at least 5 min, so it was interrupted"),
        ([(HOUR_MS, True)], HOUR_MS, "whether it still runs is not known, because not all brokers tell"),
        ([(HOUR_MS, False), (HOUR_MS, False)], 500, "whether it still runs is not known yet"),  # it has just begun
        ([(HOUR_MS, True), (500, False)], HOUR_MS, "whether it still runs is not known yet"),  # a node has just started
    ],
)
def test_only_what_two_nodes_know_is_said(seen: list[tuple[int, bool]], age_ms: int, text: str) -> None:
    sights = [RestoreSight(backup="b", quiet_ms=quiet_ms, has_sent=has_sent) for quiet_ms, has_sent in seen]
    sights.append(RestoreSight(backup="another", quiet_ms=0, has_sent=True))
    assert activity(HealthProblem(metadata={"backup": "b"}, age_ms=age_ms), sights, 2).startswith(text)


def test_an_option_is_no_part_of_the_backups_name() -> None:
    (warning,) = unfinished(restoring("nightly --skip-damaged"))
    assert warning.message == "being restored from the backup 'nightly' with --skip-damaged, and not complete: t"
