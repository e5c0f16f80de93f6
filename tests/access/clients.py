"""Clients that say who they are without TLS, which the nodes of these tests do not use."""

from dataclasses import replace
from functools import partial
from typing import Any

from penstock.client.network.channels import dial


class TokenChannel:
    """A gRPC channel that sends a token with each call."""

    def __init__(self, channel: Any, token: str) -> None:
        self._channel = channel
        self._metadata = [("authorization", f"Bearer {token}")]

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._channel, name)
        if name not in ("unary_unary", "unary_stream", "stream_stream"):
            return found
        return lambda *arguments, **options: partial(self._call, found(*arguments, **options))

    def _call(self, invoke: Any, *request: Any, metadata: Any = (), **options: Any) -> Any:
        return invoke(*request, metadata=(*metadata, *self._metadata), **options)


def as_user(client: Any, token: str) -> Any:
    """Let a client that is not open yet send this token."""
    inner = getattr(client, "_inner", client)
    inner._dependencies = replace(
        inner._dependencies,
        dial=lambda address, credentials, options: TokenChannel(dial(address, credentials, options), token),
        watchdog=None,  # it has a channel of its own
    )
    return client
