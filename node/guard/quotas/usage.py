"""Measures the bytes, requests and time that each client uses at this node, while an operator asks for it. Pure."""

from collections.abc import Iterable
from typing import NamedTuple

from penstock.node.guard.quotas.rules import CONSUMED, PRODUCED, REQUESTS

GRPC, KAFKA = "grpc", "kafka"
MAX_COUNTED = 10_000
"""How many connections are counted separately. The usage of further ones is added up."""
MAX_ADDRESSES = 20
"""How many addresses are reported for one client."""
MAX_NAME = 200
"""How many characters of a name are kept. Kafka's clients may send a client id of 32 kB."""


class MeteredClient(NamedTuple):
    """A user with a client id and a protocol: the unit by which usage is reported."""

    user: str
    client_id: str
    protocol: str


class MeteredCaller(NamedTuple):
    """A client at one of its connections."""

    client: MeteredClient
    host: str
    connection: str
    """Distinguishes the connections of a protocol."""


_TOO_MANY = MeteredCaller(MeteredClient("", "", ""), "", "")


def caller_of(user: str, client_id: str, protocol: str, host: str, connection: str) -> MeteredCaller:
    """Return a caller, with its names truncated."""
    return MeteredCaller(MeteredClient(user[:MAX_NAME], client_id[:MAX_NAME], protocol), host, connection)


class UsageCounters:
    """The bytes, requests and time that a client has used."""

    __slots__ = ("busy_s", "consumed", "produced", "requests", "slowed_by")

    def __init__(self) -> None:
        self.produced = 0.0
        self.consumed = 0.0
        self.requests = 0
        self.busy_s = 0.0
        """The time for which the client has kept the node's event loop busy."""
        self.slowed_by: set[str] = set()
        """Keys of quotas that were exceeded."""

    def charge(self, key: str, amount: float) -> None:
        """Add an amount to the counter that belongs to this quota key."""
        if key == PRODUCED:
            self.produced = max(0.0, self.produced + amount)  # a refund may predate this measurement
        elif key == CONSUMED:
            self.consumed += amount
        elif key == REQUESTS:
            self.busy_s += amount / 100

    @property
    def is_recent(self) -> bool:
        """Whether the client has sent requests or bytes. Time alone may be from a request before the measurement."""
        return bool(self.requests or self.produced or self.consumed)

    def add(self, other: UsageCounters) -> None:
        """Add the counts of `other`."""
        self.produced += other.produced
        self.consumed += other.consumed
        self.requests += other.requests
        self.busy_s += other.busy_s
        self.slowed_by |= other.slowed_by


class ClientUsageTotal:
    """The usage of a client at all its connections."""

    __slots__ = ("client", "connections", "hosts", "use")

    def __init__(self, client: MeteredClient) -> None:
        self.client = client
        self.use = UsageCounters()
        self.hosts: set[str] = set()
        self.connections: set[str] = set()

    @property
    def rank(self) -> tuple[float, int, MeteredClient]:
        """The sort key that puts the busiest client first."""
        return -(self.use.produced + self.use.consumed), -self.use.requests, self.client


class UsageMeasurement:
    """A running measurement of what each client uses."""

    def __init__(self) -> None:
        self._uses: dict[MeteredCaller, UsageCounters] = {}

    def use_of(self, caller: MeteredCaller) -> UsageCounters:
        """Return the counters for a caller's usage."""
        use = self._uses.get(caller)
        if use is None:
            if len(self._uses) >= MAX_COUNTED:
                caller = _TOO_MANY
            use = self._uses.setdefault(caller, UsageCounters())
        return use

    def clients(
        self, connected: Iterable[MeteredCaller], most: int
    ) -> tuple[list[ClientUsageTotal], UsageCounters | None]:
        """Return the busiest clients in descending order, and the total of all others, or None if there are no others.

        `connected` are the callers that are connected now, which may have used nothing.
        """
        totals: dict[MeteredClient, ClientUsageTotal] = {}
        active = (caller for caller, use in self._uses.items() if use.is_recent and caller is not _TOO_MANY)
        for caller in {*connected, *active}:
            total = totals.setdefault(caller.client, ClientUsageTotal(caller.client))
            total.hosts.add(caller.host)
            total.connections.add(caller.connection)
            if (use := self._uses.get(caller)) is not None:
                total.use.add(use)
        ranked = sorted(totals.values(), key=lambda total: total.rank)
        rest = [total.use for total in ranked[most:]]
        if _TOO_MANY in self._uses:
            rest.append(self._uses[_TOO_MANY])
        if not rest:
            return ranked, None
        rest_total = UsageCounters()
        for use in rest:
            rest_total.add(use)
        return ranked[:most], rest_total
