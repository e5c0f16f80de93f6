"""Clients of brokers with TLS: what they need, what is wrong when they do not fit, and renewed certificates."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import grpc
import pytest

from penstock.client import Admin, Consumer, Producer, RequestTimeoutError, blocking, tls
from penstock.client.errors import TlsError
from penstock.client.security.settings import VARIABLES
from tests.client.certificates.made import DAYS, NOW, certificates, server_credentials
from tests.client.conftest import ServedCluster
from tests.client.network.test_refused import SOON_MS, hasty
from tests.client.reference_server import Cluster, reference_cluster
from tests.client.test_docs import SECURED

pytestmark = pytest.mark.long


class Listener(grpc.aio.ServerInterceptor):
    """Notes who calls."""

    def __init__(self) -> None:
        self.heard: dict[str, set[str]] = {}

    async def intercept_service(self, continuation: Any, call: Any) -> Any:
        found = [str(value) for name, value in call.invocation_metadata if name == "authorization"]
        self.heard.setdefault(call.method.rpartition("/")[2], set()).update(found or [""])
        return await continuation(call)


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)
    return monkeypatch


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return certificates(tmp_path / "tls", "alice")


@pytest.fixture
async def secure(folder: Path) -> AsyncIterator[Cluster]:
    """Brokers that want certificates of their clients."""
    async with reference_cluster(2, server_credentials(folder, of_clients=folder)) as cluster:
        yield cluster


def as_alice(folder: Path) -> grpc.ChannelCredentials:
    return tls(folder / "ca.pem", folder / "alice.pem", folder / "alice-key.pem")


async def test_all_clients_connect(secure: Cluster, folder: Path) -> None:
    credentials, bootstrap = as_alice(folder), secure.bootstrap()
    async with Admin(bootstrap, credentials=credentials) as admin:
        await admin.create_topic("orders", 2)
    async with Producer(bootstrap, credentials=credentials) as producer:
        for partition in (0, 1):
            await producer.send_and_wait("orders", b"two apples", partition=partition)
    async with Consumer(bootstrap, credentials=credentials, topics=["orders"]) as consumer:
        assert [(await anext(consumer)).value for _ in range(2)] == [b"two apples"] * 2


def test_the_blocking_clients_too(served: ServedCluster, folder: Path, environment: pytest.MonkeyPatch) -> None:
    """The environment decides where the program does not."""
    served.cluster.credentials = server_credentials(folder, of_clients=folder)
    for broker in served.cluster.brokers.values():
        served.run(broker.stop())
        served.run(broker.start())
    for name, file in (("CA", "ca"), ("CERTIFICATE", "alice"), ("KEY", "alice-key")):
        environment.setenv(f"PENSTOCK_TLS_{name}", str(folder / f"{file}.pem"))
    bootstrap = served.cluster.bootstrap()
    with blocking.Admin(bootstrap) as admin, blocking.Producer(bootstrap) as producer:
        admin.create_topic("orders")
        producer.send_and_wait("orders", b"two apples")
    with blocking.Consumer(bootstrap, topics=["orders"]) as consumer:
        assert next(iter(consumer)).value == b"two apples"


async def test_the_example_of_the_manual(secure: Cluster, folder: Path, environment: pytest.MonkeyPatch) -> None:
    secure.create("orders")
    environment.chdir(folder)
    (example,) = SECURED
    names: dict[str, Any] = {"BOOTSTRAP": secure.bootstrap()}
    exec(compile(example, "example", "exec"), names)
    await names["main"]()
    assert [record.value for record in secure.records("orders")] == [b"two apples"]


async def test_a_token_goes_with_each_call(folder: Path, tmp_path: Path) -> None:
    listener = Listener()
    token = tmp_path / "token"
    token.write_text("first\n")
    async with reference_cluster(1, server_credentials(folder), listener) as cluster:
        async with Admin(cluster.bootstrap(), credentials=tls(folder / "ca.pem", token="s3cret")) as admin:
            await admin.create_topic("orders")
        assert listener.heard == {"CreateTopic": {"Bearer s3cret"}, "GetMetadata": {"Bearer s3cret"}}
        listener.heard.clear()
        credentials = tls(folder / "ca.pem", token_file=token)
        async with Producer(cluster.bootstrap(), credentials=credentials) as producer:
            await producer.send_and_wait("orders", b"x")
            assert set.union(*(listener.heard.pop(name) for name in ("Produce", "GetMetadata"))) == {"Bearer first"}
            token.write_text("second\n")  # tokens expire
            cluster.brokers[1].cut_streams()
            await producer.send_and_wait("orders", b"x")
        assert listener.heard["Produce"] == {"Bearer second"}


async def test_renewed_certificates_are_used_after_a_connection_has_broken(
    secure: Cluster, folder: Path, tmp_path: Path
) -> None:
    """As if a program had run until its certificates and the authority were replaced."""
    renewed = certificates(tmp_path / "renewed", "alice")
    async with Admin(secure.bootstrap(), credentials=as_alice(folder)) as admin:
        for _ in range(2):  # the connections of the first round are closed in the second one
            await admin.list_topics()
            for broker in secure.brokers.values():
                await broker.stop()
            for path in renewed.iterdir():
                shutil.copy(path, folder)
            secure.credentials = server_credentials(renewed, of_clients=renewed)
            for broker in secure.brokers.values():
                await broker.start()
            assert await admin.list_topics() == []
            renewed = certificates(tmp_path / "again", "alice")


def plain(_: Path) -> None:
    return None


def trusting(folder: Path) -> grpc.ChannelCredentials:
    return tls(folder / "ca.pem")


def other_signer(folder: Path, _: pytest.MonkeyPatch) -> Path:
    return certificates(folder.parent / "other")


def expired(folder: Path, _: pytest.MonkeyPatch) -> Path:
    return certificates(folder, at=NOW - timedelta(days=50))


def not_begun(folder: Path, _: pytest.MonkeyPatch) -> Path:
    return certificates(folder, at=NOW + timedelta(days=5))


def other_names(folder: Path, patch: pytest.MonkeyPatch) -> Path:
    patch.setattr("penstock.client.certificates.folder.THIS_MACHINE", ())
    return certificates(folder, hosts=("broker-1.example",))


@pytest.mark.parametrize(
    ("server", "why"),
    [
        (None, "it does not use TLS. Connect without credentials and without PENSTOCK_TLS_ variables"),
        (other_signer, "the broker's certificate was not signed by {folder}/ca.pem"),
        (expired, "the broker's certificate has expired"),
        (not_begun, "the broker's certificate is not valid yet, or the clock of this machine is behind"),
        (other_names, "the broker's certificate is not for 127.0.0.1. Use a name that it has, or renew it"),
    ],
)
async def test_what_is_wrong_with_a_broker_is_said_soon(
    folder: Path, environment: pytest.MonkeyPatch, server: Any, why: str
) -> None:
    """Waiting would not help, so an explicit timeout is not waited for."""
    credentials = None if server is None else server_credentials(server(folder, environment))
    admin = Admin("127.0.0.1:1", credentials=trusting(folder), timeout_ms=60_000)
    clock = hasty(admin)
    async with reference_cluster(1, credentials) as cluster:
        admin._bootstrap = (cluster.bootstrap(),)
        async with admin:
            with pytest.raises(TlsError) as caught:
                await admin.list_topics()
    assert f"cannot connect to {cluster.bootstrap()}: {why.format(folder=folder)}" in caught.value.message
    assert clock.now_ms <= SOON_MS


async def test_credentials_that_the_application_has_made(folder: Path, tmp_path: Path) -> None:
    other = (certificates(tmp_path / "other") / "ca.pem").read_bytes()
    async with reference_cluster(1, server_credentials(folder)) as cluster:
        for pem, why in ((other, "was not signed by the credentials"), (b"?", "something that is not in the format")):
            admin = Admin(cluster.bootstrap(), credentials=grpc.ssl_channel_credentials(pem))
            hasty(admin)
            async with admin:
                with pytest.raises(TlsError, match=why):
                    await admin.list_topics()


@pytest.mark.parametrize(
    ("client", "told"),
    [
        (plain, "it uses TLS, and this client does not. Name the CA that signed its certificate: PENSTOCK_TLS_CA=FILE"),
        (
            trusting,
            "Probably the broker wants the certificate of a user. Set PENSTOCK_TLS_CERTIFICATE and PENSTOCK_TLS_KEY",
        ),
        (as_alice, "the broker refuses {folder}/alice.pem, which is valid until {until}. It must be signed by the CA"),
    ],
)
async def test_a_broker_that_refuses_the_client(folder: Path, tmp_path: Path, client: Any, told: str) -> None:
    other = certificates(tmp_path / "other", "bob")
    until = f"{NOW + timedelta(days=DAYS):%Y-%m-%d}"
    async with reference_cluster(1, server_credentials(folder, of_clients=other)) as cluster:
        admin = Admin(cluster.bootstrap(), credentials=client(folder))
        hasty(admin)
        async with admin:
            with pytest.raises(TlsError) as caught:
                await admin.list_topics()
    assert f"cannot connect to {cluster.bootstrap()}: " in str(caught.value)
    assert told.format(folder=folder, until=until) in str(caught.value)


async def test_a_broker_that_trusts_nobody_any_more(secure: Cluster, folder: Path, tmp_path: Path) -> None:
    """After the first connection a client waits for its cluster, and then says what it has found."""
    admin = Admin(secure.bootstrap(), credentials=as_alice(folder), timeout_ms=60_000)
    clock = hasty(admin)
    async with admin:
        await admin.list_topics()
        secure.credentials = server_credentials(certificates(tmp_path / "other"))
        for broker in secure.brokers.values():
            await broker.stop()
            await broker.start()
        with pytest.raises(RequestTimeoutError, match=r"within 60000 ms; .* was not signed by .*ca\.pem"):
            await admin.list_topics()
    assert clock.now_ms > SOON_MS


@pytest.mark.parametrize("client", [plain, trusting])
async def test_who_closes_connections_may_be_starting(folder: Path, client: Any) -> None:
    """A forwarded port accepts connections before the broker behind it runs."""

    async def close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(10)
        writer.close()

    async with await asyncio.start_server(close, "127.0.0.1", 0) as server:
        admin = Admin(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", credentials=client(folder))
        clock = hasty(admin)
        async with admin:
            with pytest.raises(RequestTimeoutError, match="no broker served the call within"):
                await admin.list_topics()
    assert clock.now_ms > SOON_MS
