"""What the console makes of the answers of nodes, and of their silence."""

from types import SimpleNamespace
from typing import Any

import pytest

from penstock.internal.v1.figures_pb2 import GetFiguresResponse
from penstock.node.console.nodes import LogSizes, link_failure
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

pytestmark = pytest.mark.long

SILENT = PenstockError(Reason.LEADER_NOT_AVAILABLE, "no answer")
TOPIC: Any = SimpleNamespace(
    topic_id=b"t",
    partitions=[SimpleNamespace(partition=0, leader=1, isr=(1, 2)), SimpleNamespace(partition=1, leader=2, isr=(2,))],
)


def told(*sizes: int) -> GetFiguresResponse:
    return GetFiguresResponse(sizes=[{"topic_id": b"t", "partitions": [0, 1], "size_bytes": sizes}])


def test_a_topic_has_the_size_of_one_copy_in_sync() -> None:
    assert LogSizes({1: told(100, 5), 2: told(90, 20)}).of_topic(TOPIC) == 120
    assert LogSizes({1: SILENT, 2: told(90, 20)}).of_topic(TOPIC) == 110
    assert LogSizes({1: told(100, 5), 2: SILENT}).of_topic(TOPIC) is None


def test_a_link_works_only_if_both_nodes_are_heard_of() -> None:
    failures = {1: {3: "refused"}, 2: {}}
    links = [(1, 2), (1, 3), (2, 3), (3, 1)]
    assert [link_failure(failures, *link) for link in links] == ["", "refused", None, None]
