"""The channels of clients: gRPC on the event loop, with a token, a client id, and through an HTTP proxy (ADR 105).

They have no thread, except during the lookup of a name. grpcio carries calls only for what nothing else can serve:
credentials that a program has made with it, and its resolvers other than the system's.
"""

import _thread
import asyncio
import contextlib
import encodings.idna  # noqa: F401 - host names need it, and nothing is imported later: see `lazy`
import os
import re
import socket
import weakref
from collections.abc import AsyncGenerator, Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, cast

import grpc

from penstock import __version__
from penstock.client import clock, green
from penstock.client.checks import invalid
from penstock.client.network import forks
from penstock.client.network.http_proxy import DIRECT, HttpProxy, open_tunnel, proxy_for
from penstock.client.network.loop_watch import LoopWatch
from penstock.client.security.credentials import FileCredentials
from penstock.client.tasks import end_tasks, let_loop_run
from penstock.protocol.address import Address, grpc_target
from penstock.protocol.errors import PenstockError
from penstock.protocol.http2.library import client_sessions
from penstock.protocol.loop_grpc.calls import ClientCall, Codec
from penstock.protocol.loop_grpc.channel import LATE_S, ClientConnection, ConnectError, LoopChannel
from penstock.protocol.loop_grpc.dialing import ResolvedAddress
from penstock.protocol.loop_grpc.headers import Code

type ChannelOptions = Sequence[tuple[str, int | str]]
CLIENT_ID = "grpc.primary_user_agent"
"""The option whose value begins the user agent."""
CONNECTING_WATCH_S = 0.1
"""While a connection is made, at most this much of a block of the event loop counts against its timeouts."""
_SYSTEM_RESOLVER = re.compile(r"^(?:dns:///|(?:dns|ipv[46]):(?![0-9]*$|/))")

client_sessions()  # imports the library for HTTP/2 now, and not during a send


def dial(address: str, credentials: grpc.ChannelCredentials | None, options: ChannelOptions) -> grpc.aio.Channel:
    """Make a channel. It does not connect yet. Without credentials it is not encrypted. Raises as `check_channels`."""
    if (listener := _own_listener(address, credentials)) is None:
        return dial_with_grpcio(address, credentials, options)
    proxy = proxy_for(str(listener), os.environ)
    return cast(
        "grpc.aio.Channel", ClientChannel(listener, cast("FileCredentials | None", credentials), options, proxy)
    )


def dial_with_grpcio(
    address: str, credentials: grpc.ChannelCredentials | None, options: ChannelOptions
) -> grpc.aio.Channel:
    """Like `dial`, but make an ordinary channel of grpcio."""
    _check_grpcio()
    forks.note_grpcio()
    if credentials is None:
        return grpc.aio.insecure_channel(grpc_target(address), options)
    return grpc.aio.secure_channel(grpc_target(address), credentials, options)


def check_channels(addresses: Sequence[str], credentials: grpc.ChannelCredentials | None) -> None:
    """Raise PenstockError if channels to these addresses need grpcio, and it would hang in this process."""
    if any(_own_listener(address, credentials) is None for address in addresses):
        _check_grpcio()


def _check_grpcio() -> None:
    forks.check_grpcio()
    if (library := green.library()) is not None:
        raise invalid(
            f"grpcio's own credentials and resolvers do not work where {library} has patched threads: pass what "
            "`penstock.client.tls` returns, and addresses as host:port"
        )


def _own_listener(address: str, credentials: grpc.ChannelCredentials | None) -> Address | None:
    """Return the host and port for a ClientChannel, or None if the channel must be grpcio's."""
    if not isinstance(credentials, FileCredentials | None):
        return None
    try:
        return Address.parse(_SYSTEM_RESOLVER.sub("", address))
    except ValueError:
        return None


class ClientChannel(LoopChannel):
    """A client's channel to one broker. It connects only in the process that has made it."""

    def __init__(
        self, address: Address, credentials: FileCredentials | None, options: ChannelOptions, proxy: HttpProxy | None
    ) -> None:
        limits = tuple((name, int(value)) for name, value in options if name not in (CLIENT_ID, DIRECT[0]))
        super().__init__(address, None if credentials is None else credentials.context, limits, _in_thread)
        self._user_agent = f"{dict(options).get(CLIENT_ID, '')} grpc-python-penstock/{__version__}".lstrip()
        self._credentials, self._proxy = credentials, proxy
        self._pid = os.getpid()
        self._finalizer: Callable[[], AsyncGenerator[None] | None] = lambda: None

    def finalizer(self) -> object:
        """Return an object for the owner to keep. When it is freed, or the loop ends, the channel disconnects.

        Otherwise the loop would keep the connections of a client that nobody closes. The object is an asynchronous
        generator, because a loop closes those in both cases, and at its end only after all tasks.
        """

        async def held() -> AsyncGenerator[None]:
            try:
                yield
            finally:
                self.disconnect()

        finalizer = held()
        self._finalizer = weakref.ref(finalizer)
        next(finalizer.asend(None).__await__(), None)  # runs it to its `yield`
        return finalizer

    async def close(self, grace: float | None = None) -> None:
        """See LoopChannel."""
        try:
            await super().close(grace)
        finally:
            if (finalizer := self._finalizer()) is not None:
                await finalizer.aclose()  # or the loop would make a task for that, maybe in its last turn

    @property
    def is_behind(self) -> bool:
        """Whether the event loop should run before something is sent, to learn of connections that have ended."""
        return any(connection.is_open and connection.is_behind for connection in self._connections)

    def _call(self, block: bytes, codec: Codec, prepare: Callable[[ClientCall], None], **options: Any) -> ClientCall:
        try:
            token = "" if self._credentials is None else self._credentials.token()
        except PenstockError as error:  # the file may be missing for a moment
            call = ClientCall(self._limits, codec, block, None)
            asyncio.get_running_loop().call_soon(call.fail, Code.UNAVAILABLE, error.message)
            return call

        def prepare_to_repeat(call: ClientCall) -> None:
            call.on_refused = partial(self._begin, wait_for_ready=False)
            prepare(call)

        login = b"\nauthorization\0Bearer " + token.encode() if token else b""
        return super()._call(block + login, codec, prepare_to_repeat, **options)

    async def _attempt(self, connect_s: float) -> ClientConnection:
        """Try once more if the program has blocked the loop during a failed attempt: either end may time out."""
        with contextlib.closing(LoopWatch(CONNECTING_WATCH_S)) as watch:
            try:
                return await super()._attempt(connect_s)
            except ConnectError:
                if watch.blocked_s < LATE_S:
                    raise
        return await super()._attempt(connect_s)

    async def _resolve(self) -> list[ResolvedAddress]:
        if self._pid != os.getpid():
            raise ConnectError(f"the channel was made in process {self._pid}")
        if self._proxy is not None:
            try:
                self._first_hop = self._proxy.listener
            except ValueError:
                raise ConnectError("its address is not host:port") from None
        return await super()._resolve()

    async def _greet(self, connected: socket.socket) -> ClientConnection:
        if self._proxy is not None:
            try:
                await open_tunnel(connected, self._proxy, self._address)
            except BaseException:
                connected.close()
                raise
        return await super()._greet(connected)


async def _in_thread[T](function: Callable[[], T]) -> T:
    """Call a function in a daemon thread. The loop's own threads may all be busy, and would hold up its end."""
    outcome: Future[T] = Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(function())
        except Exception as error:  # noqa: BLE001 - the caller raises it
            outcome.set_exception(error)

    try:
        _thread.start_new_thread(run, ())
    except RuntimeError:  # the process gets no further thread, and a producer may still have to connect
        run()
    return await asyncio.wrap_future(outcome)


class BlockingChannel:
    """A channel for unary calls from a thread without an event loop. That thread makes, uses and closes it."""

    def __init__(self, address: str, credentials: grpc.ChannelCredentials | None, options: ChannelOptions) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._channel: Any
        if _own_listener(address, credentials) is not None:
            self._channel = dial(address, credentials, options)
            self._loop = asyncio.SelectorEventLoop(green.selector())
            clock.keep_running(self._loop)
        elif credentials is None:  # grpc.aio would share its events with the loop that is blocked
            self._channel = grpc.insecure_channel(grpc_target(address), options)
        else:
            self._channel = grpc.secure_channel(grpc_target(address), credentials, options)

    def call(self, method: str, request: bytes, metadata: Sequence[tuple[str, str | bytes]], timeout_s: float) -> bytes:
        """Make a call, and return its response. Raises grpc.RpcError."""
        invoke = partial(self._channel.unary_unary(method), request, metadata=metadata)
        if self._loop is None:
            # On a replaced clock, the keepalive ends the call.
            return bytes(invoke(timeout=None if clock.is_set() else timeout_s))

        async def call() -> bytes:
            if self._channel.is_behind:
                await let_loop_run()
            return bytes(await invoke(timeout=timeout_s))

        return self._loop.run_until_complete(call())

    def close(self) -> None:
        """Close the channel."""
        if self._loop is None:
            self._channel.close()
            return
        self._loop.run_until_complete(self._wind_up())
        self._loop.close()

    async def _wind_up(self) -> None:
        await self._channel.close()
        await end_tasks(asyncio.all_tasks())
