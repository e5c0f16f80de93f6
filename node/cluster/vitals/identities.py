"""Health conditions that Raft detects: two processes with one node id, and voters on old disks. Loop thread only."""

from collections.abc import Iterator

from penstock.node.cluster.vitals.conditions import HealthCondition
from penstock.node.process.clock import monotonic_ms
from penstock.raft.cluster import RaftNode

TWIN_REPORT_MS = 300_000
"""A process with a duplicate node id exits at once, so it is reported for this long afterwards."""


class NodeIdentityMonitor:
    """The source of the conditions NODE_ID_REUSED and VOTER_OUTDATED."""

    def __init__(self, raft: RaftNode) -> None:
        self._raft = raft
        self._twins: dict[int, tuple[str, int]] = {}  # by duplicate node id: the message, and the last refusal's time
        raft.claims.on_twin = lambda node_id, text: self._twins.update({node_id: (text, monotonic_ms())})

    def conditions(self) -> Iterator[HealthCondition]:
        """Yield the conditions that hold now."""
        for node_id, (text, refused_ms) in self._twins.items():
            if monotonic_ms() - refused_ms < TWIN_REPORT_MS:
                yield HealthCondition("NODE_ID_REUSED", text, about=self._about(node_id))
        for node_id in sorted(self._raft.outdated_voters):
            text = f"broker {node_id} has ended: its disk is an old copy, or a clone has run in its place"
            yield HealthCondition("VOTER_OUTDATED", text, is_problem=True, about=self._about(node_id))

    def _about(self, node_id: int) -> tuple[tuple[str, str], ...]:
        return ("node_id", str(node_id)), ("cluster_id", self._raft.cluster_id)
