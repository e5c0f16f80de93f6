"""Logs each health problem once it has lasted for a minute, and when it ends. A flapping one counts as lasting."""

import logging
from collections.abc import Iterable
from dataclasses import dataclass

from penstock.protocol.health_advice import advice_for
from penstock.v1.cluster_service_pb2 import HealthProblem

_log = logging.getLogger("penstock.node.services.health.problem_log")

LASTING_MS = 60_000
PAUSE_MS = 15_000
"""A problem has ended once it is absent for this long. After it is logged, it must be absent for LASTING_MS."""
_SUBJECTS = {
    "node_id": "broker",
    "group": "group",
    "transactional_id": "transactional id",
    "location": "location",
    "token_id": "token",
}


@dataclass(slots=True)
class _Sighting:
    """When a problem was seen."""

    first_ms: int
    last_ms: int = 0
    is_logged: bool = False


class LastingProblemLog:
    """The log of lasting problems. Those with the same reason and subject, such as a broker, count as one."""

    def __init__(self) -> None:
        self._seen: dict[str, _Sighting] = {}

    def observe(self, problems: Iterable[HealthProblem], now_ms: int) -> None:
        """Record the current problems, and log those that have lasted or ended."""
        for problem in problems:
            subjects = (
                f" of {word} {name!r}" for key, word in _SUBJECTS.items() if (name := problem.metadata.get(key))
            )
            seen = self._seen.setdefault(problem.reason + "".join(subjects), _Sighting(now_ms - problem.age_ms))
            seen.last_ms = now_ms
            if not seen.is_logged and now_ms - seen.first_ms >= LASTING_MS and (advice := advice_for(problem)):
                seen.is_logged = True
                _log.warning("%s: %s. For clients: %s. What helps: %s", problem.reason, problem.message, *advice)
        for name, seen in list(self._seen.items()):
            if now_ms - seen.last_ms >= (LASTING_MS if seen.is_logged else PAUSE_MS):
                del self._seen[name]
                if seen.is_logged:
                    _log.info("%s is over after %d s", name, (seen.last_ms - seen.first_ms) // 1000)
