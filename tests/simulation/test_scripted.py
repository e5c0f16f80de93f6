"""Ordinary tests on a simulated cluster: its clock, its faults, and that their failures are noticed."""

import asyncio

import pytest

from penstock.client import Admin, Consumer, Producer
from tests.commands import Commands
from tests.simulation import scripted
from tests.simulation.scripted import simulated


async def send_and_read(cluster, value):
    async with Producer(cluster.bootstrap) as producer, Consumer(cluster.bootstrap, topics=["orders"]) as consumer:
        await producer.send_and_wait("orders", value)
        while (record := await anext(consumer)).value != value:
            pass
        return record


@simulated(nodes=1)
async def test_nodes_clients_and_commands_share_the_virtual_clock(cluster, capsys, caplog):
    Commands(capsys, cluster.bootstrap).run("topic", "create", "orders")
    began_s = cluster.time()
    await asyncio.sleep(10)
    cluster.sleep(10)
    record = await send_and_read(cluster, b"1")
    assert record.timestamp_ms / 1000 - began_s == pytest.approx(20, abs=0.1)
    assert not caplog.text


@pytest.mark.parametrize("fault", ["kill", "stop", "freeze"])
@simulated()
async def test_another_node_takes_over(cluster, fault):
    async with Admin(cluster.bootstrap) as admin:
        first = (await admin.create_topic("orders", 1)).partitions[0].leader
        await send_and_read(cluster, b"1")
        getattr(cluster, fault)(*{"kill": [first], "stop": [[first]], "freeze": [first, 10]}[fault])
        await send_and_read(cluster, b"2")
        assert (await admin.describe_topic("orders")).partitions[0].leader != first
    cluster.start()
    cluster.wait_serving()


@simulated(nodes=1)
async def test_a_backup_is_restored_into_another_cluster_and_its_files_have_the_virtual_time(cluster, capsys, tmp_path):
    other = cluster.another(3)
    Commands(capsys, cluster.bootstrap).run("topic", "create", "orders")
    await send_and_read(cluster, b"1")
    Commands(capsys, cluster.bootstrap).run("backup", "create", tmp_path)
    (manifest,) = tmp_path.glob("backups/*.json")
    assert manifest.stat().st_mtime == pytest.approx(cluster.time(), abs=1)
    cluster.kill(1)
    Commands(capsys, other.bootstrap).run("backup", "restore", tmp_path)
    assert ((await send_and_read(other, b"2")).offset, other.node_ids) == (1, (11, 12, 13))


def test_each_run_is_the_same():
    ends = []

    @simulated()
    async def script(cluster):
        async with Admin(cluster.bootstrap) as admin:
            await admin.create_topic("orders", 3)
        ends.append(((await send_and_read(cluster, b"1")).partition, cluster.time()))

    script()
    script()
    assert ends[0] == ends[1]


async def fails(cluster):
    pytest.fail("on purpose")


async def hangs(cluster):
    await asyncio.Event().wait()


async def breaks_a_callback(cluster):
    asyncio.get_running_loop().call_soon(int, "x")
    await asyncio.sleep(1)


async def breaks_a_node(cluster):
    cluster.world.machines[1].process.loop.call_soon(int, "x")
    await asyncio.sleep(1)


@pytest.mark.parametrize(
    ("script", "words"),
    [
        (fails, "on purpose"),
        (hangs, "(?s)in vain.*hangs"),
        (breaks_a_callback, "was told"),
        (breaks_a_node, "was told"),
    ],
)
def test_a_failure_reaches_pytest(script, words, monkeypatch):
    monkeypatch.setattr(scripted, "PATIENCE_S", 10)
    with pytest.raises((AssertionError, pytest.fail.Exception), match=words):
        simulated(nodes=1)(script)()
