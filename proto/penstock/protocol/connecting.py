"""Explains in plain words why a gRPC connection has failed. gRPC's own messages name each address twice."""

import re

_CLOSED = ("socket closed", "connection reset", "cancelling all calls", "already finished", "internal error from core")
"""gRPC's texts for a closed connection. The last is for a write that still waited when its call ended."""
CAUSES = 10
"""At most this many different causes are logged for one outage."""
REPEAT_S, LONGEST_REPEAT_S = 60.0, 960.0
"""A cause that comes and goes is logged again after REPEAT_S, and then at growing pauses up to LONGEST_REPEAT_S."""
UNTRUSTED = "unable to get .*issuer|unable to verify the first|self.signed|certificate signature failure"
_TLS_CAUSES = {
    "alert unknown ca": "it does not trust the CA of the certificate that it was shown, or misses an intermediate one",
    "alert certificate expired": "it says that the certificate that it was shown has expired",
    "alert .*certificate": "it refuses the certificate that it was shown, or wants one",
    "not return a certificate": "it shows no certificate",
    "certificate has expired": "its certificate or that of a CA above it has expired",
    "not yet valid": "its certificate is not valid yet, or the clock of this machine is behind",
    "certificate purpose|key usage bit": "its certificate has the wrong key usage or extended key usage",
    UNTRUSTED: "its certificate was not signed by a CA that is trusted here, or comes without its intermediate ones",
    "hostname verification|peer name": "its certificate is not for this host name or address",
    "wrong version number": "it does not use TLS",
    "unsupported protocol|protocol version": "it has no version of TLS in common with this side",
}
"""The causes of TLS failures, by a pattern for the texts of OpenSSL and BoringSSL. An alert comes from the peer."""


def tls_reason(details: str) -> str | None:
    """Return what is wrong with the peer of a handshake, or None if the text names no known cause."""
    words = details.lower().replace("_", " ")
    return next((cause for pattern, cause in _TLS_CAUSES.items() if re.search(pattern, words)), None)


def plain_reason(details: str) -> str:
    """Return a few words for a failure. An unknown text stays as it is, without the addresses."""
    lower = details.lower()
    if "resolving" in lower or "resolution" in lower or "lookup" in lower:
        return "the name of the host is unknown here"
    if cause := tls_reason(details):
        return cause
    if "refused" in lower:
        return "connection refused"
    if any(text in lower for text in _CLOSED):
        return "the connection was closed"
    if any(text in lower for text in ("timed out", "deadline exceeded", "timeouterror")):
        return "no answer"
    own = details.rpartition(": ")[2].rstrip("]") if "last error: " in details else details
    return own or "no answer"


class Outage:
    """Tracks a period of repeated failures, so that the log reports each cause once, and then the recovery."""

    def __init__(self) -> None:
        self._began_s: float | None = None
        self._causes: set[str] = set()
        self._told: dict[str, tuple[float, float]] = {}
        """When each recent cause may be told again, and after what pause."""

    def is_news(self, cause: str, now_s: float) -> bool:
        """Note a failure. Return whether to log it: its cause was logged neither in this outage nor recently."""
        if self._began_s is None:
            self._began_s = now_s
        self._told = {told: times for told, times in self._told.items() if now_s < sum(times)}
        due_s, pause_s = self._told.get(cause, (now_s, REPEAT_S / 2))
        if cause in self._causes or now_s < due_s or len(self._causes | self._told.keys() | {cause}) > CAUSES:
            return False
        self._causes.add(cause)
        pause_s = min(2 * pause_s, LONGEST_REPEAT_S)
        self._told[cause] = (now_s + pause_s, pause_s)
        return True

    def end(self, now_s: float) -> float | None:
        """Note a success. Return the outage's length in seconds, or None if there was none or nothing was logged."""
        began_s, self._began_s = self._began_s if self._causes else None, None
        self._causes.clear()
        return None if began_s is None else now_s - began_s
