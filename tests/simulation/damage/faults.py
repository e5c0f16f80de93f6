"""The faults of a world with damage. Damage that is not fair (see `fairness`) is undone at once."""

import contextlib

from penstock.internal.v1 import controller_pb2
from penstock.protocol.errors import PenstockError
from penstock.storage import Flush
from penstock.storage.blocks import INLINE
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.plan import Action
from tests.simulation.damage import fairness, harm

AT_REPAIR = ("bounce", "bounce", "power_in_commit", "power_in_commit", "fail_commit", "depose", "pause", "damage")
"""What may meet a node, or another one, while a repair is written."""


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
                offset = rng.randrange(end)
                for node in replicas:
                    for ways in (None, [harm.bit_in_heads]):
                        if offset not in world.machines[node].disk.survey(key).damaged:
                            self.harm(world.machines[node], key, offset, rng, ways=ways, is_fair=False)
                return

    # ---- tails that are never committed (rule 76)

    def _orphan_tail(self, machine, value):
        """A leader is cut off, and what it takes meanwhile is damaged. It is back before another leads, or after."""
        world, rng = self._world, self._rng(value)
        if (key := self._key(machine, rng, leads=True)) is None:
            return
        seconds, peers = rng.choice((0.45, 2.5)), self._hosts(machine, clients=False)
        for peer in peers:
            world.network.cut(machine.host, peer, reset=True)
            world.network.cut(peer, machine.host, reset=True)
        self._cut_for(seconds, [way for peer in peers for way in ((machine.host, peer), (peer, machine.host))])
        world.scheduler.after(0.3, self._flush, machine, key)
        world.scheduler.after(0.4, lambda: self.harm(machine, key, 2**62, rng, ways=[harm.bit_in_heads]))
        if value < 0.7:  # it must not be copied anew while it has the last good copy of an old record
            world.scheduler.after(seconds, self._leave_one_copy, machine, key, 0, rng, harm.OF_BLOCKS)

    def _flush(self, machine, key):
        if machine.broker is not None and (log := machine.broker.store.log(key)) is not None:
            machine.process.loop.call_soon(machine.broker.replicas.submit, Flush(log))

    # ---- during repairs

    def _scrub(self, machine, _):
        self._world.scrub(machine)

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
