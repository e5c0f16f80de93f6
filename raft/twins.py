"""Which process counts as a peer when several have its node id (ADR 63). Pure.

Invariant: all streams whose messages count for a node id are of one process. It keeps the id until its last stream has
ended, so a node that has started again waits at most until the streams of its former process are given up.

An open stream does not prove that a process lives: its messages may be late. So each other process that greets causes a
new question, which the present one repeats on its streams. Whoever greets again after that is its twin.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.internal.v1 import raft_pb2

MAX_RIVALS = 16
"""Refused processes that are remembered for each node id."""


class PeerProcess(NamedTuple):
    """A process, as its greeting names it. Versions before 0.14 name only their journal."""

    journal_id: bytes
    start_id: bytes
    address: str


class NodeIdTakenError(Exception):
    """Another process has streams with this node id. `is_twin`: it lives and is registered, so this one must end."""

    def __init__(self, text: str, *, is_twin: bool) -> None:
        super().__init__(text)
        self.is_twin = is_twin


@dataclass(eq=False)
class NodeIdClaim:
    """The process that counts as a peer, for as long as it has streams."""

    process: PeerProcess
    streams: int = 0
    question: int = 0
    """The latest one, to be sent on its streams. 0: none."""
    answered: int = 0
    """The latest question that it has repeated."""
    rivals: dict[PeerProcess, int] = field(default_factory=dict)
    """The processes that were refused, each with the question that its first greeting caused."""


class NodeIdClaims:
    """The claims of all peers.

    `registered` returns the start id of a node's registration, or nothing unless this node's metadata is current.
    `on_twin` is called with the node id and a text that names both addresses.
    """

    def __init__(self, registered: Callable[[int], bytes] = lambda _: b"") -> None:
        self.on_twin: Callable[[int, str], None] = lambda _node, _text: None
        self._registered = registered
        self._claims: dict[int, NodeIdClaim] = {}

    def acquire(self, hello: raft_pb2.RaftHello, origin: str = "") -> NodeIdClaim:
        """Count a new stream of the process that greets, which comes from `origin`. Raises NodeIdTakenError."""
        peer, process = hello.from_node, PeerProcess(hello.journal_id, hello.start_id, hello.address)
        claim = self._claims.get(peer)
        if claim is None or (claim.process != process and self._must_yield(peer, claim, process, origin)):
            claim = self._claims[peer] = NodeIdClaim(process)
        claim.streams += 1
        return claim

    def _must_yield(self, peer: int, claim: NodeIdClaim, rival: PeerProcess, origin: str) -> bool:
        """Return True if both live and the rival is the registered one. Otherwise raise NodeIdTakenError."""
        if rival not in claim.rivals:
            claim.question += 1
            claim.rivals = dict([*claim.rivals.items(), (rival, claim.question)][-MAX_RIVALS:])
        registered = self._registered(peer) if claim.answered >= claim.rivals[rival] else b""
        if registered and registered == rival.start_id:
            return True
        first, second = (one.address or "an unknown address" for one in (claim.process, rival))
        if not registered or registered != claim.process.start_id:
            raise NodeIdTakenError(f"another process of node {peer}, at {first}, is still connected", is_twin=False)
        if first == second and origin:  # the configuration was copied with its advertised address
            second = origin
        text = f"node {peer} runs at {first}, and a second process with its id was refused at {second}"
        self.on_twin(peer, text)
        raise NodeIdTakenError(text, is_twin=True)

    def holds(self, peer: int, claim: NodeIdClaim | None) -> bool:
        """Whether the messages of this claim's process still count."""
        return self._claims.get(peer) is claim

    def release(self, peer: int, claim: NodeIdClaim) -> None:
        """A stream has ended."""
        claim.streams -= 1
        if not claim.streams and self.holds(peer, claim):
            del self._claims[peer]
