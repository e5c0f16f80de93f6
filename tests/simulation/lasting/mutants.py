"""Rules of healing and of health that are left out. Worlds with lasting faults must show each."""

from dataclasses import dataclass, replace
from unittest import mock

from penstock.node.cluster.controller import election, handover
from penstock.node.cluster.controller.core import ControllerCore
from penstock.node.cluster.links import shell as links
from penstock.node.cluster.links.table import FIT, LinkTable
from penstock.node.cluster.session.core import BrokerLifecycleCore
from penstock.node.cluster.session.out_of_service import OutOfServiceDetector
from penstock.node.cluster.vitals import judgement
from penstock.node.partitions.replicas import ReplicaManager
from penstock.node.partitions.replication.leader import FollowerProgress
from penstock.node.partitions.replication.source import ReplicationServer
from penstock.node.services.admin import cluster_service
from penstock.node.services.health.cluster_health import ClusterHealthReporter
from penstock.raft import machine
from penstock.raft.transport import RaftTransport
from penstock.v1 import cluster_service_pb2 as pb
from tests.mutation import Mutant, Patch
from tests.simulation.cluster.plan import Action
from tests.simulation.lasting import run
from tests.simulation.lasting.plan import KINDS, SHORT_S, LastingFault, Shape, shape_of
from tests.simulation.lasting.world import LastingWorld

WORLDS = "tests.simulation.lasting"
TRIES = 5
"""So many worlds with the kind of fault are tried."""
ANY_DEMAND = "any demand"


@dataclass(frozen=True)
class ScriptedWorlds:
    """Worlds in which the nodes get these faults and no others."""

    plan: tuple[LastingFault, ...]
    watch_s: float
    nodes: int = 3
    has_newcomers: bool = False

    def __call__(self, seed: int) -> str | None:
        shape = Shape(nodes=self.nodes, gap_s=12.0, watch_s=self.watch_s, stops_a_node=False, awaits_return=False)
        return LastingWorld(seed, self.plan, replace(shape, has_newcomers=self.has_newcomers)).run().failure


class WorldsWithoutUnfitNodes(ScriptedWorlds):
    """Only probes notice a fault here. Rule 117 would notice some of them too, by the records that wait."""

    def __call__(self, seed: int) -> str | None:
        with mock.patch.object(LinkTable, "unfit", return_value=[]):
            return super().__call__(seed)


class OneElectionWorld(LastingWorld):
    """The first controller that is elected after the faults have begun must stay."""

    def _let_faults_stay(self):
        super()._let_faults_stay()
        self.elected_s = self.calm.controllers_since(self.truth.onset)
        if len(self.elected_s) != 1:
            self.demands.breach("L2-controllers", f"controllers were elected after {self.elected_s} s")


def election_on_slow_disks(_seed: int) -> str | None:
    """Play a world in which an election begins just as all disks become slow."""
    seed = 15235300378682
    plan = (
        Action(4.2969, "power_in_commit", who="leader", value=0.7211),
        Action(4.3541, "pause", 2, value=0.3844),
        LastingFault("all_disks_slow", role="transactions", value=0.5825),
    )
    return OneElectionWorld(seed, plan, shape_of(seed)).run().failure


def _mutant(name: str, demand: str, what: str, first_seed: int, *patches: Patch) -> Mutant:
    """Only worlds with the kind of fault of `first_seed` are tried. They must fail in `demand`, if one is named."""

    def worlds(seed: int) -> str | None:
        return run(seed).failure if KINDS[seed % len(KINDS)] == KINDS[first_seed % len(KINDS)] else None

    budget = TRIES * len(KINDS)
    return Mutant(
        name, demand or ANY_DEMAND, what, patches, worlds=worlds, budget=budget, first_seed=first_seed, shows=(demand,)
    )


_report = ClusterHealthReporter.report


async def _always_healthy(reporter):
    return pb.GetHealthResponse(healthy=True, problems=(await _report(reporter)).problems)


async def _naming_nobody(reporter):
    return pb.GetHealthResponse(healthy=(await _report(reporter)).healthy)


async def _never_healthy(_):
    return pb.GetHealthResponse(healthy=False)


def _scripted(name, demand, what, plan, patch, watch_s=SHORT_S):
    return Mutant(
        name, demand or ANY_DEMAND, what, (patch,), worlds=ScriptedWorlds(plan, watch_s), budget=TRIES, shows=(demand,)
    )


def _into(kind, role, peers=(0, 1)):
    return tuple(LastingFault(kind, role=role, way="in", peer=peer) for peer in peers)


_better_leader = election.better_leader
_ALL_DISKS_HANG = (LastingFault("disks_hang", role="group"),)
_ALL_DISKS_SLOW = (LastingFault("all_disks_slow", value=0.9),)
_LOSSY_LEADER = tuple(
    LastingFault("losing", role="queue", way=way, peer=peer) for way in ("in", "out") for peer in (0, 1)
)

HEALING = [
    Mutant(
        "71 calls wait at a node that is out of service",
        "L1-at-once",
        "a node that cannot call the others tries to until each call's deadline",
        ((OutOfServiceDetector, "is_out_of_service", lambda _: False),),
        worlds=ScriptedWorlds(
            tuple(LastingFault("firewall_drops", role="group", way="out", peer=peer) for peer in (0, 1)),
            SHORT_S,
            has_newcomers=True,
        ),
        budget=TRIES,
        shows=("L1-at-once",),
    ),
    _scripted(
        "27 a restarted leader leads on",
        "",
        "a node that is back within its session is trusted, whatever disk it has",
        (LastingFault("old_copy", role="controller"),),
        (ControllerCore, "replace_former", lambda *_: []),
    ),
    _scripted(
        "69 nobody is impaired",
        "L1",
        "nobody asks who reaches whom",
        _into("firewall_drops", "controller", (0,)),
        (LinkTable, "impairments", lambda *_: {}),
    ),
    Mutant(
        "69 small probes",
        "L1",
        "a link that passes only small packets looks sound",
        ((links, "PADDING", b""),),
        worlds=WorldsWithoutUnfitNodes(_into("small_only", "controller"), SHORT_S),
        budget=TRIES,
        shows=("L1",),
    ),
    _scripted(
        "69 reports only on new connections",
        "L1",
        "a controller that keeps only its streams of consensus is not known to run",
        tuple(
            LastingFault("firewall_refuses_new", role="controller", value=0.1, way=way, peer=peer)
            for way in ("in", "out")
            for peer in (0, 1)
        ),
        (RaftTransport, "connected_channel", lambda *_: None),
    ),
    _scripted(
        "69 connections need not last",
        "",
        "a link looks sound whose connections last for a probe, but not for a write",
        (
            LastingFault("resets", role="group", value=0.2, way="in", peer=0),
            LastingFault("delayed", role="group", value=0.2, way="in", peer=1),
        ),
        (LinkTable, "on_held", lambda *_, is_open: is_open),
    ),
    _scripted(
        "117 a disk may hang",
        "L1",
        "what a node says of itself does not count",
        (LastingFault("store_hangs", role="group"),),
        (LinkTable, "unfit", lambda *_: []),
    ),
    _scripted(
        "117 a disk may crawl",
        "L1",
        "a leader stays whose every commit takes 5 s",
        (LastingFault("slow_store", role="queue", value=0.6),),
        (judgement, "slowness", lambda *_: FIT),
    ),
    _scripted(
        "117 records may crawl",
        "L1-pace",
        "a leader stays that loses 12 % of its packets, since most probes pass",
        _LOSSY_LEADER,
        (ReplicationServer, "take_loads", lambda *_: {}),
    ),
    _scripted(
        "117 the follower is always at fault",
        "L1-pace",
        "a leader whose records wait on all its streams takes that for its followers' fault",
        tuple(fault for fault in _LOSSY_LEADER if fault.way == "out"),
        (judgement, "_worse_end", lambda _, follower, __: follower),
    ),
    _scripted(
        "117 no comparison",
        "L2-all-slow",
        "each node takes itself for the slow one when all are slow",
        _ALL_DISKS_SLOW,
        (judgement, "median_low", lambda _: 0),
    ),
    _scripted(
        "117 consensus is impatient",
        "",
        "the controller's timeouts ignore that all journals are slow",
        _ALL_DISKS_SLOW,
        (machine, "PATIENCE_ROUNDS", 0),
    ),
    _scripted(
        "70 the controller stays",
        "",
        "a controller fences a good node that cannot call it",
        _into("firewall_drops", "controller", (0,)),
        (handover, "successors", lambda *_: []),
    ),
    _scripted(
        "70 impaired nodes lead on",
        "L1-publish",
        "a leader stays that a serving node cannot call",
        _into("firewall_drops", "controller", (0,)),
        (election, "better_leader", lambda info, nodes, _: _better_leader(info, nodes)),
    ),
    _scripted(
        "70 no rescue",
        "L1",
        "a live leader stays when it has lost its followers",
        _into("firewall_refuses", "group"),
        (election, "rescuer", lambda *_: None),
    ),
    _scripted(
        "71 stale nodes serve",
        "",
        "a session goes on without metadata",
        _ALL_DISKS_HANG,
        (BrokerLifecycleCore, "on_version", lambda *_: None),
    ),
    _scripted(
        "71 appends wait on",
        "L1-answer",
        "a node that serves nobody keeps its clients waiting",
        _ALL_DISKS_HANG,
        (ReplicaManager, "end_waits", lambda _: None),
    ),
    _scripted(
        "72 no trial",
        "L2-isr",
        "a node that dies every few seconds joins each time",
        (LastingFault("crash_loop", value=0.4005),),
        (FollowerProgress, "begin_trial", lambda _: None),
        watch_s=75.0,
    ),
    _scripted(
        "72 a restarted controller is elected again",
        "L2-controllers",
        "a controller that dies without a word and is back at once wins each election",
        (LastingFault("crash_loop", role="controller", value=0.2001),),
        (machine.RaftMachine, "_stands_instead", lambda *_: False),
    ),
]

MUTANTS = [
    *HEALING,
    Mutant(
        "117 a slow election is undone",
        ANY_DEMAND,
        "a node that has just voted on a slow disk grants a pre-vote to a further candidate",
        ((machine.RaftMachine, "_winner_due_at", property(lambda _: machine.NEVER, lambda *_: None)),),
        worlds=election_on_slow_disks,
        budget=1,
        shows=("L1-", "L2-controllers"),
    ),
    _mutant(
        "72 unfit followers stay",
        "L1",
        "each write waits for a follower whose disk crawls",
        810106,
        (LinkTable, "unfit_nodes", lambda _: []),
    ),
    _mutant(
        "always healthy",
        "H1-green",
        "health says healthy beside its problems",
        11,
        (ClusterHealthReporter, "report", _always_healthy),
    ),
    _mutant(
        "health names nobody",
        "H1-names",
        "health says only that something is wrong",
        11,
        (ClusterHealthReporter, "report", _naming_nobody),
    ),
    _mutant(
        "never healthy",
        "H2-red",
        "health says unhealthy without a problem",
        0,
        (ClusterHealthReporter, "report", _never_healthy),
    ),
    _mutant(
        "any node may go",
        "H3-stop",
        "restart-check never objects",
        11,
        (cluster_service, "check_downtime", lambda *_, **__: pb.CheckDowntimeResponse()),
    ),
]
