"""Tells once that this node stood still, although each of its coordinators notices it."""

import asyncio
import logging

_log = logging.getLogger(__name__)

SILENT_S = 1.0


class Pauses:
    """Shared by all coordinators of a node. Loop thread only."""

    def __init__(self) -> None:
        self._silent_until_s = 0.0

    def tell(self, pause_ms: int) -> None:
        """Log a pause, unless another coordinator has just done so."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._silent_until_s:
            self._silent_until_s = now_s + SILENT_S
            _log.info("the event loop was blocked for %d ms; all group members' sessions are extended", pause_ms)
