"""Reads a node's page of metrics with the credentials of the command line."""

from collections.abc import Collection
from urllib.parse import urlsplit
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from penstock.client.security.credentials import https_context, token_of
from penstock.client.security.settings import CredentialSettings
from penstock.protocol.address import Address

TIMEOUT_S = 5.0


def may_get_token(url: str, node_hosts: Collection[str]) -> bool:
    """Return whether a URL is on the host of one of the cluster's nodes, and is encrypted or on loopback. Pure."""
    parts = urlsplit(url)
    address = Address(parts.hostname or "", parts.port or 0)
    if address.is_loopback:
        return any(Address(host, 0).is_loopback for host in node_hosts)
    return parts.scheme == "https" and address.host in map(str.lower, node_hosts)


def read_page(url: str, credentials: CredentialSettings, node_hosts: Collection[str], max_bytes: int) -> str:
    """Return the page, or its beginning. Raises OSError, ValueError, HTTPException, InvalidRequestError."""
    if not url.startswith(("http://", "https://")):
        raise ValueError("must begin with http:// or https://")
    if "@" in url:
        raise ValueError("must have no user or password; save the page yourself, and name it with --file")
    request, context = Request(url), https_context(credentials)  # noqa: S310  checked above
    proxies = ProxyHandler()
    if not may_get_token(url, node_hosts):
        context.load_default_certs()  # another server may have the certificate of a public CA
    elif token := token_of(credentials):
        request.add_unredirected_header("Authorization", f"Bearer {token}")
        if request.type == "http":
            proxies = ProxyHandler({})  # a proxy would see the token
    with build_opener(proxies, HTTPSHandler(context=context)).open(request, timeout=TIMEOUT_S) as answer:
        return str(answer.read(max_bytes).decode("utf-8", "replace"))
