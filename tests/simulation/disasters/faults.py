"""The operations and faults that meet the user's programs, and the steps of a backup."""

import asyncio

from penstock.node.coordinators.transaction.coordinator import TransactionCoordinator
from penstock.node.coordinators.transaction.core import SendTransactionMarker
from penstock.raft.metadata.image import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from penstock.storage import PartitionKey
from tests.simulation.cluster.faults import Faults
from tests.simulation.disasters import commands
from tests.simulation.disasters.programs import COMPACTED, PARCELS

LEADERS = {"pause": (TRANSACTIONS_TOPIC, OFFSETS_TOPIC, PARCELS), "read": (*COMPACTED, PARCELS)}
"""The steps of a backup, and the topics on whose leaders each relies."""


def late_markers(most_s, rng):
    """Return the patch with which coordinators send each marker up to so late."""
    carry_out = TransactionCoordinator._carry_out

    def delayed(coordinator, action):
        if most_s and isinstance(action, SendTransactionMarker):
            asyncio.get_running_loop().call_later(most_s * rng.random() ** 3, carry_out, coordinator, action)
        else:
            carry_out(coordinator, action)

    return TransactionCoordinator, "_carry_out", delayed


class DisasterFaults(Faults):
    """Some faults wait until a backup is at the step that they endanger, since that takes only milliseconds."""

    def __init__(self, world):
        super().__init__(world)
        self._waiting = {}
        """By step of a backup: what happens then, and the value of the action."""

    def waits_for_step(self, action):
        return action.kind.partition("_in_")[2] in LEADERS

    def perform(self, action):
        if self.waits_for_step(action):
            harm, _, step = action.kind.partition("_in_")
            self._waiting[step] = harm, action.value
        else:
            super().perform(action)

    def _grow_topic(self, *_):
        self._world.operate(commands.Growing)

    # ---- programs

    def _client(self, value):
        return self._rng(value).choice([*self._world.programs, *self._world.mirrors * 4])

    def _crash_program(self, _, value):
        self._client(value).crash_and_restart(0.05 + value)

    def _freeze_program(self, _, value):
        self._client(value).loop.pause(self._world.scheduler.now + 2.5 * value)

    # ---- the steps of a backup

    def on_step(self, backup, step):
        if step in self._waiting and not self._world.is_healed:
            self._world.checks.count(f"faults in a backup's {step}")
            self._world.scheduler.after(0.0, self._harm, backup, LEADERS[step], *self._waiting.pop(step))

    def _harm(self, backup, topics, harm, value):
        """The backup dies or stands still, while a leader that has promised it something may be replaced."""
        world, rng = self._world, self._rng(value)
        world.trace("harm", harm)
        if harm == "kill":
            world.checks.count("backups killed")
            world.backup_part.faults.kill(backup, value)
            return
        backup.loop.pause(world.scheduler.now + 3.0 * value)
        image = world.checks.image
        keys = [PartitionKey(image.topic_ids[name], 0) for name in topics if name in image.topic_ids]
        if harm != "freeze" and keys and (leader := world.leader_of(rng.choice(keys))):
            getattr(self, f"_{harm}")(leader, 0.2 + 0.3 * rng.random())
