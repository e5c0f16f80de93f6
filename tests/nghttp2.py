"""For tests of gRPC on the event loop, which needs the machine's libnghttp2."""

import pytest

from penstock.protocol.http2.library import MissingLibraryError, load_nghttp2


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
