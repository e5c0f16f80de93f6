"""Makes the faults that stay, and lifts them as an operator would.

    firewall_drops, firewall_refuses   a rule against the connections that one node opens to another; with _new, it
                                       spares those that are established
    packets_dropped, half_lost         one direction of a link loses all packets, or half of them
    losing                             one direction loses 12 to 30 % of its packets, under a steady load
    small_only                         one direction loses the packets above 1,400 bytes
    delayed, flapping, resets          one direction takes up to 4 s, is dead part of the time, or is reset repeatedly
    mixed_links                        several of these
    frozen, crash_loop                 the process stands still most of the time, or dies every few seconds
    store_hangs, journal_hangs         the commits of the store, or of the Raft journal, never return; disks_hang: both
    slow_store, disk_full              each commit of the store takes 0.5 to 20 s; appends are refused
    all_disks_slow                     each sync of every node takes up to 1.6 s, so no node is outside the core
    reads_hang                         reads of old records never return, of one partition or of all
    wrong_clock, wrong_address         the clock is off by up to a day; the node advertises another one's peer address
    old_copy, twin_empty, twin_copy    the node runs on a snapshot of its disks; a second process has its id

A link fault hits any subset of the directions of a node's links. A node on a snapshot is the only faulty one.
"""

from functools import partial

from penstock.raft.metadata.image import OFFSETS_TOPIC, QUEUES_TOPIC, TRANSACTIONS_TOPIC
from tests.simulation.kernel.network import Firewall
from tests.simulation.lasting.clients import ORDERS
from tests.simulation.lasting.hung_reads import HungReads
from tests.simulation.lasting.plan import ALL_DISKS_SLOW, COPIES, EVERY_LINK_KIND

COORDINATED = {"group": OFFSETS_TOPIC, "queue": QUEUES_TOPIC, "transactions": TRANSACTIONS_TOPIC}
FIREWALLS = {
    "firewall_drops": Firewall(),
    "firewall_refuses": Firewall(refuses=True),
    "firewall_drops_new": Firewall(spares_established=True),
    "firewall_refuses_new": Firewall(refuses=True, spares_established=True),
}
FREEZES_S = ((0.9, 0.1), (2.5, 0.3), (5.0, 0.5), (12.0, 2.0), (20.0, 5.0), (2.0, -0.1))
"""How long a node stands still, and how long it then runs. The last one never runs."""
LIVES_S = ((0.5, 1.0), (3.0, 0.1), (3.0, 2.0), (6.0, 1.0), (12.0, 0.1), (12.0, 4.0))
"""How long a node runs, and how long it is then down."""
LOSSES = (0.12, 0.15, 0.2, 0.3)
SYNCS_S = (0.8, 1.6)
"""A commit of the store has one sync, and one of the journal has two."""
DELAYS_S = (0.1, 0.3, 0.6, 1.0, 2.0, 4.0)
FLAPS_S = ((1.0, 1.0), (2.5, 2.5), (5.0, 1.0), (4.0, 6.0), (8.0, 3.0), (10.0, 20.0))
"""How long a link is dead, and how long it then works."""
RESETS_S = (0.2, 0.5, 1.0, 3.0, 10.0)
"""How often all connections of a link are reset."""
COMMITS_S = (0.5, 1.5, 2.8, 5.0, 8.0, 20.0)
SKEWS_S = (-86_400.0, -600.0, -20.0, 20.0, 600.0, 86_400.0)


def _chosen(choices, value):
    return choices[int(value * len(choices)) % len(choices)]


class LastingFaults:
    """One method for each kind of a node's fault. It returns what it has chosen, in words."""

    def __init__(self, world, faults):
        self._world = world
        self._faults = faults
        self._snapshots = {}
        self._lifts = []
        self._taken_over = set()
        self.victims = {}
        """The machines outside the core, by `LastingFault.victim`."""
        self.twins = []
        self.hung_reads = []
        self.dead_links = []
        """Hosts (from, to) between which nothing passes."""
        self.unsteady_ends = set()
        """The hosts at both ends of the links that work in part."""
        self.told = []
        self.are_on = False

    @property
    def need_sync(self):
        return any(fault.kind in COPIES for fault in self._faults)

    @property
    def need_load(self):
        return any(fault.kind == "losing" for fault in self._faults)

    def take_snapshots(self):
        self._snapshots = {node_id: machine.snapshot() for node_id, machine in self._world.nodes.items()}

    def begin(self):
        self.are_on = True
        if self._faults and self._faults[0].kind == ALL_DISKS_SLOW:
            self._slow_all_disks(self._faults[0].value)
            return
        for fault in self._faults:
            if fault.victim not in self.victims:
                self.victims[fault.victim] = self._victim(fault)
        details = {}
        for fault in self._faults:
            machine = self.victims[fault.victim]
            make = partial(self._link, fault) if fault.kind in EVERY_LINK_KIND else getattr(self, f"_{fault.kind}")
            what = f"{machine.host} ({fault.role}) {fault.kind}"
            details.setdefault(what, []).append(make(machine, fault.value) or "")
        self.told = [" ".join([what, *more]).strip() for what, more in details.items()]
        self._world.trace("lasting", self.told)
        self._world.checks.count(f"lasting: {self._faults[0].kind if self._faults else 'none'}")

    def lift(self):
        """End what `Faults.heal` does not."""
        self.are_on = False
        for lift in self._lifts:
            lift()

    def _victim(self, fault):
        world, image = self._world, self._world.checks.image
        found = world.controller() if fault.role == "controller" else None
        if fault.role in COORDINATED:
            found = world.nodes.get(image.topics[image.topic_ids[COORDINATED[fault.role]]].partitions[0].leader)
        free = [machine for machine in world.nodes.values() if machine not in self.victims.values()]
        return found if found in free else _chosen(free, 100 * fault.value % 1)

    def _later(self, seconds, function, *arguments):
        self._world.scheduler.after(seconds, lambda: function(*arguments) if self.are_on else None)

    # ---- links

    def _link(self, fault, machine, value):
        network = self._world.network
        others = [other.host for other in self._world.nodes.values() if other is not machine]
        peer = others[fault.peer % len(others)]
        way = (peer, machine.host) if fault.way == "in" else (machine.host, peer)
        if unsteady := getattr(self, f"_{fault.kind}", None):
            self.unsteady_ends.update(way)
            return f"{'>'.join(way)} {unsteady(way, value)}"
        firewall = FIREWALLS.get(fault.kind)
        if firewall is not None:
            network.firewalls[way] = firewall
        elif fault.kind == "packets_dropped":
            network.cut(*way)
        else:
            (network.lossy if fault.kind == "half_lost" else network.narrow).add(way)
        if firewall is not None and firewall.spares_established:
            if value < 0.8:
                self._later(10 * value, self._reset_some, way)
        elif firewall is not None or fault.kind == "packets_dropped":
            self.dead_links.append(way)
        return ">".join(way)

    def _delayed(self, way, value):
        delay_s = self._world.network.delays[way] = _chosen(DELAYS_S, value)
        return f"by {delay_s} s"

    def _losing(self, way, value):
        share = self._world.network.losses[way] = _chosen(LOSSES, value)
        return f"{share:.0%}"

    def _flapping(self, way, value):
        network, (dead_s, works_s) = self._world.network, _chosen(FLAPS_S, value)

        def cut():
            network.cut(*way)
            self._later(dead_s, network.heal, *way)
            self._later(dead_s + works_s, cut)

        cut()
        return f"{dead_s} s of {dead_s + works_s}"

    def _resets(self, way, value):
        every_s = _chosen(RESETS_S, value)

        def reset():
            self._reset_some(way, 1.0)
            self._later(every_s, reset)

        reset()
        return f"every {every_s} s"

    def _reset_some(self, way, share=0.5):
        """Connections end now and then. Only that shows a firewall which spares them."""
        rng = self._world.scheduler.rng(f"resets {way}")
        for connection in self._world.network.connections(*way):
            if rng.random() < share:
                self._world.trace("reset", way, connection.port)
                for end in (connection.dialed, connection.served):
                    connection.ended(end, "connection reset")

    # ---- processes

    def _frozen(self, machine, value):
        still_s, runs_s = _chosen(FREEZES_S, value)

        def freeze():
            if machine.process is not None:
                machine.process.loop.pause(self._world.scheduler.now + still_s)
            self._later(still_s + runs_s, freeze)

        freeze()
        return f"for {still_s} s, then runs for {runs_s} s" if runs_s > 0 else "for good"

    def _crash_loop(self, machine, value):
        world, (up_s, down_s) = self._world, _chosen(LIVES_S, value)

        def die():
            world.lose(machine, silently=1000 * value % 1 < 0.3, restart_s=down_s)
            self._later(down_s + up_s, die)

        die()
        return f"up for {up_s} s, down for {down_s} s"

    def _wrong_clock(self, machine, value):
        skews, skew_s = self._world.time.skew_s, _chosen(SKEWS_S, value)
        skews[machine.host] = machine.clock_skew + skew_s
        self._lifts.append(lambda: skews.update({machine.host: machine.clock_skew}))
        return f"by {skew_s} s"

    def _wrong_address(self, machine, value):
        def advertise(address):
            machine.advertises, machine.may_be_refused = address, address is not None
            self._world.lose(machine, silently=False)

        other = _chosen([other for other in self._world.nodes.values() if other is not machine], value)
        advertise(other.peer_address)
        self._lifts.append(partial(advertise, None))
        return f"of {other.host}"

    # ---- disks

    def _disk_full(self, machine, _):
        machine.disk.full = True

    def _store_hangs(self, machine, _):
        def go_on():
            machine.hangs = False

        machine.hangs = True
        self._lifts.append(go_on)

    def _reads_hang(self, machine, value):
        self.hung_reads.append(fault := HungReads(self._world, machine, value))
        self._lifts.append(fault.lift)
        return fault.told

    def _slow_store(self, machine, value):
        machine.slow_commit_s = _chosen(COMMITS_S, value)
        self._lifts.append(partial(setattr, machine, "slow_commit_s", 0.0))
        return f"{machine.slow_commit_s} s a commit"

    def _slow_all_disks(self, value):
        """The controller has work meanwhile, since only that makes it write its journal."""
        world, sync_s = self._world, _chosen(SYNCS_S, value)

        def set_all(seconds):
            for machine in world.nodes.values():
                machine.slow_commit_s, machine.journal_commit_s = seconds, 2 * seconds

        def alter(hours):
            world.workload.admin.alter(ORDERS, {"retention_ms": hours * 360_000_000})
            self._later(15.0, alter, hours + 1)

        set_all(sync_s)
        self._lifts.append(partial(set_all, 0.0))
        self._later(100 * value % 10, alter, 1)
        self.told = [f"{ALL_DISKS_SLOW} {sync_s} s a sync"]
        world.trace("lasting", self.told)
        world.checks.count(f"lasting: {ALL_DISKS_SLOW}")

    def _journal_hangs(self, machine, value):
        """A disk is found to hang at its next write, and an idle cluster has none for its journal."""
        self._disks_hang(machine, value)
        machine.hangs = False
        self._later(10 * value, self._world.workload.admin.alter, ORDERS, {"retention_ms": 3_600_000_000})

    def _disks_hang(self, machine, _):
        def reboot():
            machine.hangs = machine.journal_disk.hangs = False
            self._world.lose(machine, silently=True)

        machine.hangs = machine.journal_disk.hangs = True
        self._lifts.append(reboot)

    def _old_copy(self, machine, value):
        self._world.lose(machine, silently=True, restart_s=0.1 + 5.0 * value)
        machine.start_from(self._snapshots[machine.node_id])
        machine._lost()
        machine.may_be_refused = True
        self._world.checks._on_image.insert(0, partial(self._distrust, machine))
        self._lifts.append(partial(self._format, machine))

    def _distrust(self, machine, *_):
        """A copy from within one start registers like a sound disk. It may be electable, but must do no harm."""
        if self.are_on:
            self._world.checks.unsafe_disks.add(machine.node_id)

    def _format(self, machine):
        """As `penstockd format --join` does."""
        self._world.lose(machine, silently=False)
        machine.wipe(journal=True)
        machine.may_be_refused = False

    # ---- twins

    def _twin_empty(self, machine, _):
        self._start_twin(machine, machine.twin())

    def _twin_copy(self, machine, value):
        twin = machine.twin()
        twin.start_from(self._snapshots[machine.node_id] if value < 0.5 else machine.snapshot())
        self._start_twin(machine, twin)
        return "that is old" if value < 0.5 else "that is new"

    def _start_twin(self, machine, twin):
        self.twins.append(twin)
        machine.may_be_refused = True  # it may be down just now, and then be the later of the two
        self._world.checks._on_image.insert(0, partial(self._follow_registration, machine, twin))
        self._world.start(twin)
        self._lifts.append(partial(self._stop_twin, machine, twin))

    def _follow_registration(self, machine, twin, _, image):
        """The invariants look at the disk of the one that is registered."""
        world, node_id = self._world, machine.node_id
        registered = twin if image.nodes[node_id].start_id in twin.starts else machine
        if self.are_on and world.machines[node_id] is not registered:
            world.trace("registered", registered.host)
            world.machines[node_id] = registered
            self._taken_over.add(node_id)

    def _stop_twin(self, machine, twin):
        """A node whose place the twin has taken has to join anew."""
        twin.is_out = True
        self._world.lose(twin, silently=False)
        self._world.machines[machine.node_id] = machine
        if machine.node_id in self._taken_over:
            self._world.checks.count("twins that took over")
            self._format(machine)
