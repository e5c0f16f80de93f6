"""Reads what nodes and clients need of a certificate: its subject, its expiry, and whether gRPC can use it.

Reads certificates that OpenSSL has accepted, in DER (X.690). The module `ssl` is not enough: it omits the types of the
subject's values, which are needed to format a name as Kafka does.
"""

import contextlib
import datetime as dt
import re
import ssl
from collections.abc import Iterator
from typing import Literal, NamedTuple

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
VERSION, UTC_TIME = 0xA0, 0x17
"""The DER tags of the optional first field, and of a time with a two-digit year."""
_EC = "2a8648ce3d0201"
_KEY_KINDS = {
    "2a864886f70d010101": "RSA",
    "2a864886f70d01010a": "RSA-PSS",
    "2a8648ce380401": "DSA",
    "2b6570": "Ed25519",
    "2b6571": "Ed448",
    "2b81040021": "P-224",
    "2a8648ce3d030107": "P-256",
    "2b81040022": "P-384",
    "2b81040023": "P-521",
    "2b8104000a": "secp256k1",
}
"""The kinds of keys, by the object identifier of the algorithm or of the curve, in DER."""
OWN_KEYS = ("RSA", "P-256", "P-384")
"""The kinds of keys with which gRPC's BoringSSL makes handshakes. OpenSSL takes many more."""
ISSUERS_KEYS = (*OWN_KEYS, "P-521", "P-224", "Ed25519")
"""The kinds of keys whose signatures in certificates BoringSSL can check."""
_EXTENSIONS, _KEY_USAGE, _EXTENDED_KEY_USAGE = 0xA3, "551d0f", "551d25"
_DIGITAL_SIGNATURE = 0x80
_PURPOSES = {"serverAuth": "2b06010505070301", "clientAuth": "2b06010505070302"}
_WEAK = {
    "EE_KEY_TOO_SMALL": "has a key that is too short: RSA needs 2,048 bits",
    "CA_KEY_TOO_SMALL": "has the certificate of an issuer whose key is too short: RSA needs 2,048 bits",
    "CA_MD_TOO_WEAK": "has a signature with a weak hash, such as SHA-1: have it signed with SHA-256",
}
"""What is too weak in a chain, by the reason with which OpenSSL refuses to load it."""


class Element(NamedTuple):
    """A value in DER."""

    tag: int
    content: bytes
    encoded: bytes
    """The whole element, including its tag and length."""


class Certificate(NamedTuple):
    """The fields that Penstock reads from an X.509 certificate."""

    subject: Element
    ends: dt.datetime
    begins: dt.datetime
    key_kind: str = ""
    """The kind of the public key, such as `P-256`."""
    issuer: Element | None = None
    extensions: bytes = b""

    @property
    def is_root(self) -> bool:
        """Whether it names itself as its issuer."""
        return self.issuer == self.subject


def elements(content: bytes) -> Iterator[Element]:
    """Yield the elements of a sequence or set."""
    at = 0
    while at < len(content):
        length, start = content[at + 1], at + 2
        if length > 0x7F:  # the length of the length
            start += length & 0x7F
            length = int.from_bytes(content[at + 2 : start])
        yield Element(content[at], content[start : start + length], content[at : start + length])
        at = start + length


def read(der: bytes) -> Certificate:
    """Read a certificate."""
    signed = next(elements(next(elements(der)).content))
    fields = [field for field in elements(signed.content) if field.tag != VERSION]
    _serial, _algorithm, issuer, validity, subject, key = fields[:6]
    begins, ends = map(_time, elements(validity.content))
    extensions = next((next(elements(field.content)).content for field in fields if field.tag == _EXTENSIONS), b"")
    return Certificate(subject, ends, begins, _key_kind(key), issuer, extensions)


def read_all(pem: bytes) -> list[Certificate]:
    """Read the certificates of a PEM file. Leaves out what cannot be read here: that is for OpenSSL to judge."""
    found = []
    for single in split_pem(pem):
        with contextlib.suppress(ValueError, IndexError, StopIteration):
            found.append(read(first_of_pem(single)))
    return found


def problem_of_chain(pem: bytes) -> str | None:
    """Return why gRPC cannot use a certificate with its chain, as a text that follows the file's name."""
    for number, one in enumerate(read_all(pem)):
        if one.key_kind not in (ISSUERS_KEYS if number else OWN_KEYS):
            return _unusable("the certificate of an issuer with a key" if number else "a key", one.key_kind)
    return None


def problem_of_order(pem: bytes) -> str | None:
    """Return a text to follow the file's name if the chain's order explains why a key does not fit it."""
    chain = read_all(pem)
    if any(one.issuer == chain[0].subject != one.subject for one in chain):
        return "begins with the certificate of a CA: put the holder's own first, and its issuers after it"
    return None


def problem_of_strength(error: ssl.SSLError) -> str | None:
    """Return what is too weak in a chain that OpenSSL does not load, if anything, to follow the file's name."""
    return _WEAK.get(error.reason)


def problem_of_usage(certificate: Certificate, purpose: Literal["serverAuth", "clientAuth"]) -> str | None:
    """Return why the extensions forbid this side of TLS (RFC 5280, 4.2.1.3 and 12), to follow the file's name."""
    for extension in elements(certificate.extensions):
        with contextlib.suppress(ValueError, IndexError, StopIteration):
            name, *_critical, value = elements(extension.content)
            kind, content = name.content.hex(), next(elements(value.content)).content
            if kind == _KEY_USAGE and not content[1] & _DIGITAL_SIGNATURE:
                return "has a key usage without digitalSignature, which TLS needs"
            if kind == _EXTENDED_KEY_USAGE and _PURPOSES[purpose] not in [
                id_.content.hex() for id_ in elements(content)
            ]:
                return f"is not for {purpose.removesuffix('Auth')}s: its extended key usage lacks {purpose}"
    return None


def problem_of_time(begins: dt.datetime, ends: dt.datetime, now: dt.datetime) -> str | None:
    """Return why a certificate is not valid now, as a text that follows the file's name."""
    if now < begins:
        return f"is not valid before {begins:%Y-%m-%d %H:%M:%S} UTC: wait, or correct this machine's clock"
    return f"expired on {ends:%Y-%m-%d %H:%M} UTC" if ends <= now else None


def latest_first(pem: bytes, now: dt.datetime) -> bytes:
    """Put the valid CAs of a file first, in their order. Of several with one name, gRPC tries only the first."""

    def rank(single: bytes) -> list[tuple[bool, bool]]:
        return [(one.ends <= now, now < one.begins) for one in read_all(single)]

    ordered = iter(sorted(split_pem(pem), key=rank))
    return _PEM.sub(lambda _: next(ordered), pem)


def problem_of_authorities(pem: bytes) -> str | None:
    """Return why gRPC can use none of these CAs, as a text that follows the file's name."""
    kinds = [one.key_kind for one in read_all(pem)]
    return _unusable("a CA with a key", kinds[0]) if kinds and set(kinds).isdisjoint(ISSUERS_KEYS) else None


def first_of_pem(pem: bytes) -> bytes:
    """Return the first certificate of a PEM file in DER. Raises ValueError."""
    found = _PEM.search(pem)
    if found is None:
        raise ValueError("has no certificate in PEM")
    return ssl.PEM_cert_to_DER_cert(found.group().decode("ascii"))


def split_pem(pem: bytes) -> list[bytes]:
    """Return each certificate of a PEM file, in PEM."""
    return _PEM.findall(pem)


def _unusable(what: str, kind: str) -> str:
    return f"has {what} of {kind}, which gRPC cannot use: make one with {', '.join(OWN_KEYS[:-1])} or {OWN_KEYS[-1]}"


def _key_kind(key: Element) -> str:
    algorithm, *parameters = elements(next(elements(key.content)).content)
    if algorithm.content.hex() == _EC:
        return _KEY_KINDS.get(parameters[0].content.hex(), "a rare or unnamed curve")
    return _KEY_KINDS.get(algorithm.content.hex(), "a rare kind")


def _time(element: Element) -> dt.datetime:
    text = element.content.decode("ascii")
    if element.tag == UTC_TIME:
        text = ("19" if text[0] in "56789" else "20") + text
    return dt.datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=dt.UTC)
