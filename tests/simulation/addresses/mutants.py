"""Deliberate bugs in how nodes find each other. Worlds with new addresses must show each."""

from functools import partial
from typing import Any

from penstock.internal.v1 import raft_pb2
from penstock.node.cluster import peers
from penstock.node.services.rpc import callee_check
from penstock.raft import transport
from penstock.raft.callee import HEADER, Callee, CalleeMismatch
from penstock.raft.cluster import RaftNode
from penstock.raft.transport import RaftTransport
from tests.mutation import Edit, Mutant, failures
from tests.simulation.addresses import run, run_with_moving_voters, run_with_voters_moving_during_a_promotion
from tests.simulation.cluster import strangers

_mutant = partial(Mutant, worlds=failures(run), budget=800)


async def _does_not_answer(self: RaftTransport, peer: int) -> None: ...


def _by_name_alone(own: Callee, method: str, metadata: Any) -> CalleeMismatch | None:
    named = raft_pb2.Addressee.FromString(dict(metadata)[HEADER])
    return None if (named.cluster_id, named.node_id) == (own.cluster_id, own.node_id) else CalleeMismatch("a stranger")


MUTANTS = [
    _mutant(
        "calls for anybody",
        "addresses",
        "only consensus and replication compare names, and only those of cluster and node",
        ((callee_check, "refusal", lambda *_: None), (strangers, "NAMESAKES", 0.0)),
        budget=60,
    ),
    _mutant(
        "namesakes",
        "addresses",
        "a cluster is known by its name alone",
        ((callee_check, "refusal", _by_name_alone),),
        budget=60,
    ),
    _mutant(
        "older namesakes",
        "addresses",
        "a namesake that has no UUID yet is taken for a member that is behind",
        ((transport, "is_late", lambda _: False),),
        budget=60,
        first_seed=9,
    ),
    _mutant(
        "addresses remembered",
        "addresses",
        "a voter is looked for only at the address from which it was made one",
        ((RaftNode, "_newer_addresses", lambda self, node_id: ()),),
        budget=60,
    ),
    _mutant(
        "lost observers",
        "addresses",
        "a node without a vote that runs on while the controller moves is not looked for",
        ((RaftNode, "look_for", lambda self, observers: None),),
        worlds=failures(run_with_moving_voters),
        budget=10,
    ),
    _mutant(
        "lost voters",
        "addresses",
        "a voter that waits for its promotion while the controller moves is not looked for",
        (Edit(peers, "lost_nodes", "if node.fenced}", "if node.fenced and not node.voter}"),),
        worlds=failures(run_with_voters_moving_during_a_promotion),
        budget=10,
    ),
    _mutant(
        "not answered over its stream",
        "addresses",
        "a voter whose new address nobody knows hears nothing",
        ((RaftTransport, "answer", _does_not_answer),),
        budget=60,
    ),
]
