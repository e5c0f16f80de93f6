"""Turns the results of the probes between nodes (LinkTable) into problems of the health report. Pure.

A link is broken if one node cannot connect to another. A node is unfit if it reports that it cannot work.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from penstock.node.cluster.links.table import LinkTable
from penstock.node.services.health.wording import node_problem
from penstock.raft.metadata.image import MetadataImage
from penstock.v1.cluster_service_pb2 import HealthProblem


def link_problems(table: LinkTable, image: MetadataImage, now_ms: int) -> Iterator[HealthProblem]:
    """Yield a problem for each unfit node and each broken link. A link's problem names the end with more of them."""
    for node_id, why, age_ms, _ in table.unfit(now_ms):
        text = f"broker {node_id} cannot work: {why}"
        yield HealthProblem(reason="BROKER_UNFIT", message=text, metadata={"node_id": str(node_id)}, age_ms=age_ms)
    links = table.broken(now_ms)
    counts = Counter(node_id for link in links for node_id in link[:2])
    for caller, callee, why, age_ms in links:
        callers = [link.caller for link in links if (link.callee, link.why) == (callee, why)]  # they share a line
        who = f"brokers {callers}" if len(callers) > 1 else f"broker {caller}"
        where = f" at {image.nodes[callee].peer_address}" if callee in image.nodes else ""
        node_id, peer_id = (caller, callee) if counts[caller] > counts[callee] else (callee, caller)
        text = f"{who} cannot connect to broker {callee}{where}: {why}"
        names = {"node_id": str(node_id), "peer_id": str(peer_id)}
        yield HealthProblem(reason="LINK_BROKEN", message=text, metadata=names, age_ms=age_ms)


def with_links(
    of_metadata: Iterable[HealthProblem], of_links: list[HealthProblem], silences_ms: Mapping[int, int]
) -> Iterator[HealthProblem]:
    """Merge both kinds of problems. A fenced node with a link problem is cut off, if it has run since it was fenced.

    Its link problems alone do not show that: they outlast its process. `silences_ms` is that of the LinkTable.
    """
    named = {node_id for problem in of_links for node_id in problem.metadata.values()}
    yield from of_links
    for one in of_metadata:
        node_id = one.metadata.get("node_id", "")
        if one.reason == "BROKER_FENCED" and node_id in named and silences_ms[int(node_id)] <= one.age_ms:
            cut_off = node_problem("BROKER_CUT_OFF", int(node_id))
            cut_off.age_ms = one.age_ms
            yield cut_off
        else:
            yield one
