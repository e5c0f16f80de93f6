"""Checks that a node's certificates can work, by a handshake in memory, and what a renewal removes from a chain.

A node does not know which CAs its clients trust, nor whether a proxy shows them another certificate. So it demands of
the certificate for clients only what every client requires, and that a renewal keeps what clients may rely on.
"""

import contextlib
import datetime as dt
import ssl
from collections.abc import Sequence, Set
from typing import Any

from penstock.protocol.certificate import Certificate, Element

_FLIGHTS = 3
"""Each side of a handshake sends at most this often."""


def shake_hands(server: ssl.SSLContext, client: ssl.SSLContext) -> dict[str, Any]:
    """Make a handshake without a socket. Return the server's certificate as `getpeercert` does. Raises SSLError."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = client.wrap_bio(to_client, to_server), server.wrap_bio(to_server, to_client, server_side=True)
    for side in sides * _FLIGHTS:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return sides[0].getpeercert() or {}


def roots_of(chain: Sequence[Certificate], known: Set[Element | None], now: dt.datetime) -> Set[Element | None]:
    """Return the names of the CAs that the other side presumably trusts: the `known` ones, and the chain's root.

    An expired certificate of a known root is a cross-certificate, not an intermediate one.
    """
    intermediates = {
        one.subject for one in chain[1:] if not one.is_root and (now < one.ends or one.subject not in known)
    }
    return {*known, *(one.issuer for one in chain)} - intermediates


def needed_of(chain: Sequence[Certificate], roots: Set[Element | None], now: dt.datetime) -> list[Certificate]:
    """Return the first certificate and the intermediate that signed it. A peer that trusts its root needs no more."""
    signers = [one for one in chain[1:] if one.subject == chain[0].issuer and one.subject not in roots]
    return [chain[0], *sorted(signers, key=lambda one: (one.begins <= now < one.ends, one.ends))[-1:]]


def loses_its_issuer(former: Sequence[Certificate], chain: Sequence[Certificate], roots: Set[Element | None]) -> bool:
    """Whether the former chain had an intermediate certificate, and the renewed one has no issuer that is known."""
    return former[0].issuer not in roots and chain[0].issuer not in {*roots, *(one.subject for one in chain[1:])}


def end_of(certificate: Certificate) -> dt.datetime:
    """Return when a certificate expires."""
    return certificate.ends
