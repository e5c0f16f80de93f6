"""Says for people why a gRPC connection has failed. gRPC's own texts name each address twice."""

_CLOSED = ("socket closed", "connection reset", "cancelling all calls", "already finished", "internal error from core")
"""The last is what gRPC says to a write that still waited when its call ended."""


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
