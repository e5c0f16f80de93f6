"""Turns the results of the probes between nodes (LinkTable) into problems of the health report. Pure.

A link is *broken* if one node, the caller, cannot connect to another, the callee, although both run. A node is *unfit*
if it reports that it cannot work. A node is *cut off* if the controller has fenced it although its process runs.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence

from penstock.node.cluster.links.table import BrokenLink, LinkTable, UnfitNode
from penstock.node.services.health.wording import node_problem
from penstock.raft.metadata.image import MetadataImage
from penstock.v1.cluster_service_pb2 import HealthProblem


def link_problems(table: LinkTable, image: MetadataImage, now_ms: int) -> Iterator[HealthProblem]:
    """Yield a problem for each unfit node, and then one for each broken link.

    A failed probe does not show which end of the link is at fault. The end with more broken links is the likelier one,
    so it becomes the problem's `node_id`, and the other end its `peer_id`. In a tie, the callee is the `node_id`.
    For example, if node 3 can call neither node 1 nor node 2, both problems have the `node_id` 3.
    """
    yield from map(_unfit_problem, table.unfit(now_ms))
    links = table.broken(now_ms)
    links_of_node = Counter(node_id for link in links for node_id in (link.caller, link.callee))
    for link in links:
        blames_caller = links_of_node[link.caller] > links_of_node[link.callee]
        node_id, peer_id = (link.caller, link.callee) if blames_caller else (link.callee, link.caller)
        ends = {"node_id": str(node_id), "peer_id": str(peer_id)}
        message = _link_message(link, links, image)
        yield HealthProblem(reason="LINK_BROKEN", message=message, metadata=ends, age_ms=link.age_ms)


def _unfit_problem(node: UnfitNode) -> HealthProblem:
    message, metadata = f"broker {node.node_id} cannot work: {node.why}", {"node_id": str(node.node_id)}
    return HealthProblem(reason="BROKER_UNFIT", message=message, metadata=metadata, age_ms=node.age_ms)


def _link_message(link: BrokenLink, all_links: Sequence[BrokenLink], image: MetadataImage) -> str:
    """Describe a broken link, and name all callers that fail to reach its callee for the same reason.

    The links of those callers thus get equal messages, which the health report prints as one line.
    """
    callers = [other.caller for other in all_links if (other.callee, other.why) == (link.callee, link.why)]
    who = f"brokers {callers}" if len(callers) > 1 else f"broker {link.caller}"
    where = f" at {image.nodes[link.callee].peer_address}" if link.callee in image.nodes else ""
    return f"{who} cannot connect to broker {link.callee}{where}: {link.why}"


def with_links(
    of_metadata: Iterable[HealthProblem], of_links: list[HealthProblem], silences_ms: Mapping[int, int]
) -> Iterator[HealthProblem]:
    """Yield the problems of `link_problems`, and then the metadata's, with BROKER_CUT_OFF for fenced nodes that run.

    The remedy for BROKER_FENCED is to start the node, which does not help if the node runs. So a fenced node is
    reported as cut off instead, if both of these hold:

    - A problem in `of_links` names the node. That problem tells the operator what to repair.
    - The node was heard from after it was fenced. The problem alone does not prove that the node runs, because the
      link table keeps a node's last report for some seconds after its process has ended.

    `silences_ms` says for each node how long ago it was last heard from: see `LinkTable.silences_ms`.
    """
    named_nodes = {node_id for problem in of_links for node_id in problem.metadata.values()}
    yield from of_links
    for problem in of_metadata:
        node_id = problem.metadata.get("node_id", "")
        is_fenced_and_named = problem.reason == "BROKER_FENCED" and node_id in named_nodes
        if is_fenced_and_named and silences_ms[int(node_id)] <= problem.age_ms:  # the age is the time since the fencing
            cut_off = node_problem("BROKER_CUT_OFF", int(node_id))
            cut_off.age_ms = problem.age_ms
            yield cut_off
        else:
            yield problem
