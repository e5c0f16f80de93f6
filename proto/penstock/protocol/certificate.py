"""What nodes and clients want to know of a certificate: whose it is, and when it ends.

Reads certificates that OpenSSL has taken, in DER (X.690). `ssl` shows the subject without the types of its values,
which a name in Kafka's form needs.
"""

import datetime as dt
import re
import ssl
from collections.abc import Iterator
from typing import NamedTuple

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
VERSION, UTC_TIME = 0xA0, 0x17
"""Tags: of the optional first field, and of a time with a year of two digits."""


class Element(NamedTuple):
    """A value in DER."""

    tag: int
    content: bytes
    encoded: bytes
    """With tag and length."""


class Certificate(NamedTuple):
    """What is read of one."""

    subject: Element
    ends: dt.datetime
    begins: dt.datetime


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
    _serial, _algorithm, _issuer, validity, subject = fields[:5]
    begins, ends = map(_time, elements(validity.content))
    return Certificate(subject, ends, begins)


def first_of_pem(pem: bytes) -> bytes:
    """Return the first certificate of a PEM file in DER. Raises ValueError."""
    found = _PEM.search(pem)
    if found is None:
        raise ValueError("has no certificate in PEM")
    return ssl.PEM_cert_to_DER_cert(found.group().decode("ascii"))


def split_pem(pem: bytes) -> list[bytes]:
    """Return each certificate of a PEM file, in PEM."""
    return _PEM.findall(pem)


def _time(element: Element) -> dt.datetime:
    text = element.content.decode("ascii")
    if element.tag == UTC_TIME:
        text = ("19" if text[0] in "56789" else "20") + text
    return dt.datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=dt.UTC)
