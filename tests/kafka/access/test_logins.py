"""Logins with raw requests: what is accepted, what is refused, and what a connection may do without one."""

import pytest

from penstock.v1 import access_service_pb2 as pb
from tests.access.callers import Caller
from tests.access.provider import Provider
from tests.kafka.access.users import PASSWORD, Users

pytestmark = pytest.mark.long


def test_a_stranger_may_only_log_in(users: Users) -> None:
    with users.stranger() as stranger:
        assert stranger.call("ApiVersions").error_code == 0
        offered = stranger.call("SaslHandshake", mechanism="GSSAPI")
        assert (offered.error_code, offered.mechanisms) == (
            33,
            ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN", "OAUTHBEARER"],
        )
        assert stranger.call("SaslAuthenticate", auth_bytes=b"\0a\0b").error_code == 34
        with pytest.raises(ConnectionError):
            stranger.call("Metadata", topics=None)


def test_a_login_with_bare_tokens(users: Users) -> None:
    """As aiokafka 0.12 does it."""
    name = users.add("of-old")
    with users.stranger() as client:
        assert client.call("SaslHandshake", 0, mechanism="GSSAPI").error_code == 33
        assert client.call("SaslHandshake", 0, mechanism="PLAIN").error_code == 0
        assert client.bare(f"\0{name}\0{PASSWORD}".encode()) == b""
        assert client.call("Metadata", topics=None).topics == []


@pytest.mark.parametrize(
    ("mechanism", "token"),
    [("PLAIN", b"\0root\0wrong"), ("PLAIN", b"x"), ("PLAIN", b""), ("SCRAM-SHA-256", b"n,,"), ("OAUTHBEARER", b"n,,")],
)
def test_a_wrong_bare_token_ends_the_connection(users: Users, mechanism: str, token: bytes) -> None:
    with users.stranger() as stranger:
        assert stranger.call("SaslHandshake", 0, mechanism=mechanism).error_code == 0
        with pytest.raises(ConnectionError):
            stranger.bare(token)


def test_a_request_cannot_take_the_place_of_a_bare_token(users: Users) -> None:
    with users.stranger() as stranger:
        assert stranger.call("SaslHandshake", 0, mechanism="PLAIN").error_code == 0
        with pytest.raises(ConnectionError):
            stranger.call("Metadata", topics=None)


def test_passwords_and_tokens_by_plain(users: Users) -> None:
    alice = users.add("alice")
    with users.connect(alice) as client:
        assert client.call("Metadata", topics=None).topics == []
    with users.connect("root") as client:
        assert client.call("ListGroups").error_code == 0
    messages = [
        f"\0alice\0{PASSWORD}x",
        "\0alice\0",
        f"\0nobody\0{PASSWORD}",
        f"root\0alice\0{PASSWORD}",
        f"\0alice\0{users.token}",
        "alice",
        "",
    ]
    for message in messages:
        with users.stranger() as stranger:
            assert stranger.call("SaslHandshake", mechanism="PLAIN").error_code == 0
            refused = stranger.call("SaslAuthenticate", auth_bytes=message.encode())
            assert refused.error_code == 58, message
            assert refused.error_message.startswith("Authentication failed: ")
            with pytest.raises(ConnectionError):
                stranger.call("Metadata", topics=None)


def test_a_connection_keeps_its_user(users: Users) -> None:
    users.add("bob")
    with users.connect("bob") as client:
        for user, code in (("bob", 0), ("alice", 58)):
            client.call("SaslHandshake", mechanism="PLAIN")
            message = f"\0{user}\0{PASSWORD}".encode()
            assert client.call("SaslAuthenticate", auth_bytes=message).error_code == code


def test_a_login_ends_with_its_password(users: Users) -> None:
    users.add("carol")
    with users.connect("carol") as client:
        assert client.call("ListGroups").error_code == 0
        users.add("carol")  # the same password with another salt
        with pytest.raises(ConnectionError):
            client.call("ListGroups")
    with users.connect("carol") as client:
        assert client.call("ListGroups").error_code == 0


def test_json_web_tokens(users: Users, provider: Provider) -> None:
    """By Kafka's OAUTHBEARER and gRPC's Bearer. A login ends with its token."""
    token = provider.issue("dave")
    with users.stranger() as client:
        assert client.call("SaslHandshake", mechanism="OAUTHBEARER").error_code == 0
        told = client.call("SaslAuthenticate", auth_bytes=f"n,,\1auth=Bearer {token}\1\1".encode())
        assert (told.error_code, told.auth_bytes) == (0, b"")
        assert 3_500_000 < told.session_lifetime_ms < 3_700_000
        assert client.call("ListGroups").error_code == 0
    dave = Caller(users.root.channel, token)
    identity = dave.call(dave.access.GetIdentity, pb.GetIdentityRequest())
    assert (identity.user, identity.method) == ("dave", "jwt")
    with users.stranger() as client:
        client.call("SaslHandshake", mechanism="OAUTHBEARER")
        refused = client.call("SaslAuthenticate", auth_bytes=b"n,,\1auth=Bearer a.b.c\1\1")
        assert (refused.error_code, "JSON Web Token is not valid" in refused.error_message) == (58, True)


def test_a_stranger_may_send_little(users: Users) -> None:
    """What a client sends before its login takes memory. After it, a request may be larger."""
    large = "x" * 30_000
    with users.stranger() as stranger, pytest.raises(ConnectionError):
        stranger.call("ApiVersions", client_software_name=large)
    with users.connect() as client:
        assert client.call("ApiVersions", client_software_name=large).error_code == 0
