"""The features that a whole-system world may have beside its workload. Any of them can be in one world."""

import contextlib
from unittest import mock

from penstock.node.cluster.clock_trust import TOLERANCE_MS, ClockSkewDetector
from tests.simulation.cluster.faults import Faults

SETTLE_MS = 2_000
"""A clock that has jumped is trusted again after this time, not after ten minutes."""


class Part:
    """A feature's programs, operations, faults and checks. The methods stand in the order of a world's course.

    A part has all attributes of its world too, so that its programs and faults need nothing else.
    """

    cleanup_invariants = None
    """These replace the world's."""
    faults_type = Faults
    """The part performs the kinds of actions that this class defines itself."""
    programs = ()
    """They start when all parts are ready, and the network's faults meet them."""
    own_topics = ()
    """The workload does not read these."""
    is_ready = True
    is_silent = True
    lasts_s = 0.0
    """The faults are not over before this time of the plan."""
    is_healed_in_the_end = True

    def __getattr__(self, name):
        return getattr(vars(self)["world"], name)

    def join(self, world):
        """Become a part of a world, whose machines are not started yet."""
        self.world = world
        self.faults = self.faults_type(self)

    def equip(self, machine):
        """Give a machine what the feature needs."""

    def in_place(self):
        """Return a context in which the product's code is watched, or has other limits."""
        return contextlib.nullcontext()

    def begin(self):
        """Do what comes before the nodes start."""

    def prepare(self):
        """Do what comes before the plan. Time may pass."""

    def notice(self, action):
        """Hear of each action of the plan, whoever performs it."""

    def performs(self, action):
        return self.faults_type is not Faults and f"_{action.kind}" in vars(self.faults_type)

    def perform(self, action):
        self.faults.perform(action)

    def heal(self):
        """End the part's faults."""

    def fall_silent(self):
        """Write nothing new."""

    def come_to_rest(self):
        """Check what must happen while nobody writes. Time may pass."""

    def check(self):
        """Check the healed cluster after its workload has ended. Time may pass."""

    def end(self):
        """Do what comes after all checks of the cluster. Time may pass."""

    def processes(self):
        """Return all that may have been started."""
        return self.programs

    def close(self):
        for process in self.processes():
            process.loop.close()


class ClockFaults(Faults):
    def _clock_jump(self, machine, value):
        """Back or ahead, and by more than nodes tolerate."""
        side = 1 if int(1_000 * value) % 2 else -1
        self._world.time.jump(machine, side * (100 + 3_000 * value))


class TrueClocks(Part):
    """Clocks are right until they jump, and again after healing. Delays of jobs (rule 52) and health need that."""

    faults_type = ClockFaults

    def equip(self, machine):
        machine.clock_skew = self.time.skew_s[machine.host] = -machine.clock_offset

    def in_place(self):
        return mock.patch.object(ClockSkewDetector.__init__, "__defaults__", (TOLERANCE_MS, SETTLE_MS))

    def heal(self):
        for machine in self.machines.values():
            self.time.skew_s[machine.host] = machine.clock_skew
