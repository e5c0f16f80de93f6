"""Meters what clients use of their quotas, and computes how long they must pause. Loop thread only.

Without quotas, and while no operator is measuring usage (see `usage`), this costs only a look at two empty tables.

A `key` is the name of a quota, such as `producer_byte_rate`. A measurement lists what each client (`caller`) has used.
"""

import types
from collections.abc import Callable, Coroutine, Generator, Iterator, Mapping
from contextlib import contextmanager
from time import perf_counter
from typing import Any, Protocol

from penstock.node.guard.quotas.accounts import BURST_S, QuotaAccounts
from penstock.node.guard.quotas.rules import REQUESTS, EffectiveQuota, by_address, rules_for, rules_of_address
from penstock.node.guard.quotas.usage import MeteredCaller, UsageMeasurement
from penstock.node.process.clock import loop_s
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.quotas import Limits, QuotaTable

MAX_MEASURES = 10
"""The maximum number of concurrent usage measurements. Each slows all clients slightly."""


class ListedClientConnection(Protocol):
    """A connection or a stream whose client is listed in measurements, even if it is idle."""

    @property
    def caller(self) -> MeteredCaller | None:
        """The client to which the connection belongs."""
        ...


class QuotaManager:
    """The quotas in effect at this node, and its clients' usage. `table` returns the quotas in the latest metadata."""

    def __init__(self, table: Callable[[], QuotaTable], now_s: Callable[[], float] = loop_s) -> None:
        self.table = table
        self.now_s = now_s
        self.accounts = QuotaAccounts()  # how much of each quota is used up
        self.measures: tuple[UsageMeasurement, ...] = ()
        """The usage measurements that are running."""
        self.connected: set[ListedClientConnection] = set()
        """The open connections, whose clients are listed even while they use nothing."""
        # The table last seen, and its quotas by address.
        self._addresses: tuple[QuotaTable, Mapping[str, Limits]] = {}, {}

    def of_address(self, ip: str) -> Limits:
        """Return the quotas of a client's address. The table is scanned only when it has changed."""
        table = self.table()
        if table is not self._addresses[0]:
            self._addresses = table, by_address(table)
        return rules_of_address(self._addresses[1], ip)

    def meter(self, user: str, client_id: str, caller: MeteredCaller | None = None) -> QuotaMeter:
        """Return the meter of a client. Without `caller`, measurements do not list it."""
        return QuotaMeter(self, user, client_id, caller)

    @contextmanager
    def measuring(self) -> Iterator[UsageMeasurement]:
        """Measure what clients use for the duration of the context. Raises OVERLOADED."""
        if len(self.measures) >= MAX_MEASURES:
            text = f"{MAX_MEASURES} others ask this node just now who uses it; try again"
            raise PenstockError(Reason.OVERLOADED, text)
        measure = UsageMeasurement()
        self.measures = (*self.measures, measure)
        try:
            yield measure
        finally:
            self.measures = tuple(other for other in self.measures if other is not measure)


class QuotaMeter:
    """The meter that charges one client of a user. Clients that share a quota may have several meters."""

    __slots__ = ("_quotas", "_rules", "_table", "caller", "client_id", "user")

    def __init__(self, quotas: QuotaManager, user: str, client_id: str, caller: MeteredCaller | None = None) -> None:
        self._quotas = quotas
        self.user = user
        self.client_id = client_id
        self.caller = caller
        self._table: QuotaTable | None = None
        self._rules: Mapping[str, EffectiveQuota] = {}

    @property
    def is_noted(self) -> bool:
        """Whether usage must be recorded: some quota exists, or a usage measurement is running."""
        return bool(self._quotas.measures or self._quotas.table())

    def has_limit(self, key: str) -> bool:
        """Whether a quota with this key applies to the client."""
        return self._rule(key) is not None

    def charge(self, key: str, amount: float) -> float:
        """Charge what the client has used. Return how many seconds it must pause, or 0 if it is within its quota."""
        rule = self._rule(key)
        pause_s = 0.0 if rule is None else self._quotas.accounts.charge(rule, amount, self._quotas.now_s())
        if self.caller is not None:
            for measure in self._quotas.measures:
                use = measure.use_of(self.caller)
                use.charge(key, amount)
                if pause_s:
                    use.slowed_by.add(key)
        return pause_s

    def count_request(self) -> None:
        """Count one request of the client."""
        if self.caller is not None:
            for measure in self._quotas.measures:
                measure.use_of(self.caller).requests += 1

    def charge_time(self, seconds: float) -> float:
        """Charge the time for which the client has kept the event loop busy."""
        # The quota is a percentage, so one second of the event loop counts as 100.
        return self.charge(REQUESTS, 100 * seconds)

    def pause_s(self, key: str) -> float:
        """Return how many seconds the client must still pause for what it has used."""
        rule = self._rule(key)
        return 0.0 if rule is None else self._quotas.accounts.pause_s(rule, self._quotas.now_s())

    def at_once(self, key: str, most: int) -> int:
        """Return `most`, capped at the amount that an idle client may use at once without being throttled."""
        rule = self._rule(key)
        return most if rule is None else max(1, min(most, int(rule.limit * BURST_S)))

    def _rule(self, key: str) -> EffectiveQuota | None:
        table = self._quotas.table()
        if not table:
            return None
        if table is not self._table:
            self._table = table
            self._rules = rules_for(table, self.user, self.client_id)
        return self._rules.get(key)


UNLIMITED = QuotaManager(dict)
"""A manager without any quotas, for services that run outside a node."""


# ---- request time
# Request time is the time for which a coroutine keeps the event loop busy, excluding the time that it waits.


@types.coroutine
def timed[T](work: Coroutine[Any, Any, T], spent: Callable[[float], object]) -> Generator[Any, Any, T]:
    """Do the work, and report the seconds of each of its steps. To be awaited."""
    sent: Any = None
    thrown: BaseException | None = None
    while True:
        began = perf_counter()
        try:
            waits_for = work.send(sent) if thrown is None else work.throw(thrown)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            spent(perf_counter() - began)
        sent = thrown = None
        try:
            sent = yield waits_for
        except BaseException as error:  # noqa: BLE001  the work handles it, also a cancellation
            thrown = error
