"""Decides from the traffic counters of the proxies (links) whether a network fault had an effect. Pure."""

from collections.abc import Mapping

from penstock.chaos.faults.base import Hit
from penstock.chaos.links import Link
from penstock.chaos.traffic import Traffic

type Snapshot = Mapping[Link, Traffic]


def of_cut(before: Snapshot, cut: Snapshot, at_end: Snapshot, healed: Snapshot) -> Hit:
    """Judge a cut by the traffic before it, right after it, before healing, and after healing.

    It had an effect if connections were open before it, or if data arrived that was not forwarded. If Toxiproxy runs on
    another machine, only connections that ended with the cut are known, by the bytes that they had carried.
    """
    if not connections_known(before):
        ended = _received_bytes(healed) - _received_bytes(before)
        return Hit(ended > 0, f"connections that had carried {max(ended, 0)} bytes ended with it")
    opened = _new(before, at_end)
    held_bytes = sum(max(at_end[link].upstream.received - cut[link].upstream.received, 0) for link in cut)
    were_open = _open(before)
    evidence = (
        f"{were_open} connections were open before it, {_ended(before, cut)} ended at once,"
        f" {opened} were opened during it; {held_bytes} bytes were held up"
    )
    return Hit(were_open > 0 or opened > 0 or held_bytes > 0, evidence)


def of_breaks(before: Snapshot, at_end: Snapshot, known_ended: int = 0) -> Hit:
    """Judge a fault that keeps ending connections. `known_ended` is how many were seen to end."""
    if not connections_known(before):
        ended = _received_bytes(at_end) - _received_bytes(before)
        return Hit(ended > 0, f"connections that had carried {max(ended, 0)} bytes ended under it")
    ended = max(known_ended, _ended(before, at_end))
    return Hit(ended > 0, f"{ended} connections ended, {_passed_bytes(before, at_end)} bytes passed")


def of_strain(before: Snapshot, at_end: Snapshot) -> Hit:
    """Judge a fault that slows data down: some data must have passed."""
    passed = _passed_bytes(before, at_end)
    if not connections_known(before):
        return Hit(passed > 0, f"{passed} bytes passed connections that have ended; open ones are not known here")
    return Hit(passed > 0, f"{passed} bytes passed {_open(at_end)} open connections and ended ones")


def ended_between(before: Snapshot, after: Snapshot) -> int:
    """Count the connections that have ended between the snapshots; 0 if they are not known."""
    return _ended(before, after)


def connections_known(snapshot: Snapshot) -> bool:
    """Whether open connections were counted, and not only ended ones."""
    return all(traffic.dialled_from is not None for traffic in snapshot.values())


def _open(snapshot: Snapshot) -> int:
    return sum(len(traffic.dialled_from or ()) for traffic in snapshot.values())


def _ended(before: Snapshot, after: Snapshot) -> int:
    return sum(len((before[link].dialled_from or frozenset()) - (after[link].dialled_from or set())) for link in before)


def _new(before: Snapshot, after: Snapshot) -> int:
    return _ended(after, before)


def _passed_bytes(before: Snapshot, after: Snapshot) -> int:
    """Count the bytes that the sources have sent and received."""
    sent = sum(max(after[link].upstream.received - before[link].upstream.received, 0) for link in before)
    return sent + sum(max(after[link].downstream.sent - before[link].downstream.sent, 0) for link in before)


def _received_bytes(snapshot: Snapshot) -> int:
    return sum(traffic.upstream.received + traffic.downstream.received for traffic in snapshot.values())
