"""What health says of the link table."""

import pytest

from penstock.internal.v1 import links_pb2
from penstock.node.cluster.downtime_checks import KnownFaults
from penstock.node.cluster.links.table import FIT, LinkTable
from penstock.node.services.health import links
from penstock.node.services.health.problems import problems
from penstock.protocol.health_lines import health_lines
from tests.mutation import SourceMutant
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long

NOW_MS = 20_000


def table(*broken, unfit=()):
    """Return the table of node 4, to which nodes 1 to 3 have reported these links."""
    made = LinkTable(4, 3_000, NOW_MS)
    made.tick({1, 2, 3}, FIT, NOW_MS)
    for node_id in (1, 2, 3):
        report = links_pb2.LinkReport(node_id=node_id, running_ms=NOW_MS, unfit="it hangs" * (node_id in unfit))
        for callee in (callee for caller, callee in broken if caller == node_id):
            report.failing.add(node_id=callee, why="no answer", first_ms=NOW_MS)
        made.on_reports([report], NOW_MS)
    return made


def said(known, *fenced, fenced_ms=5_000, now_ms=NOW_MS):
    world = World.with_nodes(4)
    for node_id in fenced:
        world.fence(node_id)
    found = problems(world.image, 1)
    for one in found:
        one.age_ms = fenced_ms
    of_links = list(links.link_problems(known, world.image, now_ms))
    return list(links.with_links(found, of_links, known.silences_ms(now_ms)))


def test_those_that_cannot_connect_to_a_node_share_a_line():
    (line,) = health_lines(said(table((1, 3), (2, 3))))
    assert line.text == "brokers [1, 2] cannot connect to broker 3 at node3:9092: no answer"
    assert [dict(one.metadata) for one in line.problems] == [{"node_id": "3", "peer_id": peer} for peer in "12"]


def test_a_node_that_connects_to_nobody_is_the_one_at_fault():
    assert [one.metadata["node_id"] for one in said(table((3, 1), (3, 2)))] == ["3", "3"]


def test_a_fenced_node_is_to_be_started_unless_it_is_known_to_run():
    assert [one.reason for one in said(table(), 3)] == ["BROKER_FENCED"]
    assert [one.reason for one in said(table((3, 1)), 3)] == ["LINK_BROKEN", "BROKER_CUT_OFF"]
    assert [one.reason for one in said(table(unfit=[3]), 3)] == ["BROKER_UNFIT", "BROKER_CUT_OFF"]


def test_a_node_that_was_in_trouble_and_has_ended_is_not_said_to_run():
    for known in (table(unfit=[3]), table((3, 1))):
        assert said(known, 3, fenced_ms=1_000, now_ms=NOW_MS + 2_000)[-1].reason == "BROKER_FENCED"


def test_restart_checks_get_links_without_their_direction():
    assert KnownFaults.of(table((1, 3), (3, 1), unfit=[2]), NOW_MS) == ({frozenset((1, 3))}, {2}, set())


MUTANTS = [
    SourceMutant(
        test_a_node_that_connects_to_nobody_is_the_one_at_fault,
        links,
        "link_problems",
        "links_of_node[link.caller] > links_of_node[link.callee]",
        "False",
    ),
    SourceMutant(
        test_a_fenced_node_is_to_be_started_unless_it_is_known_to_run, links, "with_links", " in named_nodes", " in ()"
    ),
]


@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_broken_rule_is_noticed(mutant):
    mutant.check()
