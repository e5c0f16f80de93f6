"""Chooses the library for HTTP/2. libnghttp2 is loaded only when it is needed, so Penstock installs without it."""

from functools import cache, partial

from penstock import _system
from penstock._listing import without_lazy_imports
from penstock.protocol.compiled import check_wanted
from penstock.protocol.http2.session import Events, NewSession, ServerSession, SessionLimits
lazy from penstock.protocol.http2 import compiled_session  # it is optional
lazy from penstock.protocol.http2.h2_server_session import H2ServerSession
lazy from penstock.protocol.http2.h2_session import H2Session

__dir__ = without_lazy_imports(globals())

ABI_VERSION = 14
"""The version of libnghttp2's binary interface that nghttp2_abi.h describes."""


class MissingLibraryError(Exception):
    """libnghttp2 cannot be used here. The message says why."""


def load_nghttp2() -> str:
    """Load the library, unless that was done, and return its version. Raises MissingLibraryError."""
    try:
        check_wanted()
        load = compiled_session.load
    except ImportError as error:
        raise MissingLibraryError(f"Penstock runs without its compiled modules ({error})") from error
    problems = []
    for name in _system.shared_library_names("nghttp2", ABI_VERSION):
        try:
            return load(name)
        except OSError as error:
            problems.append(str(error))
    raise MissingLibraryError("; ".join(problems))


def nghttp2_session(events: Events, limits: SessionLimits, *, is_server: bool = False) -> ServerSession:
    """Make a session of libnghttp2. `load_nghttp2` must have succeeded."""
    return compiled_session.Session(events, is_server, limits)


@cache
def client_sessions() -> NewSession:
    """Return what makes the sessions of clients: libnghttp2 if it loads, and otherwise h2."""
    try:
        load_nghttp2()
    except MissingLibraryError:
        return H2Session
    return nghttp2_session


@cache
def server_sessions() -> NewSession[ServerSession]:
    """Return what makes the sessions of servers: libnghttp2 if it loads, and otherwise h2."""
    try:
        load_nghttp2()
    except MissingLibraryError:
        return H2ServerSession
    return partial(nghttp2_session, is_server=True)
