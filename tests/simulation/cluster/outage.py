"""After healing, in some worlds: one node fails once more, and everything that can take writes must do so soon."""

from typing import TYPE_CHECKING

from penstock.storage import PartitionKey
from tests.simulation.cluster.machine import Machine
from tests.violation import Violation

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World

BOUND_S = 9.0
"""A session, the lag of replicas, elections of the controller and of leaders: all within this."""
FIRST_WRITES_S = 0.2
"""The probes have reached their leaders by then, unless these change."""
LATE_S = 0.6
"""A session or a replica's lag is over for at most so long before the metadata shows it: two ticks, and a commit."""
FORGOTTEN_S = 34.0
"""A leader that had to wait for its own threads gives followers more time for 30 s (rule 29). The last slow thread ends
within 3 s of the healing."""


class Outage:
    """One node loses its power, or its store's disk hangs while it goes on to heartbeat (rule 29).

    As long as the controller stays, the first is fenced when its session ends, and the second leaves the ISRs of other
    leaders when it has lagged for replica_lag_max_ms.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._machine: Machine | None = None
        self._term: int | None = None
        self._began = 0.0
        self.is_postponed = False

    @property
    def may_begin(self) -> bool:
        """Everything has converged, and all voters vote."""
        world = self._world
        if self.is_postponed:
            return False
        return world.checks.converged() is None and all(machine.may_vote for machine in world.machines.values())

    def choose(self) -> tuple[Machine, bool]:
        """Draw the node, and whether its disk hangs."""
        world = self._world
        rng = world.scheduler.rng("outage")
        machine = rng.choice(list(world.machines.values()))
        return machine, rng.random() < 0.5 or not world.checks.may_end(machine)

    def begin(self) -> list[tuple[str, int]]:
        """Let a node fail; the partitions that take writes without it."""
        world = self._world
        machine, hangs = self.choose()
        self._machine, self._term, self._began = machine, self._present_term(), world.scheduler.now
        world.trace("outage", machine.node_id, hangs)
        world.checks.count("outages")
        if hangs:
            machine.hangs = True
            world.scheduler.after(FIRST_WRITES_S, self._note_lags, machine)
        else:
            machine.is_out = True
            world.lose(machine, silently=True)
            self._look_for_fence(machine)
        world.scheduler.after(BOUND_S, self._look)
        return [
            (topic.name, info.partition)
            for topic in world.checks.image.topics.values()
            for info in (() if topic.internal else topic.partitions)
            if len(set(info.isr) - {machine.node_id}) >= topic.config.min_insync_replicas
            and not (hangs and machine.node_id in (info.leader, info.replicas[0]))  # the first may be about to lead
        ]

    def end(self) -> None:
        """It works again."""
        machine, self._machine = self._machine, None
        if machine is not None:
            machine.hangs = machine.is_out = False
            self._world.start(machine)

    def _present_term(self) -> int | None:
        controller = self._world.controller()
        return None if controller is None or controller.broker is None else controller.broker.raft.term

    def _is_judged(self) -> bool:
        return self._machine is not None and self._term is not None and self._present_term() == self._term

    def _look_for_fence(self, machine: Machine) -> None:
        """A heartbeat may still arrive, and the controller may be new."""
        world = self._world
        if not self._is_judged():
            return
        silent_at = max(world.heard_at[machine.node_id], self._began)
        due = silent_at + world.options.session_timeout_ms / 1000 + LATE_S
        if world.scheduler.now < due:
            world.scheduler.at(due, self._look_for_fence, machine)
        elif not world.checks.image.nodes[machine.node_id].fenced:
            world.fail(Violation(f"late: node {machine.node_id} is silent since {silent_at:.2f}, and is not fenced"))

    def _note_lags(self, machine: Machine) -> None:
        world = self._world
        for key in world.checks.partitions():
            leader = world.leader_of(key)
            brokers = (None if one is None else one.broker for one in (leader, machine))
            led, own = (None if broker is None else broker.replicas.find(key) for broker in brokers)
            if leader is machine or led is None or own is None or not led.is_leader:
                continue
            if led.log_end_offset > own.shell.core.log.durable_end:
                lag_s = world.options.replica_lag_max_ms / 1000
                world.scheduler.after(lag_s + LATE_S, self._look_at_isr, machine, key, led.leader_epoch)

    def _look_at_isr(self, machine: Machine, key: PartitionKey, leader_epoch: int) -> None:
        info = self._world.checks.partition(key)
        if self._is_judged() and info is not None and info.leader_epoch == leader_epoch and machine.node_id in info.isr:
            self._world.fail(Violation(f"late: node {machine.node_id} has lagged for too long, and is in sync: {info}"))

    def _look(self) -> None:
        if self._machine is not None:
            left = self._world.workload.unfinished()
            text = f"node {self._machine.node_id} has been out for {BOUND_S} s, not all takes writes: {left}"
            self._world.fail(Violation(f"liveness: {text}"))
