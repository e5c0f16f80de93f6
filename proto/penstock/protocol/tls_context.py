"""Makes TLS contexts that trust only the CAs that are loaded into them.

A program may replace `ssl.SSLContext` with a subclass. That of `truststore` also trusts every CA of the machine.
"""

import ssl
from functools import cache

_SETTINGS = ("options", "verify_flags", "verify_mode", "minimum_version", "maximum_version")
"""Their setters in `ssl` look up the name `SSLContext`, and recurse without end once it is a subclass."""


def new_context(protocol: int) -> ssl.SSLContext:
    """Return a context of the standard library, for ssl.PROTOCOL_TLS_CLIENT or ssl.PROTOCOL_TLS_SERVER."""
    standard = next(one for one in reversed(ssl.SSLContext.__mro__) if one.__module__ == ssl.__name__)
    return _with_own_setters(standard)(protocol)


@cache
def _with_own_setters(standard: type[ssl.SSLContext]) -> type[ssl.SSLContext]:
    base = super(standard, standard)
    settings = {name: property(getattr(standard, name).fget, getattr(base, name).__set__) for name in _SETTINGS}
    return type("SSLContext", (standard,), settings)
