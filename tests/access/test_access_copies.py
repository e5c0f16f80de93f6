"""ReadAccess and CopyAccess between two real nodes with access control."""

import json
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import grpc
import pytest

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.node.guard.access.first_administrator import name_administrator
from penstock.node.process.clock import wall_ms
from penstock.protocol.reasons import Reason
from penstock.v1 import access_service_pb2 as pb
from penstock.v1 import mirror_service_pb2 as mirror
from penstock.v1.mirror_service_pb2_grpc import MirrorServiceStub
from tests.access.callers import Caller
from tests.nodes import formatted, running

pytestmark = pytest.mark.long
CLUSTER = (pb.RESOURCE_TYPE_CLUSTER, "kafka-cluster")
UNLIMITED = [("grpc.max_receive_message_length", -1)]


@dataclass
class Site:
    cluster: DevCluster
    root: Caller

    def read(self, caller: Caller | None = None, **known: Any) -> Any:
        stub = MirrorServiceStub(self.root.channel)
        return (caller or self.root).persistently(stub.ReadAccess, mirror.ReadAccessRequest(**known))

    def copy(self, state: Any, **fields: Any) -> Any:
        request = mirror.CopyAccessRequest(users=state.users, acls=state.acls, **fields)
        return self.root.persistently(MirrorServiceStub(self.root.channel).CopyAccess, request)

    def admits(self, caller: Caller) -> bool:
        return (
            Caller(self.root.channel, caller.token).refusal(self.root.access.GetIdentity, pb.GetIdentityRequest())
            is None
        )

    def revoke(self, user: str, caller: Caller) -> None:
        self.root.call(
            self.root.access.RevokeToken, pb.RevokeTokenRequest(user=user, token_id=caller.token.split("_")[1])
        )

    def audit(self) -> str:
        return (self.cluster.data_dir(1) / "audit.log").read_text()


def _site(folders: pytest.TempPathFactory) -> Iterator[Site]:
    cluster = formatted(folders.mktemp("site"), make_plan(free_ports(2), security={"access_control": "on"}))
    token = name_administrator(cluster.data_dir(1), "root", wall_ms())
    with running(cluster), grpc.insecure_channel(cluster.plan.nodes[0].client, UNLIMITED) as channel:
        root = Caller(channel, token)
        root.wait_until_known()
        yield Site(cluster, root)


@pytest.fixture(scope="module")
def first(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    yield from _site(tmp_path_factory)


@pytest.fixture(scope="module")
def second(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    yield from _site(tmp_path_factory)


@pytest.fixture
def name() -> str:
    return f"u{uuid.uuid4().hex[:8]}"


def test_a_token_works_at_the_second_site_until_it_is_revoked_at_the_first(
    first: Site, second: Site, name: str
) -> None:
    user = first.root.user(name)
    first.root.allow(f"User:{name}", pb.OPERATION_READ, pb.RESOURCE_TYPE_TOPIC, "orders")
    assert f"add user {name!r}" in second.copy(first.read(), validate_only=True).changes
    assert not second.admits(user)

    second.copy(first.read())
    assert second.admits(user)
    check = pb.CheckAccessRequest(
        user=name, operation=pb.OPERATION_READ, resource_type=pb.RESOURCE_TYPE_TOPIC, resource_name="orders"
    )
    assert second.root.call(second.root.access.CheckAccess, check).allowed

    first.revoke(name, user)
    second.copy(first.read())
    assert not second.admits(user)
    lines = [json.loads(line) for line in second.audit().splitlines()]
    details = [one for line in lines if line.get("call") == "CopyAccess" for one in line["details"]]
    removal = {"user": name, "removed_tokens": [user.token.split("_")[1]], "copied_from": first.read().users.origin}
    assert removal in details


def test_an_unchanged_source_costs_no_write_and_no_line(first: Site, second: Site, name: str) -> None:
    first.root.user(name)
    state = first.read()
    version, logs = second.copy(state).metadata_version, (first.audit(), second.audit())
    assert first.read(known_origin=state.users.origin, known_version=state.users.version).unchanged
    assert second.copy(state).metadata_version == version
    assert (first.audit(), second.audit()) == logs
    assert second.copy(first.read()).metadata_version == version
    assert not first.read(known_origin="another/cluster", known_version=2**40).unchanged


def test_a_late_call_does_not_bring_a_token_that_was_revoked_since(first: Site, second: Site, name: str) -> None:
    first.root.user(name)
    second.copy(first.read())
    user = first.root.user(name)
    late = first.read()
    first.revoke(name, user)
    assert second.copy(first.read()).change_count == 0
    assert second.copy(late).outdated
    assert not second.admits(user)


def test_revocations_at_the_second_site_stay_and_travel_back(first: Site, second: Site, name: str) -> None:
    revoked, kept, deleted = first.root.user(name), first.root.user(name), first.root.user(f"{name}-gone")
    second.copy(first.read())
    second.revoke(name, revoked)
    second.root.call(second.root.access.DeleteUser, pb.DeleteUserRequest(name=f"{name}-gone"))
    left_out = {one.what: one.reason for one in second.copy(first.read()).left_out}
    assert left_out[f"user '{name}-gone'"].startswith("it was deleted here")
    assert [second.admits(one) for one in (revoked, kept, deleted)] == [False, True, False]

    first.copy(second.read())
    assert [first.admits(one) for one in (revoked, kept, deleted, first.root)] == [False, True, False, True]
    first.revoke(name, kept)
    second.copy(first.read())
    assert [second.admits(one) for one in (revoked, kept, deleted, second.root)] == [False, False, False, True]


def test_lists_name_the_origin_of_copies(first: Site, second: Site, name: str) -> None:
    first.root.user(name, roles={"names": ["team"]})
    first.root.allow(f"User:{name}", pb.OPERATION_READ, pb.RESOURCE_TYPE_TOPIC, "orders")
    second.copy(state := first.read())
    second.root.user(name)
    origin, root = [state.users.origin], second.root
    (user,) = [one for one in root.call(root.access.ListUsers, pb.ListUsersRequest()).users if one.name == name]
    assert (user.copied_from, user.copied_roles) == (origin, ["team"])
    assert sorted(list(token.copied_from) for token in user.tokens) == [[], origin]
    (acl,) = root.call(root.access.ListAcls, pb.ListAclsRequest(filter={"principal": f"User:{name}"})).acls
    assert acl.copied_from == origin


def test_hashes_need_an_acl_that_names_read_users(first: Site, name: str) -> None:
    reader, stub = first.root.user(name), MirrorServiceStub(first.root.channel)
    first.root.allow(f"User:{name}", pb.OPERATION_ALL, *CLUSTER)
    first.root.allow(f"User:{name}", pb.OPERATION_ALTER, *CLUSTER, denies=True)
    assert reader.refusal(stub.ReadAccess, mirror.ReadAccessRequest()) is Reason.ACCESS_DENIED
    first.root.allow(f"User:{name}", pb.OPERATION_READ, *CLUSTER)
    assert reader.refusal(stub.ReadAccess, mirror.ReadAccessRequest()) is Reason.ACCESS_DENIED
    first.root.allow(f"User:{name}", pb.OPERATION_READ_USERS, *CLUSTER)
    assert first.read(reader).users.content


@pytest.mark.parametrize(
    "fields",
    [
        *({"principal": f"User:{name}"} for name in ("*", "ANONYMOUS", "proxy")),
        {"denies": True},
        {"resource_type": pb.RESOURCE_TYPE_TOPIC},
    ],
)
def test_read_users_is_only_allowed_to_somebody_who_logs_in(first: Site, fields: dict[str, Any]) -> None:
    acl = {"principal": "User:a", "operation": pb.OPERATION_READ_USERS, "resource_type": CLUSTER[0]} | fields
    request = pb.AddAclsRequest(acls=[pb.Acl(resource_name=CLUSTER[1], **acl)])
    assert first.root.refusal(first.root.access.AddAcls, request) is Reason.INVALID_ARGUMENT


@pytest.mark.parametrize("kept", [0, 30, -2])
def test_a_part_of_the_users_is_refused(first: Site, second: Site, kept: int) -> None:
    users = first.read().users
    users.content = users.content[:kept]
    stub = MirrorServiceStub(second.root.channel)
    assert second.root.refusal(stub.CopyAccess, mirror.CopyAccessRequest(users=users)) is Reason.INVALID_ARGUMENT
