"""When the cluster's own tokens were used, and which of them are still in use (ADR 102). Pure.

Times are wall-clock ms. Merging what another node knows may be repeated, in any order.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from penstock.internal.v1 import conditions_pb2 as pb
from penstock.raft.metadata.access import AccessControlImage, TokenInfo

MAX_TOKENS = 20_000
"""Of more tokens than this, those that were used longest ago are forgotten."""
REFUSED_MS = 86_400_000
"""A token that has ended counts as in use for this long after its end, and after a caller was refused for it."""
QUIET_MS, QUIET_SHARE = 3_600_000, 0.02
"""A replaced token is out of use after this long, or after this share of its life if that is less."""


class TokenUse(NamedTuple):
    """When a token was used."""

    first_ms: int
    last_ms: int
    longest_pause_ms: int = 0

    def merged(self, other: TokenUse) -> TokenUse:
        """Return the uses of both. The time between them is a pause."""
        between_ms = max(self.first_ms, other.first_ms) - min(self.last_ms, other.last_ms)
        pause_ms = max(self.longest_pause_ms, other.longest_pause_ms, between_ms)
        return TokenUse(min(self.first_ms, other.first_ms), max(self.last_ms, other.last_ms), pause_ms)


class UsedToken(NamedTuple):
    """A token, with its owner and its uses."""

    user: str
    token: TokenInfo
    use: TokenUse


class TokenUseTable:
    """The uses of tokens that this node has seen, or has heard of."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._uses: dict[str, TokenUse] = {}
        self._noted: dict[str, int] = {}
        """The first use of each token since the last `settled`, so that further requests cost only a lookup."""

    def note(self, token_id: str) -> None:
        """Record that a caller has shown this token now. An empty id stands for other credentials."""
        if token_id and token_id not in self._noted:
            self._noted[token_id] = self._wall_ms()

    def merge(self, records: Iterable[pb.TokenUse]) -> None:
        """Add what another node, or an earlier run of this one, has recorded."""
        for one in records:
            self._add(one.token_id, TokenUse(one.first_ms, one.last_ms, one.longest_pause_ms))

    def settled(self) -> Mapping[str, TokenUse]:
        """Return all uses by token id. The times are as exact as the calls of this method are frequent."""
        noted, self._noted = self._noted, {}
        for token_id, at_ms in noted.items():
            self._add(token_id, TokenUse(at_ms, at_ms))
        return self._uses

    def records(self) -> list[pb.TokenUse]:
        """Return all uses, for `merge`."""
        return [pb.TokenUse(token_id=token_id, **use._asdict()) for token_id, use in self.settled().items()]

    def prune(self, access: AccessControlImage) -> None:
        """Forget the tokens that were revoked, and those beyond MAX_TOKENS. `access` must be current."""
        kept = [(token_id, use) for token_id, use in self.settled().items() if token_id in access.token_users]
        self._uses = dict(sorted(kept, key=lambda pair: pair[1].last_ms)[-MAX_TOKENS:])

    def _add(self, token_id: str, use: TokenUse) -> None:
        self._uses[token_id] = self._uses.get(token_id, use).merged(use)


def expiring_in_use(access: AccessControlImage, uses: Mapping[str, TokenUse], now_ms: int) -> list[UsedToken]:
    """Return the tokens that have an end and are in use, the earliest end first.

    A token that was ever used is in use, however long ago that was, until it is replaced. After its end, it is in use
    for another day, and while callers still show it.
    """
    by_user: dict[str, list[UsedToken]] = {}
    for token_id, use in uses.items():
        if (user := access.token_users.get(token_id)) is not None:
            by_user.setdefault(user, []).append(UsedToken(user, access.users[user].tokens[token_id], use))
    found = (one for tokens in by_user.values() for one in _in_use(tokens, now_ms))
    return sorted(found, key=lambda one: (one.token.expires_ms, one.token.token_id))


def _in_use(of_user: list[UsedToken], now_ms: int) -> Iterator[UsedToken]:
    for one in of_user:
        ends_ms, last_ms = one.token.expires_ms, one.use.last_ms
        is_wanted = ends_ms > 0 and now_ms - max(ends_ms, last_ms) <= REFUSED_MS
        if is_wanted and not any(_has_replaced(other, one, now_ms) for other in of_user):
            yield one


def _has_replaced(new: UsedToken, old: UsedToken, now_ms: int) -> bool:
    """Whether a token that lasts longer came into use later, and the old one has fallen silent since."""
    if 0 < new.token.expires_ms <= old.token.expires_ms:
        return False
    if new.use.first_ms < old.use.first_ms or new.use.last_ms < old.use.last_ms:
        return False
    quiet_ms = min(QUIET_MS, QUIET_SHARE * (old.token.expires_ms - old.token.created_ms))
    if old.use.last_ms > new.use.first_ms:  # both were in use: a job that runs rarely may still have the old one
        quiet_ms = max(quiet_ms, 2 * old.use.longest_pause_ms)
    return now_ms - old.use.last_ms > quiet_ms
