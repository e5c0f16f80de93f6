"""Tracks how much of its quotas each client has used. Pure.

An account is one timestamp: the time by which its usage is paid off at the rate of its quota. An idle client has credit
for BURST_S, so an older account equals a new one and can be dropped. This is the generic cell rate algorithm, a token
bucket without a timer. When a quota is raised, the remaining debt is paid at the new rate.

Invariant: an account is never more than LONGEST_PAUSE_S ahead, or LONGEST_DEBT_S if it counts bytes.
"""

from penstock.node.guard.quotas.rules import CONSUMED, PRODUCED, EffectiveQuota
from penstock.raft.metadata.quotas import QuotaEntity

BURST_S = 1.0
"""A client that was idle may use this many seconds' worth of its quota at once."""
LONGEST_PAUSE_S = 60.0
"""The cap on debt for request time and connections. Without it, a client's retries would add to the debt for ever."""
LONGEST_DEBT_S = 86_400.0
"""The cap on debt for bytes, which a client in debt cannot add to. It is high, so that quotas hold for huge batches."""
MAX_ACCOUNTS = 100_000
"""If more clients than this are active within a second, the others share one account for each quota."""
FIRST_SWEEP = 1_024
"""Idle accounts are dropped only once there are this many accounts."""
OTHERS = QuotaEntity()
"""The payer of the account that clients share when MAX_ACCOUNTS is reached."""


class QuotaAccounts:
    """The token buckets of all clients with a quota. Times are seconds of any monotonic clock."""

    def __init__(self) -> None:
        self._paid: dict[tuple[str, QuotaEntity], tuple[float, float]] = {}
        """For each account: the time by which its usage is paid off, and the quota at which that was computed."""
        self._sweep_at = FIRST_SWEEP
        self._swept_s = 0.0

    def charge(self, rule: EffectiveQuota, amount: float, now_s: float) -> float:
        """Charge what a client has used, or refund a negative amount. Return how many seconds the client must pause."""
        key = self._key(rule, now_s)
        longest_s = LONGEST_DEBT_S if rule.key in {PRODUCED, CONSUMED} else LONGEST_PAUSE_S
        ahead_s = min(self._ahead_s(key, rule, now_s) + amount / rule.limit, longest_s)
        self._paid[key] = now_s + ahead_s, rule.limit
        return max(0.0, ahead_s)

    def pause_s(self, rule: EffectiveQuota, now_s: float) -> float:
        """Return how many seconds a client must still pause for what it has used."""
        return max(0.0, self._ahead_s(self._key(rule, now_s), rule, now_s))

    def __len__(self) -> int:
        return len(self._paid)

    def _ahead_s(self, key: tuple[str, QuotaEntity], rule: EffectiveQuota, now_s: float) -> float:
        if key not in self._paid:
            return -BURST_S
        paid_s, limit = self._paid[key]
        if paid_s > now_s and limit < rule.limit:
            paid_s = now_s + (paid_s - now_s) * limit / rule.limit
            self._paid[key] = paid_s, rule.limit
        return max(paid_s - now_s, -BURST_S)

    def _key(self, rule: EffectiveQuota, now_s: float) -> tuple[str, QuotaEntity]:
        """Return the key of an account. For a new one, idle accounts may be forgotten."""
        key = rule.key, rule.payer
        if key in self._paid or len(self._paid) < self._sweep_at:
            return key
        if self._sweep_at < MAX_ACCOUNTS or now_s - self._swept_s >= BURST_S:
            self._forget_idle(now_s)
        return key if len(self._paid) < MAX_ACCOUNTS else (rule.key, OTHERS)

    def _forget_idle(self, now_s: float) -> None:
        self._paid = {key: paid for key, paid in self._paid.items() if paid[0] > now_s - BURST_S}
        self._swept_s = now_s
        self._sweep_at = min(MAX_ACCOUNTS, max(FIRST_SWEEP, 2 * len(self._paid)))
