"""The faults of the location and of backups, beside those of every world."""

import asyncio

from penstock.backup.formats.tier_format import INDEX_SUFFIX, spare_of
from tests.simulation.backups import location
from tests.simulation.cluster.faults import Faults

RUN_REQUESTS = 40
"""A backup makes about so many requests to the location."""
STALLS = COMMIT, MANIFEST, ATTACH = "stall_before_commit", "stall_before_manifest", "stall_before_attach"
"""The next run that comes to this step waits there. Chance would hardly find these moments (rules 93 and 112)."""


class BackupFaults(Faults):
    """A backup is killed or frozen at one of its next requests, so that each of its steps is met."""

    def __init__(self, world):
        super().__init__(world)
        self._armed = {}
        """For the host of a backup: how many of its requests are left, and what happens then."""
        self._stalls_s = {}
        self._trims_at_attach = []
        world.location.before_request = self._before_request

    def disarm(self):
        self._armed.clear()
        self._stalls_s.clear()
        self._trims_at_attach.clear()

    # ---- backups

    def _arm(self, value, harm):
        rng = self._rng(value)
        backup = rng.choice([one for one in self._world.backups if one.incarnation] or self._world.backups)
        self._armed[backup.site.host] = rng.randrange(RUN_REQUESTS), lambda: harm(backup, rng)

    def _before_request(self, host):
        left, harm = self._armed.pop(host, (0, None))
        if left:
            self._armed[host] = left - 1, harm
        elif harm is not None:
            self._world.scheduler.after(0.0, harm)

    def _kill_backup(self, _, value):
        def kill(backup, rng):
            self._world.checks.count("backups killed")
            # With a delay it dies in the call to the cluster that follows.
            self._world.scheduler.after(rng.choice((0.0, 0.01)) * rng.random(), self.kill, backup, rng.random())

        self._arm(value, kill)

    def kill(self, backup, seconds):
        if not self._world.is_healed:
            backup.crash_and_restart(seconds)

    def _freeze_backup(self, _, value):
        def freeze(backup, rng):
            self._world.checks.count("backups frozen")
            backup.loop.pause(self._world.scheduler.now + 3.0 * rng.random())

        self._arm(value, freeze)

    def _stall_before_commit(self, _, value):
        self._stalls_s[COMMIT] = 3.0 * value

    def _stall_before_manifest(self, _, value):
        self._stalls_s[MANIFEST] = 3.0 * value

    def _stall_before_attach(self, _, value):
        self._stalls_s[ATTACH] = 3.0 * value

    def _trim_at_attach(self, _, value):
        self._trims_at_attach.append(value)

    def stalled(self, step, call):
        """Return an asynchronous call that first waits, if a stall of its step is due."""

        async def later(*arguments):
            if step in self._stalls_s:
                self._world.checks.count("backups stalled")
                await asyncio.sleep(self._stalls_s.pop(step))
            if step == ATTACH and self._trims_at_attach:
                self._world.checks.count("trims beside an attach")
                value = self._trims_at_attach.pop()
                self._world.scheduler.after(0.02 * self._rng(value).random(), self._world.workload.trim, value)
            return await call(*arguments)

        return later

    def _second_backup(self, _, value):
        if not (second := self._world.backups[1]).incarnation:
            self._world.checks.count("second backups")
            second.start()

    # ---- the location

    def _disturb_location(self, fault, machine, value):
        world, rng = self._world, self._rng(value)
        nodes, backups = [one.host for one in world.machines.values()], [one.site.host for one in world.backups]
        hosts = (
            backups
            if fault in {location.TEARS, location.LISTS_SHORT}
            else rng.choice(([machine.host], nodes, backups[:1], nodes + backups))
        )
        world.location.begin(fault, hosts)
        world.scheduler.after(3.0 * rng.random(), self._end, fault, hosts)

    def _end(self, fault, hosts):
        if not self._world.is_healed:  # else a fault that is to stay would end
            self._world.location.end(fault, hosts)

    def _lose_index_copy(self, _, value):
        """Return the name of the copy, or None if the newest backup has no index of which both are whole."""
        objects, newest = self._world.location.objects, self._world.newest()
        pairs = [(name, spare_of(name)) for name in sorted(newest.needed if newest else ()) if INDEX_SUFFIX in name]
        harmed = self._world.location.lost_copies | self._world.location.ever_torn
        if not (whole := [pair for pair in pairs if {*pair} <= objects.keys() - harmed]):
            return None
        rng = self._rng(value)
        self._world.location.lose_copy(name := rng.choice(rng.choice(whole)))
        self._world.checks.count("lost copies of indexes")
        return name

    def _location_hangs(self, machine, value):
        self._disturb_location(location.HANGS, machine, value)

    def _location_fails(self, machine, value):
        self._disturb_location(location.FAILS, machine, value)

    def _location_is_slow(self, machine, value):
        self._disturb_location(location.IS_SLOW, machine, value)

    def _location_tears(self, machine, value):
        self._disturb_location(location.TEARS, machine, value)

    def _location_lists_short(self, machine, value):
        self._disturb_location(location.LISTS_SHORT, machine, value)

    def _location_garbles(self, machine, value):
        self._disturb_location(location.GARBLES, machine, value)
