"""Which tokens health announces, and what it says if only some nodes require a login."""

from dataclasses import replace

import pytest

from penstock.internal.v1.conditions_pb2 import AccessReport
from penstock.node.guard.access import token_uses
from penstock.node.guard.access.authentication import Authenticator
from penstock.node.guard.access.identity import hash_of, token_text
from penstock.node.guard.access.token_uses import TokenUseTable
from penstock.node.services.health.access_health import AccessHealthMonitor
from penstock.protocol.errors import PenstockError
from penstock.protocol.health_advice import advice_for
from penstock.raft.metadata.access import NO_ACCESS_TABLE, TokenInfo, UserInfo
from penstock.raft.metadata.image import EMPTY_IMAGE

pytestmark = pytest.mark.long

DAY_MS = 86_400_000


class Cluster:
    """Two nodes, of which the first reports. Times are in days. The token `old` of `shop` lasts from day 0 to 90."""

    def __init__(self):
        self.day, self.tokens = 0, {}
        self.uses = {node: TokenUseTable(self.now_ms) for node in (1, 2)}
        self.nodes = {
            node: AccessHealthMonitor(node, uses, self.now_ms, requires_login=True) for node, uses in self.uses.items()
        }
        self.create("old", 0, 90)

    def now_ms(self):
        return int(self.day * DAY_MS)

    def create(self, token_id, first_day, last_day, user="shop"):
        secret = hash_of(token_text(token_id, b"secret"))
        self.tokens[token_id] = user, TokenInfo(token_id, secret, first_day * DAY_MS, last_day * DAY_MS)

    @property
    def image(self):
        owners = {token_id: user for token_id, (user, _) in self.tokens.items()}
        users = {
            name: UserInfo(name, tokens={key: token for key, (user, token) in self.tokens.items() if user == name})
            for name in owners.values()
        }
        return replace(EMPTY_IMAGE, access=replace(NO_ACCESS_TABLE, users=users, token_users=owners))

    def use(self, token_id, *days, node=1, secret=b"secret"):
        authenticator = Authenticator(lambda: self.image.access, str, self.now_ms, None, self.uses[node].note)
        for day in days:
            self.day = day
            self.uses[node].settled()
            authenticator.by_token("::1", token_text(token_id, secret))

    def warnings(self, day):
        self.day = day
        self.nodes[1].hear([self.nodes[2].own()], self.image)
        return self.nodes[1].warnings(self.image)

    def announced(self, day):
        return [one.metadata["token_id"] for one in self.warnings(day)]


@pytest.fixture
def cluster():
    return Cluster()


@pytest.mark.parametrize("node", [1, 2])
def test_a_token_that_was_used_once_is_announced_for_the_last_fifth_of_its_life(cluster, node):
    cluster.use("old", 1, node=node)
    assert cluster.announced(71.9) == []
    assert [one.token.expires_ms for one in cluster.nodes[1].tokens(cluster.image)] == [90 * DAY_MS]
    (warning,) = cluster.warnings(73)
    assert (warning.reason, warning.age_ms) == ("TOKEN_EXPIRING", DAY_MS)
    assert warning.message == (
        "the token old of user 'shop' ends in 17 days, on 1970-04-01 00:00 UTC, and was last used 72 days ago"
    )
    assert advice_for(warning).remedy.split("`")[1::2] == [
        "penstock user token create shop --expires 90d",
        "penstock user token revoke old",
    ]


def test_tokens_that_are_unused_revoked_or_far_from_their_end_are_not_announced(cluster):
    for user, last_day in {"revoked": 90, "endless": 0, "distant": 2**62 // DAY_MS}.items():
        cluster.create(user, 0, last_day, user)
        cluster.use(user, 1)
    del cluster.tokens["revoked"]
    with pytest.raises(PenstockError):
        cluster.use("old", 2, secret=b"wrong")
    assert cluster.announced(89) == []


def test_a_long_life_has_a_notice_of_30_days(cluster):
    cluster.create("year", 0, 365)
    cluster.use("year", 1)
    assert (cluster.announced(334), cluster.announced(336)) == ([], ["year"])


@pytest.mark.parametrize("last_day", [165, 0])
def test_a_replaced_token_is_announced_until_its_successor_is_used_at_any_node(cluster, last_day):
    cluster.use("old", 1, 30, 75)
    cluster.create("new", 75, last_day)
    assert cluster.announced(76) == ["old"]
    cluster.use("new", 76, node=2)
    assert cluster.announced(76) == []
    assert "old" not in [one.token.token_id for one in cluster.nodes[1].tokens(cluster.image)]


def test_a_token_is_announced_until_the_last_of_its_programs_has_changed_over(cluster):
    cluster.create("new", 75, 165)
    for step in range(100):
        cluster.use("old", 75 + step / 100)
        cluster.use("new", 75 + step / 100)
        assert cluster.announced(75.005 + step / 100) == ["old"]
    assert cluster.announced(76.1) == []


def test_a_monthly_job_that_shares_its_user_is_not_taken_for_replaced(cluster):
    cluster.create("new", 10, 200)
    for token_id, day in (("old", 1), ("new", 10), ("old", 31), ("old", 61), ("new", 85)):
        cluster.use(token_id, day)
    assert cluster.announced(85) == ["old"]


@pytest.mark.parametrize(
    ("user", "last_day", "uses"),
    [
        pytest.param("other", 200, [("old", 1), ("new", 2)], id="of another user"),
        pytest.param("shop", 89, [("old", 1), ("new", 2)], id="that ends sooner"),
        pytest.param("shop", 200, [("new", 1), ("old", 2), ("new", 80)], id="that was in use before"),
        pytest.param("shop", 200, [("old", 1), ("new", 2), ("old", 3)], id="that was only tried"),
    ],
)
def test_no_successor_is_a_token(cluster, user, last_day, uses):
    cluster.create("new", 0, last_day, user)
    for token_id, day in uses:
        cluster.use(token_id, day)
    assert "old" in cluster.announced(80)


def test_a_token_that_has_ended_is_announced_while_callers_show_it(cluster):
    cluster.use("old", 89)
    assert cluster.announced(90) == ["old"], "a nightly job has not noticed yet"
    with pytest.raises(PenstockError, match="has expired"):
        cluster.use("old", 90.5)
    (warning,) = cluster.warnings(91)
    assert warning.message.endswith("ended on 1970-04-01 00:00 UTC, and was last shown 12 hours ago")
    assert advice_for(warning).effect == "the programs that use it are refused"
    assert cluster.announced(92) == []


def test_revoked_tokens_are_forgotten_and_then_those_that_were_used_longest_ago(cluster, monkeypatch):
    monkeypatch.setattr(token_uses, "MAX_TOKENS", 2)
    for day, token_id in enumerate("abcd"):
        cluster.create(token_id, 0, 90)
        cluster.use(token_id, day)
    del cluster.tokens["d"]
    cluster.uses[1].prune(cluster.image.access)
    assert cluster.uses[1].settled().keys() == {"b", "c"}


@pytest.mark.parametrize(
    ("own", "others", "said"),
    [
        (True, [True, True], []),
        (False, [False, False], []),
        (True, [], []),  # older nodes do not say
        (True, [False, True], ["brokers [2] do not require a login, although brokers [1, 3] do"]),
        (False, [False, True], ["brokers [1, 2] do not require a login, although brokers [3] do"]),
    ],
)
def test_health_warns_if_only_some_nodes_require_a_login(own, others, said):
    monitor = AccessHealthMonitor(1, TokenUseTable(int), int, requires_login=own)
    monitor.hear([AccessReport(node_id=9, requires_login=not own)], EMPTY_IMAGE)  # it has left since
    monitor.hear([AccessReport(node_id=node, requires_login=one) for node, one in enumerate(others, 2)], EMPTY_IMAGE)
    assert [one.message for one in monitor.warnings(EMPTY_IMAGE)] == said
