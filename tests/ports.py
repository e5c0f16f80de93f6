"""Ports for `penstock dev up --base-port`, which takes those behind the first one too."""

from penstock.client.local.ports import free_ports, ports_from


def base_port(nodes: int = 1) -> int:
    """Return the first of three ports for each node. All are reserved, and none is one that connections may get."""
    while True:
        (first,) = free_ports(1)
        if ports_from(first + 1, 3 * nodes - 1)[-1] == first + 3 * nodes - 1:
            return first
