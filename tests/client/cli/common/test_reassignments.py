"""Why moves of partitions do not end."""

from dataclasses import replace

from penstock.client import BrokerDescription, Reassignment
from penstock.client.cli.common.reassignments import hindered


def test_nodes_that_are_waited_for_and_cannot_copy_are_named() -> None:
    up = BrokerDescription(1, "h", 1, "", 1, fenced=False, durability="commit", voter=True, version="1")
    brokers = [up, replace(up, node_id=2, fenced=True), replace(up, node_id=3, store_state="full")]
    brokers.append(replace(up, node_id=4, fenced=True))
    moving = [Reassignment("t", 0, (), (), (), waiting_for, None, None) for waiting_for in ((1, 2), (2, 3))]
    assert hindered(moving, brokers) == [
        "2 moves wait for node 2, which is down",
        "1 move waits for node 3, which is full",
    ]
