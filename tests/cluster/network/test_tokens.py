"""Clients whose token ends while they are open, on a real node with TLS and access control."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import grpc
import pytest

from penstock.client import Admin, Consumer, Producer, UnauthenticatedError, tls
from penstock.client.local import security
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import ADMINISTRATOR, make_plan
from penstock.client.local.ports import free_ports
from penstock.v1 import access_service_pb2 as pb
from penstock.v1.access_service_pb2_grpc import AccessServiceStub
from tests.nodes import formatted, running

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    plan = make_plan(free_ports(2), secure=True)
    with running(formatted(tmp_path_factory.mktemp("cluster"), plan)) as made:
        yield made


@pytest.fixture
async def users(cluster: DevCluster) -> AsyncIterator[AccessServiceStub]:
    async with grpc.aio.secure_channel(cluster.bootstrap, security.credentials(cluster.home)) as channel:
        yield AccessServiceStub(channel)


def credentials(cluster: DevCluster, token: Path) -> grpc.ChannelCredentials:
    folder, name = cluster.home / security.FOLDER, ADMINISTRATOR
    return tls(folder / "ca.pem", folder / f"{name}.pem", folder / f"{name}-key.pem", token_file=token)


async def test_programs_go_on_with_the_next_token(
    cluster: DevCluster, users: AccessServiceStub, tmp_path: Path
) -> None:
    token, bootstrap = tmp_path / "token", cluster.bootstrap
    first = await users.CreateToken(pb.CreateTokenRequest(user=ADMINISTRATOR))
    token.write_text(first.token)
    shown = credentials(cluster, token)
    async with Admin(bootstrap, credentials=shown) as admin:
        await admin.create_topic("orders", 1)
    async with (
        Producer(bootstrap, credentials=shown) as producer,
        Consumer(bootstrap, credentials=shown, topics="orders") as reader,
        Consumer(bootstrap, credentials=shown, topics="orders", group="billing") as member,
    ):
        await producer.send_and_wait("orders", b"one")
        assert [(await anext(consumer)).value for consumer in (reader, member)] == [b"one"] * 2

        token.write_text((await users.CreateToken(pb.CreateTokenRequest(user=ADMINISTRATOR))).token)
        await users.RevokeToken(pb.RevokeTokenRequest(token_id=first.created.token_id))
        await producer.send_and_wait("orders", b"two")
        assert [(await anext(consumer)).value for consumer in (reader, member)] == [b"two"] * 2

        token.write_text("penstock_none")
        async with Admin(bootstrap, credentials=shown) as admin:
            with pytest.raises(UnauthenticatedError, match="the token is not valid"):
                await admin.list_topics()
