"""Tells a lasting refusal of connections from the short one that any burst of clients causes. Pure."""

LASTING_S = 30.0
CALM_S = 15.0
"""Refusals are lasting when they have gone on for LASTING_S without a break of CALM_S."""


class LastingRefusals:
    """The latest run of events in which a node has kept a connection out, or has ended one for lack of capacity."""

    def __init__(self) -> None:
        self._first_s = self._last_s = float("-inf")
        self._last = ""

    def note(self, what: str, now_s: float) -> None:
        """Note an event, with a text for the operator."""
        if now_s - self._last_s >= CALM_S:
            self._first_s = now_s
        self._last_s, self._last = now_s, what

    def lasting(self, now_s: float) -> str:
        """Return the text of the latest event if the refusals are lasting, or else ""."""
        return self._last if now_s - self._last_s < CALM_S and self._last_s - self._first_s >= LASTING_S else ""
