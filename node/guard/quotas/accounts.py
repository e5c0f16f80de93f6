"""Who has used how much of its quotas. Pure.

An account is the time up to which it has paid, if it went on at its quota. Whoever is idle has credit for BURST_S, so
an account that is older than that is as good as a new one and can be forgotten. This is the generic cell rate
algorithm, a token bucket without a timer. When a quota is raised, what is owed is paid at the new one.

Invariant: an account is never more than LONGEST_PAUSE_S ahead, or LONGEST_DEBT_S if it counts bytes.
"""

from penstock.node.guard.quotas.rules import CONSUMED, PRODUCED, EffectiveQuota
from penstock.raft.metadata.quotas import QuotaEntity

BURST_S = 1.0
"""A client that was idle may use this much of its quota at once."""
LONGEST_PAUSE_S = 60.0
"""Time and connections that a client has used beyond this are forgotten: trying again would add to them for ever."""
LONGEST_DEBT_S = 86_400.0
"""The same for bytes, which a client in debt cannot add to. So a quota holds also for batches far above it."""
MAX_ACCOUNTS = 100_000
"""If more than so many clients are busy within a second, the others share one account for each quota."""
FIRST_SWEEP = 1_024
OTHERS = QuotaEntity()


class QuotaAccounts:
    """The token buckets of all who have a quota. Times are seconds of any clock that never goes back."""

    def __init__(self) -> None:
        self._paid: dict[tuple[str, QuotaEntity], tuple[float, float]] = {}
        """Up to which time, and at which quota."""
        self._sweep_at = FIRST_SWEEP
        self._swept_s = 0.0

    def charge(self, rule: EffectiveQuota, amount: float, now_s: float) -> float:
        """Note what a client has used, or give it back if negative. Return how many seconds the client must pause."""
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
        """Return the key of an account. Makes room for it if it is a new one."""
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
