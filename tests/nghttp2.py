"""For tests of gRPC on the event loop, by the machine's libnghttp2 or by h2."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from unittest import mock

import pytest

from penstock.protocol.http2.h2_server_session import H2ServerSession
from penstock.protocol.http2.h2_session import H2Session
from penstock.protocol.http2.library import MissingLibraryError, load_nghttp2, nghttp2_session


def _why_missing() -> str:
    try:
        load_nghttp2()
    except MissingLibraryError as error:
        return str(error)
    return ""


MISSING = _why_missing()
needs_nghttp2 = pytest.mark.skipif(bool(MISSING), reason=MISSING)
LIBRARIES = ("grpcio", pytest.param("nghttp2", marks=needs_nghttp2))
"""The values of the setting `grpc_library`, as parameters of a test."""
OF_LOOP_CHANNELS = ("h2", pytest.param("nghttp2", marks=needs_nghttp2))
OF_CHANNELS = ("grpcio", *OF_LOOP_CHANNELS)
"""The libraries on which a channel can run, and a server too."""


@contextmanager
def http2_by(library: str) -> Iterator[None]:
    """Give the channels and servers that are made in this context their HTTP/2 from this library."""
    of_clients = H2Session if library == "h2" else nghttp2_session
    of_servers = H2ServerSession if library == "h2" else partial(nghttp2_session, is_server=True)
    with (
        mock.patch("penstock.protocol.loop_grpc.channel.client_sessions", return_value=of_clients),
        mock.patch("penstock.node.network.loop_grpc.server.server_sessions", return_value=of_servers),
    ):
        yield
