"""The HTTP port of the web console: serves its static files, which are read once, and its JSON API."""

import contextlib
import hashlib
import json
import logging
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

import h11
from google.protobuf.json_format import Parse, ParseError

from penstock.internal.v1 import console_pb2 as pb
from penstock.node.console.authentication import ConsoleAuthenticator
from penstock.node.console.gateway import JsonGrpcGateway
from penstock.node.console.rules import RULES
from penstock.node.guard.access.guard import CallerCredentials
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
from penstock.node.schemas.json_text import outline_of
from penstock.node.settings.config import Endpoint
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Code, Reason

FOLDER = Path(__file__).parent / "static"
INDEX = "index.html"
MODULES = b"<!-- modules -->"
"""The placeholder in the page for a list of all scripts, which lets browsers load them in parallel."""
_MEDIA_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".svg": "image/svg+xml",
}


class StaticFile(NamedTuple):
    """A file as it is sent."""

    body: bytes
    media_type: str
    etag: str
    """Browsers send it back to ask whether the file has changed."""


def static_files(folder: Path = FOLDER) -> Mapping[str, StaticFile]:
    """Return the files by URL path. The console's page is at `/`."""
    files = {}
    for path in sorted(folder.rglob("*")):
        if path.suffix in _MEDIA_TYPES:
            body = path.read_bytes()
            if path.name == INDEX:
                body = body.replace(MODULES, _preloads(folder))
            etag = f'"{hashlib.sha256(body).hexdigest()[:32]}"'
            address = "/" if path.name == INDEX else f"/static/{path.relative_to(folder).as_posix()}"
            files[address] = StaticFile(body, _MEDIA_TYPES[path.suffix], etag)
    return files


def _preloads(folder: Path) -> bytes:
    scripts = sorted(path.relative_to(folder).as_posix() for path in folder.rglob("*.js"))
    return "\n  ".join(f'<link rel="modulepreload" href="/static/{script}">' for script in scripts).encode()


_log = logging.getLogger(__name__)

CALLS = "/api/"
LARGE_CALLS = {
    **dict.fromkeys(("PrepareRecord", "Publish", "ReadRecords", "FollowRecords"), MAX_BODY_BYTES),
    **dict.fromkeys(("MeasureTopics", "MeasureGroups", "ResetOffsets"), MAX_BODY_BYTES),
    **dict.fromkeys(("PurgeQueue", "RetryJobs"), 4 << 20),
}
"""The only calls that may have a large body, and its maximum size in bytes.

Such a body holds a record, an offset range for each partition of a topic, the names of many topics or groups, or an
offset and a topic for each partition of a queue or group.
"""
MAX_VALUES = 60_000
MAX_SMALL_VALUES = 1_000
MAX_OPEN_VALUES = 10
"""The maximum number of JSON values in a large call, in any other call, and in one that needs no login."""
READING_CALLS = frozenset({"ReadRecords", "GetRecord", "FollowRecords", "ExportRecords"})
READING_BYTES = 16 << 20
"""The memory that is reserved for a call while it reads records."""
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types"
)
"""The Content Security Policy: nothing is loaded from another site, and no text becomes markup."""
_HEADERS = (
    ("content-security-policy", _POLICY),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
)
_STATUSES = {
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
    Code.UNAUTHENTICATED: 401,
    Code.UNKNOWN: 504,
}


_JSON = (("content-type", "application/json"), ("cache-control", "no-store"))


@dataclass(slots=True)
class ConsoleListenerState:
    """The state that all connections of the console share."""

    files: Mapping[str, StaticFile]
    authenticator: ConsoleAuthenticator
    gateway: JsonGrpcGateway  # runs a JSON call on the node's gRPC handlers
    site: OriginPolicy  # refuses requests that come from, or are meant for, another site


class _ConsoleResponse(NamedTuple):
    """An HTTP response of the console."""

    status: int
    body: bytes
    headers: tuple[tuple[str, str], ...] = _JSON


class ConsoleConnection(HttpBodyConnection):
    """A browser's connection to the console, for its static files and the calls of its scripts."""

    def __init__(self, shared: ConsoleListenerState, listener: HttpListener) -> None:
        super().__init__(listener)
        self._shared = shared

    async def _exchange(self) -> bool:
        """Answer one request. Return whether the connection can take another."""
        head: h11.Request | None = None
        try:
            head = await self._head()
            if head is None:
                return False
            answer = await self._answer(head)
        except h11.RemoteProtocolError as error:
            answer = _refusal(error.error_status_hint, Reason.INVALID_ARGUMENT, not_valid(error))
        except BodyTooLargeError as error:
            answer = _refusal(413, Reason.INVALID_ARGUMENT, str(error))
        except NoCapacityError as error:
            answer = _refusal(503, Reason.OVERLOADED, str(error))
        except PenstockError as error:
            answer = _refusal(_STATUSES.get(error.reason.code, 400), error.reason, error.message)
        except OSError, TimeoutError, h11.LocalProtocolError:
            raise
        except Exception:  # noqa: BLE001  the boundary: every error is answered and logged
            _log.exception("unexpected error in the console")
            answer = _refusal(500, Reason.INTERNAL, "internal error; see the node's log for details")
        await self._send(answer, has_body=head is None or head.method != b"HEAD")
        return self._http.our_state is h11.DONE and self._http.their_state is h11.DONE

    async def _answer(self, head: h11.Request) -> _ConsoleResponse:
        headers = {name.decode(): value.decode("latin-1") for name, value in head.headers}
        path = head.target.partition(b"?")[0].decode("ascii")
        why = self._shared.site.refuses(headers, has_tls=self._has_tls)
        if why:
            return _refusal(403, Reason.ACCESS_DENIED, why)
        if not path.startswith(CALLS):
            await self._body(headers, 0)
            return self._file(head.method, path, headers)
        name = path.removeprefix(CALLS)
        if name not in RULES:
            return _refusal(404, Reason.INVALID_ARGUMENT, "there is nothing at this address")
        if head.method != b"POST":
            return _refusal(405, Reason.INVALID_ARGUMENT, "use POST")
        why = self._shared.site.refuses_call(headers)
        if why:
            return _refusal(403, Reason.ACCESS_DENIED, why)
        return await self._call(name, headers)

    def _file(self, method: bytes, path: str, headers: Mapping[str, str]) -> _ConsoleResponse:
        file = self._shared.files.get(path)
        if file is None:
            return _refusal(404, Reason.INVALID_ARGUMENT, "there is nothing at this address")
        if method not in {b"GET", b"HEAD"}:
            return _refusal(405, Reason.INVALID_ARGUMENT, "use GET")
        file_headers = (("content-type", file.media_type), ("cache-control", "no-cache"), ("etag", file.etag))
        if headers.get("if-none-match") == file.etag:
            return _ConsoleResponse(304, b"", file_headers)
        return _ConsoleResponse(200, file.body, file_headers)

    async def _call(self, name: str, headers: Mapping[str, str]) -> _ConsoleResponse:
        authenticator = self._shared.authenticator
        session_id, credentials = authenticator.session_of(headers), CallerCredentials(self.host, "", self._subject)
        identity = await authenticator.identify(
            session_id, credentials, name, allows_everybody=RULES[name].for_everybody
        )
        if identity.is_known or not RULES[name].for_everybody:
            await self._admit()  # the connection now counts towards MAX_CONNECTIONS
        data = await self._request(name, headers)
        if name == "Login":
            return await self._login(data)
        if name == "Logout":
            authenticator.logout(session_id)
            return _ConsoleResponse(200, b"{}", (*_JSON, self._cookie("")))
        call = partial(self._shared.gateway.call, name, data, identity)
        # If there is no memory for the response, `_fitting` waits and makes the call again.
        is_repeatable = name != "Publish" and not RULES[name].is_change
        return _ConsoleResponse(200, await (self._fitting(call) if is_repeatable else call()))

    async def _request(self, name: str, headers: Mapping[str, str]) -> bytes:
        """Read the body of a call, and count its values: parsing takes time and memory for each."""
        is_large = name in LARGE_CALLS
        work_bytes = READING_BYTES if name in READING_CALLS else 0
        data = await self._body(headers, LARGE_CALLS.get(name, SMALL_BODY_BYTES), work_bytes)
        max_values = MAX_VALUES if is_large else MAX_OPEN_VALUES if RULES[name].for_everybody else MAX_SMALL_VALUES
        # The outline is the JSON without its strings, so its commas and opening brackets count the values.
        outline = outline_of(data, 2 * max_values)
        if outline is None or sum(map(outline.count, b",[{")) > max_values:
            raise PenstockError(
                Reason.INVALID_ARGUMENT, f"the request has more than {max_values} values, or is not UTF-8"
            )
        return data

    async def _login(self, data: bytes) -> _ConsoleResponse:
        try:
            login = Parse(data, pb.LoginRequest())
        except (ParseError, UnicodeDecodeError) as error:
            raise PenstockError(Reason.INVALID_ARGUMENT, "the request is not valid") from error
        identity, session_id = await self._shared.authenticator.login(login.user, login.secret, self.host)
        with contextlib.suppress(NoCapacityError):  # the session exists, so the caller gets its cookie in any case
            await self._admit()
        body = json.dumps({"user": identity.user}).encode()
        return _ConsoleResponse(200, body, (*_JSON, self._cookie(session_id)))

    def _cookie(self, session_id: str) -> tuple[str, str]:
        return "set-cookie", self._shared.authenticator.cookie(session_id, has_tls=self._has_tls)

    async def _send(self, answer: _ConsoleResponse, *, has_body: bool) -> None:
        is_read = self._http.their_state is h11.DONE
        headers = [*_HEADERS, *answer.headers, ("content-length", str(len(answer.body)))]
        if not is_read:
            headers.append(("connection", "close"))
        self._put(h11.Response(status_code=answer.status, headers=headers))
        if has_body:
            await self._write(answer.body)
        await self._finish()
        if not is_read:
            await self._drop_body()


def _refusal(status: int, reason: Reason, message: str) -> _ConsoleResponse:
    return _ConsoleResponse(status, json.dumps({"reason": reason.name, "message": message}).encode())


MAX_CONNECTIONS = 200
"""The maximum number of users' connections. Above it, the oldest idle one is closed for a new one."""


class ConsoleListener(HttpListener):
    """The HTTP listener of the console. Loop thread only."""

    def __init__(
        self, shared: ConsoleListenerState, address: Endpoint, tls: ClientListenerTls | None, budget: NodeBudget
    ) -> None:
        limits = HttpLimits(MAX_CONNECTIONS, budget, is_open=not shared.authenticator.has_guard)
        super().__init__(partial(ConsoleConnection, shared), address, tls, limits)

    async def start(self) -> None:
        """Open the port. Raises OSError."""
        await super().start()
        _log.info("the console is served at %s", self.url)
