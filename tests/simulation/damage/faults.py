"""The faults of a world with damage. Damage that is not fair (see `fairness`) is undone at once."""

import contextlib
from functools import partial

from penstock.internal.v1 import controller_pb2
from penstock.protocol.errors import PenstockError
from penstock.storage import Flush, PartitionKey
from penstock.storage.blocks import INLINE
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.plan import Action
from tests.simulation.cluster.workload import TOPICS, ProbingClient
from tests.simulation.damage import fairness, harm
from tests.violation import Violation

AT_REPAIR = ("bounce", "bounce", "power_in_commit", "power_in_commit", "fail_commit", "depose", "pause", "damage")
"""What may meet a node, or another one, while a repair is written."""
STILL_S = 2.5


class DamageFaults(Faults):
    """Also damages blocks, and meets nodes that repair them."""

    def __init__(self, world):
        super().__init__(world)
        self._targets = {}
        """For each partition, the replicas of the moves that were asked for and may not have begun."""
        self._at_repairs = []

    def copies(self, key, nodes):
        """Return what these nodes have of a log, by node."""
        return {node: copy for node in nodes if (copy := self._world.machines[node].disk.survey(key))}

    def _key(self, machine, rng, *, leads=False):
        """Choose a partition of the machine, mostly a long one."""
        checks, node = self._world.checks, machine.node_id
        infos = {key: checks.partition(key) for key in sorted(checks.partitions())}
        keys = [key for key, info in infos.items() if (node == info.leader if leads else node in info.replicas)]
        return rng.choices(keys, [1 + checks.truth(key).end ** 0.5 for key in keys])[0] if keys else None

    def harm(self, machine, key, offset, rng, *, ways=None, is_fair=True):
        """Damage the block that has an offset, or the nearest one."""
        world, copy = self._world, machine.disk.survey(key)
        if world.is_healed or copy is None or not copy.blocks or world.checks.partition(key) is None:
            return
        block = next((each for each in copy.blocks if offset < each.end), copy.blocks[-1])
        segments = sorted({each.segment for each in copy.blocks} - {INLINE})
        site = harm.Site(machine.disk.path, rng, block, *world.written.parts(block), segments)
        way = rng.choice(ways or (harm.OF_BLOCKS if block.segment == INLINE else harm.OF_SEGMENTS))
        if not site.file.exists():
            return
        former = harm.put(way(site))
        if is_fair and not self._is_fair(key):
            harm.put(former)
            world.checks.count("damage that was not fair")
            return
        topic = world.checks.image.topics[key.topic_id]
        world.trace("damage", machine.node_id, topic.name, key.partition, way.__name__, *block[:3])
        world.checks.count(f"damage: {way.__name__}" + " inline" * (block.segment == INLINE))
        world.checks.count("damage of internal topics" if topic.internal else "damage of other topics")

    def _is_fair(self, key):
        """It must be so however a move ends."""
        world, info = self._world, self._world.checks.partition(key)
        ends = [*filter(None, (info.original or info.replicas, info.target)), *self._targets.get(key, ())]
        copies = self.copies(key, sorted({node for nodes in ends for node in nodes}))
        for node in filter(partial(self._must_be_copied_anew, key), list(copies)):
            copy = copies[node]  # it has found its leader whole, or is about to: its own copies count for nothing
            copies[node] = copy._replace(damaged=frozenset(range(copy.state.first_offset, copy.state.log_end_offset)))
        if len(ends) > 1 or all(copy.damaged for copy in copies.values()):
            world.checks.count("tries during moves" if len(ends) > 1 else "tries with all replicas damaged")
        for nodes in ends:
            staying = [copies[node] for node in nodes if node in copies]
            in_sync = [copies[node] for node in nodes if node in copies and node in info.isr]
            if fairness.without_copy(staying, world.checks.truth(key)):
                return False
            if staying and not fairness.keeps_tombstones(staying, in_sync, is_compacting=world.is_compacting(key)):
                return False
        return True

    def _must_be_copied_anew(self, key, node):
        broker = self._world.machines[node].broker
        partition = broker and broker.replicas.find(key)
        if partition is None:
            return False
        checks = broker.parts.partitions.repairer.leader_checks
        return partition.shell.blocked_cut is not None or key in checks._checks

    def _offset(self, key, rng):
        end = self._world.checks.truth(key).end
        return rng.choice((rng.randint(0, end), rng.randint(0, end), rng.randint(end // 2, end), 2 * end))

    # ---- damage

    def _damage(self, machine, value):
        rng = self._rng(value)
        if key := self._key(machine, rng):
            self.harm(machine, key, self._offset(key, rng), rng)

    def _damage_all(self, machine, value):
        """Each replica of a partition, each in a place of its own or near the others'."""
        rng = self._rng(value)
        if key := self._key(machine, rng):
            near = self._offset(key, rng)
            for node in self._world.checks.partition(key).replicas:
                self.harm(self._world.machines[node], key, near if value < 0.4 else self._offset(key, rng), rng)

    def _damage_others(self, machine, value):
        rng = self._rng(value)
        if key := self._key(machine, rng):
            self._leave_one_copy(machine, key, self._offset(key, rng), rng)

    def _leave_one_copy(self, machine, key, offset, rng, ways=None):
        info = self._world.checks.partition(key)
        for node in info.replicas if info else ():
            if node != machine.node_id:
                self.harm(self._world.machines[node], key, offset, rng, ways=ways)

    def _damage_stopped(self, machine, value):
        """The node finds it when it starts. Sometimes all nodes do."""
        if value < 0.25:
            self._power_all(machine, value)
            self._damage_all(machine, value)
        else:
            self._bounce(machine, value / 2)
            self._damage(machine, value)

    def _destroy(self, machine, value):
        """All copies of a committed record that each replica has in a block, unless a record is lost already."""
        world, rng = self._world, self._rng(value)
        for key in sorted(world.checks.partitions()) if not world.lost() else ():
            copies = self.copies(key, replicas := world.checks.partition(key).replicas)
            ends = [copies[node].blocks[-1].end if node in copies and copies[node].blocks else 0 for node in replicas]
            if end := min(*ends, world.checks.truth(key).end):
                offset = rng.randrange(int(value * end), end)
                for node in replicas:
                    for ways in (None if value < 0.5 else harm.OF_BLOCKS, [harm.bit_in_heads]):
                        if offset not in world.machines[node].disk.survey(key).damaged:
                            self.harm(world.machines[node], key, offset, rng, ways=ways, is_fair=False)
                return

    # ---- tails that are never committed (rule 76)

    def _orphan_tail(self, machine, value):
        """A leader is cut off, and what it takes meanwhile is damaged. It is back before another leads, or after."""
        rng = self._rng(value)
        if key := self._key(machine, rng, leads=True):
            self._orphan(machine, key, rng, rng.choice((0.45, 2.5)), has_last_copy=value < 0.7)

    def _long_absence(self, _, value):
        self._orphan(*self._first_leader(), self._rng(value), 3.0, has_last_copy=True)

    def _short_absence(self, _, value):
        self._orphan(*self._first_leader(), self._rng(value), 0.45, has_last_copy=False)

    def _shared_tail(self, _, value):
        """The last replica is cut off for a moment, and what the others take meanwhile is damaged on both."""
        world, rng, (_, key) = self._world, self._rng(value), self._first_leader()
        *damaged, last = (world.machines[node] for node in world.checks.partition(key).replicas)
        ways = [way for machine in damaged for way in ((machine.host, last.host), (last.host, machine.host))]
        for way in ways:
            world.network.cut(*way, reset=True)
        self._cut_for(0.45, ways)
        self._write_once(key)
        for machine in damaged:
            world.scheduler.after(0.3, self._flush, machine, key)
            world.scheduler.after(
                0.4, partial(self.harm, machine, key, 2**62, rng, ways=[harm.bit_in_heads], is_fair=False)
            )

    def _give_up_tail(self, _, value):
        """A leader is cut off, and an operator gives up the damaged end of its log. Later it must cut that end."""
        world, (machine, key) = self._world, self._first_leader()
        broker, loop = machine.broker, machine.process.loop
        self._orphan(machine, key, self._rng(value), 3.0, has_last_copy=False)

        async def give_up():
            with contextlib.suppress(PenstockError):
                await broker.parts.partitions.scrubber.step(b"", "")
                lost = await broker.parts.partitions.repairer.give_up(broker.replicas.find(key), force=True)
                world.checks.count("tails given up" if lost else "tails without a loss")

        world.scheduler.after(0.41, loop.run, lambda: loop.create_task(give_up()))

    def _demand_progress(self, *_):
        """The controller would replace a leader that is stuck, but only after seconds (rule 70)."""
        world, truth = self._world, self._world.checks.truth(self._first_leader()[1])
        if (still_s := world.scheduler.now - truth.committed_at(truth.end - 1)) > STILL_S:
            world.fail(Violation(f"LeadersResign: nothing was committed for {still_s:.1f} s"))

    def _first_leader(self):
        key = PartitionKey(self._world.checks.image.topic_ids[TOPICS[0]], 0)
        return self._world.leader_of(key), key

    def _orphan(self, machine, key, rng, seconds, *, has_last_copy):
        world, peers = self._world, self._hosts(machine, clients=False)
        for peer in peers:
            world.network.cut(machine.host, peer, reset=True)
            world.network.cut(peer, machine.host, reset=True)
        self._cut_for(seconds, [way for peer in peers for way in ((machine.host, peer), (peer, machine.host))])
        self._write_once(key)
        world.scheduler.after(0.3, self._flush, machine, key)
        world.scheduler.after(0.4, lambda: self.harm(machine, key, 2**62, rng, ways=[harm.bit_in_heads]))
        if has_last_copy:  # it must not be copied anew while it has the last good copy of an old record
            world.scheduler.after(seconds, self._leave_one_copy, machine, key, 0, rng, harm.OF_BLOCKS)

    def _write_once(self, key):
        """The producers may all be waiting."""
        workload, name = self._world.workload, self._world.checks.image.topics[key.topic_id].name
        if name == TOPICS[0]:
            client = ProbingClient(workload._site(f"w{len(workload.clients)}"), workload.topics)
            client.given = [(name, key.partition)]
            workload.clients.append(client)
            client.start()

    def _flush(self, machine, key):
        if machine.broker is not None and (log := machine.broker.store.log(key)) is not None:
            machine.process.loop.call_soon(machine.broker.replicas.submit, Flush(log))

    # ---- during repairs

    def _scrub(self, machine, _):
        """As an operator's command does."""

        async def check(scrubber):
            with contextlib.suppress(PenstockError):
                await scrubber.step(b"", "")

        if machine.broker is not None:
            loop = machine.process.loop
            loop.run(lambda: loop.create_task(check(machine.broker.parts.partitions.scrubber)))

    def _at_repair(self, _, value):
        self._at_repairs.append(value)

    def on_repair(self, machine):
        """The machine is about to write a repair."""
        if self._at_repairs:
            rng = self._rng(self._at_repairs.pop())
            node = rng.choice((machine.node_id, machine.node_id, rng.choice(list(self._world.machines))))
            action = Action(0, rng.choice(AT_REPAIR), node, value=rng.choice((0.01, 0.5, round(rng.random(), 4))))
            self._world.scheduler.after(rng.choice((0, 0.001, 0.01)), self._unless_healed, action)

    def _unless_healed(self, action):
        if not self._world.is_healed:
            self._world.checks.count("faults during repairs")
            self.perform(action)

    def _reassign(self, machine, value):
        """One replica moves to a node that has no damaged log left from former times. That one gets a good copy."""
        world, rng = self._world, self._rng(value)
        if (key := self._key(machine, rng)) is None or machine.broker is None or self._targets.get(key):
            return
        info, client = world.checks.partition(key), machine.broker.controller_client
        others = [node for node in world.machines if node not in info.replicas]
        if info.target or not others or any(copy.damaged for copy in self.copies(key, others).values()):
            return
        target = rng.sample([*rng.sample(list(info.replicas), 2), *others], 3)
        request, self._targets[key] = controller_pb2.ReassignPartitionsRequest(), [target]
        request.targets.add(topic_id=key.topic_id, partition=key.partition, replicas=target)

        async def ask():
            with contextlib.suppress(PenstockError):
                await client.reassign_partitions(request, 2.0)
                world.checks.count("moves")
                self._targets[key].clear()

        loop = machine.process.loop
        loop.run(lambda: loop.create_task(ask()))
