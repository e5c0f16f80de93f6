"""When the controller last heard from each node. Fencing is based on this table. Pure; times are monotonic ms.

The table ends with this controller. A new one starts with an empty table and gives every node a new session (`grant`).
"""

from dataclasses import dataclass, field


@dataclass(slots=True)
class NodeSession:
    """The session of one node since it was last heard: each heartbeat and registration makes a new object."""

    deadline_ms: int
    heard_ms: int | None = None
    """The last heartbeat or registration that this controller received."""
    refused_ms: int | None = None
    """When the node's address refused a connection; None if the node has been heard since."""


@dataclass
class SessionTable:
    """Sessions by node id.

    A node is overdue when its session has timed out, or when its address refuses connections and no heartbeat comes.
    """

    session_timeout_ms: int
    heartbeat_interval_ms: int
    unconnected: frozenset[int] = frozenset()
    """Nodes without any stream to this one. Each process keeps some open, so these have probably ended."""
    _nodes: dict[int, NodeSession] = field(default_factory=dict)

    def grant(self, node_id: int, now_ms: int) -> None:
        """Start the session of a node that this controller has not heard from yet."""
        self._nodes[node_id] = NodeSession(now_ms + self.session_timeout_ms)

    def heard(self, node_id: int, now_ms: int) -> None:
        """Record a heartbeat or a registration."""
        self._nodes[node_id] = NodeSession(now_ms + self.session_timeout_ms, now_ms)

    def refused(self, node_id: int, now_ms: int) -> None:
        """Record that nothing listens at the node's address."""
        session = self._nodes.get(node_id)
        if session is not None and session.refused_ms is None:
            session.refused_ms = now_ms

    def postpone(self, pause_ms: int) -> None:
        """Extend all sessions by a pause of this process, since heartbeats may be waiting to be read."""
        for session in self._nodes.values():
            session.deadline_ms += pause_ms
            session.heard_ms = None if session.heard_ms is None else session.heard_ms + pause_ms

    def forget(self, node_id: int) -> None:
        """Remove the session."""
        self._nodes.pop(node_id, None)

    def find(self, node_id: int) -> NodeSession | None:
        """Return the present session. It is another object when the node was heard or has registered since."""
        return self._nodes.get(node_id)

    def __contains__(self, node_id: int) -> bool:
        return node_id in self._nodes

    def is_overdue(self, node_id: int, now_ms: int) -> bool:
        """Return whether the node must be fenced now.

        If this controller has never heard from the node, or has no stream with it, a refused connection is enough. Any
        other node gets 1.5 heartbeat intervals: the problem may be its address (a proxy, a firewall) and not the node.
        """
        session = self._nodes.get(node_id)
        if session is None:
            return False
        if now_ms >= session.deadline_ms:
            return True
        return session.refused_ms is not None and self._is_missed(node_id, session, now_ms)

    def trouble(self, node_id: int, now_ms: int) -> str:
        """Say why the node is overdue."""
        session = self._nodes.get(node_id)
        if session is not None and session.refused_ms is not None:
            return "its address refuses connections"
        if session is None or session.heard_ms is None:
            return f"no heartbeat for {self.session_timeout_ms / 1000:.1f} s"
        return f"no heartbeat for {(now_ms - session.heard_ms) / 1000:.1f} s"

    def is_late(self, node_id: int, now_ms: int) -> bool:
        """Return whether a heartbeat or every stream is missing, so that the node's address should be probed."""
        session = self._nodes.get(node_id)
        return session is not None and session.refused_ms is None and self._is_missed(node_id, session, now_ms)

    def _is_missed(self, node_id: int, session: NodeSession, now_ms: int) -> bool:
        if session.heard_ms is None or node_id in self.unconnected:
            return True
        return now_ms - session.heard_ms > self._late_after_ms

    def is_silent(self, node_id: int, now_ms: int) -> bool:
        """Return whether the node has been silent long enough for another one to start with its id."""
        session = self._nodes.get(node_id)
        if session is None or session.heard_ms is None or session.refused_ms is not None:
            return True
        return now_ms >= session.deadline_ms

    def rest_ms(self, now_ms: int) -> int:
        """Return how long no node can be late or overdue, whatever they do. 0: one is."""
        if any(session.heard_ms is None or session.refused_ms is not None for session in self._nodes.values()):
            return 0
        if not self.unconnected.isdisjoint(self._nodes):
            return 0
        heard_ms = min((session.heard_ms or 0 for session in self._nodes.values()), default=now_ms)
        return max(0, heard_ms + self._late_after_ms + 1 - now_ms)

    @property
    def _late_after_ms(self) -> int:
        return self.heartbeat_interval_ms * 3 // 2
