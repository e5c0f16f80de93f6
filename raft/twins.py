"""Decides which process is the real peer when several claim the same node id (ADR 63). Pure.

Invariant: only the messages of one process count for a node id. That process keeps the id until its last stream has
ended. So a restarted node waits at most until the streams of its former process have timed out.

An open stream does not prove that a process lives, because its messages may be delayed. So whenever another process
greets with the same id, the present one gets a new challenge (a number, `question`), which it echoes on its Raft
streams. If the other process greets again after that echo, both are running: they are twins.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from penstock.internal.v1 import raft_pb2
from penstock.raft.errors import NodeIdTakenError, TwinError

MAX_RIVALS = 16
"""The number of refused processes that are remembered for each node id."""


@dataclass(eq=False)
class NodeIdClaim:
    """The process that counts as a peer, for as long as it has streams."""

    hello: raft_pb2.RaftHello  # the process's first greeting
    streams: int = 0
    question: int = 0  # the latest challenge, to be sent on its streams
    answered: int = 0  # the latest challenge that it has echoed
    rivals: dict[bytes, int] = field(default_factory=dict)  # refused processes' first challenges, by start id


class NodeIdClaims:
    """The claims of all peers.

    `registered` returns the start id (a random id of one process) with which a node has registered, or b"" if this
    node's metadata may be outdated. `on_twin` is called with the node id and a text that names both addresses.
    """

    def __init__(self, registered: Callable[[int], bytes] = lambda _: b"") -> None:
        self.on_twin: Callable[[int, str], None] = lambda _node, _text: None
        self._registered = registered
        self._claims: dict[int, NodeIdClaim] = {}

    def acquire(self, hello: raft_pb2.RaftHello, origin: str = "") -> NodeIdClaim:
        """Count a new stream of the process that greets, which comes from `origin`. Raises NodeIdTakenError."""
        claim = self._claims.get(hello.from_node)
        if claim is None or (claim.hello.start_id != hello.start_id and self._must_yield(claim, hello, origin)):
            claim = self._claims[hello.from_node] = NodeIdClaim(hello)
        claim.streams += 1
        return claim

    def _must_yield(self, claim: NodeIdClaim, hello: raft_pb2.RaftHello, origin: str) -> bool:
        """Return True if both live and the rival is the registered one. Otherwise raise NodeIdTakenError."""
        peer, rival = hello.from_node, hello.start_id
        if rival not in claim.rivals:
            claim.question += 1
            claim.rivals = dict([*claim.rivals.items(), (rival, claim.question)][-MAX_RIVALS:])
        registered = self._registered(peer) if claim.answered >= claim.rivals[rival] else b""
        if registered and registered == rival:
            return True
        holder_address, rival_address = (one.address or "an unknown address" for one in (claim.hello, hello))
        if not registered or registered != claim.hello.start_id:
            raise NodeIdTakenError(f"another process of node {peer}, at {holder_address}, is still connected")
        if holder_address == rival_address and origin:  # the configuration was copied with its advertised address
            rival_address = origin
        text = f"node {peer} runs at {holder_address}, and a second process with its id was refused at {rival_address}"
        self.on_twin(peer, text)
        raise TwinError(text)

    def holds(self, peer: int, claim: NodeIdClaim | None) -> bool:
        """Whether the messages of this claim's process still count."""
        return self._claims.get(peer) is claim

    def release(self, peer: int, claim: NodeIdClaim) -> None:
        """Note that a stream has ended. The process loses its claim with its last stream."""
        claim.streams -= 1
        if not claim.streams and self.holds(peer, claim):
            del self._claims[peer]
