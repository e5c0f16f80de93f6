"""Nodes with empty disks under random timing, restarts, silences and lost disks."""

import random

import pytest

from penstock.node.founding import decision
from penstock.node.founding.decision import Stage, Step
from tests.mutation import SourceMutant

SEEDS = range(400)
SHAPES = [(1, 1), (1, 3), (3, 3), (3, 5), (5, 5)]


class Node:
    def __init__(self):
        self.stage, self.is_founder = Stage.EMPTY, False
        self.has_met = set()
        """The nodes that have run beside this disk, so that it may hold their votes."""
        self.answers = {}


class World:
    """Each move is one answer or one step, so answers are old by the time they are used."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        voters, nodes = self.random.choice(SHAPES)
        self.voters = range(1, voters + 1)
        self.nodes = {node_id: Node() for node_id in range(1, nodes + 1)}
        self.silent, self.is_new = set(), True

    def started(self):
        return {node_id for node_id, node in self.nodes.items() if node.stage is Stage.STARTED}

    def move(self):
        node_id, node = self.random.choice(list(self.nodes.items()))
        if node.stage is Stage.STARTED:
            node.has_met |= self.started() - self.silent
        elif unasked := sorted(self.nodes.keys() - node.answers.keys() - {node_id}):
            other = self.random.choice(unasked)
            node.answers[other] = None if other in self.silent else self.nodes[other].stage
        else:
            stages, node.answers = node.answers | {node_id: node.stage}, {}
            self.take(node_id, decision.next_step(node_id, self.voters, stages, is_new=self.is_new))

    def take(self, node_id, step):
        node = self.nodes[node_id]
        if step is Step.FOUND:
            assert not any(node_id in other.has_met for other in self.nodes.values()), "it may vote twice"
            node.stage, node.is_founder = Stage.FORMATTED, True
        elif step is not Step.WAIT:
            node.stage = Stage.STARTED

    def run(self, *, loses_disks):
        for _ in range(600):
            node_id, chance = self.random.choice(list(self.nodes)), self.random.random()
            if chance < 0.02:
                self.silent = {other for other in self.nodes if self.random.random() < 0.25}
            elif chance < 0.05:
                self.nodes[node_id].answers = {}  # it restarts
            elif chance < 0.07 and loses_disks:
                self.nodes[node_id] = Node()
            self.move()

    def settle(self):
        self.silent = set()
        for _ in range(600):
            self.move()


def test_rule_27_an_empty_disk_never_founds_where_its_votes_may_be_known():
    for seed in SEEDS:
        World(seed).run(loses_disks=True)


def test_a_first_start_in_any_order_makes_all_voters_founders():
    for seed in SEEDS:
        world = World(seed)
        world.run(loses_disks=False)
        world.settle()
        assert world.started() == world.nodes.keys(), seed
        assert [node_id for node_id, node in world.nodes.items() if node.is_founder] == list(world.voters), seed


def test_after_the_time_for_a_new_cluster_a_founding_is_finished_but_none_begins():
    for seed in SEEDS[:50]:
        world = World(seed)
        world.is_new = False
        world.settle()
        assert {node.stage for node in world.nodes.values()} == {Stage.EMPTY}
        world.take(1, Step.FOUND)
        world.settle()
        assert world.started() == world.nodes.keys(), seed


SAFE = test_rule_27_an_empty_disk_never_founds_where_its_votes_may_be_known
LIVE = test_a_first_start_in_any_order_makes_all_voters_founders
LATE = test_after_the_time_for_a_new_cluster_a_founding_is_finished_but_none_begins
ALL_ANSWER = "None not in stages.values()"
MUTANTS = [
    SourceMutant(SAFE, decision, "next_step", ALL_ANSWER, "True"),
    SourceMutant(SAFE, decision, "next_step", ALL_ANSWER, "2 * list(stages.values()).count(None) < len(stages)"),
    SourceMutant(SAFE, decision, "next_step", ALL_ANSWER, "all(stages[voter] for voter in voters)"),
    SourceMutant(LIVE, decision, "next_step", "all(stages[voter] is", "any(stages[voter] is"),
    SourceMutant(LIVE, decision, "next_step", " and node_id in voters", ""),
    SourceMutant(LATE, decision, "next_step", "is_new or ", "True or "),
    SourceMutant(LATE, decision, "next_step", " or Stage.FORMATTED in stages.values()", ""),
]


@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_broken_rule_is_noticed(mutant):
    mutant.check()
