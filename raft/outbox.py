"""Holds back outgoing Raft messages until the end of a round of `raft.machine`, and decides when they may be sent.

Invariants: a message that depends on the node's Raft journal (a vote, a request for votes, an
acknowledgement) is sent only after the journal was made durable. While a new term or vote is not durable, nothing is
sent at all. New entries of a leader may be sent before, so that followers and leader write in parallel. Messages to a
peer stay in order. Nothing is sent to a peer that is not connected.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from pysyncobj.node import Node
from pysyncobj.transport import Transport

from penstock.raft.journal import RaftJournal

type Message = dict[str, Any]
"""A consensus message in pysyncobj's form. `raft.messages` knows all kinds."""
_ASKS_FOR_VOTE = frozenset({"request_vote", "request_pre_vote"})
_NEEDS_JOURNAL = frozenset({"request_vote", "response_vote", "next_node_idx"})


class PeerNode(int, Node):  # type: ignore[misc]  # the library has no types
    """A node id that is also pysyncobj's Node. The library uses it as a key in dictionaries and sets.

    The library's own class compares and hashes in Python, which took a tenth of the CPU time of consensus.
    """

    id = int.real  # an attribute of Node
    __str__ = int.__repr__  # Node's method returns the id itself

    def __init__(self, _node_id: int) -> None:
        """Skip Node's constructor, which would store the id a second time."""


class RaftMessageSender(Protocol):
    """The interface of the network, which carries messages to other nodes."""

    def post(self, messages: Sequence[tuple[int, Message]]) -> None:
        """Send (receiver, message) pairs. Never blocks. Messages are lost if the connection to the receiver breaks."""
        ...

    def has_capacity(self, peer: int) -> bool:
        """Whether the queue to this peer, which has a limit, accepts another message."""
        ...

    def set_voters(self, addresses: dict[int, str]) -> None:
        """Keep connections to these nodes from now on."""
        ...


class RaftOutbox(Transport):  # type: ignore[misc]  # the library has no types
    """pysyncobj's transport. Collects messages until the end of a round."""

    def __init__(self, wire: RaftMessageSender) -> None:
        super().__init__(None, None, ())
        self._wire = wire
        # Returns the journal id of a voter in the candidate's configuration. Set by the machine.
        self.name_journal: Callable[[int], bytes] = lambda _: b""
        self._nodes: dict[int, PeerNode] = {}  # the connected ones
        self._pending: list[tuple[int, Message]] = []
        self._unsent: list[int] = []  # request ids of forwarded commands that could not be sent

    def connected(self, peer: int) -> None:
        """Messages can be sent to this peer from now on."""
        self._nodes[peer] = PeerNode(peer)
        self._onNodeConnected(self._nodes[peer])

    def disconnected(self, peer: int) -> None:
        """The connection to this peer broke. Messages in transit are lost."""
        node = self._nodes.pop(peer, None)
        self._pending = [item for item in self._pending if item[0] != peer]
        if node is not None:
            self._onNodeDisconnected(node)

    def node(self, peer: int) -> PeerNode:
        """Return the library's object for a peer, connected or not."""
        return self._nodes.get(peer) or PeerNode(peer)

    def set_voters(self, addresses: dict[int, str]) -> None:
        """Set the nodes to which the wire keeps connections."""
        self._wire.set_voters(addresses)

    def send(self, node: PeerNode, message: Message) -> bool:
        """Queue a message for the end of the round. Return False if it cannot be sent."""
        if node in self._nodes and self._wire.has_capacity(node):
            if message["type"] in _ASKS_FOR_VOTE:
                message["journal_id"] = self.name_journal(node)
            self._pending.append((node, message))
            return True
        if message["type"] == "apply_command" and "request_id" in message:
            self._unsent.append(message["request_id"])
        return False

    def take_unsent(self) -> list[int]:
        """Return the request ids of forwarded commands that could not be sent since the last call."""
        unsent, self._unsent = self._unsent, []
        return unsent

    def flush(self, journal: RaftJournal) -> None:
        """End the round: send what may be sent, make the journal durable, and send the rest."""
        pending, self._pending = self._pending, []
        if pending and journal.dirty:
            early_count = 0
            # `urgent`: the term or vote is not durable. Otherwise all before the first dependent message may go.
            if not journal.urgent:
                early_count = next(
                    (at for at, item in enumerate(pending) if item[1]["type"] in _NEEDS_JOURNAL), len(pending)
                )
            if early_count:
                self._wire.post(pending[:early_count])
            pending = pending[early_count:]
        journal.sync()
        if pending:
            self._wire.post(pending)
