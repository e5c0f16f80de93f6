"""The framing of Kafka's protocol: each request and response is a 4-byte size, a header and a message. Pure.

A request's header has the API key, the version, and a correlation id that the response repeats. In an API's flexible
versions, headers have tagged fields, but the client id stays a non-compact string.
"""

from struct import Struct, error
from typing import NamedTuple, cast

from penstock.node.kafka.shared_limits import MAX_FRAME_BYTES
from penstock.node.kafka.wire import Buffer, KafkaDecodeError, WriteBuffer, get_nstring, get_varint
from penstock.protocol.bearer import MAX_TOKEN
from penstock.protocol.tuples import new

MAX_OTHER_BYTES = 4 << 20
"""The largest request other than Produce. It may list all partitions of a node, or the assignments of a group."""
MAX_STRANGER_BYTES = 8 << 10
"""The largest request of a client that must log in first, until it has chosen a mechanism."""
MAX_PASSWORD_BYTES = 16 << 10
"""The largest request of a password login. PLAIN has the name twice and the password: 1,000 4-byte characters each."""
MAX_LOGIN_BYTES = MAX_TOKEN + MAX_STRANGER_BYTES
"""The largest request of a login by OAUTHBEARER."""
BUFFER_BYTES = 256 << 10
"""The size of the receive buffer that all connections share."""
MAX_HEADER_TAGS = 16
"""The maximum number of tagged fields in a header. Kafka has defined none."""
FIRST_PIECE_BYTES = 16 << 10
"""The initial memory for an arriving request. It doubles as data arrives, so a declared size alone takes none."""
GRPC_PREFACE = b"PRI "
"""How a gRPC connection begins."""

_SIZE = Struct(">i")
_HEADER = Struct(">hhi")
_RESPONSE_HEADER = Struct(">ii")
_WITHOUT_LISTS = (12, 17, 18, 22, 25, 26, 29, 36, 60)
"""The keys of the APIs whose requests are always small, such as Heartbeat (12) and ApiVersions (18)."""
_LARGEST = {0: MAX_FRAME_BYTES} | dict.fromkeys(_WITHOUT_LISTS, BUFFER_BYTES)
"""The largest request by API key, if it is not MAX_OTHER_BYTES."""
_NOTHING = memoryview(b"")


class GrpcPrefaceError(Exception):
    """Raised when a connection turns out to speak gRPC instead of Kafka's protocol."""


class RequestHeader(NamedTuple):
    """The fixed part of a request's header."""

    key: int
    version: int
    correlation: int


class FrameReader:
    """A receive buffer that cuts a connection's bytes into requests.

    Receive into `free_space()`, call `received`, and take requests with `following` until it returns None. A request
    is a view into memory that is used again for the next one.
    """

    def __init__(self, shared: memoryview) -> None:
        """`shared` is the receive buffer, which all connections of a loop may use."""
        self._shared = shared
        self.untaken = shared[:0]
        """The bytes that were received and not taken yet. Read-only for other classes."""
        self._part: bytearray | None = None  # the beginning of a request that has not fully arrived
        self._filled = 0
        # The size of the arriving request with its 4-byte prefix. It is 4 while the prefix itself is incomplete.
        self._size = 0
        self._first = _NOTHING  # a request that was put back
        self.limit = MAX_FRAME_BYTES
        """The largest request."""
        self.has_headers = True
        """If False, a frame may be shorter than a request's header."""

    @property
    def held_bytes(self) -> int:
        """Memory that this connection takes for itself."""
        rest = 0 if self.untaken.obj is self._shared.obj else len(self.untaken)
        return (0 if self._part is None else len(self._part)) + len(self._first) + rest

    @property
    def missing_bytes(self) -> int:
        """How many bytes have yet to arrive of a request whose size is known."""
        return 0 if self._part is None or self._size == 4 else self._size - self._filled

    @property
    def needed_bytes(self) -> int:
        """The memory that the arriving request still needs, as far as its size is known."""
        return 0 if self._part is None else self._size - len(self._part)

    @property
    def arrived_bytes(self) -> int:
        """How many bytes of an incomplete request have arrived."""
        return 0 if self._part is None else self._filled

    @property
    def arrived_share(self) -> float:
        """The fraction that has arrived of a request whose size is known, or else 1."""
        return self._filled / self._size if self.missing_bytes else 1.0

    @property
    def is_behind(self) -> bool:
        """Whether requests may have arrived that were not taken."""
        return self._part is None and bool(self.untaken or self._first)

    def free_space(self) -> memoryview:
        """Return the buffer for the next bytes."""
        if self._part is None:
            return self._shared
        return memoryview(self._part)[self._filled : self._size]

    def received(self, count: int) -> None:
        """Note that `count` bytes were written into `free_space()`."""
        if self._part is not None:
            self._filled += count
        elif self.untaken:
            self.untaken = memoryview(b"".join((self.untaken, self._shared[:count])))
        else:
            self.untaken = self._shared[:count]

    def following(self) -> memoryview | None:
        """Return the next request without its size prefix, or None if it has not fully arrived.

        Raises KafkaDecodeError if no request can have its size, and GrpcPrefaceError.
        """
        if self._part is not None:
            return self._whole_part()
        if self._first:
            frame, self._first = self._first, _NOTHING
            return frame
        data = self.untaken
        if len(data) >= 4:
            end = 4 + self._size_of(data)
            if end <= len(data):
                self.untaken = data[end:]
                return data[4:end]
        if data:
            self._begin_part(data)
        return None

    def put_back(self, frame: memoryview) -> None:
        """Let `following` return its last request once more."""
        self._first = self.lasting(frame)

    def lasting(self, frame: memoryview) -> memoryview:
        """Copy a request out of the shared buffer. One that has arrived in pieces has its own memory already."""
        is_own = frame.obj is not self._shared.obj and len(frame) + 4 >= len(cast("bytes", frame.obj))
        return frame if is_own else memoryview(bytes(frame))

    def keep(self) -> int:
        """Copy what is not taken yet: the shared memory will be used again. Return `held_bytes`."""
        if not self.untaken:
            self.untaken = _NOTHING
            return len(self._first if self._part is None else self._part)
        if self.untaken.obj is self._shared.obj:
            self.untaken = memoryview(bytes(self.untaken))
        return self.held_bytes

    def rest(self) -> bytes:
        """Return everything that was received and not taken."""
        return bytes(self.untaken) if self._part is None else bytes(self._part[: self._filled])

    def _begin_part(self, data: memoryview) -> None:
        self._size = 4 + self._size_of(data) if len(data) >= 4 else 4
        self._check_size(data)
        self._part = bytearray(min(self._size, max(FIRST_PIECE_BYTES, 2 * len(data))))
        self._part[: len(data)] = data
        self._filled, self.untaken = len(data), self._shared[:0]

    def _whole_part(self) -> memoryview | None:
        part = self._part
        if part is None or self._filled < min(self._size, len(part)):
            return None
        if self._filled == self._size > 4:
            self._part = None
            return memoryview(part)[4:]
        if self._size == 4:  # the request's size was not known yet
            self._size += self._size_of(part)
        self._check_size(part)
        self._part = bytearray(min(self._size, max(FIRST_PIECE_BYTES, 2 * len(part))))
        self._part[: self._filled] = part
        return None

    def _check_size(self, begun: Buffer | bytearray) -> None:
        if self._size > BUFFER_BYTES and len(begun) >= 6:
            # The API key follows the size prefix.
            key = int.from_bytes(begun[4:6], "big")
            if self._size - 4 > _LARGEST.get(key, MAX_OTHER_BYTES):
                raise KafkaDecodeError(f"a request of API {key} with {self._size} bytes")

    def _size_of(self, data: Buffer | bytearray) -> int:
        size: int = _SIZE.unpack_from(data)[0]
        if (_HEADER.size if self.has_headers else 1) <= size <= self.limit:
            return size
        if data[:4] == GRPC_PREFACE:
            raise GrpcPrefaceError
        if data[:2] == b"\x16\x03":  # a record of TLS's handshake
            raise KafkaDecodeError("it uses TLS, which this port does not")
        raise KafkaDecodeError(f"a request cannot have {size} bytes")


def header_of(frame: memoryview) -> RequestHeader:
    """Read the fixed part of a request's header."""
    return new(RequestHeader, _HEADER.unpack_from(frame))


def client_id_of(frame: memoryview, *, flexible: bool) -> tuple[str, int]:
    """Read the rest of a request's header: the client's id, and where the message begins.

    Raises KafkaDecodeError.
    """
    try:
        client_id, at = get_nstring(frame, _HEADER.size)
        if flexible:
            at = _behind_tags(frame, at) if frame[at] else at + 1
    except (error, IndexError, UnicodeDecodeError) as problem:
        raise KafkaDecodeError(f"no request header: {problem}") from problem
    return client_id or "", at


def _behind_tags(frame: memoryview, at: int) -> int:
    count, at = get_varint(frame, at)
    if count > MAX_HEADER_TAGS:
        raise KafkaDecodeError(f"a request header cannot have {count} tagged fields")
    for _ in range(count):
        size, at = get_varint(frame, get_varint(frame, at)[1])
        at += size
    return at


def bare(token: bytes) -> list[Buffer]:
    """Return the buffers of a frame without a header."""
    return [_SIZE.pack(len(token)) + token]


def begin(correlation: int, *, flexible: bool) -> WriteBuffer:
    """Begin a response. `end` fills in its size."""
    out = WriteBuffer()
    out += _RESPONSE_HEADER.pack(0, correlation)
    if flexible:
        out.append(0)
    return out


def end(out: WriteBuffer) -> list[Buffer]:
    """Return the buffers of a whole response."""
    inserted = sum(len(buffer) for _, buffers in out.cuts for buffer in buffers) if out.cuts else 0
    _SIZE.pack_into(out, 0, len(out) + inserted - 4)
    return out.buffers()
