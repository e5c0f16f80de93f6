"""The setting `mirror` at the controller: who may change it, and what its log says."""

import logging
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.controller.topics import plan_add
from penstock.protocol.mirror_setting import MirrorSetting
from penstock.protocol.reasons import Reason
from penstock.v1 import common_pb2
from penstock.v1 import topic_service_pb2 as v1
from tests.mirror.cluster.mirror_calls import ORIGIN, setting
from tests.node.cluster.controller.controller_driver import ControllerDriver, T, refusal
from tests.node.cluster.controller.test_event_log import told

FIRST, SECOND = setting("first"), setting("second")


@pytest.fixture
async def driver(caplog) -> AsyncIterator[ControllerDriver]:
    driver = ControllerDriver()
    await driver.rule()
    caplog.set_level(logging.INFO, "penstock.node.cluster.controller")
    await driver.create(config={"mirror": FIRST})
    yield driver
    await driver.controller.stop()


@pytest.mark.parametrize(
    "config",
    [
        {"mirror": "east"},
        {"mirror": "state=copying"},
        {"mirror": FIRST.replace("copying", "resting")},
        {"mirror": FIRST.replace("topic_id=", "topic_id=x")},
        {"mirror": setting("x" * 1000)},
        {"mirror": FIRST, "restoring": "monday"},
    ],
    ids=range(6),
)
async def test_a_new_topic_needs_a_proper_setting(driver: ControllerDriver, config) -> None:
    assert (await refusal(driver.create("new", config=config))).reason is Reason.INVALID_CONFIG


@pytest.mark.parametrize(
    "change",
    [
        {"config": {"mirror": SECOND}},
        {"config": {"mirror": ""}},
        {"reset": ["mirror"]},
        {"reset": ["mirror"], "expected_mirror": SECOND},
        {"config": {"retention_bytes": 5}, "expected_mirror": SECOND},
        {"config": {"mirror": FIRST}, "expected_mirror": SECOND},
        {"expected_mirror": SECOND, "validate_only": True},
    ],
)
async def test_rule_63_a_change_must_expect_the_present_setting(driver: ControllerDriver, change) -> None:
    error = await refusal(driver.alter(**change))
    assert error.reason is Reason.MIRROR_FENCED
    assert "`penstock mirror " in error.message


@pytest.mark.parametrize("other", [{"cluster_id": "west"}, {"topic": "bills"}, {"topic_id": b""}])
async def test_the_source_never_changes(driver: ControllerDriver, other) -> None:
    moved = str(MirrorSetting(replace(ORIGIN, **other), "first"))
    assert "cannot change" in (await refusal(driver.alter(config={"mirror": moved}, expected_mirror=FIRST))).message


async def test_a_topic_without_the_setting_never_gets_it(driver: ControllerDriver) -> None:
    await driver.alter(reset=["mirror"], expected_mirror=FIRST)
    assert (await refusal(driver.alter(config={"mirror": FIRST}))).reason is Reason.INVALID_CONFIG
    assert (await refusal(driver.alter(config={"mirror": FIRST}, expected_mirror=FIRST))).reason is Reason.MIRROR_FENCED
    assert (await refusal(driver.add(partitions=2, expected_mirror=FIRST))).reason is Reason.MIRROR_FENCED
    assert len((await driver.add(partitions=2)).topic.partitions) == 2


async def test_other_settings_change_as_usual_and_may_be_without_effect(driver: ControllerDriver) -> None:
    config = {"cleanup_policy": common_pb2.CLEANUP_POLICY_COMPACT, "retention_bytes": 5}
    assert (await driver.alter(config=config)).topic.config.mirror == FIRST
    assert (await driver.create("new", config={"mirror": FIRST, **config})).topic.config.retention_bytes == 5
    assert (await refusal(driver.alter(config={"restoring": "monday"}))).reason is Reason.INVALID_CONFIG


async def test_rule_63_partitions_that_were_planned_for_a_former_token_are_not_added(driver: ControllerDriver) -> None:
    assert (await refusal(driver.add(partitions=2))).reason is Reason.MIRROR_FENCED
    request = v1.AddPartitionsRequest(name="orders", partitions=2, expected_mirror=FIRST)
    planned = plan_add(driver.view.image, request, 0)
    await driver.alter(config={"mirror": SECOND}, expected_mirror=FIRST)
    assert (await driver.controller.submit(planned.command, T)).result.refusal == metadata.REFUSAL_STALE
    assert len((await driver.add(partitions=2, expected_mirror=SECOND)).topic.partitions) == 2


async def test_the_log_tells_the_life_of_a_mirror(driver: ControllerDriver, caplog) -> None:
    await driver.create("new", config={"mirror": (present := setting(""))})
    for mirror in (FIRST, setting(""), setting("last", is_closing=True), ""):
        await driver.alter("new", config={"mirror": mirror}, expected_mirror=present)
        present = mirror
    assert told(caplog) == [
        "topic 'new' was created with 1 partition, as a mirror of 'orders' in cluster 'east'",
        "a mirror has taken topic 'new': earlier ones can no longer write to it",
        "topic 'new' is free for a mirror to take",
        "the promotion of topic 'new' has begun",
        "topic 'new' was promoted: it is no longer a mirror of 'orders' in cluster 'east'",
    ]
