"""Deliberate bugs in how nodes find each other. Worlds with new addresses must show each."""

from collections.abc import Iterable

from penstock.raft.cluster import RaftNode
from penstock.raft.transport import PeerTransport
from tests.simulation.addresses import run
from tests.simulation.transactions.mutants import Mutant


def caught(mutant: Mutant, seeds: Iterable[int]) -> int | None:
    """Return the first of these seeds whose world shows the bug."""
    with mutant.apply():
        return next((seed for seed in seeds if run(seed).failure is not None), None)


async def _does_not_answer(self: PeerTransport, peer: int) -> None: ...


MUTANTS = [
    Mutant(
        "addresses remembered",
        "addresses",
        "a voter is looked for only at the address from which it was made one",
        ((RaftNode, "_newer_addresses", lambda self, node_id: ()),),
        budget=60,
    ),
    Mutant(
        "lost observers",
        "addresses",
        "a node without a vote that runs on while the controller moves is not looked for",
        ((RaftNode, "look_for", lambda self, observers: None),),
        budget=60,
        first_seed=10,
    ),
    Mutant(
        "not answered over its stream",
        "addresses",
        "a voter whose new address nobody knows hears nothing",
        ((PeerTransport, "answer", _does_not_answer),),
        budget=60,
    ),
]
