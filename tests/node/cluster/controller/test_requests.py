"""Requests to the controller: invalid ones are refused with the reason; plans are made again after other changes."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from penstock.internal.v1 import controller_pb2 as pb
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.controller import shell
from penstock.node.cluster.controller.core import PROBE_PAUSE_MS, REGISTRATIONS_MS, ControllerDecision
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_PARTITIONS_PER_TOPIC
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.command import encode
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.records import config_record
from penstock.v1 import topic_service_pb2 as v1
from tests.node.cluster.controller.controller_driver import ControllerDriver, T, refusal, registration
from tests.node.cluster.fake_consensus import REFUSED, UNKNOWN
from tests.raft.metadata.metadata_world import id16
from tests.waiting import until


@pytest.fixture
async def driver() -> AsyncIterator[ControllerDriver]:
    driver = ControllerDriver()
    await driver.rule()
    yield driver
    await driver.controller.stop()


# ---- creating topics


async def test_a_topic_is_created_with_its_defaults(driver: ControllerDriver) -> None:
    response = await driver.create()
    topic = response.topic
    assert (topic.name, topic.replication_factor, len(topic.partitions)) == ("orders", 3, 1)
    assert topic.config.min_insync_replicas == 2
    assert topic.partitions[0].leader == topic.partitions[0].replicas[0]
    assert sorted(topic.partitions[0].isr) == [1, 2, 3]
    assert len(topic.topic_id) == 16
    assert response.metadata_version == driver.view.image.version


async def test_fewer_nodes_than_three_are_the_default_replication_factor() -> None:
    driver = ControllerDriver()
    del driver.raft.voters[3], driver.raft.voter_journals[3]
    await driver.rule(nodes=2)
    topic = (await driver.create()).topic
    assert (topic.replication_factor, topic.config.min_insync_replicas) == (2, 1)
    await driver.controller.stop()


async def test_a_controller_without_a_live_node_is_about_to_have_one_and_does_not_refuse_for_good() -> None:
    driver = ControllerDriver()
    await driver.rule(nodes=0)
    driver.now_ms += 60_000
    assert (await refusal(driver.create())).reason is Reason.NO_CONTROLLER
    await driver.controller.stop()


async def test_a_new_controller_places_no_replicas_while_voters_are_about_to_register() -> None:
    driver = ControllerDriver()
    driver.raft.gone.add(3)
    await driver.rule(nodes=2)
    assert (await refusal(driver.create())).reason is Reason.NO_CONTROLLER
    await driver.register(3)
    assert (await driver.create()).topic.replication_factor == 3
    await driver.controller.stop()


async def test_a_voter_that_stays_away_delays_the_first_topic_only_briefly_however_long_a_session_is() -> None:
    driver = ControllerDriver(session_timeout_ms=60_000)
    await driver.rule(nodes=2)
    driver.now_ms += REGISTRATIONS_MS
    assert (await driver.create()).topic.replication_factor == 2
    await driver.controller.stop()


@pytest.mark.parametrize("name", ["", ".", "..", "a b", "x" * 250, "ümlaut", "__offsets", "a/b"])
async def test_an_invalid_name_is_refused(driver: ControllerDriver, name: str) -> None:
    error = await refusal(driver.create(name))
    assert error.reason is Reason.INVALID_TOPIC_NAME
    assert not driver.view.image.topics


async def test_a_replication_factor_above_the_live_nodes_is_refused_naming_both(driver: ControllerDriver) -> None:
    error = await refusal(driver.create(replication_factor=4))
    assert error.reason is Reason.INVALID_REPLICATION_FACTOR
    assert error.metadata == {"replication_factor": "4", "live_nodes": "3"}
    assert "4" in error.message
    assert "3" in error.message


async def test_with_a_node_down_the_answer_shows_which_replicas_are_missing(driver: ControllerDriver) -> None:
    driver.raft.gone.add(2)
    await driver.controller.leave(pb.LeaveRequest(node_id=2, node_epoch=driver.view.image.nodes[2].node_epoch), T)
    topic = (await driver.create()).topic
    assert topic.replication_factor == 3
    assert (sorted(topic.partitions[0].replicas), list(topic.partitions[0].isr)) == ([1, 2, 3], [1, 3])


async def test_min_insync_above_the_replication_factor_is_refused(driver: ControllerDriver) -> None:
    error = await refusal(driver.create(replication_factor=2, config=v1.TopicConfig(min_insync_replicas=3)))
    assert error.reason is Reason.INVALID_CONFIG
    assert error.metadata == {"setting": "min_insync_replicas"}
    assert "3 is above the replication factor 2" in error.message


async def test_an_existing_topic_is_not_created_again(driver: ControllerDriver) -> None:
    await driver.create()
    assert (await refusal(driver.create())).reason is Reason.TOPIC_EXISTS


async def test_a_controller_that_was_replaced_refuses_and_answers_nothing(driver: ControllerDriver) -> None:
    """It is cut off, and does not know yet that the next controller has deleted the topic."""
    await driver.create(request_id="r1")
    driver.raft.term += 1
    asked = (
        driver.create,
        lambda: driver.create(request_id="r1"),
        lambda: driver.create("new", validate_only=True),
        lambda: driver.delete(name="unknown"),
        lambda: driver.controller.retire_node(pb.RetireNodeRequest(node_id=9), T),
    )
    assert [(await refusal(ask())).reason for ask in asked] == [Reason.NO_CONTROLLER] * len(asked)


async def test_a_refusal_holds_for_what_was_committed_before_the_call(driver: ControllerDriver) -> None:
    """The image may be late: then the change is planned again."""
    await driver.create()
    real = driver.raft.barrier

    async def barrier(timeout_s: float, term: int | None = None) -> int:
        await driver.delete(name="orders")
        return await real(timeout_s, term)

    driver.raft.barrier = barrier
    assert (await driver.create()).topic.name == "orders"


async def test_too_many_partitions_are_refused(driver: ControllerDriver) -> None:
    error = await refusal(driver.create(partitions=MAX_PARTITIONS_PER_TOPIC + 1))
    assert error.reason is Reason.INVALID_ARGUMENT


async def test_the_same_request_id_answers_with_the_first_topic(driver: ControllerDriver) -> None:
    first = await driver.create(partitions=2, request_id="r1")
    again = await driver.create(partitions=2, request_id="r1")
    assert again.topic == first.topic
    assert len(driver.view.image.topics) == 1
    error = await refusal(driver.create("other", request_id="r1"))
    assert error.reason is Reason.INVALID_ARGUMENT
    assert "orders" in error.message
    await driver.delete(name="orders")
    assert (await refusal(driver.create(request_id="r1"))).reason is Reason.UNKNOWN_TOPIC


async def test_the_same_request_id_racing_with_itself_makes_one_topic(driver: ControllerDriver) -> None:
    one, two = await asyncio.gather(driver.create(request_id="r"), driver.create(request_id="r"))
    assert one.topic.topic_id == two.topic.topic_id


async def test_a_request_id_that_is_too_long_is_refused(driver: ControllerDriver) -> None:
    assert (await refusal(driver.create(request_id="x" * 256))).reason is Reason.INVALID_ARGUMENT


async def test_validating_only_says_what_would_be_and_changes_nothing(driver: ControllerDriver) -> None:
    before = driver.view.image
    topic = (await driver.create(partitions=2, validate_only=True)).topic
    assert len(topic.partitions) == 2
    assert driver.view.image is before
    error = await refusal(driver.create("a b", validate_only=True))
    assert error.reason is Reason.INVALID_TOPIC_NAME


def assigned(*replicas: list[int]) -> list[v1.ReplicaAssignment]:
    return [v1.ReplicaAssignment(replicas=nodes) for nodes in replicas]


async def test_explicit_assignments_are_taken_as_they_are(driver: ControllerDriver) -> None:
    topic = (await driver.create(assignments=assigned([3, 1], [2, 3]))).topic
    assert [list(partition.replicas) for partition in topic.partitions] == [[3, 1], [2, 3]]
    assert [partition.leader for partition in topic.partitions] == [3, 2]
    assert topic.replication_factor == 2


@pytest.mark.parametrize(
    ("replicas", "reason"),
    [
        ([[]], Reason.INVALID_ARGUMENT),
        ([[1, 1]], Reason.INVALID_ARGUMENT),
        ([[1, 9]], Reason.INVALID_ARGUMENT),
        ([[1, 2], [3]], Reason.INVALID_REPLICATION_FACTOR),
    ],
)
async def test_bad_assignments_are_refused(driver: ControllerDriver, replicas: list[list[int]], reason: Reason) -> None:
    assert (await refusal(driver.create(assignments=assigned(*replicas)))).reason is reason


async def test_assignments_and_a_number_of_partitions_are_one_too_many(driver: ControllerDriver) -> None:
    error = await refusal(driver.create(partitions=1, assignments=assigned([1])))
    assert error.reason is Reason.INVALID_ARGUMENT


async def test_an_assigned_node_that_is_down_is_not_in_sync(driver: ControllerDriver) -> None:
    driver.raft.gone.add(2)
    await driver.controller.leave(pb.LeaveRequest(node_id=2, node_epoch=driver.view.image.nodes[2].node_epoch), T)
    topic = (await driver.create(assignments=assigned([2, 1]))).topic
    assert list(topic.partitions[0].isr) == [1]
    assert topic.partitions[0].leader == 1
    error = await refusal(driver.create("other", assignments=assigned([2])))
    assert error.reason is Reason.INVALID_REPLICATION_FACTOR


async def test_a_plan_that_was_overtaken_is_made_again(driver: ControllerDriver) -> None:
    def fence() -> None:
        node_epoch = driver.raft.image.nodes[1].node_epoch
        driver.raft.apply(
            encode(metadata.MetadataCommand(fence_node=metadata.FenceNode(node_id=1, node_epoch=node_epoch)))
        )

    driver.raft.before_apply.append(fence)
    topic = (await driver.create(replication_factor=2)).topic
    assert 1 not in topic.partitions[0].replicas


# ---- altering, adding, deleting


async def test_settings_are_altered_and_reset(driver: ControllerDriver) -> None:
    await driver.create()
    changed = await driver.alter(config=v1.TopicConfig(retention_bytes=1000))
    assert changed.topic.config.retention_bytes == 1000
    assert changed.topic.config.min_insync_replicas == 2
    assert (await driver.alter(reset=["retention_bytes"])).topic.config.retention_bytes == 0
    unchanged = await driver.alter(reset=["retention_bytes"])
    assert unchanged.metadata_version == driver.view.image.version


async def test_invalid_settings_are_refused_by_name(driver: ControllerDriver) -> None:
    await driver.create()
    for fields, setting in (
        ({"reset": ["retention_byte"]}, "retention_byte"),
        ({"config": v1.TopicConfig(max_batch_bytes=1)}, "max_batch_bytes"),
        ({"config": v1.TopicConfig(min_insync_replicas=4)}, "min_insync_replicas"),
        ({"config": v1.TopicConfig(min_dirty_ratio=2)}, "min_dirty_ratio"),
    ):
        error = await refusal(driver.alter(**fields))
        assert (error.reason, error.metadata["setting"]) == (Reason.INVALID_CONFIG, setting)


async def test_an_unknown_topic_is_neither_altered_nor_deleted(driver: ControllerDriver) -> None:
    assert (await refusal(driver.alter("nix"))).reason is Reason.UNKNOWN_TOPIC
    assert (await refusal(driver.add("nix", partitions=2))).reason is Reason.UNKNOWN_TOPIC
    assert (await refusal(driver.delete(name="nix"))).reason is Reason.UNKNOWN_TOPIC
    assert (await refusal(driver.delete(topic_id=id16("nix")))).reason is Reason.UNKNOWN_TOPIC
    assert (await refusal(driver.delete(topic_id=b"short"))).reason is Reason.INVALID_ARGUMENT
    assert (await refusal(driver.delete())).reason is Reason.INVALID_ARGUMENT


async def test_a_deletion_that_the_view_does_not_show_in_time_has_an_unknown_outcome(
    driver: ControllerDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After NO_CONTROLLER it would be repeated, and could delete a new topic of that name."""
    await driver.create()
    monkeypatch.setattr(driver.raft.machine, "_publish", lambda _: None)
    request = pb.DeleteTopicRequest(request=v1.DeleteTopicRequest(name="orders"))
    assert (await refusal(driver.controller.delete_topic(request, 0.001))).reason is Reason.OUTCOME_UNKNOWN
    assert not driver.raft.image.topics


async def test_a_request_is_not_planned_again_by_a_controller_that_was_replaced(driver: ControllerDriver) -> None:
    topic_id = (await driver.create()).topic.topic_id
    config = config_record(driver.view.image.topics[topic_id].config)
    epoch = driver.view.image.topics[topic_id].config_epoch

    def overtake() -> None:
        change = metadata.AlterTopicConfig(topic_id=topic_id, config=config, config_epoch=epoch)
        driver.raft.apply(encode(metadata.MetadataCommand(alter_topic_config=change)))
        driver.raft.lead(driver.raft.term + 1, leader=False)

    driver.raft.before_apply.append(overtake)
    error = await refusal(driver.alter(config=v1.TopicConfig(min_insync_replicas=1)))
    assert error.reason is Reason.NO_CONTROLLER
    assert driver.raft.image.topics[topic_id].config.min_insync_replicas == 2


async def test_partitions_are_added_behind_the_present_ones(driver: ControllerDriver) -> None:
    first = (await driver.create(partitions=2)).topic
    more = (await driver.add(partitions=5)).topic
    assert list(more.partitions)[:2] == list(first.partitions)
    assert [partition.partition for partition in more.partitions] == [0, 1, 2, 3, 4]
    error = await refusal(driver.add(partitions=5))
    assert (error.reason, error.metadata["partitions"]) == (Reason.INVALID_ARGUMENT, "5")
    preview = (await driver.add(partitions=6, validate_only=True)).topic
    assert len(preview.partitions) == 6
    assert len(next(iter(driver.view.image.topics.values())).partitions) == 5


async def test_a_topic_is_deleted_by_name_or_id_and_its_successor_is_another(driver: ControllerDriver) -> None:
    first = (await driver.create()).topic
    assert (await driver.delete(name="orders", validate_only=True)).topic_id == first.topic_id
    assert first.topic_id in driver.view.image.topics
    assert (await driver.delete(topic_id=first.topic_id)).topic_id == first.topic_id
    assert not driver.view.image.topics
    assert (await driver.create()).topic.topic_id != first.topic_id


# ---- nodes, partitions, producers


async def test_registering_gives_the_commands_index_as_node_epoch(driver: ControllerDriver) -> None:
    before = driver.view.image.nodes[1]
    response = await driver.register(1)
    assert response.kept_places
    assert response.node_epoch == driver.view.image.nodes[1].node_epoch > before.node_epoch
    assert driver.view.image.nodes[1].voter


async def test_a_node_of_another_cluster_is_refused(driver: ControllerDriver) -> None:
    error = await refusal(driver.register(4, cluster_id="other"))
    assert error.reason is Reason.INVALID_ARGUMENT
    assert "'other'" in error.message


async def test_a_node_whose_software_is_too_old_is_refused(driver: ControllerDriver) -> None:
    assert (await refusal(driver.register(4, supported_level=0))).reason is Reason.UNSUPPORTED


async def test_a_second_store_of_a_live_node_is_refused_and_accepted_when_the_first_is_silent(
    driver: ControllerDriver,
) -> None:
    assert (await refusal(driver.register(1, store_id=id16("other")))).reason is Reason.NOT_SERVING
    driver.now_ms += 1_500
    assert not (await driver.register(1, store_id=id16("other"))).kept_places


async def test_registrations_that_race_are_decided_again(driver: ControllerDriver) -> None:
    one, two = await asyncio.gather(driver.register(1), driver.register(1))
    assert one.node_epoch != two.node_epoch
    assert driver.view.image.nodes[1].node_epoch == max(one.node_epoch, two.node_epoch)


def starts(*names: str) -> list[bytes]:
    """Return the start ids of successive processes."""
    return [id16(name) for name in names]


async def test_rule_27_a_late_registration_of_a_former_process_has_no_effect(driver: ControllerDriver) -> None:
    await driver.create()
    for node_id in (1, 2, 3):
        first = driver.view.image.nodes[node_id].node_epoch
        own = f"start-{node_id}"
        late = driver.register(node_id, first, start_ids=starts(own, "second"))  # its process ended without an answer
        present = await driver.register(node_id, first, start_ids=starts(own, "second", "third"))
        assert present.kept_places
        image = driver.view.image
        assert await late == pb.RegisterResponse(present_node_epoch=present.node_epoch)
        assert driver.view.image is image
    (topic,) = driver.view.image.topics.values()
    assert topic.partitions[0].isr == (1, 2, 3)


async def test_rule_27_registrations_without_an_answer_do_not_cost_the_places(driver: ControllerDriver) -> None:
    await driver.create()
    first = driver.view.image.nodes[1].node_epoch
    driver.raft.lost.append(UNKNOWN)  # it is applied, and nobody hears of it
    error = await refusal(driver.register(1, first, start_ids=starts("start-1", "second")))
    assert error.reason is Reason.OUTCOME_UNKNOWN
    for process in ("second", "third"):  # the same one again, and the next one
        told = await driver.register(1, first, start_ids=starts("start-1", "second", process))
        assert told == pb.RegisterResponse(present_node_epoch=driver.view.image.nodes[1].node_epoch)
        fields = {"start_ids": starts("start-1", "second", process)}
        assert (await driver.register(1, told.present_node_epoch, **fields)).kept_places


@pytest.mark.parametrize("store", ["store-1", "new"], ids=["an old copy", "a new disk"])
async def test_rule_27_who_lost_its_disk_names_the_present_registration_and_is_a_new_store(
    driver: ControllerDriver, store: str
) -> None:
    await driver.create()
    driver.now_ms += 1_500
    for other in (2, 3):
        alive = pb.HeartbeatRequest(node_id=other, node_epoch=driver.view.image.nodes[other].node_epoch)
        await driver.controller.heartbeat(alive, 1.0)
    present = driver.view.image.nodes[1].node_epoch
    fields = {"start_ids": starts("since"), "store_id": id16(store)}
    told = await driver.register(1, 0, **fields)
    assert told == pb.RegisterResponse(present_node_epoch=present)
    answer = await driver.register(1, told.present_node_epoch, **fields)
    assert answer.node_epoch > present
    assert not answer.kept_places
    (topic,) = driver.view.image.topics.values()
    assert topic.partitions[0].isr == (2, 3)


async def test_rule_27_a_registration_that_another_one_overtakes_in_consensus_has_no_effect(
    driver: ControllerDriver,
) -> None:
    first = driver.view.image.nodes[1].node_epoch

    def overtake() -> None:
        present = registration(1, start_ids=starts("start-1", "second", "third"))
        command = metadata.RegisterNode(registration=present, previous_node_epoch=first)
        driver.raft.apply(encode(metadata.MetadataCommand(register_node=command)))

    driver.raft.before_apply.append(overtake)
    late = await driver.register(1, first, start_ids=starts("start-1", "second"))
    node = driver.view.image.nodes[1]
    assert node.start_id == id16("third")
    assert late == pb.RegisterResponse(present_node_epoch=node.node_epoch)


async def test_a_node_that_the_cluster_has_forgotten_registers_as_a_new_one(driver: ControllerDriver) -> None:
    assert await driver.register(4, 17) == pb.RegisterResponse(present_node_epoch=0)
    assert (await driver.register(4, 0)).node_epoch == driver.view.image.nodes[4].node_epoch


async def test_a_node_that_leaves_is_fenced_and_followed_at_once(driver: ControllerDriver) -> None:
    topic_id = (await driver.create(assignments=assigned([1, 2, 3]))).topic.topic_id
    node_epoch = driver.view.image.nodes[1].node_epoch
    await driver.controller.leave(pb.LeaveRequest(node_id=1, node_epoch=node_epoch), T)
    assert driver.view.image.nodes[1].fenced
    await until(lambda: driver.view.image.topics[topic_id].partitions[0].leader in {2, 3})


async def test_a_node_reported_unreachable_is_fenced_if_the_controller_finds_so_too(driver: ControllerDriver) -> None:
    await driver.controller.report_unreachable(pb.ReportUnreachableRequest(node_id=2), T)
    driver.refusing = {3}
    await driver.controller.report_unreachable(pb.ReportUnreachableRequest(node_id=3), T)
    driver.now_ms += 451  # its next heartbeat is late
    heartbeat = pb.HeartbeatRequest(node_id=2, node_epoch=driver.view.image.nodes[2].node_epoch)
    assert (await driver.controller.heartbeat(heartbeat, T)).status == pb.HEARTBEAT_STATUS_OK
    await until(lambda: driver.view.image.nodes[3].fenced)
    assert not driver.view.image.nodes[2].fenced


async def test_isr_changes_have_each_their_own_result(driver: ControllerDriver) -> None:
    topic = (await driver.create(assignments=assigned([1, 2, 3], [2, 3, 1]))).topic
    change = metadata.IsrChange(topic_id=topic.topic_id, partition=0, leader=1, isr=[1, 2])
    wrong = metadata.IsrChange(topic_id=topic.topic_id, partition=1, leader=3, isr=[3])
    response = await driver.controller.alter_partitions(pb.AlterPartitionsRequest(changes=[change, wrong]), T)
    assert [result.refusal for result in response.changes] == [0, metadata.REFUSAL_NOT_LEADER]
    assert driver.view.image.topics[topic.topic_id].partitions[0].isr == (1, 2)
    assert response.metadata_version >= driver.view.image.version


async def test_resignations_are_answered_in_order_and_decided_again_when_overtaken(driver: ControllerDriver) -> None:
    topic = (await driver.create(assignments=assigned([1, 2, 3]))).topic

    def shrink() -> None:
        change = metadata.IsrChange(topic_id=topic.topic_id, leader=1, isr=[1, 3])
        driver.raft.apply(encode(metadata.MetadataCommand(alter_isr=metadata.AlterIsr(changes=[change]))))

    driver.raft.before_apply.append(shrink)
    former = pb.Resignation(topic_id=topic.topic_id, leader=2, leader_epoch=0)
    present = pb.Resignation(topic_id=topic.topic_id, leader=1, leader_epoch=0)
    response = await driver.controller.alter_partitions(pb.AlterPartitionsRequest(resignations=[former, present]), T)
    assert [result.refusal for result in response.resignations] == [metadata.REFUSAL_NOT_LEADER, 0]
    assert driver.view.image.topics[topic.topic_id].partitions[0].leader == 3


async def test_producer_ids_are_given_out_once(driver: ControllerDriver) -> None:
    blocks = [
        await driver.controller.allocate_producer_ids(pb.AllocateProducerIdsRequest(count=10), T) for _ in range(3)
    ]
    assert [block.first_producer_id for block in blocks] == [0, 10, 20]
    for count in (0, 100_001):
        request = pb.AllocateProducerIdsRequest(count=count)
        assert (await refusal(driver.controller.allocate_producer_ids(request, T))).reason is Reason.INVALID_ARGUMENT


async def test_rule_15_a_cluster_that_went_back_in_time_gives_out_other_producer_ids(driver: ControllerDriver) -> None:
    snapshot, given = driver.raft.machine.image, []
    for _ in range(3):
        driver.raft.machine.image = snapshot
        driver.raft.lead(driver.raft.term + 1)
        await until(lambda: driver.controller.is_active)
        for _ in range(2):
            block = await driver.controller.allocate_producer_ids(pb.AllocateProducerIdsRequest(count=10), T)
            given += range(block.first_producer_id, block.first_producer_id + block.count)
        assert given[-1] == given[-20] + 19 == driver.view.image.next_producer_id - 1
    assert len(set(given)) == len(given)


# ---- becoming and ceasing to be the controller


async def test_who_does_not_lead_consensus_refuses_everything(driver: ControllerDriver) -> None:
    driver.raft.lead(2, leader=False)
    for work in (
        driver.create(),
        driver.delete(name="orders"),
        driver.register(1),
        driver.controller.heartbeat(pb.HeartbeatRequest(node_id=1), T),
        driver.controller.leave(pb.LeaveRequest(node_id=1), T),
        driver.controller.alter_partitions(pb.AlterPartitionsRequest(), T),
        driver.controller.allocate_producer_ids(pb.AllocateProducerIdsRequest(count=1), T),
        driver.controller.report_unreachable(pb.ReportUnreachableRequest(node_id=1), T),
    ):
        assert (await refusal(work)).reason is Reason.NO_CONTROLLER


async def test_a_leadership_that_ended_unannounced_is_no_controllership_either(driver: ControllerDriver) -> None:
    driver.raft.is_leader = False
    assert (await refusal(driver.create())).reason is Reason.NO_CONTROLLER


async def test_rule_44_what_a_former_controller_decided_is_not_applied_after_its_term(driver: ControllerDriver) -> None:
    users = metadata.AlterUsers(changes=[metadata.UserChange(name="alice")])
    image = driver.view.image
    driver.raft.term += 1  # the node does not know it yet
    error = await refusal(driver.controller.alter_access(pb.AlterAccessRequest(users=users), T))
    assert error.reason is Reason.NO_CONTROLLER
    assert driver.view.image is image


async def test_a_reign_begins_with_a_barrier_that_is_tried_until_it_holds() -> None:
    driver = ControllerDriver()
    driver.raft.failures.extend([REFUSED, UNKNOWN])
    await driver.controller.start()
    driver.raft.lead(1)
    assert not driver.controller.is_active
    await until(lambda: driver.controller.is_active)
    assert driver.raft.barriers == 3
    await driver.controller.stop()


async def test_a_controller_that_stops_hands_over_if_it_can(driver: ControllerDriver) -> None:
    await driver.controller.stop()
    assert not driver.raft.is_leader
    await driver.controller.start()
    driver.raft.lead(9)
    driver.raft.failures.append(REFUSED)
    await driver.controller.stop()
    assert driver.raft.is_leader


async def test_each_term_is_a_reign_of_its_own_with_fresh_sessions(driver: ControllerDriver) -> None:
    driver.now_ms += 1_400
    driver.raft.lead(2, leader=False)
    driver.raft.lead(3)
    assert (await refusal(driver.create())).reason is Reason.NO_CONTROLLER  # not before the barrier
    await until(lambda: driver.controller.is_active)
    assert driver.raft.barriers == 2
    driver.now_ms += 1_400
    heartbeat = pb.HeartbeatRequest(node_id=1, node_epoch=driver.view.image.nodes[1].node_epoch)
    assert (await driver.controller.heartbeat(heartbeat, T)).status == pb.HEARTBEAT_STATUS_OK


async def test_what_consensus_refused_and_what_it_lost_are_told_apart(driver: ControllerDriver) -> None:
    driver.raft.failures.append(REFUSED)
    assert (await refusal(driver.create())).reason is Reason.NO_CONTROLLER
    driver.raft.lost.append(UNKNOWN)
    assert (await refusal(driver.create())).reason is Reason.OUTCOME_UNKNOWN
    assert (await refusal(driver.create())).reason is Reason.TOPIC_EXISTS


async def test_a_command_lost_by_the_controllers_own_loop_is_decided_again(driver: ControllerDriver) -> None:
    driver.raft.failures.append(REFUSED)
    driver.now_ms += 1_500
    driver.controller.wake()
    await until(lambda: all(node.fenced for node in driver.view.image.nodes.values()))


async def test_a_controller_that_stood_still_reads_the_waiting_heartbeats_before_it_fences(
    driver: ControllerDriver, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    core, term = driver.controller.active_core(), driver.controller._term
    assert term is not None
    decide, decided = core.decide, 0

    def counting(image: MetadataImage, now_ms: int) -> ControllerDecision:
        nonlocal decided
        decided += 1
        return decide(image, now_ms)

    monkeypatch.setattr(core, "decide", counting)
    caplog.set_level("INFO")
    driver.now_ms += 60_000
    driver.loop_ms += 60_000
    term.wake.set()
    await until(lambda: "event loop was blocked" in caplog.text)
    seen = decided
    await until(lambda: decided >= seen + 2)
    assert not any(node.fenced for node in driver.view.image.nodes.values())
    driver.now_ms += 1_500
    await until(lambda: all(node.fenced for node in driver.view.image.nodes.values()))


async def test_a_fault_in_deciding_is_logged_and_does_not_end_the_reign(
    driver: ControllerDriver, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(shell, "FAULT_PAUSE_S", 0.001)
    core = driver.controller.active_core()
    decide = core.decide
    monkeypatch.setattr(core, "decide", lambda image, now_ms: 1 // 0)
    driver.controller.wake()
    await until(lambda: "failed to decide" in caplog.text)
    monkeypatch.setattr(core, "decide", decide)
    driver.now_ms += 1_500
    await until(lambda: all(node.fenced for node in driver.view.image.nodes.values()))


async def test_a_look_at_a_node_that_fails_may_be_had_again(
    driver: ControllerDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks = 0

    async def fails(node_id: int) -> bool:
        nonlocal looks
        looks += 1
        raise OSError("no more sockets")

    monkeypatch.setattr(driver.controller, "_refuses", fails)
    for wanted in (1, 2):
        driver.controller.probe(1)
        await until(lambda wanted=wanted: looks == wanted)  # type: ignore[misc]
        await asyncio.sleep(0)


# ---- voters


@pytest.mark.parametrize("may_vote", [True, False], ids=["its journal", "a new journal"])
async def test_a_registration_does_not_undo_the_removal_of_a_voter(driver: ControllerDriver, may_vote: bool) -> None:
    del driver.raft.voters[3], driver.raft.voter_journals[3]
    removed = metadata.MetadataCommand(admit_voter=metadata.AdmitVoter(node_id=3, voter=False))
    driver.raft.before_apply.append(lambda: driver.raft.apply(encode(removed)))
    await driver.register(3, may_vote=may_vote)
    assert not driver.view.image.nodes[3].voter
    await driver.controller._voters.take_step(T, driver.raft.term)
    assert (driver.view.image.nodes[3].voter, driver.raft.changes) == (False, [])


async def test_rule_27_a_voter_with_a_new_journal_is_removed_and_added_before_it_counts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(shell, "VOTERS_INTERVAL_S", 0.001)
    driver = ControllerDriver()
    await driver.rule()
    driver.now_ms += 1_500
    for node_id in (1, 2):
        heartbeat = pb.HeartbeatRequest(node_id=node_id, node_epoch=driver.view.image.nodes[node_id].node_epoch)
        await driver.controller.heartbeat(heartbeat, T)
    blank = {"store_id": id16("blank"), "start_ids": [id16("s")], "journal_id": id16("new"), "may_vote": False}
    await driver.register(3, **blank)
    await until(lambda: driver.view.image.nodes[3].may_vote)
    assert driver.raft.changes == [("remove", 3), ("add", 3)]
    assert driver.view.image.nodes[3].voter
    await driver.controller.stop()


@pytest.mark.parametrize("committed", [True, False])
async def test_rule_27_a_promotion_is_noted_again_only_where_its_change_is_committed(
    monkeypatch: pytest.MonkeyPatch, committed: bool
) -> None:
    """An uncommitted configuration change is lost with its leader, but a record in the metadata would have stayed."""
    monkeypatch.setattr(shell, "VOTERS_INTERVAL_S", 0.001)
    driver = ControllerDriver()
    await driver.rule()
    driver.raft.voter_journals[3] = id16("new")
    barrier = driver.raft.barrier

    async def settled(timeout_s: float) -> int:
        if not committed and driver.raft.voter_journals.get(3) == id16("new") and not driver.raft.changes:
            del driver.raft.voter_journals[3]
        return await barrier(timeout_s)

    monkeypatch.setattr(driver.raft, "barrier", settled)
    driver.now_ms += 1_500
    for node_id in (1, 2):
        heartbeat = pb.HeartbeatRequest(node_id=node_id, node_epoch=driver.view.image.nodes[node_id].node_epoch)
        await driver.controller.heartbeat(heartbeat, T)
    blank = {"store_id": id16("blank"), "start_ids": [id16("s")], "journal_id": id16("new"), "may_vote": False}
    await driver.register(3, **blank)
    await until(lambda: driver.view.image.nodes[3].may_vote)
    assert driver.raft.changes == ([] if committed else [("add", 3)])
    await driver.controller.stop()


# ---- reassignments


async def reassigned(driver: ControllerDriver, *targets: tuple[bytes, int, list[int]]) -> list[int]:
    """Return the refusals."""
    request = pb.ReassignPartitionsRequest(
        targets=[
            pb.PartitionTarget(topic_id=topic_id, partition=index, replicas=ids) for topic_id, index, ids in targets
        ]
    )
    response = await driver.controller.reassign_partitions(request, T)
    assert response.metadata_version == driver.view.image.version
    return [change.refusal for change in response.changes]


def apply_first(driver: ControllerDriver, command: metadata.MetadataCommand) -> None:
    driver.raft.apply(encode(command))


async def test_reassignments_have_each_their_own_result(driver: ControllerDriver) -> None:
    await driver.register(4)
    topic_id = (await driver.create(assignments=assigned([1, 2, 3], [2, 3, 1]))).topic.topic_id
    refusals = await reassigned(
        driver,
        (topic_id, 0, [2, 3, 4]),
        (id16("gone"), 0, [2, 3, 4]),
        (topic_id, 1, []),
        (topic_id, 1, [4]),
        (topic_id, 1, [9, 1]),
    )
    assert refusals == [
        metadata.REFUSAL_UNSPECIFIED,
        metadata.REFUSAL_UNKNOWN_TOPIC,
        metadata.REFUSAL_INVALID,
        metadata.REFUSAL_INVALID,
        metadata.REFUSAL_UNKNOWN_NODE,
    ]
    first, second = driver.view.image.topics[topic_id].partitions
    assert (first.adding, first.removing, first.target) == ((4,), (1,), (2, 3, 4))
    assert second.target == ()


async def test_a_reassignment_ends_by_itself_when_its_new_replica_is_in_sync(driver: ControllerDriver) -> None:
    epoch = (await driver.register(4)).node_epoch
    topic_id = (await driver.create(assignments=assigned([1, 2, 3]))).topic.topic_id
    await reassigned(driver, (topic_id, 0, [2, 3, 4]))
    change = metadata.IsrChange(
        topic_id=topic_id,
        leader=1,
        partition_epoch=1,
        isr=[1, 2, 3, 4],
        node_epochs=[metadata.NodeEpoch(node_id=4, node_epoch=epoch)],
    )
    await driver.controller.alter_partitions(pb.AlterPartitionsRequest(changes=[change]), T)
    await until(lambda: driver.view.image.topics[topic_id].partitions[0].replicas == (2, 3, 4))
    assert driver.view.image.topics[topic_id].partitions[0].leader == 2


async def test_a_reassignment_that_was_overtaken_is_decided_again_and_the_others_are_not(
    driver: ControllerDriver,
) -> None:
    await driver.register(4)
    topic_id = (await driver.create(assignments=assigned([1, 2, 3], [1, 2, 3]))).topic.topic_id
    assert await reassigned(driver, (topic_id, 1, [2, 3, 4])) == [0]
    shrink = metadata.AlterIsr(changes=[metadata.IsrChange(topic_id=topic_id, leader=1, isr=[1, 2])])
    command = metadata.MetadataCommand(alter_isr=shrink)
    driver.raft.before_apply.append(lambda: apply_first(driver, command))
    # If it were cancelled twice, the second partition would report that there is nothing to cancel.
    assert await reassigned(driver, (topic_id, 0, [2, 3, 4]), (topic_id, 1, [])) == [0, 0]
    first, second = driver.view.image.topics[topic_id].partitions
    assert (first.target, first.isr) == ((2, 3, 4), (1, 2))
    assert second.replicas == (1, 2, 3)


async def planned(driver: ControllerDriver, topic_id: bytes, former: list[int], replicas: list[int]) -> int:
    """Return the refusal of a move of partition 0 that was planned from `former`."""
    target = pb.PartitionTarget(topic_id=topic_id, replicas=replicas, expected_replicas=former)
    (change,) = (await driver.controller.reassign_partitions(pb.ReassignPartitionsRequest(targets=[target]), T)).changes
    return change.refusal


async def test_a_move_is_refused_if_its_partition_has_got_other_replicas(driver: ControllerDriver) -> None:
    await driver.register(4)
    topic_id = (await driver.create(assignments=assigned([1, 2, 3]))).topic.topic_id
    assert await planned(driver, topic_id, [1, 2, 3], [4, 2, 3]) == 0
    assert await planned(driver, topic_id, [1, 2, 3], [4, 2, 3]) == 0, "a request may be repeated"
    assert await planned(driver, topic_id, [1, 2, 3], [1, 2, 4]) == metadata.REFUSAL_STALE
    assert driver.view.image.topics[topic_id].partitions[0].target == (4, 2, 3)
    assert await planned(driver, topic_id, [4, 2, 3], [1, 2, 4]) == 0


@pytest.mark.parametrize(("is_moved", "target"), [(True, (4, 2, 3)), (False, (1, 2, 4))])
async def test_a_planned_move_yields_to_a_move_that_overtakes_it_but_not_to_a_change_of_the_isr(
    driver: ControllerDriver, is_moved: bool, target: tuple[int, ...]
) -> None:
    await driver.register(4)
    topic_id = (await driver.create(assignments=assigned([1, 2, 3]))).topic.topic_id
    move = metadata.ReassignPartitions(reassignments=[metadata.Reassignment(topic_id=topic_id, target=[4, 2, 3])])
    shrink = metadata.AlterIsr(changes=[metadata.IsrChange(topic_id=topic_id, leader=1, isr=[1, 2])])
    first = (
        metadata.MetadataCommand(reassign_partitions=move) if is_moved else metadata.MetadataCommand(alter_isr=shrink)
    )
    driver.raft.before_apply.append(lambda: apply_first(driver, first))
    assert await planned(driver, topic_id, [1, 2, 3], [1, 2, 4]) == (metadata.REFUSAL_STALE if is_moved else 0)
    assert driver.view.image.topics[topic_id].partitions[0].target == target


async def test_too_many_reassignments_are_refused(driver: ControllerDriver) -> None:
    request = pb.ReassignPartitionsRequest(targets=[pb.PartitionTarget()] * 10_001)
    assert (await refusal(driver.controller.reassign_partitions(request, T))).reason is Reason.INVALID_ARGUMENT


async def test_what_is_decided_about_a_topic_meanwhile_counts_the_replicas_that_will_be(
    driver: ControllerDriver,
) -> None:
    await driver.register(4)
    topic_id = (await driver.create(assignments=assigned([1, 2, 3]))).topic.topic_id
    await reassigned(driver, (topic_id, 0, [4, 3]))
    assert (await driver.add(partitions=2)).topic.replication_factor == 2
    assert len(driver.view.image.topics[topic_id].partitions[1].replicas) == 2
    config = v1.TopicConfig(min_insync_replicas=3)
    assert (await refusal(driver.alter(config=config))).reason is Reason.INVALID_CONFIG


async def test_only_the_controller_reassigns(driver: ControllerDriver) -> None:
    driver.raft.lead(2, leader=False)
    failed = await refusal(driver.controller.reassign_partitions(pb.ReassignPartitionsRequest(), T))
    assert failed.reason is Reason.NO_CONTROLLER


async def test_a_node_that_has_ended_is_fenced_before_a_heartbeat_is_late(driver: ControllerDriver) -> None:
    driver.now_ms += PROBE_PAUSE_MS
    driver.refusing, driver.raft.gone = {2}, {2}
    for tell in driver.raft.on_gone:
        tell(2)
    await until(lambda: driver.view.image.nodes[2].fenced)


async def test_nodes_do_not_register_before_the_cluster_is_founded() -> None:
    """Their command would be refused, and each new cluster would begin with an error in its log."""
    driver, reasons = ControllerDriver(), []

    def register() -> None:
        with pytest.raises(PenstockError) as refused:
            driver.controller.active_core()
        reasons.append(refused.value.reason)

    driver.raft.before_apply.append(register)
    await driver.rule()
    assert reasons == [Reason.NO_CONTROLLER]
    await driver.controller.stop()


@pytest.mark.parametrize(("has_served", "voters", "leads_on"), [(True, 3, False), (False, 3, True), (False, 1, False)])
async def test_rule_27_a_leader_that_is_back_within_its_session_follows_unless_all_have_just_started(
    driver: ControllerDriver, has_served: bool, voters: int, leads_on: bool
) -> None:
    def partition():
        return next(iter(driver.view.image.topics.values())).partitions[0]

    await driver.create()
    driver.controller.has_served = lambda: has_served
    driver.raft.voters = dict(list(driver.raft.voters.items())[:voters])
    driver.raft.lead(driver.raft.term + 1)
    await until(lambda: driver.controller.is_active)
    node = driver.view.image.nodes[leader := partition().leader]
    again = await driver.register(leader, node.node_epoch, start_ids=[node.start_id])
    await driver.register(leader, 0, start_ids=[node.start_id, id16("late")])
    assert partition().leader == leader
    answer = await driver.register(leader, again.node_epoch, start_ids=[node.start_id, id16("next")])
    assert answer.kept_places
    assert (partition().leader == leader, leader in partition().isr) == (leads_on, leads_on)


@pytest.mark.parametrize("node_id", [1, 3], ids=["leader", "follower"])
@pytest.mark.parametrize(
    ("replicas", "config", "stays"),
    [
        ([1, 2, 3], {}, False),
        ([1, 2, 3], {"min_insync_replicas": 1}, False),
        ([1, 2, 3], {"min_insync_replicas": 3}, True),
        ([1, 2, 3], {"unclean_leader_election": True}, True),
        ([1, 3], {}, True),
    ],
)
async def test_rule_27_a_node_that_is_back_within_its_session_leaves_each_isr_that_can_do_without_it(
    driver: ControllerDriver, node_id: int, replicas: list[int], config: dict, stays: bool
) -> None:
    topic_id = (await driver.create(assignments=assigned(replicas), config=config)).topic.topic_id
    driver.controller.active_core().may_follow_outage = False
    node = driver.view.image.nodes[node_id]
    await driver.register(node_id, node.node_epoch, start_ids=[node.start_id, id16("next")])
    (info,) = driver.view.image.topics[topic_id].partitions
    assert (info.leader != node_id, node_id in info.isr, info.elr) == (True, stays, ())
    assert info.leader_epoch == (node_id == 1)


async def test_rule_27_a_leader_does_not_take_a_restarted_node_in_for_what_its_former_process_had(
    driver: ControllerDriver,
) -> None:
    topic_id = (await driver.create(assignments=assigned([1, 2, 3]))).topic.topic_id
    driver.controller.active_core().may_follow_outage = False
    node = driver.view.image.nodes[3]

    def take_in() -> None:
        change = metadata.IsrChange(topic_id=topic_id, leader=1, partition_epoch=1, isr=[1, 2, 3])
        change.node_epochs.add(node_id=3, node_epoch=node.node_epoch)
        driver.raft.apply(encode(metadata.MetadataCommand(alter_isr=metadata.AlterIsr(changes=[change]))))

    driver.raft.before_apply += [lambda: None, take_in]
    await driver.register(3, node.node_epoch, start_ids=[node.start_id, id16("next")])
    (info,) = driver.view.image.topics[topic_id].partitions
    assert (info.isr, info.partition_epoch) == ((1, 2), 3)


async def test_rule_71_a_controller_whose_consensus_stands_still_answers_no_heartbeat(driver: ControllerDriver) -> None:
    alive = pb.HeartbeatRequest(node_id=1, node_epoch=driver.view.image.nodes[1].node_epoch)
    driver.raft.stalled_s = 60.0
    assert (await refusal(driver.controller.heartbeat(alive, T))).reason is Reason.NO_CONTROLLER
    driver.raft.voters = {1: "node1:9092"}  # nobody can have replaced it
    assert (await driver.controller.heartbeat(alive, T)).status == pb.HEARTBEAT_STATUS_OK
