"""Computes the traffic through a link's proxy from Toxiproxy's counters (ended connections) and the kernel's (open).

The sum is not exact: a connection that ends at this moment may be missing, and Toxiproxy does not count data sent to a
peer that has failed.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from penstock.chaos.sockets import Connection

_SAMPLE = re.compile(r"^toxiproxy_proxy_(received|sent)_bytes_total\{(.*)\} (\S+)$", re.MULTILINE)
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')
_ANY_ADDRESS = {"0.0.0.0", "::", ""}  # noqa: S104  compared with, not listened on


@dataclass(frozen=True, slots=True)
class Flow:
    """Bytes in one direction since the proxy was created: `received` and `sent` by the proxy."""

    received: int = 0
    sent: int = 0


@dataclass(frozen=True, slots=True)
class Traffic:
    """The traffic of one link. Of open connections it has only what the client sent (`upstream.received`) and received
    (`downstream.sent`), and only if the kernel reports it."""

    upstream: Flow = Flow()
    """From the source to the target."""
    downstream: Flow = Flow()
    dialled_from: frozenset[tuple[str, int]] | None = None
    """The source's ends of open connections; None if not known."""


type Counters = Mapping[tuple[str, str, str], Flow]
"""Traffic by proxy, listen address and direction."""


def parse_counters(text: str) -> Counters:
    """Read Toxiproxy's metrics."""
    totals: dict[tuple[str, str, str], dict[str, int]] = defaultdict(dict)
    for counter, labels, value in _SAMPLE.findall(text):
        label_values = dict(_LABEL.findall(labels))
        flow = totals[label_values["proxy"], label_values["listener"], label_values["direction"]]
        flow[counter] = flow.get(counter, 0) + int(float(value))
    return {key: Flow(**flow) for key, flow in totals.items()}


def of_proxy(name: str, listen: str, counters: Counters, connections: Iterable[Connection] | None) -> Traffic:
    """Combine the counters of one proxy."""
    up, down = (counters.get((name, listen, stream), Flow()) for stream in ("upstream", "downstream"))
    if connections is None:
        return Traffic(up, down)
    address, _, port = listen.rpartition(":")
    address = address.strip("[]")
    accepted = [
        connection
        for connection in connections
        if connection.local[1] == int(port) and (address in _ANY_ADDRESS or connection.local[0] == address)
    ]
    return Traffic(
        Flow(up.received + sum(connection.received for connection in accepted), up.sent),
        Flow(down.received, down.sent + sum(connection.sent for connection in accepted)),
        frozenset(connection.remote for connection in accepted),
    )
