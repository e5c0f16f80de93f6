"""The course of a world: usual faults, their repair, faults that stay, a node's stop, the return, and the usual end."""

import contextlib
import logging
from dataclasses import replace
from unittest import mock

from penstock.node.listeners.metrics import exporter
from tests.simulation.cluster.plan import WARM_UP_S
from tests.simulation.cluster.world import World
from tests.simulation.lasting.calm import Calm
from tests.simulation.lasting.clients import ORDERS, SteadyWorkload
from tests.simulation.lasting.demands import BOUND_S, HEALTHY_AFTER_S, RETURN_S, Demands
from tests.simulation.lasting.faults import LastingFaults
from tests.simulation.lasting.load import LoadWriter
from tests.simulation.lasting.machines import LastingMachine, PageListener
from tests.simulation.lasting.oracle import LOOK_S, Oracle
from tests.simulation.lasting.plan import ALL_DISKS_SLOW, LastingFault, options_of
from tests.simulation.lasting.truth import Truth
from tests.violation import Violation

RESTART_S = 2.0
"""A process that has ended is started again after this time, as a service manager does it."""
KILL_S = 15.0
"""And one that does not stop is killed after this."""
HEALED_S = 4.0
"""The usual faults count as healed after this time."""
SLOWNESS = 4.0
"""By so much clients are slower while the world only waits."""


class LastingWorld(World):
    """See the module. `nodes` has the machines by id; in `machines` a twin takes the place of one while registered."""

    def __init__(self, seed, plan, shape, *, record=False):
        super().__init__(seed, plan, options=options_of(seed, shape), record=record)
        self.shape = shape
        self.nodes = dict(self.machines)
        self.core = list(self.nodes.values())
        self.demands = Demands(self)
        self.lasting = LastingFaults(self, [action for action in plan if isinstance(action, LastingFault)])
        self.checks.group.members.clear()
        self.workload = SteadyWorkload(self)
        self.truth, self.calm = Truth(self), Calm(self)
        self.oracle = Oracle(self.workload._site("operator"), self)
        self.is_repaired = False

    def _machine(self, node_id):
        return LastingMachine(self, node_id, founding=True)

    @property
    def voters(self):
        return {node_id: machine.peer_address for node_id, machine in self.nodes.items()}

    # ---- processes

    def start(self, machine):
        if not machine.is_up and not machine.is_out:
            self.truth.note_start(machine)
            self.calm.note_start()
        super().start(machine)

    def lose(self, machine, *, silently, restart_s=RESTART_S):
        errors = [] if machine.process is None else list(machine.process.loop.errors)
        for context in errors:
            if isinstance(error := context.get("exception"), Exception):
                self.fail(Violation(f"NobodyFails: {machine.host}: {context.get('message')}: {error!r}"))
        super().lose(machine, silently=silently)
        if self.is_repaired:
            self.scheduler.after(restart_s, self.start, machine)

    # ---- running

    def run(self):
        result = super().run()
        if result.failure is None:
            return result
        name, _, text = result.failure.partition(":")
        return replace(result, failure=f"{name}: [{', '.join(self.lasting.told) or 'no lasting fault'}]{text}")

    def _run(self):
        def listener(pages, address, *_):
            return PageListener(next(one for one in self.all_machines() if one.host == address.host), pages)

        with mock.patch.object(exporter, "page_listener", listener):
            self._set_up()
            self._play_usual_faults()
            self._let_faults_stay()
            self._try_restart_check()
            self._lift()
            self.oracle.finish()
            self.workload.finish()
            self._await(self._why_not, "not converged")
        self.checks.at_end()
        self.workload.check()

    def _pass(self, seconds):
        self.scheduler.run_until(self.scheduler.now + seconds)

    def _wait(self, problem, seconds):
        """Go on until there is no problem, or for so long. Give the problem that is left."""
        bound = self.scheduler.now + seconds
        while (left := problem()) and self.scheduler.now < bound:
            self._pass(0.25)
        return left

    def _set_up(self):
        for machine in self.nodes.values():
            self.start(machine)
        self._watch(0, 0)
        self._await(lambda: next((one.host for one in self.core if not one.is_serving), None), "not serving")
        self.workload.start()
        self.truth.watch()
        self._await(lambda: next((one.name for one in self.workload.activities if not one.done_at), None), "not begun")
        self.oracle.start()
        if self.lasting.need_sync:
            self.lasting.take_snapshots()
            for hours in (1, 2, 3):  # the metadata goes on, too
                self.workload.admin.alter(ORDERS, {"retention_ms": hours * 360_000_000})
            self._wait(lambda: not self.workload.admin.is_idle, 2 * BOUND_S)

    def _play_usual_faults(self):
        usual = [action for action in self.plan if not isinstance(action, LastingFault)]
        if usual:
            self.truth.calm_since = None
            for action in usual:
                self.scheduler.after(action.time - WARM_UP_S, self.faults.perform, action)
            self._pass(max(action.time for action in usual) - WARM_UP_S + 0.5)
            self.trace("repair")
            self.faults.heal()
            self.truth.calm_since, self.truth.is_healing = self.scheduler.now, self.shape.gap_s < HEALED_S
        self.is_repaired = True
        self._pass(self.shape.gap_s)
        if self.lasting.need_sync:
            self._await(self._out_of_sync, "not in sync")

    def _let_faults_stay(self):
        self.lasting.begin()
        self.core = [machine for machine in self.core if machine not in self.lasting.victims.values()]
        self.truth.onset = self.scheduler.now
        if self.lasting.told:
            self.truth.calm_since = None
        if self.lasting.need_load:
            self.workload.clients.append(LoadWriter(self.workload._site("load"), self))
            self.workload.clients[-1].start()
        self._pass(self.shape.watch_s)
        self.calm.judge(self.truth.onset)
        if [action.kind for action in self.plan] == [ALL_DISKS_SLOW]:  # after usual faults, leaderships still return
            self.calm.judge_all_slow(self.truth.onset)
        ended = self.scheduler.now  # a client that waits now is watched until it can be judged, and health with it
        self._wait(
            lambda: self.truth.waits_since(ended - 2.0), max(0.0, self.truth.judged_from - ended) + BOUND_S + LOOK_S
        )

    def _operate(self, work):
        """Let the operator do something, and give its result."""
        task = self.oracle.loop.run(self.oracle.loop.create_task, work)
        self._wait(lambda: not task.done(), 2 * BOUND_S)
        return task.result()

    def _try_restart_check(self):
        """A node of the core is stopped if one may be: that is the advice that can do harm."""
        allowed = self._operate(self.oracle.may_go_offline())
        if not (self.shape.stops_a_node and allowed):
            return
        machine = self.scheduler.rng("stop").choice([one for one in allowed if one in self.core] or allowed)
        self.trace("may go offline", machine.host)
        self.checks.count("nodes stopped by advice")
        self.truth.stopped, self.truth.calm_since = (machine, self.truth.working(machine)), None
        self.truth.onset, machine.is_out = self.scheduler.now, True
        if machine.broker is not None:
            machine.process.loop.run(machine.broker.stop)
            self._wait(lambda: machine.is_up, KILL_S)
        self.lose(machine, silently=False)
        settled = self.scheduler.now + BOUND_S / 3  # what stops with the node's session has stopped by then
        worked = [one for one in self.truth.stopped[1] if one.node_id != machine.node_id]
        self._wait(lambda: any(one.done_at < settled for one in worked), 2 * BOUND_S)

    def _lift(self):
        self.trace("lift")
        self.truth.onset = self.truth.stopped = None
        self.is_healed = True
        self.lasting.lift()
        self.faults.heal()
        self.truth.calm_since = self.truth.calm_since or self.scheduler.now
        self.workload.slowness = SLOWNESS
        if left := self._wait(self._out_of_sync, RETURN_S):
            self.demands.breach("L3-in-sync", f"{RETURN_S} s after the fault was lifted, {left}")
        if self.shape.awaits_return or not self.lasting.victims:
            if left := self._wait(self._not_preferred, RETURN_S - self.truth.calm_s):
                self.demands.breach("L3-leads", f"{RETURN_S} s after the fault was lifted, {left}")
            self._pass(max(0.0, HEALTHY_AFTER_S - self.truth.calm_s) + 0.001)
            self._operate(self.oracle.look())
        self._pass(0.0)
        if self.scheduler.failure is not None:
            raise self.scheduler.failure

    def _partitions(self):
        topics = self.checks.image.topics.values()
        return ((f"{topic.name}-{info.partition}", info) for topic in topics for info in topic.partitions)

    def _out_of_sync(self):
        for machine in self.nodes.values():
            node = self.checks.image.nodes[machine.node_id]
            if not (machine.is_serving and node.may_vote and machine.broker.image.version == self.checks.image.version):
                return f"{machine.host} does not serve, does not vote, or is behind"
        return next((f"{name} is {info}" for name, info in self._partitions() if {*info.isr} != {*info.replicas}), None)

    def _not_preferred(self):
        return next((f"{name} is {info}" for name, info in self._partitions() if info.leader != info.replicas[0]), None)

    def all_machines(self):
        return (*self.nodes.values(), *self.lasting.twins)

    def _close(self):
        self.oracle.loop.close()
        self.machines = dict(enumerate(self.all_machines()))
        super()._close()

    @contextlib.contextmanager
    def _logs(self):
        with super()._logs():
            logging.getLogger().addHandler(self.calm)
            logging.getLogger().setLevel(logging.INFO)
            yield
