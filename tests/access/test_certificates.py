"""Certificates at a node with TLS: wrong ones open no method, and the port for other nodes answers only those."""

import json
import shutil
import ssl
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import grpc
import pytest

from penstock.client import Admin
from penstock.client.certificates.folder import CertificateFolder, CertificateLifetimes
from penstock.client.certificates.names import CLIENT_AUTHORITY, NODE_AUTHORITY, NodeHostnames, node_file, peer_file
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan, node_config
from penstock.client.local.ports import free_ports
from penstock.raft.callee import metadata_for
from penstock.v1 import access_service_pb2 as pb
from tests.access.callers import Caller
from tests.access.served import served_methods
from tests.access.table import GRPC, full_name, rows
from tests.cluster.peer_port import callee_in
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

DAY = timedelta(days=1)
HERE = ("127.0.0.1",)
LATE, GONE = 8, 9
"""Nodes with certificates that are expired, or of another CA."""


def issue(folder: Path, now: datetime, node_id: int, user: str) -> None:
    CertificateFolder(folder, now, CertificateLifetimes(DAY, 100 * DAY)).add([NodeHostnames(node_id, HERE)], [user])


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[DevCluster]:
    """One node with TLS and access control, and the certificates of users and nodes."""
    ports = free_ports(3)
    plan = replace(make_plan(ports[:2], security={"access_control": "on"}), secure=True).with_schemas(ports[2:])
    cluster = formatted(tmp_path_factory.mktemp("secure"), plan)
    with running(cluster):
        now = datetime.now(UTC).replace(microsecond=0)
        issue(certificates(cluster), now, 2, "alice")
        issue(certificates(cluster), now - 2 * DAY, LATE, "late")
        issue(cluster.home / "others", now, GONE, "gone")
        yield cluster
    if not request.session.testsfailed:
        shutil.rmtree(cluster.home)


def certificates(cluster: DevCluster) -> Path:
    return cluster.home / "certificates"


def shown(cluster: DevCluster, authority: str, name: str) -> grpc.ChannelCredentials:
    """Trust the node, and show this certificate; "": none."""
    folder = certificates(cluster)
    own = folder if (folder / f"{name}.pem").exists() else cluster.home / "others"
    pair = [(own / f"{name}{kind}.pem").read_bytes() for kind in ("-key", "")] if name else []
    return grpc.ssl_channel_credentials((folder / f"{authority}.pem").read_bytes(), *pair)


def answers(address: str, credentials: grpc.ChannelCredentials | None, methods: list[str], metadata=()) -> set[str]:
    """Call methods, and return the statuses."""
    options = [("grpc.enable_http_proxy", 0)]
    opened = (
        grpc.insecure_channel(address, options)
        if credentials is None
        else grpc.secure_channel(address, credentials, options)
    )
    found = set()
    with opened as channel:
        for method in methods:
            try:
                channel.unary_unary(method)(b"", timeout=60.0, metadata=metadata)
                found.add("OK")
            except grpc.RpcError as error:
                found.add(error.code().name)
    return found


@pytest.mark.parametrize("name", ["", "gone", "late", node_file(GONE), None])
def test_a_wrong_certificate_is_no_way_to_any_method(secure: DevCluster, name: str | None) -> None:
    credentials = None if name is None else shown(secure, CLIENT_AUTHORITY, name)
    assert answers(secure.plan.nodes[0].client, credentials, [full_name(row) for row in rows(GRPC)]) == {"UNAVAILABLE"}


def test_a_user_with_a_certificate_has_its_name_and_no_right(secure: DevCluster) -> None:
    with grpc.secure_channel(secure.plan.nodes[0].client, shown(secure, CLIENT_AUTHORITY, "alice")) as channel:
        alice = Caller(channel)
        identity = alice.call(alice.access.GetIdentity, pb.GetIdentityRequest())
        assert (identity.user, identity.method, identity.administrator) == ("alice", "certificate", False)
        assert str(alice.refusal(alice.access.ListUsers, pb.ListUsersRequest())) == "Reason.ACCESS_DENIED"


def test_the_same_user_by_http(secure: DevCluster) -> None:
    folder = certificates(secure)
    context = ssl.create_default_context(cafile=str(folder / f"{CLIENT_AUTHORITY}.pem"))
    port = secure.plan.nodes[0].schemas_port

    def call(method: str, target: str, body: str | None = None) -> tuple[int, Any]:
        connection = HTTPSConnection(HERE[0], port, context=context, timeout=60.0)
        with closing(connection):
            connection.request(method, target, body, {"Content-Type": "application/json"})
            answer = connection.getresponse()
            return answer.status, json.load(answer)

    assert call("GET", "/subjects")[0] == 401
    context.load_cert_chain(folder / "alice.pem", folder / "alice-key.pem")
    assert call("GET", "/subjects") == (200, [])
    denied = {"error_code": 40301, "message": "user 'alice' may not WRITE subject 'a'"}
    assert call("POST", "/subjects/a/versions", '{"schema": "\\"int\\""}') == (403, denied)


async def test_the_peer_port_answers_nodes_alone(secure: DevCluster, tmp_path: Path) -> None:
    cluster = formatted(tmp_path / "cluster", make_plan(free_ports(2)))
    config = tmp_path / "node.toml"
    config.write_text(node_config(cluster.plan, cluster.plan.nodes[0], cluster.data_dir(1)))
    for_nodes, _ = await served_methods(config)
    peer, methods = secure.plan.nodes[0].peer, sorted(for_nodes)
    assert len(methods) > 20
    async with Admin(secure.bootstrap, credentials=shown(secure, CLIENT_AUTHORITY, "alice")) as admin:
        named = metadata_for(await callee_in(admin, 1))
    assert answers(peer, None, methods, named) == {"UNAVAILABLE"}
    for name in ("", "alice", node_file(2), "gone", peer_file(GONE), peer_file(LATE)):
        assert answers(peer, shown(secure, NODE_AUTHORITY, name), methods, named) == {"UNAVAILABLE"}, name
    harmless = "/penstock.v1.TransactionService/ListTransactions"
    assert harmless in methods
    assert answers(peer, shown(secure, NODE_AUTHORITY, peer_file(2)), [harmless], named) == {"OK"}
