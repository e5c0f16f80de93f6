"""A mirror's connection to a Kafka broker, with one request at a time. A failure or a cancellation closes it."""

import asyncio
import math
import os
import re
import ssl
from typing import Self

from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.kafka.messages import API_VERSIONS, Api, Fields, Response, error_text
from penstock.protocol.address import Address
from penstock.protocol.connecting import UNTRUSTED, tls_reason

CONNECT_TIMEOUT_S = 10.0
SILENCE_S = 10.0
"""A broker counts as gone if it owes an answer and sends no byte for this long."""
MAX_RESPONSE_BYTES = 256 << 20
"""This exceeds a mirror's fetch size plus Kafka's default batch limit, so that such a batch can be reported."""
MAX_GREETING_BYTES = 1 << 20
"""The size limit of the first response, which shows whether the peer is a broker at all."""
MAX_THROTTLE_S = 300.0
_TLS_RECORDS = (b"\x15\x03", b"\x16\x03")  # how a TLS alert and a TLS handshake begin
_SPARE_BYTES = 64  # a buffer for bytes that arrive after a failure, and are dropped


class ConnectionLostError(SourceUnavailableError):
    """The broker has closed the connection."""


class _Frames(asyncio.BufferedProtocol):
    """Receives a response's 4-byte size into `_size`, and then the response straight into a buffer of that size."""

    def __init__(self) -> None:
        self.max_bytes = MAX_GREETING_BYTES
        self.awaited: asyncio.Future[memoryview] | None = None
        self.heard_s = 0.0
        """The time from which silence counts: when the last byte came, or when the answer is due."""
        self.failure: Exception | None = None
        self.loop = asyncio.get_running_loop()
        self._size = memoryview(bytearray(4))
        self._buffer = self._size
        self._filled = 0

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002  asyncio's name
        return memoryview(bytearray(_SPARE_BYTES)) if self.failure else self._buffer[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        if self.awaited is None or self.awaited.done():
            self.fail(ValueError("it sent what nobody has asked for"))
        if self.failure or self.awaited is None:
            return
        self.heard_s = self.loop.time()
        self._filled += nbytes
        if self._filled < len(self._buffer):
            return
        self._filled = 0
        if self._buffer is not self._size:
            self.awaited.set_result(self._buffer)
            self._buffer = self._size
        elif 4 <= (size := int.from_bytes(self._size)) <= self.max_bytes:
            self._buffer = memoryview(bytearray(size))
        else:
            self.fail(self._oversize(size))

    def _oversize(self, size: int) -> Exception:
        if self.max_bytes != MAX_GREETING_BYTES:
            return ValueError(f"it announced an answer of {size} bytes, the limit is {self.max_bytes}")
        if bytes(self._size[:2]) in _TLS_RECORDS:
            return MirrorError("it expects TLS: set security.protocol to SSL or SASL_SSL in the properties file")
        return MirrorError("it does not speak Kafka's protocol: check the port")

    def connection_lost(self, exc: Exception | None) -> None:
        self.fail(exc or ConnectionResetError())

    def fail(self, error: Exception) -> None:
        self.failure = self.failure or error
        if self.awaited is not None and not self.awaited.done():
            self.awaited.set_exception(self.failure)


class Connection:
    """A connection whose broker has reported its API versions. Its error messages begin with the address."""

    def __init__(self, address: Address, client_id: str, transport: asyncio.Transport, frames: _Frames) -> None:
        self.address = address
        self.expires_s = math.inf
        """When its SASL session is about to end, by the loop's clock."""
        self.throttled_until_s = 0.0
        """The broker reads no request before this time (KIP-219)."""
        self._client_id = client_id
        self._transport = transport
        self._frames = frames
        self._correlation_id = 0
        self._versions = {API_VERSIONS.key: (0, 0)}

    @classmethod
    async def open(cls, address: Address, client_id: str, tls: ssl.SSLContext | None) -> Self:
        """Connect. Raises SourceUnavailableError and MirrorError."""
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                transport, frames = await asyncio.get_running_loop().create_connection(_Frames, *address, ssl=tls)
        except (OSError, ValueError) as error:
            raise _translated(address, error) from error
        connection = cls(address, client_id, transport, frames)
        response = await connection.call(API_VERSIONS, {})
        if response.error_code:
            connection.close()
            raise SourceUnavailableError(f"{address}: {error_text(response.error_code)}")
        connection._versions = {one.api_key: (one.min_version, one.max_version) for one in response.api_keys}
        frames.max_bytes = MAX_RESPONSE_BYTES
        return connection

    @property
    def is_usable(self) -> bool:
        """Whether a request may be sent."""
        return self._frames.failure is None and self._frames.loop.time() < self.expires_s

    def version(self, api: Api) -> int | None:
        """Return the newest version that both sides know."""
        oldest, newest = self._versions.get(api.key, (0, -1))
        version = min(newest, api.newest)
        return version if version >= max(oldest, api.oldest) else None

    async def call(self, api: Api, fields: Fields, wait_s: float = 0.0) -> Response:
        """Send a request, which the broker may hold for `wait_s`. Raises SourceUnavailableError and MirrorError."""
        version = self.version(api)
        if version is None:
            raise MirrorError(f"{self.address}: it does not know {api.name} in version {api.oldest} to {api.newest}")
        self._correlation_id = (self._correlation_id + 1) % 2**31
        request = api.encode(version, fields, self._correlation_id, self._client_id)
        try:
            response = api.decode(version, await self._exchange(request, wait_s), self._correlation_id)
        except (OSError, ValueError, MirrorError) as error:
            self.close()
            raise _translated(self.address, error) from error
        except BaseException:
            self.close()
            raise
        if throttle_ms := getattr(response, "throttle_time_ms", 0):
            self.throttled_until_s = self._frames.loop.time() + min(throttle_ms / 1000, MAX_THROTTLE_S)
        return response

    async def _exchange(self, request: bytes, wait_s: float) -> memoryview:
        frames, loop = self._frames, self._frames.loop
        if frames.failure is not None:
            raise frames.failure
        frames.awaited = loop.create_future()
        frames.heard_s = max(loop.time(), self.throttled_until_s) + wait_s

        timer: asyncio.TimerHandle

        def check_silence() -> None:
            nonlocal timer
            if loop.time() < frames.heard_s + SILENCE_S:
                timer = loop.call_at(frames.heard_s + SILENCE_S + 0.001, check_silence)
            else:
                frames.fail(TimeoutError())

        timer = loop.call_at(frames.heard_s + SILENCE_S, check_silence)
        try:
            self._transport.write(request)
            return await frames.awaited
        finally:
            timer.cancel()
            frames.awaited = None

    def close(self) -> None:
        """Close the connection at once."""
        self._frames.fail(ConnectionResetError())
        self._transport.abort()


def _translated(address: Address, error: Exception) -> MirrorError:
    if isinstance(error, ssl.SSLCertVerificationError):
        return MirrorError(f"{address}: {_distrust(error)}")
    if isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError | ConnectionResetError | BrokenPipeError):
        return ConnectionLostError(f"{address}: it closed the connection")
    if isinstance(error, ssl.SSLError):
        return _tls_failure(address, getattr(error, "reason", None) or "")
    if isinstance(error, MirrorError):
        return MirrorError(f"{address}: {error}")
    if isinstance(error, TimeoutError):
        return SourceUnavailableError(f"{address}: it does not answer")
    if isinstance(error, OSError) and error.errno:
        return SourceUnavailableError(f"{address}: {os.strerror(error.errno) if error.errno > 0 else error.strerror}")
    return SourceUnavailableError(f"{address}: {error}")


def _distrust(error: ssl.SSLCertVerificationError) -> str:
    cause = error.verify_message.rstrip(".")
    if "mismatch" in cause:
        return f"its certificate is for another host ({cause}): use a name that the certificate has"
    if not re.search(UNTRUSTED, cause):
        return tls_reason(cause) or f"its certificate cannot be used ({cause})"
    return f"its certificate is not trusted ({cause}): ssl.truststore.location must have the CA of a valid one"


def _tls_failure(address: Address, reason: str) -> MirrorError:
    words = reason.lower().replace("_", " ") or "no cause was given"
    if reason == "WRONG_VERSION_NUMBER":
        return MirrorError(f"{address}: it does not speak TLS: check the port, and security.protocol")
    if "ALERT" in reason and ("CERTIFICATE" in reason or "UNKNOWN_CA" in reason or "HANDSHAKE" in reason):
        advice = "it may need a client certificate that it trusts, in ssl.keystore.location"
        return MirrorError(f"{address}: it refused the TLS connection ({words}): {advice}")
    if "PROTOCOL" in reason:
        return MirrorError(f"{address}: it has no version of TLS in common with the mirror ({words})")
    return SourceUnavailableError(f"{address}: TLS failed ({words})")
