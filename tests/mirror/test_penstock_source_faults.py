"""A Penstock source which is replaced by a namesake, or which refuses its user."""

import grpc
import pytest

from penstock.client import Acl, Admin
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.client.network import callee
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.source import SourceFaultKind
from penstock.node.guard.access.first_administrator import name_administrator
from penstock.node.process.clock import wall_ms
from tests.access.callers import Caller
from tests.access.clients import as_user
from tests.cluster.conftest import CALM
from tests.mirror.reading import MIB, at, opened
from tests.nodes import formatted, running

pytestmark = pytest.mark.long


async def test_a_namesake_at_the_same_address_is_not_followed(tmp_path, monkeypatch):
    monkeypatch.setattr(callee, "GONE_AFTER_S", 0)
    plan = make_plan(free_ports(2), limits=CALM)
    address = plan.nodes[0].client
    async with opened(address) as (admin, source):
        with running(formatted(tmp_path / "first", plan)):
            topic = await admin.create_topic("t")
            first = await source.describe(lambda _: True)
        with running(formatted(tmp_path / "second", plan)):
            async with opened(address) as (other_admin, other):
                await other_admin.create_topic("t")
                assert (await other.describe(lambda _: True)).cluster_id != first.cluster_id
            admin._caller.timeout_ms = 1000
            for call in (lambda: source.describe(lambda _: True), lambda: source.groups(None)):
                with pytest.raises(SourceUnavailableError):
                    await call()
            (read,) = await source.fetch(1, [at(topic)], MIB, 30_000)
            assert read.fault.kind is SourceFaultKind.UNAVAILABLE


async def test_missing_rights_are_named(tmp_path):
    cluster = formatted(tmp_path, make_plan(free_ports(2), security={"access_control": "on"}, limits=CALM))
    root_token = name_administrator(cluster.data_dir(1), "root", wall_ms())
    with running(cluster):
        with grpc.insecure_channel(cluster.plan.nodes[0].client) as channel:
            Caller(channel, root_token).wait_until_known()
        async with as_user(Admin(cluster.bootstrap), root_token) as root:
            topic = await root.create_topic("t")
            may_describe = Acl("User:mirror", "describe", "topic", "t")
            await root.add_acls([may_describe])
            async with as_user(MirrorAdmin(cluster.bootstrap), (await root.create_token("mirror")).token) as admin:
                source = PenstockSource(admin)
                assert list((await source.describe(lambda _: True)).topics) == ["t"]
                (read,) = await source.fetch(1, [at(topic)], MIB, 30_000)
                assert read.fault.kind is SourceFaultKind.UNAVAILABLE
                assert "user 'mirror' may not READ topic" in read.fault.message
                with pytest.raises(MirrorError, match="its ACLs: user 'mirror' may not DESCRIBE") as refused:
                    await source.acls()
                assert not isinstance(refused.value, SourceUnavailableError)
                with pytest.raises(MirrorError, match="may not DESCRIBE group 'g'"):
                    await source.groups(["g"])
                assert "Whether the source has users is not known" in (await source.unmovable())[0]

                await root.remove_acls([may_describe])
                assert list((await source.describe(lambda _: True)).topics) == ["t"]  # it was not deleted
                (read,) = await source.inspect([at(topic)])
                assert read.fault == (
                    SourceFaultKind.UNAVAILABLE,
                    "the mirror's user may not DESCRIBE and READ topic 't'",
                )
                await source.close()
