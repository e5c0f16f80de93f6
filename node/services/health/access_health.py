"""The warnings that need the access control of all nodes: tokens that end soon, and logins that only some require."""

import datetime as dt
from collections.abc import Callable, Iterable, Iterator

from penstock.internal.v1.conditions_pb2 import AccessReport
from penstock.node.cluster.vitals.conditions import day_text, notice_s, span_text
from penstock.node.guard.access.service_logins import ServiceLoginTable, is_registered
from penstock.node.guard.access.token_uses import TokenUseTable, UsedToken, expiring_in_use
from penstock.node.services.health.wording import cluster_problem
from penstock.raft.metadata.image import MetadataImage
from penstock.v1.cluster_service_pb2 import HealthProblem

NAMED_TOKENS = 100
"""At most this many tokens have a warning, and as many a metric: those that end first."""


class AccessHealthMonitor:
    """This node's part of these warnings, and what it has heard of the others. Loop thread only."""

    def __init__(
        self,
        node_id: int,
        uses: TokenUseTable,
        wall_ms: Callable[[], int],
        *,
        requires_login: bool,
        logins: ServiceLoginTable | None = None,
    ) -> None:
        self.logins = logins
        self._node_id, self._uses, self._wall_ms = node_id, uses, wall_ms
        self._requires_login = {node_id: requires_login}
        """By node, as of its last answer."""

    def own(self) -> AccessReport:
        """Return what this node tells the others."""
        requires_login = self._requires_login[self._node_id]
        return AccessReport(
            node_id=self._node_id,
            requires_login=requires_login,
            token_uses=self._uses.records(),
            service_logins=() if self.logins is None else self.logins.records(),
        )

    def hear(self, reports: Iterable[AccessReport], image: MetadataImage) -> None:
        """Take the reports of all other nodes that have answered."""
        self._requires_login = {self._node_id: self._requires_login[self._node_id]}
        for report in reports:
            self._requires_login[report.node_id] = report.requires_login
            self._uses.merge(one for one in report.token_uses if one.token_id in image.access.token_users)
            if self.logins is not None:
                self.logins.merge(one for one in report.service_logins if is_registered(one, image))

    def tokens(self, image: MetadataImage) -> list[UsedToken]:
        """Return the tokens in use that end first."""
        return expiring_in_use(image.access, self._uses.settled(), self._wall_ms())[:NAMED_TOKENS]

    def warnings(self, image: MetadataImage) -> list[HealthProblem]:
        """Return the warnings."""
        uses, now_ms = self._uses.settled(), self._wall_ms()
        ending = (one for one in expiring_in_use(image.access, uses, now_ms) if now_ms >= _notice_ms(one))
        return [*self._of_logins(), *(_of_token(one, now_ms) for one in list(ending)[:NAMED_TOKENS])]

    def _of_logins(self) -> Iterator[HealthProblem]:
        requiring = sorted(node_id for node_id, requires in self._requires_login.items() if requires)
        if requiring and (lacking := sorted(self._requires_login.keys() - requiring)):
            yield cluster_problem("LOGIN_NOT_REQUIRED_EVERYWHERE", lacking=lacking, requiring=requiring)


def _notice_ms(one: UsedToken) -> int:
    """Return when the warning for a token begins."""
    return one.token.expires_ms - int(1000 * notice_s((one.token.expires_ms - one.token.created_ms) / 1000))


def _of_token(one: UsedToken, now_ms: int) -> HealthProblem:
    names, ends_ms = {"user": one.user, "token_id": one.token.token_id}, one.token.expires_ms
    facts = {"left": _span(ends_ms - now_ms)} if ends_ms > now_ms else {"case": "ended"}
    day = day_text(dt.datetime.fromtimestamp(ends_ms / 1000, dt.UTC))
    warning = cluster_problem(
        "TOKEN_EXPIRING", names, **names, **facts, day=day, unused=_span(now_ms - one.use.last_ms)
    )
    warning.age_ms = max(0, now_ms - max(_notice_ms(one), one.use.first_ms))
    return warning


def _span(time_ms: int) -> str:
    return span_text(dt.timedelta(milliseconds=max(0, time_ms)))
