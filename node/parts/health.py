"""Connects what watches this node with what tells the health of the cluster."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

import grpc

from penstock.internal.v1 import conditions_pb2_grpc, faults_pb2_grpc
from penstock.node.cluster.clock_trust import ClockTrust
from penstock.node.cluster.vitals.pace import LoopPace
from penstock.node.cluster.vitals.shell import Vitals, VitalsDependencies
from penstock.node.network.tls.files import CertificateFiles
from penstock.node.partitions.replicas import TICK_MS
from penstock.node.parts.platform import Platform, WriterLike
from penstock.node.process.counters import Counters
from penstock.node.services.cluster_health import ClusterHealth, Finder, HealthDependencies
from penstock.node.services.coordinator_health import CoordinatorFaults
from penstock.node.services.node_conditions import NodeConditions
from penstock.node.settings.config import NodeConfig
from penstock.raft.metadata.view import View


@dataclass(frozen=True, slots=True)
class Watched:
    """The parts of a node that may be unwell, or know of others that are."""

    config: NodeConfig
    platform: Platform
    writer: WriterLike
    clock: ClockTrust
    certificates: Sequence[CertificateFiles]
    view: View
    controller: Callable[[], int | None]
    counters: Counters
    stuck_transactions: Finder
    channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]]
    has_served: Callable[[], bool]


class NodeHealth:
    """The broker calls `tick`."""

    def __init__(self, parts: Watched) -> None:
        node_id, limits = parts.config.node_id, parts.config.limits
        parts.writer.slow_s = limits.slow_commit_ms / 1000
        self.certificates = parts.certificates
        self._has_served = parts.has_served
        measured = VitalsDependencies(
            node_id, parts.clock, parts.writer.slow_commits, parts.certificates, parts.platform.open_files
        )
        self._vitals = Vitals(measured, LoopPace(TICK_MS, limits.slow_loop_ms))
        self._conditions = NodeConditions(node_id, parts.view, self._vitals.present, parts.channel_to)
        self.restores = self._conditions.restores
        self._faults = CoordinatorFaults(node_id, parts.view, parts.counters, parts.channel_to)
        self.cluster = ClusterHealth(
            HealthDependencies(
                node_id, parts.view, parts.controller, self._conditions, parts.stuck_transactions, self._faults.warnings
            )
        )

    def add_services(self, peers: grpc.aio.Server) -> None:
        """Answer the other nodes."""
        faults_pb2_grpc.add_FaultsServiceServicer_to_server(self._faults, peers)
        conditions_pb2_grpc.add_ConditionsServiceServicer_to_server(self._conditions, peers)

    def tick(self, now_ms: int) -> None:
        """Look at the node, and at the metadata once it has been current."""
        self._vitals.tick(now_ms)
        if self._has_served():
            self.cluster.tick(now_ms)
