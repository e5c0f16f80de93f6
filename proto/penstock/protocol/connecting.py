"""Says for people why a gRPC connection has failed. gRPC's own texts name each address twice."""

_CLOSED = ("socket closed", "connection reset", "cancelling all calls", "already finished", "internal error from core")
"""The last is what gRPC says to a write that still waited when its call ended."""
CAUSES = 10
"""So many different ones are told of one outage."""


def plain_reason(details: str) -> str:
    """Return a few words for it. What is not known here stays as it is, without the addresses."""
    lower = details.lower()
    if "resolving" in lower or "resolution" in lower or "lookup" in lower:
        return "the name of the host is unknown here"
    if "refused" in lower:
        return "connection refused"
    if any(text in lower for text in _CLOSED):
        return "the connection was closed"
    if any(text in lower for text in ("timed out", "deadline exceeded", "timeouterror")):
        return "no answer"
    own = details.rpartition(": ")[2].rstrip("]") if "last error: " in details else details
    return own or "no answer"


class Outage:
    """The time for which something fails again and again, so that a log tells each cause once, and the end."""

    def __init__(self) -> None:
        self._began_s: float | None = None
        self._causes: set[str] = set()

    def is_news(self, cause: str, now_s: float) -> bool:
        """It has failed. Return whether this cause is new since it last worked."""
        if self._began_s is None:
            self._began_s = now_s
        if cause in self._causes or len(self._causes) >= CAUSES:
            return False
        self._causes.add(cause)
        return True

    def end(self, now_s: float) -> float | None:
        """It works. Return for how many seconds it had not; None if it had."""
        began_s, self._began_s = self._began_s, None
        self._causes.clear()
        return None if began_s is None else now_s - began_s
