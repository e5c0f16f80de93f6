"""Builds the HTTP listener for metrics and health probes, and the one that answers before the node is there."""

from functools import partial
from typing import Any

import h11

from penstock.node.network.budget import NodeBudget
from penstock.node.network.http_origins import OriginPolicy
from penstock.node.network.http_server import HttpLimits, HttpListener, HttpPage, HttpPageConnection, PageGuard, Routes
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.settings.config import Endpoint

HEALTH = "/health/"
LIVE, READY, METRICS = f"{HEALTH}live", f"{HEALTH}ready", "/metrics"
MAX_CONNECTIONS = 50
"""The limit on keep-alive connections. Above it, the oldest one without a request is closed for a new one."""


class _NamedPageConnection(HttpPageConnection):
    """A connection that serves only health pages unless a request is meant for one of the names of `site`."""

    def __init__(self, site: OriginPolicy, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._site = site

    async def _page(self, head: h11.Request) -> HttpPage:
        is_probe = head.target.startswith(HEALTH.encode())
        if not is_probe and (why := self._site.refuses_program(head.headers, has_tls=self._has_tls)):
            return HttpPage(403, f"{why}\n".encode())
        return await super()._page(head)


def page_listener(
    pages: Routes,
    address: Endpoint,
    tls: ClientListenerTls | None,
    budget: NodeBudget | None = None,
    guard: PageGuard | None = None,
    site: OriginPolicy | None = None,
) -> HttpListener:
    """Return a listener for these pages. Health pages pass no guard and need no certificate: probes have none."""
    # `must_show` means that clients must present a certificate. `certified` has the paths that require one.
    protected = [path for path in pages if not path.startswith(HEALTH)]
    certified = protected if tls is not None and tls.must_show else []
    tls_for_all = None if tls is None else tls.accepting_all()
    connection = HttpPageConnection if site is None else partial(_NamedPageConnection, site)
    connect = partial(connection, pages, certified=certified, guards=guard and dict.fromkeys(protected, guard))
    return HttpListener(connect, address, tls_for_all, HttpLimits(MAX_CONNECTIONS, budget))


def not_ready_listener(work: str, address: Endpoint, tls: ClientListenerTls | None) -> HttpListener:
    """Return a listener for a node that is alive, but not ready. `work` says why, such as "compacts its store"."""
    not_ready = partial(_not_ready, work)
    return page_listener({METRICS: not_ready, LIVE: _live, READY: not_ready}, address, tls)


async def _live(_: str) -> HttpPage:
    return HttpPage(200, b"live\n")


async def _not_ready(work: str, _: str) -> HttpPage:
    return HttpPage(503, f"not ready: the node {work}\n".encode())
