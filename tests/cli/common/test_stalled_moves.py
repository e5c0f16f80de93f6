"""When moves count as stalled, and which causes are named."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.cli.common.stalled_moves import STALL_S, MoveProgress, causes
from penstock.client import BrokerDescription, HealthProblem, PartitionDescription, Reassignment

pytestmark = pytest.mark.long

MOVE = Reassignment("t", 0, (1, 2, 3, 4), (1, 2, 4), (4,), (4,), 0, 100)
PARTITION = PartitionDescription(0, 1, 0, 0, (1, 2, 3, 4), (1, 2, 3), (), (1, 2, 4), (4,))


@pytest.mark.parametrize(
    ("sizes", "is_stalled"),
    [((1, 100), False), ((0, 100), True), ((50, 200), True), ((None, None), True)],
    ids=["copies", "stands", "is written faster", "does not answer"],
)
def test_only_less_left_to_copy_is_progress(sizes: tuple[int | None, int | None], is_stalled: bool) -> None:
    progress, later = MoveProgress(0), [replace(MOVE, copied_bytes=sizes[0], total_bytes=sizes[1])]
    assert not progress.is_stalled([MOVE], 0)
    assert progress.is_stalled(later, STALL_S) == is_stalled
    assert not progress.is_stalled(later, STALL_S + 1)
    assert progress.is_stalled(later, 2 * STALL_S)


def causes_of(partition: PartitionDescription, *problems: HealthProblem) -> list[str]:
    """Node 3 is draining."""
    up = BrokerDescription(1, "h", 1, "", 1, fenced=False, durability="commit", voter=True, version="1")
    brokers = [replace(up, node_id=node, draining=node == 3) for node in (1, 2, 3, 4, 5)]
    topics = [SimpleNamespace(name="t", partitions=[partition])]
    cluster: Any = SimpleNamespace(controller=1, brokers=brokers, topics=topics)
    return causes([MOVE], cluster, problems)


def damage(node: int, partition: int = 0) -> HealthProblem:
    about = {"node_id": str(node), "topic": "t", "partition": str(partition)}
    return HealthProblem("REPLICA_DAMAGED", f"on {node}", about)


def test_a_draining_node_with_the_only_intact_replica_is_named() -> None:
    first, *others = causes_of(PARTITION, damage(1), damage(2))
    assert first.startswith("node 3 may have the only intact replica of partition 0 of 't'")
    assert "`penstock broker undrain 3`" in first
    assert others == ["REPLICA_DAMAGED: on 1", "REPLICA_DAMAGED: on 2"]
    assert causes_of(PARTITION, damage(3)) == ["REPLICA_DAMAGED: on 3"]


def test_only_problems_of_the_moves_and_their_nodes_are_named() -> None:
    links = [HealthProblem("LINK_BROKEN", f"to {node}", {"node_id": "6", "peer_id": str(node)}) for node in (4, 5)]
    assert causes_of(PARTITION, damage(1, partition=1), *links) == ["LINK_BROKEN: to 4"]
    assert causes_of(replace(PARTITION, leader=None, isr=(), elr=(3,))) == [
        "partition 0 of 't' has no leader to copy from: only nodes [3] have all its records"
    ]
