"""A dry run of a promotion passes only copies that it has compared with the source. Both clusters are stand-ins."""

import asyncio
from dataclasses import replace
from unittest import mock

import pytest

from penstock.client.records import TopicPartition
from penstock.mirror import promotion
from penstock.mirror.errors import PromotionRefusedError
from penstock.mirror.promotion import PromotionJob, PromotionOptions
from penstock.mirror.source import (
    SourceBounds,
    SourceCluster,
    SourceFault,
    SourceFaultKind,
    SourceRead,
    SourceTopic,
)
from penstock.mirror.topics import TargetTopic
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.v1.mirror_service_pb2 import MirroredTopic
from penstock.v1.topic_service_pb2 import TopicConfig
from tests.mutation import SourceMutant

END = 10
ORIGIN = MirrorOrigin("source", "orders", b"original")


class Source:
    """A cluster with one partition. If it has diverged, its log no longer has the records of the copy."""

    def __init__(self, *, has_diverged):
        self._has_diverged = has_diverged

    async def describe(self, _is_wanted):
        return SourceCluster(ORIGIN.cluster_id, {"orders": SourceTopic("orders", ORIGIN.topic_id, 1, 1, TopicConfig())})

    async def inspect(self, positions):
        return [
            SourceRead(position, fault=SourceFault(SourceFaultKind.DIVERGED, "another history"))
            if self._has_diverged and position.leader_epoch is not None
            else SourceRead(position, bounds=SourceBounds(0, END, END))
            for position in positions
        ]


class Clock:
    """A clock that moves only when the dry run sleeps. It first does so to see whether the source is quiet."""

    def __init__(self):
        self.on_sleep = lambda: None
        self._now_ms = 0

    def monotonic_ms(self):
        return self._now_ms

    async def sleep_ms(self, duration_ms):
        self._now_ms += duration_ms
        self.on_sleep()


class Target:
    """A cluster with a copy of that partition. It has no method that writes."""

    def __init__(self, *, has_leader=True):
        self.clock = Clock()
        self._topic = TargetTopic("orders", b"copy", 1, 1, str(MirrorSetting(ORIGIN, "token")))
        self._has_leader = has_leader

    def promote_by_force(self):
        self._topic = replace(self._topic, mirror="")

    async def topics(self):
        return {"orders": self._topic}

    async def list_topics(self):
        return []

    async def list_mirrors(self, _names, **_):
        mirror = MirroredTopic(name="orders", topic_id=b"copy", partitions=[{"source_epoch": 1}])
        return [mirror] if self._topic.mirror else []

    async def log_ends(self, _topics):
        return {TopicPartition("orders", 0): END} if self._has_leader else {}


def obstacles(source, target):
    """Return the reasons for which a dry run refuses the promotion."""
    job = PromotionJob(source, target, PromotionOptions(validate_only=True, with_groups=False), lambda _: None)
    with mock.patch.object(promotion, "expiring_here", return_value={}):
        try:
            asyncio.run(job.run(["orders"]))
        except PromotionRefusedError as refusal:
            return refusal.reasons
    return ()


def test_a_true_copy_passes():
    assert obstacles(Source(has_diverged=False), Target()) == ()


def test_a_copy_of_another_history_is_refused():
    (reason,) = obstacles(Source(has_diverged=True), Target())
    assert "another history" in reason


def test_a_dry_run_that_a_forced_promotion_overtakes_is_refused():
    target = Target()
    target.clock.on_sleep = target.promote_by_force
    (reason,) = obstacles(Source(has_diverged=True), target)
    assert "promoted meanwhile" in reason


def test_a_copy_without_a_leader_is_refused():
    (reason,) = obstacles(Source(has_diverged=True), Target(has_leader=False))
    assert "no leader here" in reason


@pytest.mark.parametrize(
    "test", [test_a_dry_run_that_a_forced_promotion_overtakes_is_refused, test_a_copy_without_a_leader_is_refused]
)
def test_a_dry_run_that_passes_what_it_has_not_compared_is_noticed(test):
    SourceMutant(test, PromotionJob, "_not_checked", "_not_compared(copies, here)", '""').check()
