"""gRPC's header blocks: requests, responses and trailers, with metadata, timeout and status. No IO, no state.

A block is a byte string in the format of `http2.session`, so two blocks can simply be concatenated.
"""

import binascii
import math
import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple
from urllib.parse import quote, unquote

import grpc

Code = grpc.StatusCode
type Pairs = Iterable[tuple[str, str | bytes]]

_CODES = {b"%d" % code.value[0]: code for code in Code}
_BY_HTTP_STATUS = {
    b"400": Code.INTERNAL,
    b"401": Code.UNAUTHENTICATED,
    b"403": Code.PERMISSION_DENIED,
    b"404": Code.UNIMPLEMENTED,
    **dict.fromkeys((b"429", b"502", b"503", b"504"), Code.UNAVAILABLE),
}
"""The gRPC code for each HTTP status, for responses without a gRPC status, such as those of a proxy."""
_UNITS_S = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
TIMEOUT_DIGITS = 8
MAX_JOINED_VALUES = 16
"""The maximum number of comma-separated values in one field of binary metadata."""
_TIMEOUT = b"\ngrpc-timeout\0"
_NO_METADATA = frozenset(
    {
        b"te",
        b"content-type",
        b"grpc-timeout",
        b"grpc-encoding",
        b"grpc-accept-encoding",
        b"grpc-status",
        b"grpc-message",
    }
)
_KEY = re.compile(r"[0-9a-z_.-]+")
_TEXT = re.compile(rb"[ -~]*")
_UNESCAPED = "".join(chr(letter) for letter in range(0x20, 0x7F) if chr(letter) != "%")
_CONTENT = b"\ncontent-type\0application/grpc\ngrpc-accept-encoding\0identity,deflate,gzip"

DETAILS_KEY = "grpc-status-details-bin"
"""Trailing metadata with google.rpc.Status, which all gRPC libraries can read."""
MALFORMED = 400
_FIELD = rb"\n[-!#$%&'*+.^_`|~0-9a-z]+\0[^\r\n]*"
_REQUEST = re.compile(rb"(?:\n:(?:method|scheme|path|authority)\0[^\r\n]*)++(?:%b)*+" % _FIELD)
_TRAILERS = re.compile(rb"(?:%b)*+" % _FIELD)
_OF_HTTP1 = frozenset({b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"})
RESPONSE = b"\n:status\x00200" + _CONTENT
OK = b"\ngrpc-status\x000"


class CallError(Exception):
    """The transport ends a call with this status."""

    def __init__(self, code: grpc.StatusCode, details: str) -> None:
        super().__init__(details)
        self.code = code
        self.details = details


class Metadatum(NamedTuple):
    """An entry of metadata. The value is bytes if the key ends with `-bin`."""

    key: str
    value: str | bytes


class Request(NamedTuple):
    """The parsed request headers with which a client begins a call. Serves as grpc.HandlerCallDetails."""

    method: str
    invocation_metadata: tuple[Metadatum, ...]
    encoding: bytes
    http_status: int
    """200, or the status that says why this is not a gRPC call. MALFORMED if it is not even valid HTTP/2."""
    content_length: int | None = None


class Response(NamedTuple):
    """A header block of a server."""

    metadata: tuple[Metadatum, ...]
    encoding: bytes
    code: grpc.StatusCode | None
    """The status code. None if the block has none, and so begins a regular response."""
    details: str


# ---- reading


def split_timeout(block: bytes) -> tuple[bytes, float | None]:
    """Return the block without its timeout, which is all that differs between most calls, and the timeout in seconds.

    Raises CallError.
    """
    before, found, rest = block.partition(_TIMEOUT)
    if not found:
        return block, None
    text, separator, after = rest.partition(b"\n")
    number, unit_s = text[:-1], _UNITS_S.get(text[-1:])
    if unit_s is None or not number.isdigit() or len(number) > 2 * TIMEOUT_DIGITS:  # some clients send too many
        raise CallError(Code.INTERNAL, "grpc-timeout is malformed")
    return before + separator + after, int(number) * unit_s


def read_request(block: bytes) -> Request:
    """Read the first block of a client. Raises CallError."""
    fields = _fields(block)
    by_name = dict(fields)
    is_grpc = by_name.get(b"content-type", b"").startswith(b"application/grpc")
    status = 415 if not is_grpc else 200 if by_name.get(b":method") == b"POST" else 405
    if not _is_well_formed(block, by_name):
        return Request("", (), b"", MALFORMED)
    length = int(by_name[b"content-length"]) if b"content-length" in by_name else None
    return Request(
        _text(by_name[b":path"]), tuple(_metadata(fields)), by_name.get(b"grpc-encoding", b""), status, length
    )


def _is_well_formed(block: bytes, by_name: dict[bytes, bytes]) -> bool:
    """Check a request by RFC 9113, 8.2 and 8.3. Its :authority may be empty or missing, as grpcio allows."""
    length = by_name.get(b"content-length", b"0")
    return (
        _REQUEST.fullmatch(block) is not None
        and block.count(b"\n:") == sum(name.startswith(b":") for name in by_name)
        and all(by_name.get(name) for name in (b":method", b":scheme", b":path"))
        and _OF_HTTP1.isdisjoint(by_name)
        and by_name.get(b"te", b"trailers").lower() == b"trailers"
        and length.isdigit()
        and len(length) < 20
    )


def are_trailers(block: bytes, *, is_last: bool) -> bool:
    """Return whether a further block of a client is allowed (RFC 9113, 8.1)."""
    return is_last and _TRAILERS.fullmatch(block) is not None


def read_response(block: bytes) -> Response:
    """Read a block of a server. Raises CallError."""
    fields = _fields(block)
    by_name = dict(fields)
    code, details = None, unquote(_text(by_name.get(b"grpc-message", b"")))
    if b"grpc-status" in by_name:
        code = _CODES.get(by_name[b"grpc-status"], Code.UNKNOWN)
    elif (status := by_name.get(b":status", b"200")) != b"200":
        code, details = _BY_HTTP_STATUS.get(status, Code.UNKNOWN), f"Received http2 header with status: {_text(status)}"
    return Response(tuple(_metadata(fields)), by_name.get(b"grpc-encoding", b""), code, details)


def _fields(block: bytes) -> list[tuple[bytes, bytes]]:
    # Each field is a line feed, its name, a NUL byte and its value.
    return [field.partition(b"\0")[::2] for field in block.split(b"\n")[1:]]


def _metadata(fields: list[tuple[bytes, bytes]]) -> Iterator[Metadatum]:
    for name, value in fields:
        if name.endswith(b"-bin"):
            yield from (Metadatum(_text(name), _binary(part)) for part in value.split(b",", MAX_JOINED_VALUES - 1))
        elif name not in _NO_METADATA and not name.startswith(b":"):
            yield Metadatum(_text(name), _text(value))


def _binary(text: bytes) -> bytes:
    bare = text.strip().rstrip(b"=")
    try:
        return binascii.a2b_base64(bare + b"=" * (-len(bare) % 4), strict_mode=True)
    except binascii.Error:
        raise CallError(Code.INTERNAL, "binary metadata is not base64") from None


def _text(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


# ---- writing


def request_block(authority: str, method: str, user_agent: str, *, is_secure: bool) -> bytes:
    """Return the request headers that all calls of a method share."""
    scheme = "https" if is_secure else "http"
    begin = f"\n:method\0POST\n:scheme\0{scheme}\n:path\0{method}\n:authority\0{authority}\nte\0trailers"
    return begin.encode() + _CONTENT + b"\nuser-agent\0" + user_agent.encode()


def timeout_block(timeout_s: float) -> bytes:
    """Return the field for a timeout, which is rounded up."""
    for unit in (b"m", b"S", b"H"):
        number = max(1, math.ceil(timeout_s / _UNITS_S[unit]))
        if number < 10**TIMEOUT_DIGITS:
            return b"%b%d%b" % (_TIMEOUT, number, unit)
    return b""


def metadata_block(metadata: Pairs) -> bytes:
    """Return the fields for metadata. Raises ValueError for what gRPC does not allow."""
    block = b""
    for key, value in metadata:
        data = value.encode() if isinstance(value, str) else value
        if key.endswith("-bin"):
            data = binascii.b2a_base64(data, newline=False).rstrip(b"=")
        elif not _TEXT.fullmatch(data):
            raise ValueError(f"the metadata {key!r} has a value that is not printable ASCII")
        if not _KEY.fullmatch(key):
            raise ValueError(f"{key!r} is not a key of metadata")
        block += b"\n%b\0%b" % (key.encode(), data)
    return block


def status_block(code: grpc.StatusCode, details: str) -> bytes:
    """Return the fields for a status."""
    block = b"\ngrpc-status\0%d" % code.value[0]
    if not details:
        return block
    text = quote(details, _UNESCAPED, errors="replace")
    text = re.sub(r"^ | $", "%20", text)  # HTTP/2 forbids a space at either end
    return block + b"\ngrpc-message\0" + text.encode()
