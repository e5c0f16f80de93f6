"""Finds the machine's libnghttp2. It is loaded only when a node starts, so Penstock can be installed without it."""

from penstock import _system
from penstock.protocol.compiled import check_wanted

ABI_VERSION = 14
"""The version of libnghttp2's binary interface that nghttp2_abi.h describes."""


class MissingLibraryError(Exception):
    """HTTP/2 cannot run on the event loop here. The message says why."""


def load_nghttp2() -> str:
    """Load the library, unless that was done, and return its version. Raises MissingLibraryError."""
    try:
        check_wanted()
        from penstock.node.network.http2.compiled_session import load  # noqa: PLC0415  it is optional
    except ImportError as error:
        raise MissingLibraryError(f"Penstock runs without its compiled modules ({error})") from error
    problems = []
    for name in _system.shared_library_names("nghttp2", ABI_VERSION):
        try:
            return load(name)
        except OSError as error:
            problems.append(str(error))
    raise MissingLibraryError("; ".join(problems))
