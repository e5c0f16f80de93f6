"""Callers without a login: only an ACL for ANONYMOUS admits them, and with `require_login` not even that."""

import os
import ssl
import tarfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from http.client import HTTPSConnection
from pathlib import Path

import grpc
import pytest

from penstock.cli import run
from penstock.client import Acl, Admin
from penstock.client.certificates.folder import CertificateFolder, CertificateLifetimes
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.mirror.acls import copy_acls
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.penstock_source.source import PenstockSource
from penstock.node.guard.access.call_rules import RULES
from penstock.protocol.reasons import Reason
from penstock.v1 import access_service_pb2 as pb
from penstock.v1 import cluster_service_pb2, topic_service_pb2
from tests.access.callers import Caller
from tests.access.passwords import password
from tests.access.provider import Provider
from tests.access.table import GRPC, full_name, rows
from tests.access.test_certificates import answers, certificates, shown
from tests.access.token_files import mode_of_token
from tests.commands import command_line, exit_code
from tests.kafka.access.raw_client import RawClient
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

DAY = timedelta(days=1)
DESCRIBE = topic_service_pb2.DescribeTopicRequest(name="customers")


@contextmanager
def node(folder: Path, provider: Provider, *, require_login: bool) -> Iterator[DevCluster]:
    """Run a node with all ports, and the topic `customers`. gRPC clients show certificates."""
    ports = free_ports(6)
    security = {"require_login": require_login, **provider.settings}
    plan = make_plan(ports[:2], secure=True, security=security)
    plan = plan.with_schemas(ports[2:3]).with_console(ports[3:4]).with_metrics(ports[4:5])
    cluster = formatted(folder, replace(plan, nodes=(replace(plan.nodes[0], kafka_port=ports[5]),)))
    with running(cluster):
        now = datetime.now(UTC).replace(microsecond=0)
        CertificateFolder(certificates(cluster), now, CertificateLifetimes(DAY, DAY)).add([], ["proxy", "ann"])
        assert typed(cluster, "topic create customers --partitions 1") == 0
        yield cluster


def typed(cluster: DevCluster, line: str) -> int:
    return exit_code(*line.split(), variables={**cluster.client_environment, "PENSTOCK_BOOTSTRAP": cluster.bootstrap})


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Provider:
    return Provider(tmp_path_factory.mktemp("provider") / "keys.json")


@pytest.fixture(scope="module")
def strict(tmp_path_factory: pytest.TempPathFactory, provider: Provider) -> Iterator[DevCluster]:
    with node(tmp_path_factory.mktemp("strict"), provider, require_login=True) as cluster:
        assert typed(cluster, "acl add * ANONYMOUS --read topic:customers --read subject:*") == 0
        yield cluster


@pytest.fixture(scope="module")
def lenient(tmp_path_factory: pytest.TempPathFactory, provider: Provider) -> Iterator[DevCluster]:
    with node(tmp_path_factory.mktemp("lenient"), provider, require_login=False) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def no_acls(request: pytest.FixtureRequest) -> Iterator[None]:
    yield
    if "lenient" in request.fixturenames:
        typed(request.getfixturevalue("lenient"), "acl remove * ANONYMOUS --yes")


@contextmanager
def caller(cluster: DevCluster, name: str) -> Iterator[Caller]:
    with grpc.secure_channel(cluster.plan.nodes[0].client, shown(cluster, "ca", name)) as channel:
        yield Caller(channel)


def refusal(cluster: DevCluster, name: str) -> Reason | None:
    with caller(cluster, name) as user:
        return user.refusal(user.topics.DescribeTopic, DESCRIBE)


def tls(cluster: DevCluster, name: str) -> ssl.SSLContext:
    folder = certificates(cluster)
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    if name:
        context.load_cert_chain(folder / f"{name}.pem", folder / f"{name}-key.pem")
    return context


def statuses(cluster: DevCluster, name: str, **headers: str) -> dict[str, int]:
    """Return what each HTTP port answers to a caller with this certificate, or with none."""
    plan, found = cluster.plan.nodes[0], {}
    for port, method, path in (
        (plan.schemas_port, "GET", "/subjects"),
        (plan.console_port, "POST", "/api/SummarizeTopics"),
        (plan.metrics_port, "GET", "/metrics"),
        (plan.metrics_port, "GET", "/health/live"),
    ):
        with closing(HTTPSConnection(plan.host, port, context=tls(cluster, name), timeout=60)) as connection:
            body = "{}" if method == "POST" else None
            connection.request(method, path, body, {"Content-Type": "application/json", **headers})
            found[path] = connection.getresponse().status
    return found


def is_served_by_kafka(cluster: DevCluster, name: str) -> bool:
    try:
        with RawClient(cluster.plan.nodes[0].kafka_port, tls=tls(cluster, name)) as client:
            return [topic.name for topic in client.call("Metadata", topics=None).topics] == ["customers"]
    except ConnectionError:
        return False


def warnings(cluster: DevCluster, reason: str) -> list[str]:
    with caller(cluster, "admin") as admin:
        health = admin.persistently(admin.cluster.GetHealth, cluster_service_pb2.GetHealthRequest())
    return [one.message for one in health.warnings if one.reason == reason]


def test_health_warns_if_a_web_token_can_make_a_token_that_outlives_it(strict: DevCluster, lenient: DevCluster) -> None:
    assert warnings(lenient, "JWT_MAKES_TOKENS") == ["broker 1 lets a JSON Web Token make tokens that outlive it"]
    assert warnings(strict, "JWT_MAKES_TOKENS") == []


@pytest.mark.parametrize("name", ["", "proxy"])
def test_no_port_serves_a_caller_without_a_login(strict: DevCluster, name: str) -> None:
    assert statuses(strict, name) == {
        "/subjects": 401,
        "/api/SummarizeTopics": 401,
        "/metrics": 401,
        "/health/live": 200,
    }
    assert not is_served_by_kafka(strict, name)


def test_a_proxy_opens_no_method_unless_its_client_has_a_token(strict: DevCluster) -> None:
    methods = [name for name in map(full_name, rows(GRPC)) if not RULES[name].for_everybody]
    address, credentials = strict.plan.nodes[0].client, shown(strict, "ca", "proxy")
    assert answers(address, credentials, methods) == {"UNAUTHENTICATED"}
    with caller(strict, "admin") as admin, caller(strict, "proxy") as proxy:
        ben = Caller(proxy.channel, admin.user("ben").token)
        assert ben.refusal(ben.topics.DescribeTopic, DESCRIBE) is None


def test_the_wildcard_is_for_all_who_have_logged_in(strict: DevCluster) -> None:
    assert refusal(strict, "ann") is None
    assert is_served_by_kafka(strict, "ann")
    assert statuses(strict, "ann") == {
        "/subjects": 200,
        "/api/SummarizeTopics": 200,
        "/metrics": 403,
        "/health/live": 200,
    }
    assert typed(strict, "acl check ANONYMOUS read topic:customers") == 1


@pytest.mark.parametrize(("name", "reason"), [("strict", Reason.ACCESS_DENIED), ("lenient", None)])
def test_a_web_token_makes_a_token_only_without_the_setting(request, provider: Provider, name: str, reason) -> None:
    with caller(request.getfixturevalue(name), "ann") as ann:
        dave = Caller(ann.channel, provider.issue("dave"))
        assert dave.refusal(dave.access.CreateToken, pb.CreateTokenRequest()) is reason


@pytest.mark.parametrize(("name", "reason"), [("strict", Reason.UNAUTHENTICATED), ("lenient", None)])
def test_a_token_outlasts_its_password_only_without_the_setting(request, name: str, reason) -> None:
    with caller(request.getfixturevalue(name), "admin") as admin:
        admin.user("eve", passwords=[password("old")])
        eve = Caller(admin.channel, basic="eve:old")
        program = Caller(admin.channel, eve.call(eve.access.CreateToken, pb.CreateTokenRequest()).token)
        assert program.refusal(program.access.CreateToken, pb.CreateTokenRequest()) is Reason.ACCESS_DENIED
        admin.call(admin.access.AlterUser, pb.AlterUserRequest(name="eve", passwords=[password("new")]))
        assert program.refusal(program.access.GetIdentity, pb.GetIdentityRequest()) is reason


def test_a_token_in_a_file_is_for_its_owner_alone(strict: DevCluster, tmp_path: Path) -> None:
    command = command_line("user", "token", "create", "billing", "-b", strict.bootstrap)
    assert mode_of_token(tmp_path, command, {**os.environ, **strict.client_environment}) == 0o600


def test_metrics_are_for_who_may_describe_the_cluster(strict: DevCluster) -> None:
    with caller(strict, "admin") as admin:
        token = admin.user("prometheus").token
        admin.allow("User:prometheus", pb.OPERATION_DESCRIBE, pb.RESOURCE_TYPE_CLUSTER, "kafka-cluster")
    assert statuses(strict, "", Authorization=f"Bearer {token}")["/metrics"] == 200


def test_a_debug_bundle_reads_the_metrics_with_the_ca_and_the_token(strict: DevCluster, tmp_path, monkeypatch) -> None:
    with caller(strict, "admin") as admin:
        token = admin.user("support").token
    assert typed(strict, "acl add support --describe cluster") == 0
    for name, value in {**strict.client_environment, "PENSTOCK_TOKEN": token}.items():
        monkeypatch.setenv(name, value)
    node, path = strict.plan.nodes[0], tmp_path / "bundle.tar.gz"
    url = f"https://{node.host}:{node.metrics_port}/metrics"
    run(["debug", "bundle", "-b", strict.bootstrap, "-o", str(path), "--metrics", url])
    with tarfile.open(path) as archive:
        assert b"penstock_serving 1" in archive.extractfile("bundle/metrics/1.txt").read()


def test_without_the_setting_the_wildcard_admits_them_neither(lenient: DevCluster) -> None:
    assert typed(lenient, "acl add * --read topic:customers --read subject:*") == 0
    assert [statuses(lenient, "")[path] for path in ("/subjects", "/api/SummarizeTopics")] == [401, 401]
    assert not is_served_by_kafka(lenient, "")
    assert (refusal(lenient, "proxy"), refusal(lenient, "ann")) == (Reason.ACCESS_DENIED, None)
    assert typed(lenient, "acl check ANONYMOUS read topic:customers") == 1
    assert typed(lenient, "acl check ann read topic:customers") == 0

    assert typed(lenient, "acl add ANONYMOUS --read topic:prices") == 0
    assert not is_served_by_kafka(lenient, "")


def test_an_acl_for_anonymous_admits_them_unless_the_wildcard_denies(lenient: DevCluster) -> None:
    assert typed(lenient, "acl add ANONYMOUS --read topic:customers") == 0
    assert set(statuses(lenient, "").values()) == {200}
    assert is_served_by_kafka(lenient, "")
    assert (refusal(lenient, "proxy"), refusal(lenient, "ann")) == (None, Reason.ACCESS_DENIED)

    assert typed(lenient, "acl add * --deny --all topic:cust*") == 0
    assert not is_served_by_kafka(lenient, "")
    assert refusal(lenient, "proxy") is Reason.ACCESS_DENIED


async def test_a_mirror_opens_no_more_than_its_source(strict: DevCluster, lenient: DevCluster) -> None:
    async with (
        MirrorAdmin(strict.bootstrap, credentials=shown(strict, "ca", "admin")) as source,
        Admin(lenient.bootstrap, credentials=shown(lenient, "ca", "admin")) as target,
    ):
        assert (await source.identity()).require_login
        tried = await copy_acls(PenstockSource(source), target, {"no-acl": "no-acl"}, validate_only=True)
        assert any("since no ACL allows it: 'no-acl'" in note for note in tried.notes)
        copied = await copy_acls(PenstockSource(source), target, {"customers": "customers"}, validate_only=False)
        assert Acl("User:*", "read", "topic", "customers") in await target.list_acls()
        assert not [acl for acl in await target.list_acls() if acl.principal == "User:ANONYMOUS"]
    assert any("here it would admit callers without a login" in note for note in copied.notes)
    assert not is_served_by_kafka(lenient, "")
    assert (refusal(lenient, "proxy"), refusal(lenient, "ann")) == (Reason.ACCESS_DENIED, None)


def test_with_an_empty_prefix_a_web_token_is_the_user_of_that_name(lenient: DevCluster, provider: Provider) -> None:
    with caller(lenient, "ann") as ann:
        admin = Caller(ann.channel, provider.issue("admin"))
        assert admin.call(admin.access.GetIdentity, pb.GetIdentityRequest()).administrator
