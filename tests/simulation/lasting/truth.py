"""What is so in a world with lasting faults: who stands still, what is out of sync, and for how long."""

from tests.simulation.lasting.clients import MIN_INSYNC
from tests.simulation.lasting.demands import BOUND_S

HEALING_COMMITS = 10
"""If all disks are slow, the guarantee sets no time for a failure to heal. It gets so many commits of a journal more:
four for an election, and the others for a node's return and a group's rebalance."""


class Truth:
    """Looks at the world twice a second, and demands progress of the core."""

    def __init__(self, world):
        self._world = world
        self.onset = None
        """When the lasting faults began. None: they are not there."""
        self.is_healing = False
        """Whether they began so soon after other faults that those had not healed."""
        self.calm_since = world.scheduler.now
        """None: there is a fault."""
        self.stopped = None
        """The machine that restart-check has let go, and what had worked until then."""
        self._out_since = {}
        self._started_at = {}
        self._sound_at = {}
        """When each demand on a single node was last met."""
        self._versions = []
        """The metadata's version at each look."""
        world.checks._on_image.append(self._on_image)

    @property
    def _now(self):
        return self._world.scheduler.now

    @property
    def calm_s(self):
        return 0.0 if self.calm_since is None else self._now - self.calm_since

    def _on_image(self, _, image):
        self._out_since = {
            (name := (f"{topic.name}-{info.partition}", node_id)): self._out_since.get(name, self._now)
            for topic in image.topics.values()
            for info in topic.partitions
            for node_id in info.replicas
            if node_id not in info.isr
        }

    def note_start(self, machine):
        self._started_at[machine.host] = self._now

    def has_run_s(self, machine):
        return self._now - self._started_at[machine.host] if machine.is_up else 0.0

    # ---- progress

    def is_covered(self, replicas, *more):
        return sum(machine.node_id in replicas for machine in {*self._world.core, *more}) >= MIN_INSYNC

    def core_has_all_of(self, machine):
        """Whether each partition of the machine has enough replicas in the core."""
        infos = (info for topic in self._world.checks.image.topics.values() for info in topic.partitions)
        return all(self.is_covered(info.replicas) for info in infos if machine.node_id in info.replicas)

    def sound_view(self, machine):
        """Return a node's metadata version and term if it knows a controller and sees the core in sync, else None."""
        if not machine.is_serving or machine.broker.raft.leader is None:
            return None
        image, core = machine.broker.image, {one.node_id for one in self._world.core}
        infos = (info for topic in image.topics.values() for info in topic.partitions)
        if any(image.nodes[one].fenced for one in core) or any(core & ({*one.replicas} - {*one.isr}) for one in infos):
            return None
        return image.version, machine.broker.raft.term

    def _is_demanded(self, activity, *more):
        """Internal topics must survive what the voters do, wherever their replicas are."""
        image = self._world.checks.image
        infos = (image.partition(image.topic_ids[name], at) for name, at in activity.needs if not name.startswith("__"))
        return all(self.is_covered(info.replicas, *(one for one in more if one.node_id in info.isr)) for info in infos)

    def _going_on(self):
        """The activities that clients still try."""
        ids = {0, *(machine.node_id for machine in self._world.core)}
        if self.stopped is not None:
            ids.discard(self.stopped[0].node_id)
        return [activity for activity in self._world.workload.activities if activity.node_id in ids]

    def working(self, machine):
        """The activities that have got something done of late, and need no faulty node but this one."""
        since = max(self.onset, self._now - BOUND_S / 2)
        return [one for one in self._going_on() if one.done_at > since and self._is_demanded(one, machine)]

    def waits_since(self, time):
        """Whether something that is demanded has not been done since then."""
        return any(one.due_at < time and self._is_demanded(one) for one in self._going_on())

    @property
    def judged_from(self):
        """From when the time counts for which an activity stands still."""
        commit_s = min(machine.journal_commit_s for machine in self._world.nodes.values())
        return self.onset + (HEALING_COMMITS * commit_s if self.is_healing and self.stopped is None else 0.0)

    def _stalled(self):
        since = self.judged_from
        return [one for one in self._going_on() if self._now - max(one.due_at, since) >= BOUND_S]

    def _stall(self, activity):
        image = self._world.checks.image
        infos = {f"{name}-{at}": image.partition(image.topic_ids[name], at) for name, at in activity.needs}
        states = "; ".join(f"{name} has leader {info.leader}, ISR {list(info.isr)}" for name, info in infos.items())
        return f"{activity.name} stands still since {activity.done_at:.1f} ({activity.error or 'no error'}; {states})"

    def watch(self):
        world = self._world
        world.workload.note_commits()
        for activity in () if self.onset is None else self._stalled():
            if self.stopped is None:
                if self._is_demanded(activity):
                    world.demands.breach(activity.demand, self._stall(activity))
            elif activity in self.stopped[1]:
                world.demands.breach("H3-stop", f"{self.stopped[0].host} might go, and {self._stall(activity)}")
        self._watch_nodes()
        world.scheduler.after(0.5, self.watch)

    def _watch_nodes(self):
        """Clients that have only the faulty node's word must get on too. A frozen one says nothing, as they notice."""
        world = self._world
        self._versions.append(world.checks.image.version)
        old = self._versions[-int(2 * BOUND_S) :][0]
        for machine in world.nodes.values():
            is_judged = self.onset is not None and machine.broker is not None and machine.broker.is_composed
            if is_judged and machine.is_serving and machine.broker.image.version < old:
                self._note("L1-stale", machine, f"serves with version {machine.broker.image.version}")
            elif (
                is_judged
                and not machine.is_serving
                and any(
                    one._in_sync and not one.topic_name.startswith("__") for one in machine.broker.replicas.partitions()
                )
            ):
                self._note("L1-answer", machine, "lets an append wait")
            else:
                self._sound_at[machine.host] = self._now

    def _note(self, demand, machine, text):
        is_frozen = any(told.startswith(machine.host) and "frozen" in told for told in self._world.lasting.told)
        if not is_frozen and self._now - self._sound_at[machine.host] > 3.0:
            self._world.demands.breach(demand, f"{machine.host} {text} since {self._sound_at[machine.host]:.1f}")

    # ---- what health must know

    def troubles(self):
        """Give what has lasted for BOUND_S, in words. A key ends with the hosts concerned, and is never used again."""
        if self.onset is None or self._now - self.onset < BOUND_S or self.stopped is not None:
            return {}
        found = {(one.name, one.done_at, ()): self._stall(one) for one in self._stalled()}
        for (name, node_id), since in self._out_since.items():
            if self._now - since >= BOUND_S:
                found[name, since, (f"n{node_id}",)] = f"n{node_id} is out of sync in {name} since {since:.1f}"
        for fault in self._world.lasting.hung_reads:
            found |= fault.troubles()
        for way in self._world.lasting.dead_links:
            found["link", self.onset, way] = f"the link {'>'.join(way)} is dead since {self.onset:.1f}"
        return found

    def culprits(self, troubles):
        """Give the ids of the nodes outside the core that are certainly at fault for some of these troubles."""
        victims = {machine.host: machine.node_id for machine in self._world.lasting.victims.values()}
        concerned = ([victims[host] for host in hosts if host in victims] for *_, hosts in troubles)
        return {ids[0] for ids in concerned if len(ids) == 1}
