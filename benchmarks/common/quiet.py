"""Waits until servers are idle, so that work left over from one workload does not count for the next."""

import time
from collections.abc import Callable, Mapping

from benchmarks.common.procfs import Usage, usages

QUIET_SHARE = 0.05
"""Servers count as idle if each uses less than this share of a core on average. An idle JVM uses about 2 %."""
STEP_S = 0.5
TIMEOUT_S = 15.0


def wait_quiet(
    pids: Mapping[str, int],
    read: Callable[[Mapping[str, int]], Mapping[str, Usage]] = usages,
    clock: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> bool:
    """Wait at most TIMEOUT_S; return whether the servers are idle. Raises ProcessLookupError if one has ended."""
    began, used = clock(), _cpu_s(read(pids))
    last = began
    while last - began < TIMEOUT_S:
        sleep(STEP_S)
        now, more = clock(), _cpu_s(read(pids))
        if more - used < QUIET_SHARE * len(pids) * (now - last):
            return True
        last, used = now, more
    return False


def _cpu_s(found: Mapping[str, Usage]) -> float:
    return sum(usage.cpu_s for usage in found.values())
