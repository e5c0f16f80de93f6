"""The listener of the schema registry's HTTP API, and its connections with their quotas. Loop thread only."""

import asyncio
import json
import logging
from collections.abc import Coroutine, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from math import ceil
from typing import Any, NamedTuple

import h11

from penstock.node.guard.access.guard import AccessGuard
from penstock.node.guard.quotas.meter import UNLIMITED, QuotaManager, QuotaMeter, timed
from penstock.node.guard.quotas.rules import CONSUMED, PRODUCED, REQUESTS
from penstock.node.guard.quotas.throttling import THROTTLE_KEY, admit, pause_of
from penstock.node.network.budget import NodeBudget
from penstock.node.network.http_origins import OriginPolicy
from penstock.node.network.http_server import (
    MAX_BODY_BYTES,
    SMALL_BODY_BYTES,
    BodyTooLargeError,
    HttpBodyConnection,
    HttpLimits,
    HttpListener,
    NoCapacityError,
    not_valid,
)
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.schemas.registrar import SchemaRegistrar
from penstock.node.schemas.rest.handlers import SchemaTextResponse
from penstock.node.schemas.rest.messages import (
    JSON_TYPES,
    TOO_LARGE,
    UNAUTHENTICATED,
    RegistryRequest,
    RestError,
    RestErrorCode,
    object_of,
    path_of,
    plain,
    rest_error,
)
from penstock.node.schemas.rest.routes import RegistryAuthorizer, RegistryRouter
from penstock.node.settings.config import Endpoint
from penstock.protocol.errors import RETRY_AFTER, PenstockError

# ---- quotas
#
# A request is delayed until its client's earlier requests no longer exceed its quota.
#
# If that takes too long, it is refused with the status 429. A client that waits or is refused is told so in a header.

WRITING = frozenset({b"POST", b"PUT"})
READING = frozenset({b"GET", b"HEAD"})
_NO_ERROR: Mapping[str, str] = {}
type Headers = Sequence[tuple[str, str]]


class HttpQuotaThrottle:
    """The quotas that a connection's requests are charged to. At first none."""

    def __init__(self, quotas: QuotaManager) -> None:
        self._quotas = quotas
        self._meter: QuotaMeter = UNLIMITED.meter("", "")
        self._waited_ms = 0

    async def begin(self, user: str, head: h11.Request) -> None:
        """Wait until this user may begin a request. The client is named by its user agent. Raises THROTTLED."""
        if not self._quotas.table():
            self._meter = UNLIMITED.meter("", "")
            return
        agent = b" ".join(value for name, value in head.headers if name == b"user-agent")
        self._meter = self._quotas.meter(user, agent.decode("latin-1"))
        pause_s = pause_of(self._meter, (REQUESTS, PRODUCED if head.method in WRITING else CONSUMED))
        if pause_s:
            self._waited_ms = ceil(1000 * pause_s)
            await asyncio.sleep(pause_s)

    def received(self, size: int) -> None:
        """Charge the bytes of a request's body."""
        self._meter.charge(PRODUCED, size)

    def sent(self, size: int) -> None:
        """Charge the bytes of a part of a response."""
        self._meter.charge(CONSUMED, size)

    async def work(self, handling: Coroutine[Any, Any, Any]) -> Any:
        """Return the handler's result, and charge the time that it took."""
        return await (timed(handling, self._meter.charge_time) if self._meter.is_noted else handling)

    def headers(self, error: Mapping[str, str] = _NO_ERROR) -> Headers:
        """Return what an answer says about limits. `error`: metadata of the error that is answered."""
        waited_ms, self._waited_ms = self._waited_ms, 0
        headers = [(THROTTLE_KEY, str(waited_ms))] if waited_ms else []
        if RETRY_AFTER in error:
            headers.append(("retry-after", str(ceil(int(error[RETRY_AFTER]) / 1000))))
        return headers


# ---- connections

_log = logging.getLogger(__name__)

WITH_SCHEMAS = frozenset({"subjects", "compatibility"})
"""Only a POST to these paths may have a large body."""
_MEDIA_TYPE = "application/vnd.schemaregistry.v1+json"


@dataclass(slots=True)
class RegistryHttpContext:
    """What the connections share."""

    entrance: RegistryAuthorizer
    """Authenticates and authorizes a request, and calls its handler."""
    quotas: QuotaManager = UNLIMITED
    site: OriginPolicy | None = None
    """The names under which the port answers. None: under all."""


class _Refusal(NamedTuple):
    """An error to send. Unlike the exception, it does not keep the request's body in memory while it is sent."""

    code: RestErrorCode
    message: str
    metadata: Mapping[str, str] = _NO_ERROR


def _refusal(error: Exception) -> _Refusal:
    if isinstance(error, h11.RemoteProtocolError):
        return _Refusal(RestErrorCode(error.error_status_hint, error.error_status_hint), not_valid(error))
    if isinstance(error, BodyTooLargeError):
        return _Refusal(TOO_LARGE, str(error))
    if isinstance(error, NoCapacityError):
        return _Refusal(RestErrorCode(503, 503), str(error))
    if isinstance(error, PenstockError):
        http_error = error if isinstance(error, RestError) else rest_error(error)
        return _Refusal(http_error.code, http_error.message, http_error.metadata)
    _log.error("unexpected error in the HTTP API of the schema registry", exc_info=error)
    return _Refusal(RestErrorCode(500, 50001), "internal error; see the node's log for details")


class RegistryHttpConnection(HttpBodyConnection):
    """One connection of the HTTP API: reads requests and answers them in order."""

    def __init__(self, shared: RegistryHttpContext, listener: HttpListener) -> None:
        super().__init__(listener)
        self._shared = shared
        self._throttle = HttpQuotaThrottle(shared.quotas)

    async def _exchange(self) -> bool:
        """Read one request and answer it. Return whether the connection can take another one."""
        head: h11.Request | None = None
        refusal: _Refusal | None = None
        try:
            head = await self._head()
            if head is None:
                return False
            self._check_host(head)
            # `_subject` is that of the client's TLS certificate. `_admit` takes one of the port's connection slots.
            identity = await self._shared.entrance.identify(head, self.host, self._subject)
            await self._admit()
            await self._throttle.begin(identity.user, head)
            answer = await self._throttle.work(self._shared.entrance.answer(await self._request(head), identity))
            await self._send(head, 200, answer, told=self._throttle.headers())
        except OSError, TimeoutError, h11.LocalProtocolError:
            raise
        except Exception as error:  # noqa: BLE001  the boundary: every error is answered, and logged if unexpected
            refusal = _refusal(error)
        if refusal is not None:
            await self._refuse(head, refusal)
        return self._http.our_state is h11.DONE and self._http.their_state is h11.DONE

    # ---- receiving

    def _check_host(self, head: h11.Request) -> None:
        if (site := self._shared.site) and (why := site.refuses_program(head.headers, has_tls=self._has_tls)):
            raise plain(403, why)

    async def _request(self, head: h11.Request) -> RegistryRequest:
        headers = {name.decode(): value.decode("latin-1") for name, value in head.headers}
        path, query = path_of(head.target.decode("ascii"))
        method = head.method.decode("ascii")
        method = "GET" if method == "HEAD" else method
        max_bytes = MAX_BODY_BYTES if method == "POST" and WITH_SCHEMAS.intersection(path[:1]) else SMALL_BODY_BYTES
        data = await self._body(headers, max_bytes)
        self._throttle.received(len(data))
        if method in {"POST", "PUT"}:
            media_type = headers.get("content-type", "").partition(";")[0].strip().lower()
            if media_type not in JSON_TYPES:
                raise plain(415, f"the content type must be one of {', '.join(sorted(JSON_TYPES))}")
        accepts_more = headers.get("confluent-accept-unknown-properties", "").lower() == "true"
        return RegistryRequest(method, path, query, object_of(data) if data else {}, accepts_more)

    # ---- sending

    async def _refuse(self, head: h11.Request | None, error: _Refusal) -> None:
        if self._http.our_state not in {h11.IDLE, h11.SEND_RESPONSE}:
            raise ConnectionResetError("an answer failed when a part of it was sent")
        is_read = self._http.their_state is h11.DONE
        message = {"error_code": error.code.code, "message": error.message}
        told = self._throttle.headers(error.metadata)
        await self._send(head, error.code.status, message, last=not is_read, told=told)
        if not is_read:
            await self._drop_body()

    async def _send(
        self, head: h11.Request | None, status: int, answer: Any, *, last: bool = False, told: Headers = ()
    ) -> None:
        """Send a response. `told` has additional headers. With `last`, the connection closes afterwards."""
        accept = b"".join(value for name, value in head.headers if name == b"accept") if head is not None else b""
        plain_json = b"application/json" in accept and b"vnd.schemaregistry" not in accept
        headers = [("content-type", "application/json" if plain_json else _MEDIA_TYPE), ("cache-control", "no-store")]
        parts: Iterable[bytes]
        if isinstance(answer, Iterator):
            headers.append(("transfer-encoding", "chunked"))
            await self._reserve(MAX_BODY_BYTES)
            parts = _listed(answer)
        else:
            data = await self._encoded(answer, may_refuse=status == 200 and head is not None and head.method in READING)
            headers.append(("content-length", str(len(data))))
            parts = [data]
        if status == UNAUTHENTICATED.status:
            headers.append(("www-authenticate", 'Basic realm="schema registry", charset="UTF-8"'))
        headers += told
        if last:
            headers.append(("connection", "close"))
        self._put(h11.Response(status_code=status, headers=headers))
        if head is None or head.method != b"HEAD":
            for part in parts:
                self._throttle.sent(len(part))
                await self._write(part)
        await self._finish()

    async def _encoded(self, answer: Any, *, may_refuse: bool) -> bytes:
        """Return the body. With `may_refuse`, wait for memory for it, and raise NoCapacityError if there is none."""

        async def encode() -> bytes:
            return (answer.text if isinstance(answer, SchemaTextResponse) else json.dumps(answer)).encode()

        return await (self._fitting(encode) if may_refuse else encode())


def _listed(items: Iterator[str]) -> Iterator[bytes]:
    """Yield a JSON list, one item at a time, because it may be too large for the memory."""
    separator = "["
    for item in items:
        yield (separator + item).encode()
        separator = ","
    yield b"[]" if separator == "[" else b"]"


# ---- the port


MAX_CONNECTIONS = 500
"""The maximum number of users' connections. Above it, the oldest idle one is closed for a new one."""


class SchemaRegistryListener(HttpListener):
    """The port of the HTTP API. Loop thread only."""

    def __init__(  # noqa: PLR0913  the last ones are options
        self,
        registrar: SchemaRegistrar,
        address: Endpoint,
        tls: ClientListenerTls | None = None,
        guard: AccessGuard | None = None,
        quotas: QuotaManager = UNLIMITED,
        budget: NodeBudget | None = None,
        *,
        site: OriginPolicy | None = None,
    ) -> None:
        shared = RegistryHttpContext(RegistryAuthorizer(RegistryRouter(registrar), guard), quotas, site)
        limits = HttpLimits(MAX_CONNECTIONS, budget, guard is None, partial(admit, quotas))
        super().__init__(partial(RegistryHttpConnection, shared), address, tls, limits)

    async def start(self) -> None:
        """Open the port. Raises OSError."""
        await super().start()
        _log.info("the schema registry is served at %s", self.url)
