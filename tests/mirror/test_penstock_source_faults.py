"""A Penstock source whose leaders change, which is replaced by a namesake, or which refuses its user."""

import asyncio
import signal

import grpc
import pytest

from penstock.client import Acl, Admin, TopicPartition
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
from tests.mirror.reading import MIB, PATIENCE_S, answer, at, inspected, opened, read_to, values_of, write
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

UNCLEAN = {"unclean_leader_election": True, "min_insync_replicas": 1}


async def until_partition(admin, name, condition):
    async with asyncio.timeout(2 * PATIENCE_S):
        while not condition((await admin.describe_topic(name)).partitions[0]):  # noqa: ASYNC110 - it asks a node
            await asyncio.sleep(0.05)


async def test_rule_61_an_unclean_election_is_noticed_and_a_clean_one_is_followed(start_cluster):
    """Node 2 leads and freezes. Node 3 has the first half of `cut`, and nothing of `emptied`."""
    cluster = await asyncio.to_thread(start_cluster, 3, preferred_leader_delay_ms=3_600_000)
    at_1 = cluster.plan.nodes[0].client
    async with opened(at_1) as (admin, source), opened(at_1) as (_, sleeper):
        topics = {
            name: await admin.create_topic(name, assignments=[[2, 3]], config=UNCLEAN) for name in ("cut", "emptied")
        }
        topics["clean"] = await admin.create_topic("clean", assignments=[[2, 1]], config={"min_insync_replicas": 1})
        await write(at_1, "cut", [b"old"] * 2)
        await asyncio.to_thread(cluster.kill, 3)
        positions = {}
        for name, topic in topics.items():
            await write(at_1, name, [b"old"] * 2)
            _, positions[name] = await read_to(source, at(topic), 4 if name == "cut" else 2)
        await read_to(sleeper, at(topics["emptied"]), 2)
        assert await sleeper.fetch(2, [], MIB, 0) == []  # paused: its stream hears of nothing that follows
        await until_partition(admin, "clean", lambda partition: len(partition.isr) == 2)

        cluster.signal(2, signal.SIGSTOP)
        await asyncio.to_thread(cluster.start, [3])
        for name in topics:
            await until_partition(admin, name, lambda partition: partition.leader in {1, 3})
            await write(at_1, name, [b"new"] * 5)
        assert values_of((await read_to(source, positions["clean"], 7))[0]) == [(at, b"new") for at in range(2, 7)]
        for name in ("cut", "emptied"):
            for ask in (inspected, answer):
                assert (await ask(source, positions[name])).fault.kind is SourceFaultKind.DIVERGED

        cluster.signal(2, signal.SIGCONT)
        await until_partition(admin, "emptied", lambda partition: 2 in partition.isr)
        await admin.elect_preferred_leaders([TopicPartition("emptied", 0)])
        await until_partition(admin, "emptied", lambda partition: partition.leader == 2)
        assert (await answer(sleeper, positions["emptied"])).fault.kind is SourceFaultKind.DIVERGED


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
