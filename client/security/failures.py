"""Explains why TLS fails between a client and a broker, in words that say what to change. No IO.

A channel only passes on the message of its TLS library, which differs between libraries and versions. A broker that
refuses a client gives no reason.
"""

import re
from datetime import UTC, datetime
from typing import NamedTuple

from penstock.protocol.certificate import Certificate, first_of_pem, problem_of_time, problem_of_usage, read
from penstock.protocol.connecting import UNTRUSTED, tls_reason


class ClientTlsSummary(NamedTuple):
    """The authority and the certificate that a client uses, for error messages."""

    ca: str
    """The file with the CAs, or "system"."""
    certificate: str
    """The file of the client's certificate, or empty if there is none."""
    valid_until: str
    shown: Certificate | None = None
    """The client's certificate, parsed, if it has one."""


OTHERS = ClientTlsSummary("the credentials", "the client's certificate", "")
"""The summary for credentials that the application has made with gRPC itself."""
NAME_THE_CA = "Name the CA that signed its certificate: PENSTOCK_TLS_CA=FILE, --tls-ca FILE, or credentials=tls(FILE)"
_CLOSES = "it closes the connection after the handshake of TLS. Probably"
"""The symptom of a refused client. A proxy whose brokers are down shows it too."""
_CLOSED = re.compile(r"socket closed|reset by peer|broken pipe|is not HTTP/2", re.IGNORECASE)
_UNLOADED = re.compile(r"security handshaker|empty address list", re.IGNORECASE)
_TLS = re.compile(
    r"handshake failed|verification check failed|security handshaker|peer name|empty address list", re.IGNORECASE
)


def was_closed(text: str) -> bool:
    """Whether a broker closed the connection, or has answered with something else than HTTP/2, such as an alert."""
    return bool(_CLOSED.search(text))


def tls_failure(details: str, host: str, presented: ClientTlsSummary) -> str | None:
    """Explain gRPC's message about a failed connection to `host`. Return None if it says nothing about TLS."""
    if not _TLS.search(details):
        return None
    if not _UNLOADED.search(details):
        return _refused_broker(details.lower(), host, presented.ca)
    if presented.shown is not None and (problem := problem_of_usage(presented.shown, "clientAuth")):
        return f"{presented.certificate} {problem}"
    return "gRPC cannot load the credentials: they may have something that is not in the format PEM"


def refused_client(presented: ClientTlsSummary | None) -> str:
    """Explain why a broker with TLS closes a client's connections. `presented` is None if the client has no TLS."""
    if presented is None:
        return f"it uses TLS, and this client does not. {NAME_THE_CA}"
    if not presented.certificate:
        return (
            f"{_CLOSES} the broker wants the certificate of a user. Set PENSTOCK_TLS_CERTIFICATE and "
            "PENSTOCK_TLS_KEY, or credentials=tls(CA, CERTIFICATE, KEY)"
        )
    if (certificate := presented.shown) is not None and (
        problem := problem_of_usage(certificate, "clientAuth")
        or problem_of_time(certificate.begins, certificate.ends, datetime.now(UTC))
    ):
        return f"the broker refuses {presented.certificate}, which {problem}"
    until = f", which is valid until {presented.valid_until}" if presented.valid_until else ""
    return (
        f"{_CLOSES} the broker refuses {presented.certificate}{until}. It must be signed by the CA that the broker "
        "has as client_ca, and be followed by its intermediate certificates. See the broker's log"
    )


def _refused_broker(details: str, host: str, ca: str) -> str:
    if re.search("wrong_version_number|record_layer_failure", details):
        return "it does not use TLS. Connect without credentials and without PENSTOCK_TLS_ variables"
    if "certificate has expired" in details:
        return "the broker's certificate has expired, or that of a CA above it, which may be in this client's CA file"
    if "not yet valid" in details:
        return "the broker's certificate is not valid yet, or the clock of this machine is behind"
    if "hostname" in details or "peer name" in details:
        return f"the broker's certificate is not for {host}. Use a name that it has, or renew it with this name"
    if re.search(UNTRUSTED, details):
        trusted = "a CA that this machine trusts" if ca == "system" else ca
        return f"the broker's certificate was not signed by {trusted}, or comes without its intermediate certificates"
    return tls_reason(details) or f"TLS failed: {details.partition('ssl routines:')[2] or details}"


# ---- A certificate's expiry, which Python's module ssl does not expose.


def valid_until(pem: str) -> str:
    """Return the day on which the first certificate in `pem` expires, as in 2027-01-31. `pem` must be well formed."""
    return f"{read(first_of_pem(pem.encode())).ends:%Y-%m-%d}"
