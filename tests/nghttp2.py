"""For tests of gRPC on the event loop, by the machine's libnghttp2 or by h2."""

from contextlib import AbstractContextManager
from unittest import mock

import pytest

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
"""The libraries on which a channel can run."""


def http2_by(library: str) -> AbstractContextManager[object]:
    """Give the channels that are made in this context their HTTP/2 from this library."""
    sessions = H2Session if library == "h2" else nghttp2_session
    return mock.patch("penstock.protocol.loop_grpc.channel.client_sessions", return_value=sessions)
