"""The name of a client according to its certificate, as text: `CN=alice,OU=x,O=Acme`.

The text is the one that Kafka uses for its principals, which is Java's form of RFC 2253 (`X500Principal.getName`). So a
client has the same name in Penstock and in Kafka.
"""

import asyncio
import ssl
from collections.abc import Iterable, Mapping
from functools import lru_cache

from penstock.protocol.certificate import Element, elements, first_of_pem, read

_KEYWORDS = {
    b"\x55\x04\x03": "CN",
    b"\x55\x04\x06": "C",
    b"\x55\x04\x07": "L",
    b"\x55\x04\x08": "ST",
    b"\x55\x04\x09": "STREET",
    b"\x55\x04\x0a": "O",
    b"\x55\x04\x0b": "OU",
    b"\x09\x92\x26\x89\x93\xf2\x2c\x64\x01\x01": "UID",
    b"\x09\x92\x26\x89\x93\xf2\x2c\x64\x01\x19": "DC",
}
"""The attributes that RFC 2253 names, by their object identifiers. Others are written as numbers."""
_TEXTS = frozenset({0x0C, 0x13, 0x14, 0x16, 0x1B, 0x1C, 0x1E})
"""The ASN.1 tags of string types. Java reads all of them as UTF-8, even those in UTF-16."""
_ESCAPED = frozenset(',=+<>#;"\\')
PEM_KEY = "x509_pem_cert"
"""The key of the client's certificate in gRPC's auth context."""
REMEMBERED = 1_000
"""For how many certificates of gRPC clients the subject is cached."""


def subject_of(der: bytes) -> str:
    """Return the subject of a certificate in DER."""
    parts = [list(elements(part.content)) for part in elements(read(der).subject.content)]
    return ",".join("+".join(_attribute(*elements(attribute.content)) for attribute in part) for part in parts[::-1])


def subject_of_call(auth_context: Mapping[str, Iterable[bytes]]) -> str | None:
    """Return the subject of a gRPC client's certificate from `context.auth_context()`, or None if it has none."""
    for pem in auth_context.get(PEM_KEY, ()):
        return _subject_of_pem(pem)
    return None


@lru_cache(REMEMBERED)
def _subject_of_pem(pem: bytes) -> str:
    """Return a certificate's subject. Cached, because gRPC provides only the certificate, anew for each call."""
    return subject_of(first_of_pem(pem))


def subject_of_connection(transport: asyncio.BaseTransport) -> str | None:
    """Return the subject of the client's certificate, or None if it has presented none or uses no TLS."""
    connection: ssl.SSLObject | None = transport.get_extra_info("ssl_object")
    der = None if connection is None else connection.getpeercert(binary_form=True)
    return None if der is None else subject_of(der)


def lacks_certificate(transport: asyncio.BaseTransport) -> bool:
    """Whether the client of a connection uses TLS and has shown no certificate."""
    connection: ssl.SSLObject | None = transport.get_extra_info("ssl_object")
    return connection is not None and connection.getpeercert(binary_form=True) is None


def _attribute(name: Element, value: Element) -> str:
    keyword = _KEYWORDS.get(name.content)
    if keyword is None or value.tag not in _TEXTS:
        return f"{keyword or _dotted(name.content)}=#{value.encoded.hex()}"
    return f"{keyword}={_escaped(value.content.decode('utf-8', 'replace'))}"


def _escaped(text: str) -> str:
    inner = text.strip(" ")
    before = len(text) - len(text.lstrip(" "))
    after = len(text) - len(inner) - before if inner else 0
    escaped = "".join("\\" + character if character in _ESCAPED else character for character in inner)
    return "\\ " * before + escaped.replace("\0", "\\00") + "\\ " * after


def _dotted(identifier: bytes) -> str:
    """Return an object identifier as numbers with dots."""
    numbers, number = [], 0
    for byte in identifier:
        number = number << 7 | byte & 0x7F
        if byte < 0x80:
            numbers.append(number)
            number = 0
    # DER packs the first two numbers into one, as 40 * first + second. The first is at most 2.
    top = min(numbers[0] // 40, 2)
    return ".".join(map(str, (top, numbers[0] - 40 * top, *numbers[1:])))
