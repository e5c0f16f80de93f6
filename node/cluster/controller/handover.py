"""Passes the impaired nodes to the controller's core, and makes an impaired controller hand over its role (rule 70).

A node is *impaired* if it has broken links or is unfit (see `links.table`). A controller with broken links would
fence healthy nodes, so it transfers the Raft leadership to a better voter.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection

from penstock.node.cluster.controller.core import ControllerCore
from penstock.node.cluster.controller.election import Impairments
from penstock.node.cluster.controller.voter_reconciler import RaftMembershipClient
from penstock.node.cluster.links.table import LinkTable
from penstock.raft.errors import SubmitRefused

_log = logging.getLogger(__name__)

INTERVAL_S = 0.5


def successors(node_id: int, voters: Collection[int], impairments: Impairments, tries: int = 0) -> list[int]:
    """Return the voters that would be better controllers than this node, the best first.

    After `tries` failed attempts, another candidate is tried first, because the link to one of them may always lose the
    request.
    """
    better = [voter for voter in voters if impairments.get(voter, 0) < impairments.get(node_id, 0)]
    better.sort(key=lambda voter: (impairments.get(voter, 0), voter))
    first = tries % len(better) if better else 0
    return better[first:] + better[:first]


async def follow_links(
    links: LinkTable, core: ControllerCore, raft: RaftMembershipClient, wake: asyncio.Event, clock: Callable[[], int]
) -> None:
    """Update the core's impairments until the term ends, and hand over if this node has one. `wake` wakes the core."""
    # The former controller may have chosen this node just before it heard that it is unfit too, and vice versa.
    due_ms, tries = clock() + int(1000 * INTERVAL_S), 0
    while True:
        now_ms = clock()
        impairments = links.impairments(now_ms)
        if impairments.keys() != {node for node, weight in core.impairments.items() if weight}:
            _log.info(
                "nodes that should not lead, for broken links or work that waits: %s", sorted(impairments) or "none"
            )
        if (doubted := links.doubted(now_ms)) != core.impairments:
            core.impairments = doubted
            wake.set()
        if links.node_id in impairments and now_ms >= due_ms:
            due_ms, voters = now_ms + links.timeout_ms, raft.voter_journals.keys() & links.running(now_ms)
            await _hand_over(raft, successors(links.node_id, voters, impairments, tries))
            tries += 1
        await asyncio.sleep(INTERVAL_S)


async def _hand_over(raft: RaftMembershipClient, voters: list[int]) -> None:
    for voter in voters:
        with contextlib.suppress(SubmitRefused):
            await raft.transfer_leadership(voter)
            _log.warning("asked node %d to be the controller, since it is in a better state than this one", voter)
            return
