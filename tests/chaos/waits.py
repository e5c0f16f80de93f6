"""How long writes have waited after a fault, from the history of a run."""

from collections import defaultdict
from pathlib import Path

from penstock.chaos.history import entries


def longest_wait_after_return_s(history: Path) -> float:
    """Return the longest time that a write has waited since the last machine came back. One that failed never ends."""
    lines = list(entries(history))
    back = max(line["time"] for line in lines if line["f"] == "fault" and line["phase"] == "healed")
    sends = defaultdict(list)
    for line in lines:
        if line["f"] == "send":
            sends[line["op"]].append(line)
    waits = [
        end[0]["time"] - max(invoked["time"], back) if end and end[0]["type"] == "ok" else float("inf")
        for invoked, *end in sends.values()
        if not end or end[0]["time"] > back
    ]
    assert len(waits) > 100
    return max(waits)


def leads_again(history: Path) -> bool:
    """Return whether the node of the last fault has lost its partitions and got some back, while clients wrote."""
    lines = list(entries(history))
    fault = [line for line in lines if line["f"] == "fault" and line["phase"] == "injected"][-1]
    stop = next(line["time"] for line in lines if line["f"] == "phase" and line["name"] == "stopping")
    views = [line for line in lines if line["f"] == "view" and fault["time"] < line["time"] < stop - 1]
    newest = max(views, key=lambda view: view["version"])
    return any(row[3] == fault["nodes"][0] and row[4] > 0 for row in newest["partitions"])
