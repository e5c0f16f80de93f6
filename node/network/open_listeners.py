"""Which listeners of a node other machines can reach without TLS or without access control. Pure."""

from collections.abc import Iterator

from penstock.node.settings.config import NodeConfig


def open_listeners(config: NodeConfig) -> Iterator[str]:
    """Yield what is missing, as `listen.client has no TLS`."""
    for key, endpoint in config.listen_addresses().items():
        missing = ["TLS"] * config.lacks_tls(key) + ["access control"] * config.lacks_logins(key)
        if missing and not endpoint.is_loopback:
            yield f"{key} has no {' and no '.join(missing)}"
