"""Enforces quotas, whatever the protocol: delays or refuses requests and new connections."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from penstock.node.guard.quotas.meter import QuotaManager, QuotaMeter
from penstock.node.guard.quotas.rules import CONNECTIONS, CREATED, PRODUCED, REQUESTS, EffectiveQuota
from penstock.protocol.errors import RETRY_AFTER, PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.quotas import QuotaEntity

# ---- requests
#
# A request whose client is above a quota waits, or is refused if that would take too long.
#
# A write is charged when its request is queued, and it begins when the quota has covered all earlier charges. So the
# connections, streams and calls that share a quota take turns, and none begins at the expense of a later one.

THROTTLE_KEY = "penstock-throttle-time-ms"
"""The metadata key or header that says how long a call was throttled."""
PATIENCE_S = 10.0
"""The longest that a call waits, unless its deadline is earlier. No request joins a queue that is longer than this."""
LOOK_S = 1.0
"""How often a waiting request checks whether its quota was raised."""

type Tell = Callable[[float, str], None]
"""Tells a client how many seconds it has yet to wait, and the key of the quota."""


def pause_of(meter: QuotaMeter, keys: Iterable[str], patience_s: float = PATIENCE_S) -> float:
    """Return how many seconds a call must wait for what its client has used of these quotas. Raises THROTTLED."""
    pause_s, key = max((meter.pause_s(key), key) for key in keys)
    if pause_s > patience_s:
        raise _throttled(meter, key, pause_s)
    return pause_s


def debt_of(meter: QuotaMeter, key: str) -> tuple[float, str]:
    """Return how many seconds a request with bytes of this kind must wait, and the key of the limiting quota."""
    return max((meter.pause_s(key), key), (meter.pause_s(REQUESTS), REQUESTS))


async def paid(meter: QuotaMeter, key: str, tell: Tell = lambda *_: None) -> None:
    """Wait until the client's usage so far fits its quota."""
    left_s, quota = debt_of(meter, key)
    while left_s > 0:
        tell(left_s, quota)
        await asyncio.sleep(min(left_s, LOOK_S))
        debt_s, quota = debt_of(meter, key)
        left_s = min(left_s - LOOK_S, debt_s)


@contextmanager
def in_line(meter: QuotaMeter, size: int) -> Iterator[None]:
    """Charge the bytes of a write, and refund them if the request ends while it waits."""
    meter.charge(PRODUCED, size)
    try:
        yield
    except BaseException:
        meter.charge(PRODUCED, -size)
        raise


async def turn_to_write(meter: QuotaMeter, size: int, tell: Tell) -> None:
    """Wait until a stream may write this many bytes, and charge them."""
    while (debt := debt_of(meter, PRODUCED))[0] > PATIENCE_S:
        tell(*debt)
        await asyncio.sleep(LOOK_S)
    with in_line(meter, size):
        if debt[0]:
            tell(*debt)
            await asyncio.sleep(debt[0])


def _throttled(meter: QuotaMeter, key: str, pause_s: float) -> PenstockError:
    """Make the error for a client that would have to wait too long."""
    client = f" with client id {meter.client_id!r}" if meter.client_id else ""
    text = f"user {meter.user!r}{client} is above its {key} at this node; try again in {pause_s:.1f} s"
    return PenstockError(Reason.THROTTLED, text, {"quota": key, RETRY_AFTER: str(round(1000 * pause_s))})


# ---- new connections, at all ports where the node accepts them itself


def admit(quotas: QuotaManager, host: str, connected: Iterable[str]) -> float | None:
    """Decide about a new connection from an address. `connected`: the addresses of a port's other connections.

    Return how many seconds to wait before its first request, or None to refuse it.
    """
    if not quotas.table():
        return 0.0
    limits = quotas.of_address(host)
    if CONNECTIONS in limits and sum(other == host for other in connected) >= limits[CONNECTIONS]:
        return None
    if CREATED not in limits:
        return 0.0
    return quotas.accounts.charge(EffectiveQuota(CREATED, QuotaEntity(ip=host), limits[CREATED]), 1, quotas.now_s())
