"""A secret that is given in the wrong place reaches no log, at whichever port it arrives."""

import base64
import json

import grpc
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from penstock.protocol.reasons import Reason
from penstock.v1 import access_service_pb2 as pb
from penstock.v1 import cluster_service_pb2, quota_service_pb2, quota_service_pb2_grpc, topic_service_pb2
from tests.access.callers import Caller
from tests.access.provider import signed
from tests.kafka.access.raw_client import RawClient
from tests.waiting import wait_until

pytestmark = pytest.mark.long

SECRET = "correct-horse-battery-staple"


def audit_lines(cluster):
    return [json.loads(line) for line in (cluster.data_dir(1) / "audit.log").read_text().splitlines()]


def logs(cluster):
    return (cluster.data_dir(1) / "audit.log").read_text() + cluster.log_path(1).read_text()


def refused_by_sasl(users, mechanism, message):
    """Return what the client is told."""
    with RawClient(users.port) as client:
        assert client.call("SaslHandshake", mechanism=mechanism).error_code == 0
        answer = client.call("SaslAuthenticate", auth_bytes=message.encode())
        if not answer.error_code:  # SCRAM has a second step
            nonce = bytes(answer.auth_bytes).partition(b",")[0]
            answer = client.call("SaslAuthenticate", auth_bytes=b"c=biws," + nonce + b",p=AAAA")
        assert answer.error_code
        return answer.error_message


def refuse_by_grpc(users, header):
    caller = Caller(users.root.channel)
    caller.metadata = [("authorization", header)]
    assert caller.refusal(caller.access.ListUsers, pb.ListUsersRequest()) is Reason.UNAUTHENTICATED


def basic(text):
    return f"Basic {base64.b64encode(text.encode()).decode()}"


def test_the_logs_say_why_a_login_without_headers_has_failed_but_not_the_name(users, secured):
    with RawClient(users.port) as client:
        client.call("SaslHandshake", 0, mechanism="PLAIN")
        with pytest.raises(ConnectionError):
            client.bare(f"\0{SECRET}\0alice".encode())
    wait_until(lambda: "closed the connection" in secured.log_path(1).read_text())
    assert "the user does not exist" in secured.log_path(1).read_text()
    assert SECRET not in logs(secured)


@pytest.mark.parametrize("kind", ["password", "token"])
def test_a_secret_in_any_field_of_a_login(users, secured, kind):
    secret = SECRET if kind == "password" else users.token
    for mechanism, message in [
        ("PLAIN", f"\0{secret}\0root"),
        ("PLAIN", f"\0{secret}\0{users.token}"),
        ("PLAIN", f"{secret}\0root\0x"),
        ("SCRAM-SHA-256", f"n,,n={secret},r=abc"),
        ("SCRAM-SHA-256", f"n,a={secret},n=root,r=abc"),
        ("OAUTHBEARER", f"n,a={secret},\1auth={secret}\1\1"),
    ]:
        assert secret[-20:] not in refused_by_sasl(users, mechanism, message)
    for header in (basic(f"{secret}:root"), basic(secret), f"Basic {secret}", secret, f"Bearer Bearer {secret}"):
        refuse_by_grpc(users, header)
    assert secret[-20:] not in logs(secured)


def test_only_the_log_tells_whether_a_user_exists(users, secured):
    users.add("alice")
    for mechanism, form in (("PLAIN", "\0{}\0wrong"), ("SCRAM-SHA-512", "n,,n={},r=abc")):
        for name in ("alice", "mallory"):
            told = refused_by_sasl(users, mechanism, form.format(name))
            assert told == "Authentication failed: the user does not exist, or has another password"
    reasons = {line.get("why") for line in audit_lines(secured)}
    assert {"user 'alice' has another password", "the user does not exist"} <= reasons
    assert "mallory" not in logs(secured)


def test_no_part_of_a_refused_web_token_is_logged(users, secured, provider):
    stranger = ec.generate_private_key(ec.SECP256R1())
    for token, why in [
        (signed({}, stranger, "ES256", {"kid": SECRET}), "no key of security.jwt.keys has signed it"),
        (signed({}, stranger, "ES256", {"kid": "0", "crit": [SECRET]}), "the JSON Web Token is not valid"),
        (provider.issue("bob", iss=SECRET), "it is not from security.jwt.issuer"),
        (provider.issue("bob", aud=SECRET), "it is not for security.jwt.audience"),
        (provider.issue("bob", exp=SECRET), "its claim 'exp' is no time"),
        (provider.issue("bob", sub=None, **{SECRET: 1}), "names no user"),
    ]:
        refuse_by_grpc(users, f"Bearer {token}")
        assert why in audit_lines(secured)[-1]["why"]
    assert SECRET not in logs(secured)


def test_a_token_as_a_name_in_an_administrative_call(users, secured, provider):
    root, token, web_token = users.root, users.root.user("carol").token, provider.issue("carol")
    quotas = quota_service_pb2_grpc.QuotaServiceStub(root.channel)
    for name in (token, web_token):
        root.refusal(root.access.DeleteUser, pb.DeleteUserRequest(name=name))
        root.refusal(root.access.RevokeToken, pb.RevokeTokenRequest(user="carol", token_id=name))
        root.refusal(root.access.CreateToken, pb.CreateTokenRequest(user=name))
        change = {"entity": {"user": name}, "put": {"producer_byte_rate": 1e9}}
        root.refusal(quotas.AlterQuotas, quota_service_pb2.AlterQuotasRequest(changes=[change]))
        refuse_by_grpc(users, basic(f"{name}:wrong"))  # now a user may have this name
    text = logs(secured)
    assert f'"user": "{token[:26]}(hidden)"' in text  # the id says which token to revoke
    assert token[-20:] not in text
    assert not [part for part in web_token.split(".") if part in text]


def test_a_token_as_a_name_reaches_neither_an_error_nor_the_log_of_the_node(users, secured, provider):
    root, token = users.root, users.root.user("dave").token
    for secret in (token, provider.issue("dave")):
        for method, request in [
            (root.access.RevokeToken, pb.RevokeTokenRequest(user="dave", token_id=secret)),
            (root.access.DeleteUser, pb.DeleteUserRequest(name=f"\t{secret}")),
            (root.topics.DeleteTopic, topic_service_pb2.DeleteTopicRequest(name=secret)),
        ]:
            with pytest.raises(grpc.RpcError) as refused:
                method(request, metadata=root.metadata)
            assert secret[-20:] not in f"{refused.value.details()} {refused.value.trailing_metadata()}"
        assert secret[-20:] not in logs(secured)
    root.call(root.topics.CreateTopic, topic_service_pb2.CreateTopicRequest(name=token))
    wait_until(lambda: f"topic '{token[:26]}(hidden)' was created" in secured.log_path(1).read_text())
    assert token[-20:] not in logs(secured)


def test_a_password_in_a_field_of_a_refused_change_is_not_logged(users, secured):
    root = users.root
    root.user("erin")
    for method, request in [
        (root.access.DeleteUser, pb.DeleteUserRequest(name=SECRET)),
        (root.access.RevokeToken, pb.RevokeTokenRequest(user="erin", token_id=SECRET)),
        (root.access.RevokeToken, pb.RevokeTokenRequest(user=SECRET, token_id="erin")),
        (root.access.AddAcls, pb.AddAclsRequest(acls=[{"principal": SECRET, "resource_name": SECRET}])),
        (root.cluster.ReleaseDowntime, cluster_service_pb2.ReleaseDowntimeRequest(machine=SECRET)),
    ]:
        assert root.refusal(method, request) is not None
        assert audit_lines(secured)[-1]["details"] == []
    root.call(root.access.CreateToken, pb.CreateTokenRequest(user="erin", description=SECRET))
    assert SECRET not in logs(secured)
