"""What callers show of themselves: headers, tokens, certificates, logins. The node knows them or refuses them."""

import asyncio
import base64
import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.node.guard.access.authentication import Authenticator
from penstock.node.guard.access.identity import ANONYMOUS_USER, hash_of, token_text
from penstock.node.guard.access.scram_exchange import LoginError, ScramExchange
from penstock.node.kafka.server.authentication import _bearer, _plain
from penstock.node.settings.access import PrincipalMappingError, default_name, names_by
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import AccessControlImage, ScramCredential, TokenInfo, UserInfo
from tests.fuzz.damage import damaged, few

pytestmark = pytest.mark.long

TOKEN = token_text("00ff", bytes(32))
TABLE = AccessControlImage(
    users={"alice": UserInfo("alice", tokens={"00ff": TokenInfo("00ff", hash_of(TOKEN), 0)})},
    token_users={"00ff": "alice"},
)
BASIC = b"alice:" + TOKEN.encode()
HEADERS = st.one_of(
    damaged(st.just(b"Bearer " + TOKEN.encode())),
    damaged(st.just(b"Basic " + base64.b64encode(BASIC))),
    damaged(st.just(BASIC)).map(lambda text: b"Basic " + base64.b64encode(text)),
)
SUBJECTS = st.lists(
    st.tuples(st.sampled_from(["CN", "OU", "O", "1.2.3"]), st.text(max_size=10)).map("=".join), max_size=4
).map(",".join)
RULES = st.one_of(
    st.text(max_size=30),
    st.text(st.sampled_from("RULE:^$1()[].*+?\\/LU,=C"), max_size=20).map("RULE:{}".format),
    st.tuples(st.sampled_from(["(.*)", "^CN=([^,]+).*$", "a+"]), st.text(st.sampled_from("$109a\\/"), max_size=5)).map(
        lambda parts: f"RULE:{parts[0]}/{parts[1]}/L"
    ),
)


@given(HEADERS)
@few
def test_authorization_headers(header: bytes) -> None:
    """Only the token itself is the user's."""
    text = header.decode("latin-1")
    authenticator = Authenticator(lambda: TABLE, default_name, lambda: 0)
    shown = text.partition(" ")[2].strip()
    try:
        found = asyncio.run(authenticator.identify("host", text, None)).user
    except PenstockError as error:
        found = error.reason.name
    if found == "alice":
        assert shown == TOKEN or base64.b64decode(shown) == BASIC
    else:
        assert found == (Reason.UNAUTHENTICATED.name if text else ANONYMOUS_USER)


@given(st.lists(RULES, max_size=3), SUBJECTS)
@few
def test_names_of_certificates(rules: list[str], subject: str) -> None:
    with contextlib.suppress(PrincipalMappingError):
        name = names_by(rules)(subject)
        assert name is None or name


@given(damaged(st.just(b"n,,n=alice,r=abc")), damaged(st.just(b"c=biws,r=abcxyz,p=" + base64.b64encode(bytes(32)))))
@few
def test_logins_by_scram(first: bytes, last: bytes) -> None:
    """Nobody knows the password, so no login succeeds."""
    login = ScramExchange("SCRAM-SHA-256", lambda _: ScramCredential(1, b"salt", 4096, bytes(32), bytes(32)), "xyz")
    with contextlib.suppress(LoginError):
        login.begin(first)
    with pytest.raises(LoginError):
        login.end(last)


@given(damaged(st.just(b"\0alice\0secret")), damaged(st.just(b"n,,\1auth=Bearer x\1\1")))
@few
def test_logins_in_one_message(plain: bytes, bearer: bytes) -> None:
    for read, message in ((_plain, plain), (_bearer, bearer)):
        with contextlib.suppress(LoginError):
            assert read(message) is not None
