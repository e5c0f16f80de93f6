"""Calls this node's gRPC handlers for the web console, with requests and responses in JSON.

The same permissions, limits and audit log hold as for callers of the gRPC API.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple, cast

from google.protobuf.json_format import MessageToDict, Parse, ParseError
from google.protobuf.message import Message

from penstock.node.guard.access.audit import described
from penstock.node.guard.access.authorizer import EVERYTHING, PERMISSIONS
from penstock.node.guard.access.call_rules import MethodAccessRule
from penstock.node.guard.access.guard import AccessGuard
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.guard.quotas.interceptor import pay
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.process.threads import Work, in_thread
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage

TIMEOUT_S = 20.0
_JSON_TURN = "json"
"""Conversions share this key, so that only one at a time needs memory."""
AT_ONCE_BYTES = 8 * 1024
"""Larger messages are converted in a thread, one at a time, so that the event loop serves others meanwhile."""
CLIENT_ID = "penstock-console"
"""The client id under which quotas apply to the console."""

Handler = Callable[[Any, Context], Awaitable[Message]]


class GatewayMethod(NamedTuple):
    """A gRPC method that the gateway offers: its request type, handler and access rule."""

    request: type[Message]
    handler: Handler
    rule: MethodAccessRule


class GatewayCallContext:
    """A stand-in for gRPC's context of a call, with as much as the handlers use."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._ends_s = asyncio.get_running_loop().time() + TIMEOUT_S

    def time_remaining(self) -> float:
        """Return the seconds until the call's deadline."""
        return max(0.001, self._ends_s - asyncio.get_running_loop().time())

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        """Return metadata with the console's client id as the user agent."""
        return (("user-agent", CLIENT_ID),)

    def set_trailing_metadata(self, metadata: object) -> None:
        """Do nothing: the console does not need to know for how long it had to wait."""

    def peer(self) -> str:
        """Return the caller's address in gRPC's form."""
        return f"ipv6:[{self._host}]:0" if ":" in self._host else f"ipv4:{self._host}:0"


class JsonGrpcGateway:
    """A gateway from JSON to the node's gRPC handlers.

    `methods` is keyed by the last part of the URL path. Without a guard, everybody may do everything.
    """

    def __init__(
        self,
        methods: Mapping[str, GatewayMethod],
        guard: AccessGuard | None,
        image: Callable[[], MetadataImage],
        quotas: QuotaManager,
    ) -> None:
        self.methods = methods
        self._guard = guard
        self._image = image
        self._quotas = quotas

    async def call(self, name: str, data: bytes, identity: CallerIdentity) -> bytes:
        """Return the JSON of the response. Raises ACCESS_DENIED, THROTTLED, and the handler's errors."""
        method = self.methods[name]
        request = await self._parsed(method.request, data)
        context = cast("Context", GatewayCallContext(identity.host))
        if self._guard is None:
            PERMISSIONS.set(EVERYTHING)
            return await self._written(await pay(self._quotas, method.handler, request, context))
        permissions = self._guard.permissions(identity, name)
        PERMISSIONS.set(permissions)
        image, is_change = self._image(), method.rule.is_audited(request)
        with self._guard.checked(permissions, method.rule.needs(request, image), is_change=is_change, request=request):
            async with self._guard.reauthorization(permissions):
                response = await described(request, image, pay(self._quotas, method.handler, request, context))
                return await self._written(response)

    async def _parsed(self, kind: type[Message], data: bytes) -> Message:
        """Parse a request. Raises INVALID_ARGUMENT."""
        try:
            if len(data) <= AT_ONCE_BYTES:
                return Parse(data or b"{}", kind())
            return await in_thread(Work.CONSOLE, Parse, data, kind(), key=_JSON_TURN)
        except (ParseError, UnicodeDecodeError, RecursionError) as error:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"the request is not valid: {str(error)[:500]}") from error

    async def _written(self, response: Message) -> bytes:
        if response.ByteSize() <= AT_ONCE_BYTES:
            return _json(response)
        return await in_thread(Work.CONSOLE, _json, response, key=_JSON_TURN)


def _json(response: Message) -> bytes:
    fields = MessageToDict(response, preserving_proto_field_name=True, always_print_fields_with_no_presence=True)
    return json.dumps(fields, ensure_ascii=False, separators=(",", ":")).encode()
