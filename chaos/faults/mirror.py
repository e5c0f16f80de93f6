"""Faults of a run with two clusters: of the mirror's process, of its links to either cluster, and of their nodes.

The mirror is `penstock mirror run`, which copies topics from the source cluster to the target, like MirrorMaker.
"""

import random
import signal
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import ClassVar

from penstock.chaos import toxics
from penstock.chaos.faults import process
from penstock.chaos.faults.base import Effect, Fault, FaultError, Hit, Injected, MirrorSite, Params, Shape, Site
from penstock.chaos.faults.disturbed import CutLinks, Cutting, Strain, StrainedLinks, both_ways, links_of, new_owner
from penstock.chaos.faults.targets import named
from penstock.chaos.links import Cut, Link, Links
from penstock.chaos.local import ANY_HOST
from penstock.chaos.mirror_options import SOURCE, TARGET
from penstock.chaos.mirror_processes import MirrorService
from penstock.chaos.toxics import BOTH, Stream

NO_MIRROR = "there is a mirror only in the scenarios `mirror` and `mirror-failover`"
ALL_NODES_SHARE = 0.6
"""Share of the faults of links that affect all nodes of a cluster. The others affect one."""


def _mirror_of(site: Site) -> MirrorSite:
    if site.mirror is None:
        raise FaultError(NO_MIRROR)
    return site.mirror


# ---- the process


@dataclass(slots=True)
class Undone:
    """A fault that a function heals."""

    effect: Effect
    undo: Callable[[], Hit]

    async def heal(self) -> Hit:
        """As Injected."""
        return self.undo()


class _ProcessFault:
    """Common parts of the faults of `penstock mirror run`."""

    name: ClassVar[str]
    summary: ClassVar[str]

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return NO_MIRROR if site.mirror is None else None

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        del rng, shape
        return {}

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        del params
        return Undone(Effect(self.summary), self.begin(_mirror_of(site).service))

    def begin(self, service: MirrorService) -> Callable[[], Hit]:
        """Inject the fault, and return the function that heals it."""
        raise NotImplementedError


class KillMirror(_ProcessFault):
    """Kills the mirror. Its next process knows only what the target has stored."""

    name = "kill-mirror"
    summary = "kill -9 the mirror; start it again"

    def begin(self, service: MirrorService) -> Callable[[], Hit]:
        """As _ProcessFault."""
        service.is_held_down = True
        killed = sum(one.kill() for one in service.running())

        def undo() -> Hit:
            service.is_held_down = False
            service.start()
            return Hit(killed > 0, f"{killed} processes were running and are gone")

        return undo


class PauseMirror(_ProcessFault):
    """Freezes the mirror, which then continues with outdated answers and late requests."""

    name = "pause-mirror"
    summary = "freeze (SIGSTOP) the mirror"

    def begin(self, service: MirrorService) -> Callable[[], Hit]:
        """As _ProcessFault."""
        frozen = [one for one in service.running() if one.signal(signal.SIGSTOP)]

        def undo() -> Hit:
            resumed = sum(one.signal(signal.SIGCONT) for one in frozen)
            return Hit(resumed > 0, f"{resumed} processes were frozen and have been resumed")

        return undo


class SecondMirror(_ProcessFault):
    """Two mirrors run at once. Neither is stopped: one must end by itself."""

    name = "second-mirror"
    summary = "start a second mirror beside the first"

    def begin(self, service: MirrorService) -> Callable[[], Hit]:
        """As _ProcessFault."""
        already_running = service.running()
        service.start()

        def undo() -> Hit:
            ended = sum(one.code is not None for one in already_running)
            return Hit(
                bool(already_running),
                f"{len(already_running)} processes were running; {ended} of them have ended since",
            )

        return undo


class StaleMirror(PauseMirror):
    """A mirror that was believed dead wakes up after another one has taken over."""

    name = "stale-mirror"
    summary = "freeze (SIGSTOP) the mirror and start another; resume the first"

    def begin(self, service: MirrorService) -> Callable[[], Hit]:
        """As _ProcessFault."""
        undo = super().begin(service)
        service.start()
        return undo


# ---- links and nodes


class _ClusterFault:
    """Common parts of the faults that concern one of the clusters."""

    name: ClassVar[str]
    summary: ClassVar[str]
    cluster: ClassVar[str]

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        if site.mirror is None:
            return NO_MIRROR
        return f"the {self.cluster} is lost" if self.cluster in site.mirror.lost else None


class _LinkFault(_ClusterFault):
    """Common parts of the faults of the mirror's links to all nodes of a cluster, or to one."""

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return {"nodes": list(shape.nodes) if rng.random() < ALL_NODES_SHARE else [rng.choice(shape.nodes)]}

    def _chosen(self, site: Site, params: Params) -> tuple[Links, tuple[Link, ...], str]:
        links = links_of(_mirror_of(site).clusters[self.cluster])
        where = f"the mirror's links to {named(params['nodes'])} of the {self.cluster}"
        return links, links.select([ANY_HOST], params["nodes"]), where


class _Refused(_LinkFault):
    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        links, chosen, where = self._chosen(site, params)
        cutting = Cutting(both_ways(chosen), f"{where} refuse connections", (), Cut.REFUSE)
        return await CutLinks.begin(links, Effect(cutting.detail), cutting, new_owner(self.name))


class _Silenced(_LinkFault):
    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault. If only answers are lost, writes have effects of which the mirror does not know."""
        return {**super().draw(rng, shape), "only_answers": rng.random() < 0.5}

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        links, chosen, where = self._chosen(site, params)
        streams, what = ((Stream.DOWNSTREAM,), "the answers") if params["only_answers"] else (BOTH, "everything")
        cutting = Cutting(dict.fromkeys(chosen, streams), f"{where} drop {what}", ())
        return await CutLinks.begin(links, Effect(cutting.detail), cutting, new_owner(self.name))


class _Slowed(_LinkFault):
    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return {**super().draw(rng, shape), "latency_ms": rng.randint(100, 800), "kb_per_s": rng.randint(50, 500)}

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        links, chosen, where = self._chosen(site, params)
        latency_ms, kb_per_s = params["latency_ms"], params["kb_per_s"]
        slowing = (*toxics.latency(latency_ms, latency_ms // 2), *toxics.bandwidth(kb_per_s))
        strain = Strain(chosen, slowing, f"{where} take {latency_ms} ms, and carry {kb_per_s} KB/s", ())
        return await StrainedLinks.begin(links, Effect(strain.detail), strain, new_owner(self.name), breaks=False)


class _NodeFault(_ClusterFault):
    """Injects an ordinary fault of nodes into one of the two clusters."""

    fault: ClassVar[Fault]

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        return self.fault.draw(rng, shape)

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        mirror = _mirror_of(site)
        async with mirror.starting:
            if self.cluster in mirror.lost:
                missed = Hit(hit=False, evidence="no node was running")
                return Undone(Effect(f"the {self.cluster} is lost"), lambda: missed)
            return _InCluster(mirror, self.cluster, await self.fault.inject(mirror.clusters[self.cluster], params))


class _InCluster:
    """A fault of nodes, which is not healed if their cluster is lost meanwhile."""

    def __init__(self, mirror: MirrorSite, cluster: str, injected: Injected) -> None:
        self.effect = replace(injected.effect, detail=f"in the {cluster}, {injected.effect.detail}")
        self._mirror = mirror
        self._cluster = cluster
        self._injected = injected

    async def heal(self) -> Hit:
        """As Injected."""
        async with self._mirror.starting:
            if self._cluster in self._mirror.lost:
                return Hit(hit=True, evidence=f"the nodes stay down: the {self._cluster} is lost")
            return await self._injected.heal()


class CutSource(_Refused):
    """The mirror cannot read."""

    name, cluster = "cut-source", SOURCE
    summary = "the mirror's connections to one or all nodes of the source end, and new ones are refused"


class CutTarget(_Refused):
    """The mirror cannot write."""

    name, cluster = "cut-target", TARGET
    summary = "the mirror's connections to one or all nodes of the target end, and new ones are refused"


class SilenceSource(_Silenced):
    """Reads get no answer."""

    name, cluster = "silence-source", SOURCE
    summary = "the mirror's links to one or all nodes of the source drop everything, or the answers"


class SilenceTarget(_Silenced):
    """Writes get no answer."""

    name, cluster = "silence-target", TARGET
    summary = "the mirror's links to one or all nodes of the target drop everything, or the answers"


class SlowSource(_Slowed):
    """The source answers slowly, so that the mirror's knowledge of it is outdated."""

    name, cluster = "slow-source", SOURCE
    summary = "latency and little bandwidth on the mirror's links to one or all nodes of the source"


class SlowTarget(_Slowed):
    """Writes arrive late."""

    name, cluster = "slow-target", TARGET
    summary = "latency and little bandwidth on the mirror's links to one or all nodes of the target"


class KillSourceLeader(_NodeFault):
    """Kills a leader of the source, whose logs then continue in new leader epochs."""

    name, cluster, fault = "kill-source-leader", SOURCE, process.KillLeader()
    summary = "kill -9 the node that leads most partitions of the source; start it again"


class KillTargetLeader(_NodeFault):
    """Kills a leader of the target, so batches that were not committed are lost."""

    name, cluster, fault = "kill-target-leader", TARGET, process.KillLeader()
    summary = "kill -9 the node that leads most partitions of the target; start it again"


class KillSource(_NodeFault):
    """The source is gone for a while."""

    name, cluster, fault = "kill-source", SOURCE, process.KillAll()
    summary = "kill -9 all nodes of the source at once; start them again"


class KillTarget(_NodeFault):
    """Kills all nodes of the target, so the mirror's state survives only on their disks."""

    name, cluster, fault = "kill-target", TARGET, process.KillAll()
    summary = "kill -9 all nodes of the target at once; start them again"


OF_PROCESS: tuple[Fault, ...] = (KillMirror(), PauseMirror(), SecondMirror(), StaleMirror())
OF_LINKS: tuple[Fault, ...] = (CutSource(), CutTarget(), SilenceSource(), SilenceTarget(), SlowSource(), SlowTarget())
OF_NODES: tuple[Fault, ...] = (KillSourceLeader(), KillTargetLeader(), KillSource(), KillTarget())
