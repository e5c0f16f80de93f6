"""Why moves of partitions do not end."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from penstock.cli.common.move_goals import EvenNodes
from penstock.cli.common.reassignments import hindered
from penstock.client import BrokerDescription, Reassignment
from penstock.client.admin.reassignments import reassignments_of

pytestmark = pytest.mark.long


def test_nodes_that_are_waited_for_and_cannot_copy_are_named() -> None:
    up = BrokerDescription(1, "h", 1, "", 1, fenced=False, durability="commit", voter=True, version="1")
    brokers = [up, replace(up, node_id=2, fenced=True), replace(up, node_id=3, store_state="full")]
    brokers.append(replace(up, node_id=4, fenced=True))
    moving = [Reassignment("t", 0, (), (), (), waiting_for, None, None) for waiting_for in ((1, 2), (2, 3))]
    assert hindered(moving, brokers) == [
        "2 moves wait for node 2, which is down",
        "1 move waits for node 3, which is full",
    ]


@pytest.mark.parametrize(
    ("target", "isr", "awaited"),
    [((1, 2, 4), (1,), (4,)), ((2, 3, 4), (1,), (2, 3, 4)), ((1, 2), (1,), (2,))],
    ids=["it stays", "too few have room", "none replaces the one that leaves"],
)
def test_a_move_waits_for_a_full_replica_only_if_it_needs_it(target, isr, awaited):
    adding = tuple(node for node in target if node == 4)
    partition = SimpleNamespace(
        partition=0, leader=1, replicas=(1, 2, 3, *adding), adding=adding, target=target, isr=isr
    )
    config = SimpleNamespace(min_insync_replicas=2)
    topic = SimpleNamespace(topic_id=b"t", name="t", config=config, partitions=[partition])
    brokers = [SimpleNamespace(node_id=node, store_state="full", fenced=False) for node in (2, 3)]
    (move,) = reassignments_of(SimpleNamespace(topics=[topic], brokers=brokers), [])
    assert move.waiting_for == awaited


def test_a_balance_names_a_full_node_that_its_rack_keeps_full():
    states = {1: ("a", "full"), 2: ("b", "full"), 4: ("a", "ok")}
    brokers = [
        SimpleNamespace(node_id=node, rack=rack, store_state=state, fenced=False, draining=False)
        for node, (rack, state) in states.items()
    ]
    (remark,) = [line for line in EvenNodes().remarks(SimpleNamespace(brokers=brokers)) if "rack" in line]
    assert remark.startswith("rack 'b' of the full node 2 has no node with room")
