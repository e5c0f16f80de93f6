"""Measures how long the throughput takes to recover after a fault is healed. Pure.

Throughput is the number of sends and appends acknowledged in a second. *Before* is its median over up to BEFORE_S whole
seconds before the injection, without those in which another fault was active or not recovered from. Throughput has
*recovered* at the first whole second after healing that reaches BACK_SHARE of this, if two medians reach it too: that
of the following SUSTAINED_S seconds, and that of all following seconds (until the next fault, the end of the load, or
AFTER_S after healing). With medians, a single second in which a busy machine stalled, or in which a backlog was
acknowledged, does not matter.

Overlapping faults count as one, from the first injection to the last healing.
"""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import isinf
from statistics import median

from penstock.chaos.measure.series import BIN_S
from penstock.chaos.measure.windows import Episode

BEFORE_S = 30.0
AFTER_S = 30.0
SUSTAINED_S = 5.0
BACK_SHARE = 0.9
WANTED_S = 10.0
"""Throughput should recover within this time."""
MIN_BINS = 5
"""Minimum number of undisturbed seconds for a median."""
MIN_BEFORE = 5.0
"""Minimum of acknowledgements a second for a comparison."""


@dataclass(frozen=True, slots=True)
class Recovery:
    """The recovery from one episode."""

    seconds: float | None
    """The time from healing to recovery, or None if the throughput did not recover."""
    met: bool | None
    """Whether the throughput recovered within WANTED_S, or None if that was not measured."""
    note: str = ""
    """Why it was not measured, or how long there was no recovery."""
    before: float | None = None
    """Median of acknowledgements a second before the fault."""
    after: float | None = None
    """The same median after the recovery, or after healing if there was no recovery."""


def recoveries(acks: Sequence[float], load: tuple[float, float], found: Sequence[Episode]) -> list[Recovery]:
    """Measure each episode. An episode in `found` is one fault, or several that overlap.

    `acks` has the ascending times of acknowledgements, and `load` the start and the end of writing.
    """
    results: list[Recovery] = []
    free_from = load[0]
    for index, episode in enumerate(found):
        limits = [episode.healed + AFTER_S, load[1], *(later.start for later in found[index + 1 : index + 2])]
        result = _recovery(acks, free_from, episode, min(limits))
        results.append(result)
        free_from = episode.healed + (WANTED_S if result.seconds is None else result.seconds)
    return results


def _recovery(acks: Sequence[float], free_from: float, episode: Episode, until: float) -> Recovery:
    undisturbed_bins = int((episode.start - max(free_from, episode.start - BEFORE_S)) // BIN_S)
    if undisturbed_bins < MIN_BINS:
        return _unmeasured(f"fewer than {MIN_BINS} undisturbed seconds before it")
    before = median(_bins(acks, episode.start - undisturbed_bins * BIN_S, undisturbed_bins))
    if before < MIN_BEFORE:
        return _unmeasured(f"only {before:g} acknowledgements a second before it", before)
    if isinf(episode.healed):
        return _unmeasured("never healed", before)
    watched_s = max(0.0, until - episode.healed)
    bins = _bins(acks, episode.healed, int(watched_s // BIN_S))
    return _find_recovery(bins, before, watched_s)


def _find_recovery(bins: list[int], before: float, watched_s: float) -> Recovery:
    sustained = int(SUSTAINED_S / BIN_S)
    for first in range(len(bins) - sustained + 1):
        level = min(bins[first], median(bins[first : first + sustained]), median(bins[first:]))
        if level >= BACK_SHARE * before:
            seconds = first * BIN_S
            return Recovery(seconds, seconds <= WANTED_S, "", before, median(bins[first:]))
    if watched_s < WANTED_S + SUSTAINED_S + BIN_S:
        return _unmeasured(f"not seen within the {watched_s:.1f} s until the next fault or the end of the load", before)
    return Recovery(None, met=False, note=f"not within {watched_s:.0f} s", before=before, after=median(bins))


def _unmeasured(note: str, before: float | None = None) -> Recovery:
    return Recovery(None, None, note, before)


def _bins(acks: Sequence[float], start: float, count: int) -> list[int]:
    edges = [bisect_left(acks, start + index * BIN_S) for index in range(count + 1)]
    return [later - earlier for earlier, later in pairwise(edges)]
