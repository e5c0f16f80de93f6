"""The second site is the world's own cluster. The first is another on the same network, with checks of its own."""

import contextlib
from dataclasses import replace
from unittest import mock

from penstock.client.network import callee
from tests.simulation.cluster import world as every_world
from tests.simulation.cluster.checks import Checks
from tests.simulation.cluster.copying import COPIES, SOURCE, CountingClient
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.machine import CLIENT_PORT, Machine
from tests.simulation.cluster.world import World
from tests.simulation.mirror.sites import commands, programs
from tests.simulation.mirror.sites.audit import SwitchAudit, truths_of
from tests.simulation.mirror.sites.plan import FIRST, ONLY_WITH_PEERS
from tests.simulation.mirror.world import SMALL

NAME = "penstock"
"""The only host that programs are given."""
FIRST_NODE = 11
"""Hosts are named by the ids of their nodes."""
OF_TWO_SITES = (callee, "GONE_AFTER_S", 0.5), (every_world, "EVENTS_PER_S", 3 * every_world.EVENTS_PER_S)
"""Clients follow the name soon. Two clusters and their programs make more events than one."""


class OtherSite(World):
    """A cluster that shares time, network and chance with the world."""

    def __init__(self, world, options, cluster_id, **own):
        vars(self).update(vars(world), **own)
        self.options, self.cluster_id = options, cluster_id
        self.checks, self.faults = Checks(self), Faults(self)
        node_ids = range(FIRST_NODE, FIRST_NODE + options.nodes)
        self.machines = {node_id: Machine(self, node_id, founding=True) for node_id in node_ids}
        for machine in self.machines.values():
            machine.journal_disk.identity = machine.journal_disk.identity._replace(cluster_id=self.cluster_id)

    @property
    def voters(self):
        return {node_id: machine.peer_address for node_id, machine in self.machines.items()}


class SitesWorld(World):
    """After the plan the operator switches as the manual says, and the programs work off what the new site has."""

    def __init__(self, seed, plan, *, options, record=False):
        super().__init__(seed, plan, options=options[1], record=record)
        self.first = OtherSite(self, options[0], "first")
        self.source, self.target = self.first, self
        """They change places on the way back."""
        self.audit = SwitchAudit(self)
        self.has_switched = False
        self._processes = []
        self._mirror = None
        self._writers, self._readers = [], []
        self._name_rng = self.scheduler.rng("name")
        self._connect, self.network.connect = self.network.connect, self._connect_by_name
        self.workload.hosts = lambda: [one.site.host for one in self._processes]

    @property
    def _in_use(self):
        return self.target if self.has_switched else self.source

    @property
    def input_partitions(self):
        return len(truths_of(self._in_use, SOURCE))

    def _connect_by_name(self, dialing, host, port, answer, address=None):
        if host == NAME:
            host, address = self._name_rng.choice(list(self._in_use.machines.values())).host, None
        return self._connect(dialing, host, port, answer, address)

    def _begin(self, kind, host=""):
        site = self.workload._site(host or f"job{len(self._processes)}")
        rng = self.scheduler.rng(f"process {len(self._processes)}")  # a successor on its host draws other ids
        process = kind(replace(site, bootstrap=f"{NAME}:{CLIENT_PORT}", rng=rng), self)
        self._processes.append(process)
        process.start()
        return process

    def _finish(self, processes, what):
        for process in processes:
            process.finish()
        self._await(lambda: next((one.name for one in processes if not one.done), None), what)

    def _run(self):
        with contextlib.ExitStack() as stack:
            for module, name, value in (*SMALL, *OF_TWO_SITES):
                stack.enter_context(mock.patch.object(module, name, value))
            self._set_up()
            began = self.scheduler.now
            for action in self.plan:
                self.scheduler.at(began + action.time, self._perform, action)
            self.scheduler.run_until(began + max((0.0, *(action.time for action in self.plan))) + 0.001)
            self._switch()
            for action in (one for one in self.plan if one.kind == "way_back"):
                self._go_back(action)
        self._await(self.target.checks.converged, "not converged")
        self.target.checks.at_end()

    def _set_up(self):
        for site in (self.first, self):
            for machine in site.machines.values():
                site.start(machine)
        self._watch(0, 0)
        self._await(lambda: None if len(self.checks.image.nodes) == self.options.nodes else "nodes", "no second site")
        self._finish([self._begin(programs.Founder)], "no topics")
        self._start_all()

    def _start_all(self):
        self._mirror = self._begin(commands.Mirroring, "mirror")
        self._await(lambda: next((n for n in (SOURCE, COPIES) if not truths_of(self.target, n)), None), "not mirrored")
        self._begin(commands.Watching, "watcher")
        self._start_writers()
        self._start_readers()

    def _start_writers(self):
        self._writers += [self._begin(programs.BlindWriter), self._begin(programs.Writer)]

    def _start_readers(self):
        self._readers = [self._begin(programs.Transformer, host) for host in ("t1", "t2")]
        self._readers.append(self._begin(programs.Worker, "worker"))
        self._readers.append(self._begin(programs.Retrying, "operator"))

    # ---- the plan

    def _perform(self, action):
        site = self.first if action.who == FIRST else self
        if action.who:
            if site.options.nodes > 1 or action.kind not in ONLY_WITH_PEERS:
                node_id = list(site.machines)[action.node % site.options.nodes]
                site.faults.perform(replace(action, node=node_id, who=""))
        elif action.kind not in {"heal", "way_back"}:
            self.trace("event", action.kind, action.node, action.value)
            getattr(self, f"_{action.kind}")(action.node, action.value)

    def _kill(self, _, value):
        self._mirror.crash_and_restart(0.02 + 2.0 * value**2)

    def _freeze(self, _, value):
        self._mirror.loop.pause(self.scheduler.now + 2.0 * value)

    def _cut_off(self, number, value):
        """The mirror does not reach one node of the source, so some partitions fall behind the others."""
        host = list(self.source.machines.values())[number % self.source.options.nodes].host
        self.faults._cut_for(3.0 * value, [(host, self._mirror.site.host), (self._mirror.site.host, host)])

    def _kill_program(self, number, value):
        self._readers[number % 3].crash_and_restart(value)

    def _freeze_program(self, number, value):
        """An instance is mostly within a transaction."""
        self._readers[number % 3].loop.pause(self.scheduler.now + 4.0 * value)

    def _grow(self, *_):
        self._begin(programs.Growing)

    def _check(self, *_):
        self._begin(commands.Checking)

    def _lose_site(self, number, _):
        """With an odd number, the operator does not stop the mirror."""
        for machine in self.source.machines.values():
            machine.is_out = True
            self.source.lose(machine, silently=True)
        self.checks.count("lost sites")
        if number % 2 == 0:
            self._mirror.halt()

    # ---- the switch

    def _switch(self):
        if any(machine.is_out for machine in self.source.machines.values()):
            self._fail_over()
        else:
            self._switch_as_planned()
        self._work_off()
        for process in self._processes:
            process.halt()

    def _go_back(self, action):
        """With an odd number, the second site is lost in its turn."""
        self.source, self.target, self.has_switched, self._writers = self, self.first, False, []
        self.audit.begin()
        for machine in self.first.machines.values():
            machine.is_out = False
        self._heal(self.first)
        self._finish([self._begin(programs.Clearing)], "the old topics stay")
        self._start_all()
        self.scheduler.run_until(self.scheduler.now + 1.0 + action.value)
        if action.node % 2:
            self._cut_off(0, 0.2)
            self.scheduler.run_until(self.scheduler.now + 0.5 * action.value)
            self._lose_site(0, 0.0)
        self._switch()
        self.checks.count("ways back")

    def _heal(self, site):
        site.is_healed = True
        site.faults.heal()

    def _fail_over(self):
        """The other site still has its faults when the operator begins. Writers follow the name, and new ones come."""
        self.scheduler.after(0.5, self._heal, self.target)
        self._finish([self._begin(commands.Forcing)], "not promoted by force")
        self._await(lambda: None if self.target.is_healed else "faults", "not healed")
        for reader in self._readers:
            reader.halt()
        self.checks.count("forced promotions")

    def _switch_as_planned(self):
        self._heal(self.first)
        self._heal(self)
        self._await(lambda: next((one.name for one in self._readers if one.loop.is_closed()), None), "not restarted")
        self._finish([*self._writers, *self._readers], "programs do not stop")
        self._writers = []
        self._finish([self._begin(commands.Promoting)], "not promoted")
        self.checks.count("promotions")

    def _work_off(self):
        self.has_switched, switched = True, self.scheduler.now
        self.trace("switched")
        self._mirror.halt()
        self._start_writers()
        self.scheduler.run_until(switched + 0.3)
        self._start_readers()
        self._await(lambda: self._idle_writer(switched), "a writer has not arrived")
        self._finish(self._writers, "writers do not stop")
        self.audit.check_records(switched)
        self._finish(self._readers[:2], "the program does not end")
        self._await(self.audit.undone_job, "a job is never done")
        counter = self._begin(lambda site, _: CountingClient(site))
        self._finish([counter], "the outputs cannot be read")
        self.audit.check_outputs(counter.copies)

    def _idle_writer(self, since):
        values = [one.value for one in self.audit.acknowledged if one.time > since]
        idle = (one.name for one in self._writers if sum(value.startswith(one.name.encode()) for value in values) < 3)
        return next(idle, None)

    def _close(self):
        for process in self._processes:
            process.loop.close()
        for machine in self.first.machines.values():
            process, machine.process = machine.process, None
            if process is not None:
                process.loop.close()
            machine.disk.crash()
        super()._close()
