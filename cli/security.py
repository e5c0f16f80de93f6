"""Gives the clients of a command their settings for TLS, through the environment.

Clients read the environment unless they are given settings, also in the processes that a command starts. So no command
can forget to pass the settings on. Options on the command line take precedence, then variables that are already set,
then the settings of a secure dev cluster.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from penstock.client.security.settings import VARIABLES

OPTIONS = {
    "tls_ca": "PENSTOCK_TLS_CA",
    "tls_certificate": "PENSTOCK_TLS_CERTIFICATE",
    "tls_key": "PENSTOCK_TLS_KEY",
    "token_file": "PENSTOCK_TOKEN_FILE",
}
"""Fields of Settings, and the variables that they replace."""
_REPLACED = {"PENSTOCK_TLS_CERTIFICATE": "PENSTOCK_TLS_KEY", "PENSTOCK_TOKEN_FILE": "PENSTOCK_TOKEN"}
"""If the first variable is given without the second, the second counts as unset, even if a later layer sets it."""
_CHART_TOKEN_FILE = "/etc/penstock/login/token"  # noqa: S105 - a path
"""The chart sets this file in its pods, where scripts run commands with `env PENSTOCK_TOKEN=…`. Any other file beside a
token is refused."""


def combined(*layers: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of all layers. The first layer that has one decides. Pure."""
    result: dict[str, str] = {}
    for layer in reversed(layers):
        given = {name: layer[name] for name in VARIABLES if layer.get(name)}
        result = {name: value for name, value in result.items() if not _is_replaced(name, given)} | given
    if "PENSTOCK_TOKEN" in result and result.get("PENSTOCK_TOKEN_FILE") == _CHART_TOKEN_FILE:
        del result["PENSTOCK_TOKEN_FILE"]
    return result


def _is_replaced(name: str, given: Mapping[str, str]) -> bool:
    return any(second == name and first in given for first, second in _REPLACED.items())


@contextmanager
def tls_environment(options: Mapping[str, str], found: Mapping[str, str]) -> Iterator[None]:
    """Set the variables while a command runs. `found` has those that the dev cluster needs."""
    before = {name: os.environ[name] for name in VARIABLES if name in os.environ}
    _set(combined(options, before, found))
    try:
        yield
    finally:
        _set(before)


def _set(variables: Mapping[str, str]) -> None:
    for name in VARIABLES:
        os.environ.pop(name, None)
    os.environ.update(variables)
