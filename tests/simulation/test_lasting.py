"""Worlds with lasting faults end well, and fail without the rules that heal the cluster and tell its health."""

import pytest

from penstock.node.parts.groups import ConsumerGroupSubsystem
from penstock.protocol.errors import PenstockError
from tests.mutation import caught
from tests.simulation import lasting
from tests.simulation.cluster.plan import Action
from tests.simulation.lasting import mutants
from tests.simulation.lasting.plan import ALL_DISKS_SLOW, KINDS, READS_HANG, SHORT_S, LastingFault, Shape
from tests.simulation.lasting.promql import Scrapes, shipped_alerts
from tests.simulation.lasting.world import LastingWorld

SEEDS = (8, 11, 700_013)
"""A seed's first fault is KINDS[seed % len(KINDS)]. The high one has racks. HEALING has the other faults."""
ALIKE = ("69 connections need not last", "117 a disk may hang", "117 the follower is always at fault")
"""A kept regression has the faults of the first. Other scripts have disks that hang or crawl, and lose packets."""
AT_NIGHT = (*ALIKE, "72 no trial")


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS, ids=lambda seed: f"{KINDS[seed % len(KINDS)]}-{seed}")
def test_a_world_ends_well(seed):
    result = lasting.run(seed)
    assert result.failure is None, f"replay: make replay WORLD=lasting SEED={seed}"
    assert result.facts["group: commits"]


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", mutants.MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_caught(mutant):
    assert caught(mutant) is not None


@pytest.mark.parametrize(
    "mutant",
    [
        pytest.param(one, id=one.name, marks=pytest.mark.nightly if one.name in AT_NIGHT else pytest.mark.long)
        for one in {one.worlds.plan: one for one in mutants.HEALING}.values()
    ],
)
def test_the_faults_that_show_a_deliberate_bug_are_healed_without_it(mutant):
    assert mutant.failure_of(0) is None


TWO_LOSE_PACKETS = tuple(
    LastingFault("losing", victim, role, way=way, peer=peer)
    for victim, role in enumerate(("controller", "any"))
    for way in ("in", "out")
    for peer in range(4)
)
ALL_SLOW = (LastingFault(ALL_DISKS_SLOW, value=0.9),)


@pytest.mark.nightly
@pytest.mark.parametrize("plan", [TWO_LOSE_PACKETS, ALL_SLOW], ids=lambda plan: plan[0].kind)
def test_five_nodes_go_on_while_work_is_slow(plan):
    assert mutants.ScriptedWorlds(plan, SHORT_S, nodes=5)(0) is None


@pytest.mark.nightly
def test_a_leader_that_loses_only_its_outgoing_packets_is_tried_again_once():
    plan = tuple(LastingFault("losing", role="queue", value=0.5, way="out", peer=peer) for peer in (0, 1))
    assert mutants.ScriptedWorlds(plan, 200.0)(0) is None


@pytest.mark.nightly
@pytest.mark.parametrize(("nodes", "values", "seed"), [(3, [0.3], 0), (3, [0.8], 2), (5, [0.8, 0.3], 3)])
def test_nodes_whose_reads_hang_give_way_and_are_named(nodes, values, seed):
    """On five nodes, two become unfit at the same moment. They must not pass the controller to and fro."""
    plan = tuple(LastingFault(READS_HANG, victim, "controller", value) for victim, value in enumerate(values))
    assert mutants.ScriptedWorlds(plan, SHORT_S, nodes=nodes)(seed) is None


class KillsUnderSlowDisks(LastingWorld):
    """The controller is killed while all disks are slow. Healing may take longer than BOUND_S then, but must end."""

    def _let_faults_stay(self):
        self.lasting.begin()
        self.truth.calm_since = None
        self._pass(20.0)
        victim = self.controller()
        self.lose(victim, silently=False, restart_s=30.0)
        self._pass(31.0)
        self.left = self._wait(self._out_of_sync, 120.0)
        self.truth.onset = self.scheduler.now


@pytest.mark.nightly
def test_rule_117_changes_of_groups_get_the_time_that_slow_disks_need(monkeypatch):
    propose, outcomes = ConsumerGroupSubsystem._propose, []

    async def noting(self, changes):
        try:
            results = await propose(self, changes)
        except PenstockError, TimeoutError:
            outcomes.append("failed")
            raise
        outcomes.append("slow" if self._cluster.raft.patience_s else "quick")
        return results

    monkeypatch.setattr(ConsumerGroupSubsystem, "_propose", noting)
    assert mutants.ScriptedWorlds(ALL_SLOW, 70.0, has_newcomers=True)(0) is None
    assert "failed" not in outcomes[outcomes.index("slow") :]


@pytest.mark.nightly
def test_rule_117_a_node_that_is_killed_while_all_disks_are_slow_comes_back():
    world = KillsUnderSlowDisks(0, ALL_SLOW, Shape(3, 1.0, SHORT_S, stops_a_node=False, awaits_return=False))
    assert world.run().failure is None
    assert world.left is None


@pytest.mark.long
def test_rule_117_an_election_on_slow_disks_is_not_undone():
    assert mutants.election_on_slow_disks(0) is None


@pytest.mark.long
def test_rule_117_nobody_waits_for_a_candidate_whose_log_fell_behind():
    """The frozen controller returns and appends while the candidate syncs its vote. Both others refuse theirs."""
    plan = (Action(4.3, "power_in_commit", 0, "leader", 0.72), Action(4.35, "pause", 1, "controller", 0.4), *ALL_SLOW)
    shape = Shape(nodes=3, gap_s=0.0, watch_s=SHORT_S, stops_a_node=False, awaits_return=False)
    world = mutants.OneElectionWorld(2, plan, shape)
    assert world.run().failure is None
    assert 4 * 3.2 < world.elected_s[0] < 6.5 * 3.2, "a lost election and one that is won, in commits of a journal"


def _scraped():
    scrapes = Scrapes()
    scrapes.add(0.0, {"a": 'lag{kind="x"} 1\nlag{kind="y"} 4\ncalls_total 7\n', "b": 'lag{kind="x"} 2\n'})
    scrapes.add(20.0, {"a": 'lag{kind="x"} 3\nlag{kind="y"} 5\ncalls_total 2\nmost 10\n', "b": None})
    return scrapes


@pytest.mark.parametrize(
    ("expression", "values"),
    [
        ('up{job=~"pen.*"} == 0', [0]),
        ('lag{kind!="y"}', [3]),
        ("sum by (job) (lag) > 7", [8]),
        ("max by (kind) (lag) > 5", []),
        ("increase(calls_total[1m]) > 0", [2]),
        ("increase(calls_total[10s]) > 0", []),
        ("rate(lag[1m])", [0.1, 0.05]),
        ("lag > 4 and ignoring (kind) most", [5]),
        ("lag unless on (instance) most", []),
        ("calls_total / most >= 0.2", [0.2]),
        ("most < time()", [10]),
        ("lag offset 20s > 1", [4, 2]),
        ("most unless most offset 1m", [10]),
        ("absent(least) or absent(most)", [1]),
    ],
)
def test_an_expression_is_evaluated_as_in_prometheus(expression, values):
    assert list(_scraped().evaluate(expression).values()) == values


@pytest.mark.long
def test_no_alert_is_true_without_a_fault():
    """Else the demand for an alert during a fault would be met by that one."""
    assert mutants.ScriptedWorlds((), mutants.SHORT_S)(0) is None


def test_each_shipped_alert_is_understood():
    assert len(shipped_alerts()) > 20
    assert _scraped().true_alerts() == ["PenstockNodeDown"]
