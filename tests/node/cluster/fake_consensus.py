"""Consensus of one node, without disk or thread. Commands are applied when they are submitted; failures on request."""

from collections import deque
from collections.abc import Callable

from penstock.raft.cluster import AppliedRaftEntry
from penstock.raft.errors import OutcomeUnknown, SubmitRefused
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.machine import MetadataStateMachine
from penstock.raft.metadata.view import MetadataCache
from tests.raft.metadata.metadata_world import CLUSTER


class FakeConsensus:
    """What the controller needs from a RaftNode."""

    cluster_id = CLUSTER
    cluster_uuid = ""
    stalled_s = patience_s = 0.0

    def __init__(self, view: MetadataCache) -> None:
        self.on_leadership: list[Callable[[int | None, int], None]] = []
        self.on_gone: list[Callable[[int], None]] = []
        self.gone: set[int] = set()
        """Nodes without a stream to this one."""
        self.is_leader = False
        self.leader: int | None = None
        self.term = 0
        self.voters: dict[int, str] = {1: "node1:9092", 2: "node2:9092", 3: "node3:9092"}
        self.voter_journals = dict.fromkeys(self.voters, b"")
        self.machine = MetadataStateMachine(view.publish)
        self.index = 0
        self.failures: deque[Exception] = deque()
        """The next submits raise these instead of applying."""
        self.lost: deque[Exception] = deque()
        """The next submits raise these after applying."""
        self.before_apply: deque[Callable[[], None]] = deque()
        """Run when the next commands arrive, to simulate another command that comes first."""
        self.barriers = 0
        self.changes: list[tuple[str, int]] = []

    @property
    def image(self) -> MetadataImage:
        """The applied image. The view may not show it yet."""
        return self.machine.image

    def lead(self, term: int, *, leader: bool = True) -> None:
        """Change the leadership."""
        self.term, self.is_leader, self.leader = term, leader, 1 if leader else 2
        for callback in list(self.on_leadership):
            callback(1 if leader else 2, term)

    def is_connected(self, node_id: int) -> bool:
        """Streams are open unless the test says otherwise."""
        return node_id not in self.gone

    def apply(self, command: bytes) -> bytes:
        """Apply a command of any caller."""
        self.index += 1
        return self.machine.apply(self.index, command)

    async def submit(self, command: bytes, timeout_s: float, term: int | None = None) -> AppliedRaftEntry:
        """Apply a command, or fail as requested."""
        if term not in (None, self.term):
            raise SubmitRefused("this node does not lead in that term")
        if self.failures:
            raise self.failures.popleft()
        if self.before_apply:
            self.before_apply.popleft()()
        result = self.apply(command)
        if self.lost:
            raise self.lost.popleft()
        return AppliedRaftEntry(self.index, result)

    async def barrier(self, timeout_s: float, term: int | None = None) -> int:
        """Everything is always applied."""
        self.barriers += 1
        if term not in (None, self.term):
            raise SubmitRefused("this node does not lead in that term")
        if self.failures:
            raise self.failures.popleft()
        self.index += 1  # the no-op has an index, and leaves the image as it is
        return self.index

    async def transfer_leadership(self, to: int | None = None) -> None:
        """Another node leads."""
        if self.failures:
            raise self.failures.popleft()
        self.lead(self.term + 1, leader=False)

    async def add_voter(
        self, node_id: int, address: str, journal_id: bytes, timeout_s: float, term: int | None = None
    ) -> int:
        """Record the change."""
        self.changes.append(("add", node_id))
        self.voters[node_id], self.voter_journals[node_id] = address, journal_id
        return self.index

    async def remove_voter(self, node_id: int, timeout_s: float, term: int | None = None) -> int:
        """Record the change."""
        self.changes.append(("remove", node_id))
        del self.voters[node_id], self.voter_journals[node_id]
        return self.index


REFUSED = SubmitRefused("refused by the test")
UNKNOWN = OutcomeUnknown("lost by the test")
