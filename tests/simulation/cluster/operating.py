"""Whole clusters in which an operator changes voters and asks for preferred leaders, while everything else fails too.

Three founders always stay voters, so that the guarantee covers the loss of a disk. Faults are also aimed at the moment
between a change of Raft's configuration and its record in the metadata. In some worlds, two nodes share a machine.
"""

import random
from dataclasses import replace

from penstock.internal.v1 import controller_pb2
from penstock.protocol.errors import PenstockError
from tests.simulation.cluster import plan as cluster
from tests.simulation.cluster.checks import Invariant
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.parts import Part
from tests.simulation.cluster.plan import WARM_UP_S, Action, from_json, to_json
from tests.simulation.cluster.world import Result, World

__all__ = ["Action", "Result", "from_json", "options_of", "plan_of", "run", "to_json"]

KINDS = {"change_voter": 6, "elect_preferred": 3, "at_record": 4, "reassign": 2, "wipe": 1}
"""How often each kind is drawn, beside those of the usual plan."""
SHARED_MACHINE = (1, 4)
CALL_S = 2.0


def has_shared_machine(seed):
    return seed % 4 == 3


def options_of(seed):
    """Draw what the seed's world is like."""
    rng = random.Random(f"{seed} operating options")
    nodes = 4 if has_shared_machine(seed) else rng.choice((4, 5))
    voters = 3 if has_shared_machine(seed) else rng.randint(3, nodes)
    usual = replace(cluster.options_of(seed), outage=False, maintenance=False)
    return replace(usual, nodes=nodes, voters=voters, faults_per_s=rng.choice((0.3, 0.8, 1.6)))


def plan_of(seed):
    """Draw the seed's faults."""
    options, rng = options_of(seed), random.Random(f"{seed} operating plan")
    kinds = KINDS | ({"change_voter": 0, "move_within_machine": 8} if has_shared_machine(seed) else {})
    actions, time = list(cluster.draw(seed, options)), WARM_UP_S
    while (time := time + rng.expovariate(2.0)) < WARM_UP_S + options.seconds:
        kind = rng.choices(tuple(kinds), tuple(kinds.values()))[0]
        actions.append(Action(round(time, 4), kind, rng.randint(1, options.nodes), value=round(rng.random(), 4)))
    return tuple(sorted(actions, key=lambda action: action.time))


def run(seed, plan=None, *, record=False):
    """Run a seed's world."""
    plan, operator = plan_of(seed) if plan is None else plan, Operator(has_shared_machine=has_shared_machine(seed))
    return World(seed, plan, options=options_of(seed), record=record, parts=[operator]).run()


class VotersAreAsAsked(Invariant):
    """A known node becomes a voter or ceases to be one only while an operator's change of it is pending."""

    def on_image(self, old, new):
        asked = old.voter_change and old.voter_change.node_id
        for node_id in old.nodes.keys() & new.nodes.keys() - {asked}:
            if (is_voter := new.nodes[node_id].voter) != old.nodes[node_id].voter:
                self.breach(f"node {node_id} is {'a' if is_voter else 'no'} voter now, which nobody has asked for")


class CopiesAreOnMachines(Invariant):
    """A high watermark moves only while the ISR is on min_insync_replicas machines (rule 8).

    The topic's lowest setting so far counts, since a leader may hear late of a higher one.
    """

    def __init__(self, checks):
        super().__init__(checks)
        self._minimums = {}

    def on_image(self, old, new):
        for topic_id, topic in new.topics.items():
            minimum = topic.config.min_insync_replicas
            self._minimums[topic_id] = min(minimum, self._minimums.get(topic_id, minimum))

    def on_extended(self, machine, truth, batch):
        partition = machine.broker and machine.broker.replicas.find(truth.key)
        view = partition and partition.shell.core and partition.shell.core.view
        if view and set(SHARED_MACHINE) <= set(view.isr):
            self.checks.count("commits with two copies on a machine")
            if len(view.isr) - 1 < self._minimums[truth.key.topic_id]:
                self.breach(f"{truth.key}: HW passed {batch.base_offset} with ISR {sorted(view.isr)}")


class OperatorFaults(Faults):
    def _change_voter(self, machine, _):
        """Ask for the opposite of what the node is, or is about to become."""
        world, node_id = self._world, machine.node_id
        if node_id in world.staying:
            node_id = min(world.machines.keys() - world.staying)
        if (node := world.checks.image.nodes.get(node_id)) is None:
            return
        pending = world.checks.image.voter_change
        is_voter = pending.voter if pending and pending.node_id == node_id else node.voter
        self._ask("change_voters", controller_pb2.ChangeVotersRequest(node_id=node_id, voter=not is_voter))

    def _elect_preferred(self, *_):
        request = controller_pb2.ElectPreferredLeadersRequest()
        for key in sorted(self._world.checks.partitions()):
            request.partitions.add(topic_id=key.topic_id, partition=key.partition)
        self._ask("elect_preferred_leaders", request)

    def _move_within_machine(self, *_):
        """Each partition that is on the shared machine moves to its other node."""
        request, other = controller_pb2.ReassignPartitionsRequest(), dict([SHARED_MACHINE, SHARED_MACHINE[::-1]])
        for key in sorted(self._world.checks.partitions()):
            target = [other.get(node_id, node_id) for node_id in self._world.checks.partition(key).settled]
            request.targets.add(topic_id=key.topic_id, partition=key.partition, replicas=target)
        self._ask("reassign_partitions", request)

    def _at_record(self, _, value):
        """When a change of the configuration is next recorded, cut the controller off, or let the node register."""
        self._world.at_records.append(value)

    def _wipe(self, machine, value):
        """The last voter that has lost its journal must have been admitted again, whether or not it is a founder."""
        world = self._world
        image = world.checks.image
        voters = {node_id for node_id, node in image.nodes.items() if node.voter}
        voters |= {image.voter_change.node_id} if image.voter_change else set()
        if all(world.machines[one].journal_disk.state.may_vote for one in voters - {machine.node_id}):
            super()._wipe(machine, value)

    def _ask(self, method, request):
        world = self._world
        machine = next((one for one in world.machines.values() if one.is_serving), None)
        if machine is None:
            return
        call, loop = getattr(machine.broker.controller_client, method), machine.process.loop

        async def ask():
            try:
                await call(request, CALL_S)
            except PenstockError as error:
                world.trace(method, error.reason.name)
            else:
                world.trace(method)
                world.checks.count(method)

        loop.run(lambda: loop.create_task(ask()))


class Operator(Part):
    faults_type = OperatorFaults

    def __init__(self, *, has_shared_machine=False, staying=None):
        self.has_shared_machine, self.staying, self.at_records = has_shared_machine, staying, []

    def join(self, world):
        super().join(world)
        self.staying = self.staying or set(world.scheduler.rng("staying voters").sample(sorted(world.voters), 3))
        world.checks._on_image.append(VotersAreAsAsked(world.checks).on_image)
        world.checks._on_decision.append(self._on_decision)
        if self.has_shared_machine:
            copies = CopiesAreOnMachines(world.checks)
            world.checks._on_image.append(copies.on_image)
            world.checks._on_extended.append(copies.on_extended)

    def equip(self, machine):
        if self.has_shared_machine and machine.node_id in SHARED_MACHINE:
            rack = self.machines[SHARED_MACHINE[0]].config().rack
            machine.adjustments.append(lambda config: replace(config, machine="shared", rack=rack))

    def _on_decision(self, controller, command):
        if not command.HasField("admit_voter") or not self.at_records or self.is_healed:
            return
        self.checks.count("faults at the record of a voter")
        if (value := self.at_records.pop(0)) < 0.5:
            self.faults.perform(Action(0.0, "depose", controller.node_id, value=value))
        else:
            self.scheduler.after(0.0, self._register_again, self.machines[command.admit_voter.node_id])

    def _register_again(self, machine):
        if machine.broker is not None:
            machine.process.loop.run(machine.broker.session.register_again)

    def come_to_rest(self):
        self._await(self._unsettled, "voters not settled")

    def _unsettled(self):
        image, controller = self.checks.image, self.controller()
        recorded = {node_id for node_id, node in image.nodes.items() if node.voter}
        configured = controller and set(controller.broker.raft.voters)
        if image.voter_change or recorded != configured:
            return f"the metadata has {recorded} and {image.voter_change}, the configuration {configured}"
        return self.checks.converged()
