"""Shares of a limit that callers have in common, so that one cannot shut the others out (ADR 112). Pure.

Up to the limit, anybody gets a share. Beyond it lies a headroom, of which a holder gets one more only while it has
fewer than are left. So a lone holder has exactly the limit, the first other one gets half of the headroom, the next a
quarter, and so on. Nothing is taken away from anybody.
"""


def with_headroom(limit: int) -> int:
    """Return how many all holders can have together."""
    return limit + limit // 2


def gets_share(limit: int, used: int, own: int) -> bool:
    """Return whether a holder gets one more. `used` counts those of all holders, and `own` its part of them."""
    return used < limit or own < with_headroom(limit) - used
