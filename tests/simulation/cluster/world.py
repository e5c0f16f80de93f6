"""A whole-system world: machines, clients, a network, and a plan of faults, all from one seed."""

import contextlib
import logging
import os
import random
import tempfile
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest import mock

from penstock.node.cluster.controller.core import ControllerCore
from penstock.node.settings.config import Endpoint
from penstock.raft.journal import RaftJournal
from penstock.raft.transport import DEAD_S
from penstock.storage import PartitionKey
from tests.simulation.cluster import cleaning, clocks, frailty, kept, racks, rest
from tests.simulation.cluster.checks import Checks
from tests.simulation.cluster.consensus import RAFT_PORT
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.history import Outcome
from tests.simulation.cluster.machine import CLIENT_PORT, OTHER_CLIENT_PORT, Machine
from tests.simulation.cluster.outage import FORGOTTEN_S
from tests.simulation.cluster.parts import Part
from tests.simulation.cluster.plan import WARM_UP_S, Action, Options, options_of, plan_of
from tests.simulation.cluster.strangers import ReassigningNetwork, Strangers
from tests.simulation.cluster.workload import Workload
from tests.simulation.kernel.network import Weather
from tests.simulation.kernel.scheduler import START, Scheduler
from tests.simulation.store.plan import in_small
from tests.violation import Violation

STORE_VARIABLE = "SIMULATION_STORE"
TMPFS = Path("/dev/shm")
"""Where there is one: real stores are much faster there."""
HEAL_BOUND_S = 25.0
"""After healing, everything has converged, and every partition takes writes, within this."""

EVENTS_PER_S = 8_000
"""Several times what the busiest second of a world has, without programs that copy."""
EVENTS_PER_COPIER = 2_000
"""So many more for each of these."""
EVENTS_PER_RECORD = 30
"""And for each record that is acknowledged or repaired in that second: after an outage, hundreds may have waited."""


@dataclass
class Mutations:
    """What deliberate bugs put in place of the real parts."""

    journal: Callable[[Any], RaftJournal] = RaftJournal


@dataclass
class Result:
    """What became of a world."""

    seed: int
    hash: int
    failure: str | None
    lines: list[str] | None
    steps: int
    facts: dict[str, int] = field(default_factory=dict)


class World:
    """Runs one seed to its end."""

    cleanup_invariants = kept.KEPT_INVARIANTS

    def __init__(
        self,
        seed: int,
        plan: tuple[Action, ...] | None = None,
        *,
        options: Options | None = None,
        mutations: Mutations | None = None,
        record: bool = False,
        folder: Path | None = None,
        parts: Sequence[Part] = (),
    ) -> None:
        """`folder`: an empty one, in which machines keep their logs in the real store; else in the one in memory."""
        self.seed = seed
        self.parts = parts
        for part in parts:
            self.cleanup_invariants = part.cleanup_invariants or self.cleanup_invariants
        self.folder = folder
        self.options = options or options_of(seed)
        self.plan = plan_of(seed) if plan is None else plan
        self.has_racks = racks.has_racks(seed)
        self.mutations = mutations or Mutations()
        self.cluster_id = "simulated"
        self.scheduler = Scheduler(seed, record=record)
        rng = self.scheduler.rng
        self.process_rng, self.lag_rng, self.disk_rng = rng("process"), rng("lag"), rng("disk")
        self.fault_rng, self.thread_rng = rng("fault"), rng("threads")
        self._unique_rng = rng("unique")
        self.network = ReassigningNetwork(self.scheduler, rng("network"), Weather(slow_share=self.options.slow_share))
        self.network.heartbeat_timeouts[RAFT_PORT] = DEAD_S
        self.time = clocks.ProcessTime()
        self.checks = Checks(self)
        self.machines = {i: self._machine(i) for i in range(1, self.options.nodes + 1)}
        self.strangers = Strangers(self)
        self.workload = Workload(self)
        self.faults = Faults(self)
        self.refused_at: dict[str, float] = {}
        """When each host has last refused a node's probe."""
        self.heard_at: dict[int, float] = {}
        """When a controller has last taken a heartbeat or a registration of each node."""
        self.is_healed = False
        """The faults are over: whatever ends is started again."""
        for part in parts:
            part.join(self)
            self.workload.leave_alone(part.own_topics)
            for machine in self.machines.values():
                part.equip(machine)

    def part(self, kind: type[Part]) -> Any:
        """Return the part of a class, or None."""
        return next((part for part in self.parts if isinstance(part, kind)), None)

    def _machine(self, node_id: int) -> Machine:
        return Machine(self, node_id, founding=node_id <= self.options.voters)

    # ---- what all parts use

    @property
    def voters(self) -> Mapping[int, Endpoint]:
        return {i: self.machines[i].peer_address for i in range(1, self.options.voters + 1)}

    @property
    def bootstrap(self) -> str:
        ports = (CLIENT_PORT, OTHER_CLIENT_PORT) if self.options.new_addresses else (CLIENT_PORT,)
        return ",".join(f"{machine.host}:{port}" for port in ports for machine in self.machines.values())

    def unique(self) -> bytes:
        return self._unique_rng.getrandbits(128).to_bytes(16, "big")

    def commit_gap(self) -> float:
        """Draw what passes between a write's submission and the group that takes it."""
        return 1e-4 * self.disk_rng.random()

    def trace(self, *facts: object) -> None:
        self.scheduler.trace(*facts)

    def fail(self, error: BaseException) -> None:
        self.scheduler.fail(error)

    # ---- processes

    def start(self, machine: Machine) -> None:
        if machine.process is None and not machine.is_out:
            self.trace("start", machine.node_id)
            self.network.power(machine.host)
            if len(self.machines) == 1:
                self.time.start_alone(machine)
            machine.start()

    def lose(self, machine: Machine, *, silently: bool) -> None:
        """The process is gone; so is what was not on disk. `silently`: with the machine's power."""
        process, machine.process = machine.process, None
        if process is None:
            return
        self.trace("lose", machine.node_id, silently)
        self._check_loop(machine, process)
        if silently:
            machine.disk.power_loss(self.disk_rng)
        else:
            machine.disk.crash()
        machine.ended()
        process.loop.close()
        self.network.lose_host(machine.host, silently=silently)
        self.checks.on_lost(machine)
        if self.is_healed:
            self.scheduler.after(0.1, self.start, machine)

    def _check_loop(self, machine: Machine, process: Any) -> None:
        for context in process.loop.errors if self.parts else ():
            if isinstance(error := context.get("exception"), Exception):
                self.fail(Violation(f"NobodyFails: {machine.host}: {context.get('message')}: {error!r}"))

    def pass_time(self, seconds: float) -> None:
        self.scheduler.run_until(self.scheduler.now + seconds)

    # ---- questions

    def controller(self) -> Machine | None:
        """The node that leads consensus in the highest term."""
        leading = [m for m in self.machines.values() if m.broker is not None and m.broker.raft.is_leader]
        return max(leading, key=lambda m: m.broker.raft.term if m.broker else 0, default=None)

    def leader_of(self, key: PartitionKey) -> Machine | None:
        info = self.checks.partition(key)
        return None if info is None else self.machines.get(info.leader)

    # ---- running

    def run(self) -> Result:
        """Run the plan, heal, and check that everything converges."""
        failure = None
        small = cleaning.in_small() if self.options.cleanup else contextlib.nullcontext()
        frail = frailty.in_place(self) if self.options.frail else contextlib.nullcontext()
        with clocks.in_place(self.time, self.scheduler), small, frail, self._noting_who_is_heard(), self._logs():
            try:
                self._run()
            except Violation as error:
                failure = str(error)
            except Exception as error:  # noqa: BLE001  whatever goes wrong in a world is a finding
                failure = f"{type(error).__name__}: {error}"
                if self.scheduler.lines is not None:
                    self.scheduler.lines += traceback.format_exception(error)
            finally:
                self._close()
        scheduler = self.scheduler
        return Result(self.seed, scheduler.hash, failure, scheduler.lines, scheduler.events, self.checks.facts)

    def _run(self) -> None:
        with contextlib.ExitStack() as stack:
            for part in self.parts:
                stack.enter_context(part.in_place())
            self._set_up()
            self._run_plan()
            if all(part.is_healed_in_the_end for part in self.parts):
                self._heal_and_check()
            for part in self.parts:
                part.end()

    def _set_up(self) -> None:
        for part in self.parts:
            part.begin()
        self._start_programs()
        for machine in self.machines.values():
            self.start(machine)
        for stranger in self.strangers.all.values():
            stranger.start()
        self.workload.start()
        self._watch(0, 0)
        for part in self.parts:
            part.prepare()

    def _start_programs(self) -> None:
        if not all(part.is_ready for part in self.parts):
            self.scheduler.after(0.05, self._start_programs)
            return
        for program in (program for part in self.parts for program in part.programs):
            if not program.incarnation and not program.is_halted:
                program.start()

    def _run_plan(self) -> None:
        start = max(START, self.scheduler.now - WARM_UP_S)
        if self.options.link_s:
            self.scheduler.at(start + WARM_UP_S, setattr, self.network.weather, "usual_s", self.options.link_s)
        for action in self.plan:
            self.scheduler.at(max(start + action.time, self.scheduler.now), self._perform, action)
        end = max((2.0, *(action.time for action in self.plan), *(part.lasts_s for part in self.parts)))
        self.scheduler.run_until(start + end + 0.5)

    def _perform(self, action: Action) -> None:
        for part in self.parts:
            part.notice(action)
        next((part for part in self.parts if part.performs(action)), self.faults).perform(action)

    def heal(self) -> None:
        """End all faults."""
        self.trace("heal")
        self.is_healed = True
        self.faults.heal()
        for part in self.parts:
            part.heal()

    def _heal_and_check(self) -> None:
        self.heal()
        if self.parts:
            self._bring_parts_to_rest()
        elif self.options.rests:
            self._come_to_rest()
        self.workload.finish()
        if self.options.outage and self.options.slow_threads:
            self._postpone_outage()
        self._await(self._why_not, "not converged")
        self.checks.at_end()
        self.workload.check()
        for part in self.parts:
            part.check()

    def _postpone_outage(self) -> None:
        """Let the leaders forget their slow threads first, so that the outage's bounds hold as they are."""
        workload = self.workload
        workload.outage.is_postponed = True
        self._await(lambda: self.checks.converged() if workload.probe.done else workload.unfinished(), "not converged")
        self.scheduler.run_until(self.scheduler.now + FORGOTTEN_S)
        workload.outage.is_postponed = False

    def _bring_parts_to_rest(self) -> None:
        def still_writing() -> str | None:
            writing = [type(part).__name__ for part in self.parts if not part.is_silent]
            return None if self.workload.is_silent and not writing else f"{writing}, {self.workload.unfinished()}"

        self.workload.fall_silent(crash=False)
        for part in self.parts:
            part.fall_silent()
        self._await(still_writing, "not silent")
        for part in self.parts:
            part.come_to_rest()

    def _come_to_rest(self) -> None:
        """Nobody writes until nothing is left to be done, and a little longer."""
        self.workload.fall_silent(crash=self.scheduler.rng("rest").random() < 0.5)
        self._await(self._unrest, "not at rest")
        self.scheduler.run_until(self.scheduler.now + rest.STILL_S)
        self._await(self._unrest, "not at rest again")
        self.checks.at_end()

    def _await(self, problem: Callable[[], str | None], what: str) -> None:
        """Go on until there is no problem any more, or for too long."""
        bound = self.scheduler.now + HEAL_BOUND_S
        while (left := problem()) is not None:
            if self.scheduler.now >= bound:
                raise Violation(f"liveness: {what} {HEAL_BOUND_S} s after healing: {left}")
            self.scheduler.run_until(self.scheduler.now + 0.1)

    def _watch(self, events: int, written_before: int) -> None:
        """A process that goes round in circles makes events without end."""
        made = self.scheduler.events - events
        written = self._written_records()
        for_work = EVENTS_PER_COPIER * len(self.workload.copiers) + EVENTS_PER_RECORD * (written - written_before)
        if made > EVENTS_PER_S + for_work:
            self.fail(Violation(f"spinning: {made} events in a second"))
        self.scheduler.after(1.0, self._watch, self.scheduler.events, written)

    def _written_records(self) -> int:
        return sum(sent.outcome is Outcome.ACKED for sent in self.workload.history.sent)

    def _why_not(self) -> str | None:
        if not self.workload.is_done:
            return str(self.checks.converged() or self.workload.unfinished())
        return self.checks.converged()

    def _unrest(self) -> str | None:
        return rest.unrest(self.checks) if self.workload.is_silent else self.workload.unfinished()

    def _close(self) -> None:
        for part in self.parts:
            part.close()
        self.workload.close()
        for machine in (*self.machines.values(), *self.strangers.all.values()):
            process, machine.process = machine.process, None
            if process is not None:
                process.loop.close()
            machine.disk.crash()

    @contextlib.contextmanager
    def _noting_who_is_heard(self) -> Iterator[None]:
        heartbeat, registered = ControllerCore.on_heartbeat, ControllerCore.on_registered

        def on_heartbeat(core: ControllerCore, image: Any, request: Any, *more: Any) -> Any:
            self.heard_at[request.node_id] = self.scheduler.now
            return heartbeat(core, image, request, *more)

        def on_registered(core: ControllerCore, image: Any, node_id: int, *more: Any) -> None:
            self.heard_at[node_id] = self.scheduler.now
            registered(core, image, node_id, *more)

        with mock.patch.multiple(ControllerCore, on_heartbeat=on_heartbeat, on_registered=on_registered):
            yield

    @contextlib.contextmanager
    def _logs(self) -> Iterator[None]:
        """The product's log lines go into a recorded trace, and nowhere else."""
        root = logging.getLogger()
        handler = _TraceHandler(self.scheduler)
        former, level, raising = root.handlers[:], root.level, logging.raiseExceptions
        root.handlers[:] = [handler]
        root.setLevel(logging.INFO if self.scheduler.lines is not None else logging.CRITICAL + 1)
        try:
            yield
        finally:
            root.handlers[:] = former
            root.setLevel(level)
            logging.raiseExceptions = raising


class _TraceHandler(logging.Handler):
    """Log lines, for the reader; they are not part of the hash."""

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__()
        self._scheduler = scheduler
        self.setFormatter(logging.Formatter("%(name)s: %(message)s"))

    def emit(self, record: logging.LogRecord) -> None:
        import asyncio  # noqa: PLC0415

        if self._scheduler.lines is not None:
            try:
                name = getattr(asyncio.get_running_loop(), "name", "")
            except RuntimeError:
                name = "-"
            self._scheduler.lines.append(f"{self._scheduler.now:.6f} [{name}] {self.format(record)}")


def run(
    seed: int,
    plan: tuple[Action, ...] | None = None,
    *,
    options: Options | None = None,
    record: bool = False,
    store: str | None = None,
) -> Result:
    """Run a seed's world. `store`: "memory" or "lmdb"; by default what STORE_VARIABLE says in the environment."""
    if (store or os.environ.get(STORE_VARIABLE, "memory")) == "memory":
        return World(seed, plan, options=options, record=record).run()
    with (
        tempfile.TemporaryDirectory(prefix="penstock-world-", dir=TMPFS if TMPFS.is_dir() else None) as folder,
        in_small(random.Random(f"{seed} store limits")),
    ):
        return World(seed, plan, options=options, record=record, folder=Path(folder)).run()


def seeded(rng: random.Random) -> random.Random:
    """A source of chance drawn from another."""
    return random.Random(rng.getrandbits(64))
