"""Which nodes of a cluster take themselves for unfit, given how long their work waits. In virtual time."""

from itertools import permutations

import pytest

from penstock.node.cluster.links.table import SLOW_FOLLOWER_WEIGHT, SLOW_WEIGHT, UNFIT_WEIGHT, LinkTable
from penstock.node.cluster.vitals.judgement import NodeJudge, OldestWork, StreamLoad, Symptoms
from tests.node.cluster.test_links import TICK_MS, Nodes

pytestmark = pytest.mark.long

HANGS, MB = 10**6, 1_000_000


class Working(Nodes):
    """Nodes whose pieces of work follow each other without a pause, and take as many seconds as the test says."""

    def __init__(self, count=3):
        self.own, self.streams, self.rates, self.overloaded = {}, {}, {}, set()
        self.idle, self.reading = set(), set()
        self._judges, self._began_ms = {}, {}
        super().__init__(count)

    def _age_ms(self, key, seconds):
        if not seconds:
            self._began_ms.pop(key, None)
            return 0
        return (self.now_ms - self._began_ms.setdefault(key, self.now_ms)) % int(1000 * seconds)

    def judge(self, node):
        table = self.tables[node]
        loads = {
            other: StreamLoad(
                self._age_ms((node, other), self.streams.get((node, other))),
                self.rates.get((node, other), 0) * TICK_MS // 1000,
            )
            for other in self.tables.keys() - {node}
        }
        oldest = OldestWork(self._age_ms(node, self.own.get(node)), "a read of records", node in self.reading)
        judge = self._judges.get(node) or self._judges.setdefault(node, NodeJudge(table, self.now_ms))
        return judge.tick(
            Symptoms(oldest, loads, node in self.overloaded, has_appended=node not in self.idle), self.now_ms
        )

    def why(self):
        return {one.node_id: one.why for one in self.tables[1].unfit(self.now_ms)}


def around(node, seconds, count=3):
    return {pair: seconds for pair in permutations(range(1, count + 1), 2) if node in pair}


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize(
    ("own_s", "others_s", "is_slow"), [(1.0, 0, False), (1.6, 0, True), (5.0, 0.8, True), (4.0, 1.6, False)]
)
def test_rule_117_a_node_is_unfit_if_its_work_waits_long_and_much_longer_than_that_of_others(
    count, own_s, others_s, is_slow
):
    nodes = Working(count)
    nodes.own = dict.fromkeys(nodes.tables, others_s) | {2: own_s}
    assert not nodes.run(8)
    nodes.run(10)
    assert all(nodes.impairments(node) == ({2: SLOW_WEIGHT} if is_slow else {}) for node in nodes.tables)
    assert nodes.run(20) == ({2} if is_slow else set())
    nodes.own = {}
    nodes.run(12)
    assert not nodes.run(5)


@pytest.mark.parametrize(("count", "hung", "seconds"), [(1, {1}, 6), (3, {1}, 6), (3, {1, 2}, 6), (3, {1, 2, 3}, 24)])
def test_rule_117_work_that_hangs_makes_any_number_of_nodes_unfit(count, hung, seconds):
    nodes = Working(count)
    nodes.own = dict.fromkeys(hung, HANGS)
    assert not nodes.run(6)
    nodes.run(seconds - 5.7)
    assert nodes.why()[1] == f"a read of records has not ended for {seconds} s"
    nodes.run(10)
    assert nodes.impairments(1) == dict.fromkeys(hung, UNFIT_WEIGHT)


def test_rule_117_a_checkpoint_makes_nobody_unfit_while_all_disks_are_slow():
    nodes = Working()
    nodes.own = dict.fromkeys(nodes.tables, 1.6)
    assert not nodes.run(8)
    nodes.own[2] = 0
    nodes.run(0.2)
    nodes.own[2] = 9 * 1.6
    assert not nodes.run(14.4)
    nodes.own[2] = 1.6
    assert not nodes.run(15)


@pytest.mark.parametrize(("count", "leaders"), [(1, set()), (3, {1}), (3, {1, 2, 3}), (5, {1})])
def test_rule_117_when_all_disks_become_slow_one_after_the_other_nobody_is_unfit(count, leaders):
    nodes = Working(count)
    for node in nodes.tables:
        nodes.own[node] = 1.6
        nodes.streams |= {(leader, node): 3.2 for leader in leaders}
        assert not nodes.run(1)
    assert not nodes.run(35)


@pytest.mark.parametrize(("others_s", "unfit"), [(1.6, set()), (0, {1})])
def test_rule_117_nodes_that_write_nothing_do_not_count_as_faring_better(others_s, unfit):
    nodes = Working(7)
    nodes.run(1)
    nodes.own, nodes.idle = {1: 1.6, 2: others_s, 3: others_s}, {4, 5, 6, 7}
    assert nodes.run(35) == unfit


def test_rule_117_a_read_counts_as_slow_before_it_counts_as_hung():
    nodes = Working()
    nodes.own, nodes.reading = {2: HANGS}, {2}
    nodes.run(10)
    assert nodes.impairments(1) == {2: SLOW_WEIGHT}
    nodes.run(18)
    assert nodes.impairments(1) == {2: UNFIT_WEIGHT}


@pytest.mark.parametrize("read_s", [2.0, 9.0])
def test_rule_117_a_leader_stays_if_its_reads_are_as_slow_as_those_of_the_one_before(read_s):
    nodes = Working()
    nodes.own, nodes.reading = {1: read_s}, {1, 2}
    assert nodes.run(25) == {1}
    nodes.own = {2: read_s}
    nodes.run(15)
    assert not nodes.run(150)
    assert [node for node, judge in nodes._judges.items() if judge.slow_reads_ms(nodes.now_ms)] == [2]
    nodes.own = {1: read_s}
    assert not nodes.run(60)


@pytest.mark.parametrize(
    ("first_s", "pause_s", "second_s", "reading"),
    [(2.0, 20, 2.0, {1}), (2.0, 20, 8.0, {1, 2}), (2.0, 80, 2.0, {1, 2}), (HANGS, 20, 2.0, {1, 2})],
    ids=["a write", "a much slower read", "long after", "after a read that hung"],
)
def test_rule_117_slow_reads_of_another_node_excuse_nothing_else(first_s, pause_s, second_s, reading):
    nodes = Working()
    nodes.own, nodes.reading = {1: first_s}, reading
    nodes.run(30)
    nodes.own = {}
    nodes.run(pause_s)
    nodes.own = {2: second_s}
    assert nodes.run(20) == {2}


def test_rule_117_one_stall_of_a_read_excuses_no_other_node():
    nodes = Working()
    nodes.own, nodes.reading = {1: HANGS}, {1, 2}
    nodes.run(5)
    nodes.own = {}
    nodes.run(32)
    nodes.own = {2: 4.6}
    assert nodes.run(20) == {2}


@pytest.mark.parametrize(("count", "others_lead"), [(3, False), (3, True), (5, False)])
def test_rule_117_a_leader_whose_records_wait_on_all_streams_is_the_only_unfit_node(count, others_lead):
    nodes = Working(count)
    nodes.streams = {pair: 1.2 if 3 in pair else 3.0 for pair in around(2, 0, count) if others_lead or pair[0] == 2}
    nodes.rates = dict.fromkeys(nodes.streams, 50_000)
    assert nodes.run(18) <= {2}  # one follower fares better, but not by much
    nodes.streams = dict.fromkeys(nodes.streams, 3.0)
    assert nodes.run(15) == {2}
    assert nodes.impairments(1) == {2: SLOW_WEIGHT}
    assert nodes.why()[2].startswith("records to broker 1 take 3.0 s, at 49 KB a second")


@pytest.mark.parametrize("leaders", [{1}, {1, 2}])
def test_rule_117_a_leader_that_waits_for_one_follower_is_not_blamed(leaders):
    nodes = Working()
    nodes.streams = {(leader, 3): 4.0 for leader in leaders} | {(1, 2): 0.8}
    assert nodes.run(15) == nodes.run(20) == {3}
    assert nodes.impairments(1) == {3: SLOW_FOLLOWER_WEIGHT}


def test_rule_117_two_nodes_of_five_that_lose_packets_are_the_only_unfit_ones():
    nodes = Working(5)
    nodes.streams = around(2, 3.0, 5) | around(4, 2.0, 5)
    assert nodes.run(15) == {2, 4}


def test_rule_117_a_former_leader_stays_unfit_while_it_is_slow_as_a_follower():
    nodes = Working()
    nodes.streams = around(2, 3.0)
    nodes.run(15)
    nodes.streams = {(1, 2): 3.0, (3, 2): 3.0}
    assert all(nodes.impairments(1).keys() == {2} for _ in nodes.ticks(40))


def test_rule_117_a_network_that_is_slow_everywhere_makes_nobody_unfit():
    nodes = Working()
    nodes.streams = dict.fromkeys(permutations(nodes.tables, 2), 3.0)
    assert not nodes.run(35)


@pytest.mark.parametrize(
    ("own_rate", "best_rate", "is_slow"), [(50, 0, False), (30, 50, False), (5, 50, True), (1, 0, True)]
)
def test_rule_117_a_leader_that_is_merely_the_busiest_is_not_unfit(own_rate, best_rate, is_slow):
    nodes = Working()
    nodes.streams = {(2, 1): 3.0, (2, 3): 3.0}
    nodes.rates = dict.fromkeys(nodes.streams, own_rate * MB) | {(1, 3): best_rate * MB}
    assert nodes.run(35) == ({2} if is_slow else set())


def test_rule_117_an_overloaded_node_is_unfit_only_if_its_work_hangs():
    nodes = Working()
    nodes.overloaded, nodes.own, nodes.streams = {2}, {2: 2.0}, around(2, 9.0)
    assert not nodes.run(35)
    nodes.own = {2: HANGS}
    assert nodes.run(9) == {2}


@pytest.mark.parametrize("frozen", [{2}, {2, 3}], ids=str)
@pytest.mark.parametrize("frozen_s", [2, 12])
def test_rule_117_work_does_not_count_while_a_node_is_frozen(frozen, frozen_s):
    nodes = Working()
    for _ in range(4):
        nodes.own, nodes.streams = {2: HANGS}, {pair: HANGS for node in frozen for pair in around(node, 0)}
        nodes.run(0.2)
        nodes.stopped = frozen
        assert not nodes.run(frozen_s)
        nodes.stopped = set()
        assert not nodes.run(0.4)
        nodes.own, nodes.streams = {}, {}
        assert not nodes.run(4)


@pytest.mark.parametrize("cut_s", [5, 12, 40])
def test_rule_117_one_cut_leaves_nobody_unfit(cut_s):
    nodes = Working()
    nodes.streams = around(2, HANGS)
    nodes.dead = set(nodes.streams)
    nodes.run(cut_s)
    nodes.dead = set()
    nodes.run(1)
    nodes.streams = {}
    assert not any(nodes.why() for _ in nodes.ticks(30))


def test_a_short_session_does_not_shorten_the_window():
    table = LinkTable(1, 1_000, 0)
    judge, first_ms = NodeJudge(table, 0), None
    for now_ms in range(0, 12_000, TICK_MS):
        table.tick((), judge.tick(Symptoms(OldestWork(now_ms % 1_800, ""), {}), now_ms), now_ms)
        first_ms = first_ms or (table.work.p70_ms and now_ms)
    assert 9_000 <= first_ms < 11_000
