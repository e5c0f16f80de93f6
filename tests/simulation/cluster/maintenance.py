"""After healing, in some worlds: an operator asks whether a node may go offline, and takes it down as soon as he may.

Any node answers, also while replicas are still catching up. What was said to go on must take writes soon.
"""

from typing import TYPE_CHECKING

from penstock.node.cluster.node_admin import check_downtime
from tests.simulation.cluster.outage import BOUND_S
from tests.violation import Violation

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World


class Maintenance:
    """One node is stopped in good order because another one, or itself, has said that it may be."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.scheduler.rng("maintenance")
        self._machine = self._rng.choice(list(world.machines.values()))
        self._is_down = False

    @property
    def is_pointless(self) -> bool:
        """Nothing is left to wait for, and the node may not go offline: a topic needs all its replicas."""
        return not self._is_down and self._world.checks.converged() is None and not self._is_allowed()

    @property
    def may_begin(self) -> bool:
        """The node was allowed to go, and is gone."""
        if not self._is_down and self._is_allowed():
            self._world.trace("maintenance", self._machine.node_id)
            self._world.checks.count("maintenances")
            process, broker = self._machine.process, self._machine.broker
            assert process is not None
            assert broker is not None
            self._is_down = self._machine.is_out = True
            process.loop.run(broker.stop)
        return self._is_down and not self._machine.is_up

    def _is_allowed(self) -> bool:
        """Some node answers without an objection."""
        broker = self._rng.choice(list(self._world.machines.values())).broker
        if broker is None or self._machine.broker is None or self._machine.node_id not in broker.image.nodes:
            return False
        return not check_downtime(broker.image, self._machine.node_id, broker.raft.leader).objections

    def begin(self) -> list[tuple[str, int]]:
        """Return the partitions that must take writes without the node."""
        self._world.scheduler.after(BOUND_S, self._look)
        return [
            (topic.name, info.partition)
            for topic in self._world.checks.image.topics.values()
            for info in (() if topic.internal else topic.partitions)
            if len(info.replicas) > 1
        ]

    def end(self) -> None:
        """The node is started again."""
        self._is_down = self._machine.is_out = False
        self._world.start(self._machine)

    def _look(self) -> None:
        if self._is_down:
            text = f"node {self._machine.node_id} might go offline, has been for {BOUND_S} s, not all takes writes"
            self._world.fail(Violation(f"liveness: {text}: {self._world.workload.unfinished()}"))
