"""Answers health probes while a node works on its store and has no listeners."""

import logging

from penstock.node.network.tls.credentials import CertificateFileError, ClientListenerTls
from penstock.node.settings.config import NodeConfig
lazy from penstock.node.network.http_server import HttpListener
lazy from penstock.node.parts.health_port import not_ready_listener

_log = logging.getLogger(__name__)
STOP_GRACE_S = 1.0


class ProbeResponder:
    """The listener that says "alive, but not ready" until the node takes its port. Loop thread only.

    Without an answer, Kubernetes would kill the node before its store is converted or compacted.
    """

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._listener: HttpListener | None = None

    async def open(self, work: str) -> None:
        """Take the port for metrics and health, if the node has one. If that fails, log why: nothing depends on it.

        `work` says what the node does, such as "compacts its store".
        """
        address, tls = self._config.metrics_listen, self._config.tls
        if address is None:
            return
        try:
            listener = not_ready_listener(work, address, None if tls is None else ClientListenerTls(tls))
            await listener.start()
        except (OSError, CertificateFileError) as error:
            _log.warning("probes get no answer at %s while the node %s: %s", address, work, error)
        else:
            self._listener = listener

    async def close(self) -> None:
        """Leave the port to the node."""
        if self._listener is not None:
            await self._listener.stop(STOP_GRACE_S)
            self._listener = None
