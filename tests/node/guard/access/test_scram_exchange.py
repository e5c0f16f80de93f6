"""Logins by SCRAM, with the example of RFC 7677 and with messages that no client sends."""

import base64
import contextlib
import hashlib
import hmac

import pytest

from penstock.node.guard.access.scram_exchange import LoginError, ScramExchange
from penstock.protocol.scram import proof_of
from penstock.raft.metadata.access import ScramCredential

pytestmark = pytest.mark.long

SALT = base64.b64decode("W22ZaJ0SNY7soEsUEjb6gQ==")
NONCE = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
FIRST = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO"
FINAL = b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="


def exchange(found: list[str]) -> ScramExchange:
    def find(user: str) -> ScramCredential:
        found.append(user)
        return ScramCredential(1, SALT, 4096, *proof_of("pencil", 1, SALT, 4096))

    return ScramExchange("SCRAM-SHA-256", find, NONCE)


def test_the_example_of_the_rfc() -> None:
    users: list[str] = []
    login = exchange(users)
    assert login.begin(FIRST) == b"r=rOprNGfwEbeRWgbNEkqO" + NONCE.encode() + b",s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
    assert login.end(FINAL) == b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
    assert (login.user, users) == ("user", ["user"])


@pytest.mark.parametrize(
    ("written", "name"), [(b"a=2Cb=3Dc", "a,b=c"), (b"=3D2C", "=2C"), ("grün".encode(), "grün"), (b"a b", "a b")]
)
def test_names_are_escaped(written: bytes, name: str) -> None:
    users: list[str] = []
    exchange(users).begin(b"n,,n=" + written + b",r=abc,tokenauth=true")
    assert users == [name]


@pytest.mark.parametrize(
    "message",
    [
        b"",
        b"\xff",
        b"n,,n=,r=a",
        b"n,,n=a=b,r=a",
        b"n,,n=a",
        b"n,a=other,n=user,r=a",
        b"p=tls-unique,,n=a,r=a",
        b"n,,r=a",
    ],
)
def test_a_first_message_that_is_none(message: bytes) -> None:
    with pytest.raises(LoginError):
        exchange([]).begin(message)


@pytest.mark.parametrize(
    "message",
    [
        b"",
        FINAL.replace(b"p=dH", b"p=dI"),
        FINAL.replace(b"c=biws", b"c=eSws"),
        FINAL.replace(b"rOpr", b"rOps"),
        FINAL[:-4],
        FINAL.partition(b",p=")[0],
        FINAL.partition(b",p=")[0] + b",p=",
        FINAL.partition(b",p=")[0] + ",p=ü".encode(),
    ],
)
def test_a_last_message_that_proves_nothing(message: bytes) -> None:
    login = exchange([])
    login.begin(FIRST)
    with pytest.raises(LoginError):
        login.end(message)


def test_the_last_message_cannot_come_first() -> None:
    with pytest.raises(LoginError):
        exchange([]).end(FINAL)


@pytest.mark.parametrize(("before", "is_taken"), [(b"rOprNGfwEbeRWgbNEkqO", True), (b"other", False)])
def test_librdkafka_before_2_6_1_repeats_its_nonce(before: bytes, is_taken: bool) -> None:
    login = exchange([])
    first = login.begin(FIRST)
    last = b"c=biws,r=" + before + first.split(b",")[0].removeprefix(b"r=")
    key = hmac.digest(hashlib.pbkdf2_hmac("sha256", b"pencil", SALT, 4096), b"Client Key", "sha256")
    signature = hmac.digest(hashlib.sha256(key).digest(), b",".join((FIRST[3:], first, last)), "sha256")
    last += b",p=" + base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True)))
    with contextlib.nullcontext() if is_taken else pytest.raises(LoginError, match="does not fit"):
        assert login.end(last).startswith(b"v=")
