"""What the link tables of a cluster conclude from their probes, in virtual time."""

from collections.abc import Iterator
from itertools import combinations, permutations

import pytest

from penstock.internal.v1.links_pb2 import LinkReport
from penstock.node.cluster.links.table import FIT, UNFIT_WEIGHT, LinkTable, Verdict

pytestmark = pytest.mark.long

SESSION_MS, TICK_MS = 3_000, 200


class Nodes:
    """Tables that probe each other as the shell does, out of step. A probe of a dead link takes its whole timeout."""

    def __init__(self, count=3):
        self.now_ms = 0
        self.tables = {node: LinkTable(node, SESSION_MS, 0) for node in range(1, count + 1)}
        self.dead, self.stopped, self.unfit = set(), set(), {}
        self._due = {pair: 400 * index for index, pair in enumerate(permutations(self.tables, 2))}
        self._unanswered = {}
        self.run(10)

    def ticks(self, seconds) -> Iterator[None]:
        for _ in range(int(seconds * 1000 / TICK_MS)):
            self.now_ms += TICK_MS
            for node, table in self.tables.items():
                if node not in self.stopped:
                    table.tick(self.tables.keys() - {node}, self.judge(node), self.now_ms)
            for pair, due_ms in self._due.items():
                if due_ms <= self.now_ms and pair[0] not in self.stopped:
                    self._probe(*pair)
            yield

    def judge(self, node):
        return Verdict(self.unfit.get(node, ""))

    def run(self, seconds):
        """Return all that any node has taken for impaired meanwhile."""
        running = [table for node, table in self.tables.items() if node not in self.stopped]
        return {node for _ in self.ticks(seconds) for table in running for node in table.impairments(self.now_ms)}

    def _probe(self, caller, callee):
        table, now_ms, pair = self.tables[caller], self.now_ms, (caller, callee)
        if (sent_ms := self._unanswered.pop(pair, None)) is not None:
            is_news = table.on_probed(callee, sent_ms, now_ms, "no answer")
            self._due[pair] = now_ms + table.interval_ms // 2
        elif pair in self.dead or callee in self.stopped:
            is_news, self._unanswered[pair], self._due[pair] = False, now_ms, now_ms + SESSION_MS
        else:
            self.tables[callee].on_reports(table.reports_for(callee, now_ms), now_ms)
            table.on_reports(self.tables[callee].reports_for(caller, now_ms), now_ms)
            is_news = table.on_probed(callee, now_ms, now_ms, "")
            self._due[pair] = now_ms + table.interval_ms
        for other in self.tables.keys() - {caller, callee} if is_news else ():
            if (caller, other) not in self._unanswered:
                self._due[caller, other] = now_ms

    def restart(self, node):
        table = self.tables[node] = LinkTable(node, SESSION_MS, self.now_ms)
        for pair in [pair for pair in self._due if pair[0] == node]:
            self._due[pair] = self.now_ms + table.interval_ms + 2 * TICK_MS
            self._unanswered.pop(pair, None)

    def impairments(self, node):
        return self.tables[node].impairments(self.now_ms)

    def broken(self, node):
        return {link[:2] for link in self.tables[node].broken(self.now_ms)}


LINKS = [(1, 3), (3, 1), (2, 3), (3, 2)]
CUTS = [cut for count in (1, 2, 3) for cut in combinations(LINKS, count)]


@pytest.mark.parametrize("phase_s", [0, 0.8, 1.4])
@pytest.mark.parametrize("cut", CUTS, ids=str)
def test_rule_69_all_agree_on_the_impaired_nodes_and_nobody_else_is_blamed_on_the_way(cut, phase_s):
    nodes = Nodes()
    nodes.run(phase_s)
    nodes.dead = set(cut)
    ends = {node for link in cut for node in link}
    expected = {3} if len(ends) == 3 else ends
    assert nodes.run(14) == expected
    assert [set(nodes.impairments(node)) for node in nodes.tables] == [expected] * 3
    assert nodes.run(60) == expected
    assert all(nodes.broken(node) == set(cut) for node in nodes.tables)
    nodes.dead = set()
    assert nodes.run(8) <= expected
    assert not nodes.run(10)
    assert not any(map(nodes.broken, nodes.tables))


def test_rule_69_a_node_that_complains_of_all_is_the_only_impaired_one():
    nodes = Nodes(5)
    nodes.dead = {(5, other) for other in range(1, 5)}
    assert nodes.run(60) == {5}


def test_rule_69_if_all_have_broken_links_the_best_are_those_that_miss_only_the_worst():
    nodes = Nodes(5)
    nodes.dead = {(2, 1), (4, 3), (5, 3)}
    assert nodes.run(30) == {1, 2, 3}
    assert set(nodes.impairments(1)) == {1, 2, 3}


@pytest.mark.parametrize("stopped_s", [2, 4, 7, 12, 40])
def test_rule_69_a_node_that_is_down_or_frozen_breaks_no_link(stopped_s):
    nodes = Nodes()
    for _ in range(5):
        nodes.stopped = {3}
        assert not nodes.run(stopped_s)
        assert not nodes.broken(1)
        nodes.stopped = set()
        assert not nodes.run(1.2)
        assert not nodes.broken(1)
    assert not nodes.run(20)


def test_rule_69_a_node_that_is_down_does_not_impair_the_good_ones():
    nodes = Nodes(5)
    nodes.stopped, nodes.dead = {4}, {(other, 5) for other in range(1, 5)}
    assert nodes.run(60) == {5}


@pytest.mark.parametrize("phase_s", [0, 0.8, 1.4])
def test_rule_69_a_node_that_has_just_started_is_not_the_best_before_it_knows_its_links(phase_s):
    nodes = Nodes()
    nodes.dead = {(1, 3), (2, 3)}
    assert nodes.run(20 + phase_s) == {3}
    nodes.restart(1)
    assert nodes.run(20) == {3}


def test_a_node_that_cannot_work_is_worse_than_any_that_is_cut_off():
    nodes = Nodes()
    nodes.unfit = {2: "its disk hangs"}
    nodes.run(2.4)
    assert nodes.impairments(1) == {2: UNFIT_WEIGHT}
    assert [node[:2] for node in nodes.tables[3].unfit(nodes.now_ms)] == [(2, "its disk hangs")]
    nodes.stopped = {2}
    nodes.run(11)
    assert not nodes.impairments(1)


def test_rule_71_one_node_alone_confirms_no_version():
    nodes = Nodes()
    nodes.tables[2].metadata_version = 90
    nodes.run(3)
    assert nodes.tables[1].confirmed_version() == 0
    nodes.tables[3].metadata_version = 80
    nodes.run(3)
    assert nodes.tables[1].confirmed_version() == 80


# ---- when a report was made

HOUR_MS = 3_600_000


def listening(*heard, frozen=range(0)):
    """Return for how long node 2 has been silent at the last of these reports: (arrival, its run, its age), in ms."""
    table, end_ms = LinkTable(1, SESSION_MS, -HOUR_MS), heard[-1][0]
    arrivals = {at_ms: LinkReport(node_id=2, running_ms=run_ms, age_ms=age_ms) for at_ms, run_ms, age_ms in heard}
    for now_ms in range(-2 * SESSION_MS, end_ms + 1, TICK_MS):
        if now_ms not in frozen:
            table.tick({2}, FIT, now_ms)
        if now_ms in arrivals:
            table.on_reports([arrivals[now_ms]], now_ms)
    return table.silences_ms(end_ms)[2]


@pytest.mark.parametrize(
    ("run_ms", "then", "silent_ms"),
    [
        pytest.param(HOUR_MS, (6_000, HOUR_MS, 1_000), 6_000, id="the same report"),
        pytest.param(50, (6_000, 50, 1_000), 6_000, id="the same report of a run that had just begun"),
        pytest.param(HOUR_MS, (6_000, HOUR_MS - 900, 1_000), 6_000, id="an earlier one"),
        pytest.param(HOUR_MS, (6_000, HOUR_MS + 1_000, 1_000), 4_990, id="a later one that was long on its way"),
        pytest.param(HOUR_MS, (6_000, HOUR_MS + 5_000, 1_000), 1_000, id="a later one"),
        pytest.param(HOUR_MS, (6_000, 2_000, 1_000), 1_000, id="one of the next run"),
        pytest.param(HOUR_MS, (60_000, HOUR_MS + 2_000, 1_000), 1_000, id="one of a machine whose clock stood still"),
    ],
)
def test_rule_69_a_report_that_is_passed_on_is_dated_by_the_clock_of_its_node(run_ms, then, silent_ms):
    assert listening((0, run_ms, 0), then) == silent_ms


def test_rule_69_a_report_that_has_waited_for_a_frozen_node_is_not_new():
    assert listening((0, HOUR_MS, 0), (30_000, HOUR_MS + 2_000, 0), frozen=range(1_000, 30_000)) == 27_980


def test_a_node_with_a_slow_clock_that_is_only_heard_through_others_does_not_fall_silent():
    assert listening(*((at_ms, HOUR_MS + at_ms * 999 // 1000, 400) for at_ms in range(0, 600_000, 2_000))) == 400
