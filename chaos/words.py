"""Formats the results of a chaos run as text, for the terminal, the JUnit file and the HTML report.

Pure. The input is the parsed verdict.json and run.json of a run's folder. Missing values are shown as unknown. An "aim"
is an availability target, and a fault has "hit" if it had an effect.
"""

from collections.abc import Iterable, Mapping
from math import floor
from typing import Any

type Json = Mapping[str, Any]

UNKNOWN = "-"


def percent(share: float | None) -> str:
    """Return a share as a percentage with two digits, rounded down, so that only a share of 1 is 100 %."""
    return UNKNOWN if share is None else f"{floor(share * 10_000 + 1e-6) / 100:.2f} %"


def seconds(value: float | None) -> str:
    """Return a duration as text."""
    return UNKNOWN if value is None else f"{value:.1f} s"


def number(value: float | None) -> str:
    """Return a count with thousands separators."""
    return UNKNOWN if value is None else f"{value:,.0f}".replace(",", "\u202f")


def aim_measured(aim: Json) -> str:
    """Return the measured value of an aim."""
    return percent(aim["measured"]) if aim["unit"] == "share" else seconds(aim["measured"])


def aim_wanted(aim: Json) -> str:
    """Return the wanted value of an aim."""
    return f"≥ {aim['wanted'] * 100:g} %" if aim["unit"] == "share" else f"≤ {aim['wanted']:g} s"


def met(value: bool | None) -> str:
    """Return whether an aim is met, as text."""
    return "not measured" if value is None else "met" if value else "NOT MET"


def fault_hit(fault: Json) -> str:
    """Return the result of a fault: hit, NOT HIT, skipped, FAILED, not healed."""
    if fault["status"] == "healed" or (fault["status"] == "open" and fault["hit"] is not None):
        return "hit" if fault["hit"] else "NOT HIT"
    return {"open": "not healed", "failed": "FAILED"}.get(str(fault["status"]), str(fault["status"]))


def faults_of(verdict: Json) -> list[Json]:
    """Return the faults that were measured."""
    return list(verdict.get("measures", {}).get("faults", ()))


def without_effect(faults: Iterable[Json]) -> list[Json]:
    """Return the faults that did not hit, failed or were skipped, for which the run proves nothing."""
    return [fault for fault in faults if fault_hit(fault) != "hit"]


def reason_of(fault: Json) -> str:
    """Return the evidence that a fault hit, or why there is none."""
    return str(fault["evidence"] or fault["detail"])


def verdict_of(verdict: Json) -> str:
    """Return `valid`, `invalid` or `unknown`: for the whole run if the file has it, else only for its history."""
    valid = verdict.get("valid")
    of_history = "unknown" if valid is None else "valid" if valid else "invalid"
    return str(verdict.get("verdict", of_history))


def first_of_each_kind(verdict: Json) -> list[tuple[Json, int]]:
    """Return the first anomaly of each kind, and how many there are in all, including those that are not listed."""
    firsts: dict[str, Json] = {}
    for anomaly in verdict.get("anomalies", ()):
        firsts.setdefault(anomaly["kind"], anomaly)
    return [(anomaly, verdict.get("found", {}).get(kind, 1)) for kind, anomaly in firsts.items()]


def queue_line(queue: Json) -> str:
    """Describe what became of the jobs of a queue in one line."""
    workers = sum(client["workers"] for client in queue["clients"].values())
    drained = "not drained" if queue["drained_in_s"] is None else f"drained in {seconds(queue['drained_in_s'])}"
    return (
        f"{number(queue['counts'].get('done'))} jobs done by {workers} workers, "
        f"{number(queue['dead_letters'])} dead letters, {number(queue['counts'].get('expired'))} leases ran out; "
        f"longest time without a job done: {seconds(queue['longest_pause_s'])}; {drained}"
    )


def health_line(verdict: Json) -> str:
    """Return how often nodes gave each answer about their health; "" if they were not asked."""
    return ", ".join(f"{count} {said}" for said, count in verdict.get("measures", {}).get("health", {}).items())


def anomaly_line(anomaly: Json) -> str:
    """Describe an anomaly in one line."""
    partition_parts = [str(part) for part in (anomaly.get("topic"), anomaly.get("partition")) if part is not None]
    where = f" in {'/'.join(partition_parts)}" if partition_parts else ""
    return f"{anomaly['kind']}{where}: {anomaly['message']}"
