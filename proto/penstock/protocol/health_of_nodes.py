"""Merges the problems of several nodes that are alike into one line, from their details. Pure."""

from collections.abc import Sequence

from penstock.protocol.health_advice import CONDITIONS, Problem, details_of, nodes_of

NAMED_DETAILS = 3
"""A line shows at most this many details."""


def detail_of(problem: Problem) -> str | None:
    """Return what a shared line says about this problem's node, which may be "". None if it cannot share a line."""
    row, node_id = CONDITIONS.get(problem.reason), problem.metadata.get("node_id", "")
    if row is None or not row.many or not node_id.isdecimal() or "case" in details_of(problem):
        return None
    details = details_of(problem)
    try:
        return row.each.format_map(details) if details else None
    except KeyError:  # a node of another version sends other details
        return None


def of_nodes(problems: Sequence[Problem]) -> str:
    """Return the text for problems of one reason, all of which can share a line."""
    nodes = nodes_of(problems)
    named = f"brokers {nodes}" if len(nodes) > 1 else f"broker {nodes[0]}"
    text = CONDITIONS[problems[0].reason].many.format(nodes=named)
    details = [detail_of(problem) for problem in problems]
    if len(set(details)) == 1:
        return f"{text}: {details[0]}" if details[0] else text
    each = [f"broker {one.metadata['node_id']}: {detail}" for one, detail in zip(problems, details, strict=True)]
    more = f"; and {len(each) - NAMED_DETAILS} more" if len(each) > NAMED_DETAILS else ""
    return f"{text} ({'; '.join(each[:NAMED_DETAILS])}{more})"
