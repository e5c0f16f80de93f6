"""The budget of the writes that wait for stalled partitions, and how tenants share it. Pure.

A tenant is a user, or without a login all topics whose names are equal up to the first dot.
"""

from collections import Counter
from typing import NamedTuple

FAIR_SHARE = 1 / 8
"""A tenant may use this part of a limit although others have filled it. So it outlasts an election of its own while
another tenant floods the node."""
HEADROOM = 1 / 2
"""The step by which the exceptions may exceed a limit. It holds the fair shares of four tenants. They need a bound,
because a client without a login can be any number of tenants."""
RAMP_BYTES = 4 << 20
"""The window grows by this much with each check, so that a short halt of a busy node lets in no burst."""


class Charge(NamedTuple):
    """What one write uses of the budget."""

    tenant: str
    size: int
    memory: int


class StallBudget:
    """Counts bytes and memory by write and by tenant. Callers ask first, so one write may cross a limit.

    | bytes are granted to          | while all use less than               |
    | a new write                   | the window, which ramps up to `limit` |
    | a write in flight             | `limit` and one HEADROOM              |
    | a tenant below its fair share | `limit` and two HEADROOMs             |

    Writes in flight get more than new ones because the node has them already, and they would block healthy partitions.
    Tenants below their share get more again, so that the writes in flight of another cannot use up their headroom.
    """

    def __init__(self, limit: int, memory_limit: int) -> None:
        self.limit, self.used = limit, 0
        """The same bytes as `InFlightLimit` counts, so that the budget holds as many writes as that would."""
        self.memory_limit, self.memory_used = memory_limit, 0
        """The memory of unary calls, queued ones too. That of small records is several times their bytes."""
        self.charges: dict[object, Charge] = {}
        self._window = 0
        self._bytes_of, self._memory_of = Counter[str](), Counter[str]()

    def ramp(self, *, is_stalled: bool) -> None:
        """Widen the window at a check that finds a stalled partition. Close it at any other."""
        self._window = min(self.limit, max(self._window, RAMP_BYTES) + RAMP_BYTES) if is_stalled else 0

    def fits_new(self, tenant: str) -> bool:
        """Whether a write may begin."""
        if self.used < self._window:
            return True
        return self._bytes_of[tenant] < self.limit * FAIR_SHARE and self.used < self.limit * (1 + 2 * HEADROOM)

    def fits_in_flight(self, tenant: str) -> bool:
        """Whether a write that has begun may be charged."""
        return self.used < self.limit * (1 + HEADROOM) or self.fits_new(tenant)

    def has_memory(self, tenant: str) -> bool:
        """Whether there is memory for one more unary call."""
        is_below_share = self._memory_of[tenant] < self.memory_limit * FAIR_SHARE
        return self.memory_used < self.memory_limit * (1 + HEADROOM if is_below_share else 1)

    def charge(self, write_id: object, tenant: str, size: int, memory: int = 0) -> None:
        """Begin to count a write."""
        self.charges[write_id] = Charge(tenant, size, memory)
        self._count(tenant, size, memory)

    def resize(self, write_id: object, change: int) -> None:
        """Count more bytes of a write, or fewer."""
        tenant, size, memory = self.charges[write_id]
        self.charges[write_id] = Charge(tenant, size + change, memory)
        self._count(tenant, change, 0)

    def release(self, write_id: object) -> None:
        """Stop counting a write, if it counts."""
        if (charge := self.charges.pop(write_id, None)) is not None:
            self._count(charge.tenant, -charge.size, -charge.memory)

    def _count(self, tenant: str, size: int, memory: int) -> None:
        self.used += size
        self.memory_used += memory
        for totals, change in ((self._bytes_of, size), (self._memory_of, memory)):
            totals[tenant] += change
            if not totals[tenant]:
                del totals[tenant]
