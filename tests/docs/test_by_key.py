"""The commands and the program of docs/by-key.md run as they stand, on real nodes."""

import asyncio
import sys
from collections.abc import Callable
from typing import Any

import pytest

from penstock.client import Admin, KeyedTopic, NewRecord, OffsetOutOfRangeError
from penstock.client.local.cluster import DevCluster
from tests.client.test_docs import examples
from tests.docs.test_guides import commands, run

pytestmark = pytest.mark.long

(PROGRAM,) = examples("by-key.md")
CREATE, GET = commands("by-key.md")


def accounts_of(bootstrap: str, snapshot_after: int, topic: str = "accounts") -> tuple[Any, KeyedTopic, KeyedTopic]:
    names: dict[str, Any] = {"__name__": __name__}
    exec(PROGRAM.replace("asyncio.run(main())", f"SNAPSHOT_AFTER = {snapshot_after}"), names)
    events = KeyedTopic(bootstrap, topic, value_schema=names["Booked"])
    snapshots = KeyedTopic(bootstrap, "account-snapshots", value_schema=names["State"])
    return names["Accounts"](events, snapshots), events, snapshots


@pytest.fixture(scope="module")
def bootstrap(start_cluster: Callable[..., DevCluster]) -> str:
    bootstrap = start_cluster(1).bootstrap
    run(["bash", "-euc", CREATE], bootstrap)
    return bootstrap


def test_one_of_two_withdrawals_is_refused(bootstrap: str) -> None:
    outcomes, balance = run(
        [sys.executable, "-c", PROGRAM.replace("127.0.0.1:9092", bootstrap)], bootstrap
    ).splitlines()
    assert sorted(outcomes.strip("[]").split(", ")) == ["30", "ValueError('the account would be overdrawn')"]
    assert balance == "30"
    printed = run(["bash", "-euc", GET], bootstrap).splitlines()
    assert [line.partition("\t")[2].replace(" ", "") for line in printed] == ['{"cents":100}', '{"cents":-70}']


async def test_a_load_goes_on_from_its_snapshot(bootstrap: str) -> None:
    accounts, events, snapshots = accounts_of(bootstrap, snapshot_after=3)
    async with events, snapshots:
        assert [await accounts.book(b"bob", 10) for _ in range(8)] == list(range(10, 90, 10))
        assert (await snapshots.get(b"bob")).value.balance == 60
        assert (await accounts.load(b"bob")).balance == 80


async def event_store(bootstrap: str, name: str) -> tuple[Any, KeyedTopic, KeyedTopic]:
    async with Admin(bootstrap) as admin:
        await admin.create_topic(name, 1, config={"key_index": True})
    return accounts_of(bootstrap, 4, name)


@pytest.mark.parametrize("since", ["nothing", "others", "own", "copy"])
async def test_a_snapshot_of_another_log_is_not_used(bootstrap: str, since: str) -> None:
    """The other log lacks the last two events, as after a lost site or a restore. Or it has all, at other offsets."""
    key, (accounts, events, snapshots) = since.encode(), await event_store(bootstrap, f"first-{since}")
    async with events, snapshots:
        for cents in (100, 100, -70, -70):
            await accounts.book(key, cents)
        await accounts.load(key)
        assert (await snapshots.get(key)).value.balance == 60
        saved = [event async for event in events.history(key)]
    accounts, events, snapshots = await event_store(bootstrap, f"second-{since}")
    async with events, snapshots:
        booked, kept = type(accounts).book.__globals__["Booked"], saved if since == "copy" else saved[:2]
        if since == "copy":
            await events.append(b"neighbour", [booked(1)], expected_offset=None)
        # All have one time, so that only its id tells the last event from the one that takes its offset.
        records = [
            NewRecord(booked(one.value.cents), headers=one.headers, timestamp_ms=saved[-1].timestamp_ms) for one in kept
        ]
        await events.append(key, records, expected_offset=None)
        if since == "others":
            await events.append(b"neighbour", [booked(1)] * 5, expected_offset=None)
        if since == "own":
            await events.append(key, [NewRecord(booked(1), timestamp_ms=saved[-1].timestamp_ms)] * 2, expected_offset=1)
        total = sum([event.value.cents async for event in events.history(key)])
        assert (await accounts.load(key)).balance == total == {"copy": 60, "own": 202}.get(since, 200)
        assert await accounts.book(key, 1) == total + 1


async def test_a_load_fails_if_its_events_are_deleted(bootstrap: str) -> None:
    accounts, events, snapshots = await event_store(bootstrap, "trimmed")
    async with Admin(bootstrap) as admin, events, snapshots:
        for key in [b"long"] * 5 + [b"short"] * 2:
            await accounts.book(key, 10)
        await admin.trim_topic("trimmed", 6)
        with pytest.raises(OffsetOutOfRangeError):
            await accounts.load(b"long")
        with pytest.raises(RuntimeError, match="missing before offset 6"):
            await accounts.load(b"short")


@pytest.mark.nightly
async def test_racing_writers_have_exact_totals_through_kills(start_cluster: Callable[..., DevCluster]) -> None:
    cluster, booked, is_done = start_cluster(), {b"a": 0, b"b": 0, b"c": 0}, False
    run(["bash", "-euc", CREATE], cluster.bootstrap)
    accounts, events, snapshots = accounts_of(cluster.bootstrap, snapshot_after=10)
    progress = asyncio.Semaphore(0)

    async def write(account: bytes) -> None:
        while not is_done:
            await accounts.book(account, 1)
            booked[account] += 1
            progress.release()

    async with events, snapshots:
        async with asyncio.TaskGroup() as writers:
            for account in [*booked] * 3:
                writers.create_task(write(account))
            for node_id in cluster.node_ids:
                goal = sum(booked.values()) + 30
                while sum(booked.values()) < goal:
                    await progress.acquire()
                await asyncio.to_thread(cluster.kill, node_id)
                await asyncio.to_thread(cluster.start, [node_id])
                await asyncio.to_thread(cluster.wait_serving)
            is_done = True
        assert {account: (await accounts.load(account)).balance for account in booked} == booked
