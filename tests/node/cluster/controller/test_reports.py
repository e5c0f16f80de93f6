"""What the controller does with heartbeats: it records the stores' states and compares the clocks."""

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.heartbeats import full_members
from penstock.node.cluster.controller.shell import _decision_line
from penstock.node.cluster.controller.topics import plan_create
from penstock.raft.metadata.command import encode
from penstock.v1 import common_pb2 as common
from penstock.v1 import topic_service_pb2 as v1
from tests.node.cluster.controller.controller_run import HEARTBEAT_MS, PREFERRED_MS, WALL_MS, ControllerRun
from tests.raft.metadata.metadata_world import World, id16

OK, NEARLY, FULL = common.STORE_STATE_OK, common.STORE_STATE_NEARLY_FULL, common.STORE_STATE_FULL


def ruled() -> ControllerRun:
    """Return three live nodes with free space, and a topic with one partition on all of them, led by node 1."""
    world = World.with_nodes(3)
    world.create("t")
    rule = ControllerRun(world)
    rule.alive = {1, 2, 3}
    rule.stores = dict.fromkeys(rule.alive, OK)
    rule.run(HEARTBEAT_MS)
    return rule


def test_each_change_is_noted_once_and_room_from_the_start_not_at_all() -> None:
    rule = ruled()
    assert rule.commands == []
    for state in (NEARLY, FULL, NEARLY, OK):
        rule.stores[3] = state
        assert rule.run(5 * HEARTBEAT_MS).count("note_store_state") == 1
        assert rule.world.image.nodes[3].store_state == state


def test_a_full_leader_is_followed_by_one_with_room_at_once() -> None:
    rule = ruled()
    rule.stores[1] = FULL
    assert rule.run(HEARTBEAT_MS) == ["note_store_state", "elect_leaders"]
    info = rule.world.partition()
    assert (info.leader, info.isr) == (2, (2, 3))
    assert rule.run(2 * PREFERRED_MS) == []


def test_leadership_returns_when_there_is_room_again_and_it_is_in_sync() -> None:
    rule = ruled()
    rule.stores[1] = FULL
    rule.run(HEARTBEAT_MS)
    rule.stores[1] = OK
    assert rule.run(HEARTBEAT_MS) == ["note_store_state"]
    rule.world.alter_isr([1, 2, 3])
    assert rule.run(PREFERRED_MS + 100) == ["elect_leaders"]
    assert rule.world.partition().leader == 1


def test_the_last_full_one_leads_until_another_with_room_is_in_sync() -> None:
    rule = ruled()
    rule.stores = dict.fromkeys((1, 2, 3), FULL)
    rule.run(4 * HEARTBEAT_MS)
    info = rule.world.partition()
    assert len(info.isr) == 1
    assert info.leader in info.isr
    full_leader = info.leader
    other = min({1, 2, 3} - {full_leader})
    rule.stores[other] = OK
    rule.run(HEARTBEAT_MS)
    rule.world.alter_isr([full_leader, other])
    assert rule.run(100) == ["elect_leaders"]  # without the delay for preferred leaders
    info = rule.world.partition()
    assert (info.leader, info.isr) == (other, (other,))
    assert info.elr == (full_leader,)


def test_a_fenced_node_and_a_former_registration_are_not_noted() -> None:
    rule = ruled()
    rule.heartbeat(3, store_state=FULL)
    rule.world.restart(3, "again")
    assert "note_store_state" not in rule.settle()
    rule.heartbeat(3, store_state=FULL)
    rule.world.fence(3)
    assert "note_store_state" not in rule.settle()


def test_an_unknown_state_of_a_newer_node_is_taken_for_none() -> None:
    rule = ruled()
    rule.heartbeat(3, store_state=77)
    assert rule.settle() == []


def test_the_answer_has_the_median_of_the_live_nodes_clocks() -> None:
    rule = ruled()
    here = WALL_MS + rule.now_ms
    assert rule.heartbeat(1, wall_ms=here + 1_000).wall_time_ms == 0  # one of three is not a majority
    assert rule.heartbeat(2, wall_ms=here - 7_000_000).wall_time_ms == here - 3_499_500
    assert rule.heartbeat(3, wall_ms=here + 500).wall_time_ms == here + 500
    rule.now_ms += 10_000  # differences do not become outdated
    assert rule.heartbeat(1, wall_ms=here + 11_000).wall_time_ms == here + 10_500
    rule.world.fence(2)
    assert rule.heartbeat(1, wall_ms=here + 11_000).wall_time_ms == here + 10_750
    rule.world.fence(3)
    assert rule.heartbeat(1, wall_ms=here + 11_000).wall_time_ms == 0  # nor is the last one that is left


def test_a_registration_counts_with_its_clock_and_leaves_the_state_of_the_store() -> None:
    rule = ruled()
    here = WALL_MS + rule.now_ms
    rule.heartbeat(3, store_state=FULL, wall_ms=here)
    rule.settle()
    rule.core.on_registered(rule.world.image, 1, rule.now_ms, here - 7_200_000)
    assert rule.core.cluster_time(rule.world.image, rule.now_ms) == (here - 3_600_000, True, here)
    rule.core.on_registered(rule.world.image, 3, rule.now_ms, here)
    assert not rule.core.has_store_changes(rule.world.image)


def test_a_jump_of_one_clock_does_not_move_those_of_the_others() -> None:
    rule = ruled()
    here = WALL_MS + rule.now_ms
    for node_id in (1, 2, 3):
        rule.heartbeat(node_id, wall_ms=here)
    answers = [rule.heartbeat(2, wall_ms=here), rule.heartbeat(1, wall_ms=here + 7_200_000)]
    assert [(answer.wall_time_ms, answer.clocks_disagree) for answer in answers] == [(here, False)] * 2


def test_a_median_that_most_clocks_are_far_from_is_disputed() -> None:
    rule = ruled()
    here = WALL_MS + rule.now_ms
    rule.heartbeat(1, wall_ms=here)
    assert rule.heartbeat(2, wall_ms=here + 7_200_000).clocks_disagree  # either may be right
    assert not rule.heartbeat(3, wall_ms=here + 500).clocks_disagree
    assert rule.heartbeat(3, wall_ms=here - 7_200_000).clocks_disagree  # three opinions


def test_nodes_that_do_not_tell_their_clock_do_not_count() -> None:
    rule = ruled()
    here = WALL_MS + rule.now_ms
    rule.heartbeat(1, wall_ms=here + 40)
    rule.heartbeat(2)
    assert rule.heartbeat(3, wall_ms=here + 60).wall_time_ms == here + 50


def test_a_heartbeat_that_tells_news_is_acted_on_at_once() -> None:
    rule = ruled()
    assert not rule.core.has_store_changes(rule.world.image)
    rule.heartbeat(2, store_state=FULL)
    assert rule.core.has_store_changes(rule.world.image)
    rule.world.do(note_store_state=pb.NoteStoreState(node_id=2, node_epoch=_epoch(rule, 2), state=FULL))
    assert not rule.core.has_store_changes(rule.world.image)


def _epoch(rule: ControllerRun, node_id: int) -> int:
    return rule.world.image.nodes[node_id].node_epoch


def test_rule_9_a_new_partition_has_somebody_else_to_lead_it_where_only_one_store_has_room() -> None:
    """If that node's disk is lost, the other disks are still whole."""
    rule = ruled()
    rule.stores.update({1: FULL, 3: FULL})
    rule.run(2 * HEARTBEAT_MS)
    plan = plan_create(rule.world.image, v1.CreateTopicRequest(name="new"), id16("new"), 7)
    assert plan.command is not None
    rule.world.apply(encode(plan.command))
    rule.run(2 * HEARTBEAT_MS)
    info = rule.world.image.topics[id16("new")].partitions[0]
    assert (info.leader, info.isr) == (2, (2,))
    assert info.elr
    assert rule.run(5 * HEARTBEAT_MS) == []


def test_the_later_of_two_clocks_is_told_while_most_nodes_are_silent() -> None:
    rule = ruled()
    rule.world.register(4)
    here = WALL_MS + rule.now_ms
    assert rule.heartbeat(1, wall_ms=here).median_high_ms == 0
    answer = rule.heartbeat(2, wall_ms=here - 7_200_000)
    assert (answer.wall_time_ms, answer.median_high_ms) == (0, here)


def test_rule_124_a_full_member_stays_for_a_move_that_can_end():
    world = World.with_nodes(4)
    world.create("t")
    world.note_store(2, has_reserve=True)
    world.note_store(3, has_reserve=True)
    world.reassign([2, 3, 4])
    world.alter_isr([1, 3, 4])
    assert world.partition().isr == (1, 3, 4)
    assert full_members(world.image) == set()


def test_a_store_is_logged_as_full_once_however_its_reserve_changes():
    world = World.with_nodes()
    command = pb.MetadataCommand(note_store_state=pb.NoteStoreState(node_id=2, state=FULL))
    assert "the store of node 2 is full" in _decision_line(command, {}, world.image)
    world.note_store(2, has_reserve=True)
    assert _decision_line(command, {}, world.image) is None
