"""The programs of docs/recipes.md, as they stand, on real nodes."""

import asyncio
import json
import random
import sqlite3
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable
from contextlib import AsyncExitStack, aclosing, closing
from pathlib import Path

import pytest

from penstock.client import Admin, ClientClosedError, KeyedTopic, Producer, blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.tasks import end_tasks
from tests.client.test_docs import examples
from tests.cluster.topics.test_request_ids import create, stored
from tests.waiting import until

pytestmark = pytest.mark.long

*_, COMPARE_AND_SET, SCHEDULER, OUTBOX, LATEST = examples("recipes.md")
"""The others run in tests/docs/test_guides.py."""
RELAY = f"""{OUTBOX}
import sys

async def main():
    async with Producer(sys.argv[1], delivery_timeout_ms=120_000) as producer:
        await relay(sqlite3.connect(sys.argv[2], timeout=60), producer)

asyncio.run(main())
"""


def recipe(text: str, name: str, **names: object):
    exec(text, names)
    return names[name]


@pytest.fixture(scope="module")
def node(start_cluster: Callable[..., DevCluster]) -> str:
    return start_cluster(1).bootstrap


@pytest.mark.parametrize(("nodes", "kills"), [(1, 2), pytest.param(3, 50, marks=pytest.mark.nightly)])
async def test_the_outbox_has_each_row_once_through_kills(
    start_cluster, tmp_path: Path, nodes: int, kills: int
) -> None:
    cluster, rng, rows = start_cluster(nodes), random.Random(1), 0
    await create(cluster.bootstrap, "events", 3)
    command = [sys.executable, "-c", RELAY, cluster.bootstrap, tmp_path / "shop.db"]
    async with Admin(cluster.bootstrap) as admin:

        async def published() -> int:
            return sum(end.offset for end in await admin.list_offsets("events", "latest"))

        with closing(sqlite3.connect(tmp_path / "shop.db", timeout=60)) as database:
            database.execute(recipe(OUTBOX, "OUTBOX"))
            for left in reversed(range(kills + 1)):
                with database:
                    new = [(b"%d" % (row % 10), b"%d" % row) for row in range(rows, rows + 1_000)]
                    database.executemany("INSERT INTO outbox (key, value) VALUES (?, ?)", new)
                if left % 2:  # the relay cannot delete its rows, so the next one must send them again
                    database.execute("BEGIN IMMEDIATE")
                goal = rows + (rng.randint(1, 1_000) if left else 1_000)
                rows += 1_000
                with subprocess.Popen(command) as relay:  # noqa: ASYNC220
                    try:
                        if left % 2:
                            goal = min(goal, 1_000 + database.execute("SELECT min(id) - 1 FROM outbox").fetchone()[0])
                        await until(published, holds=lambda count, goal=goal: count >= goal, timeout_s=120)
                        if nodes > 1 and left:
                            cluster.kill(victim := rng.choice(cluster.node_ids))
                            await asyncio.to_thread(cluster.start, [victim])
                    finally:
                        relay.kill()
                database.rollback()
    by_key = defaultdict(list)
    for partition in range(3):
        for record in await stored(cluster.bootstrap, "events", partition):
            by_key[int(record.key)].append(int(record.value))
    assert by_key == {key: list(range(key, rows, 10)) for key in range(10)}


async def test_the_outboxs_program_publishes_its_order(node: str, tmp_path: Path, monkeypatch) -> None:
    await create(node, "placed", 1)
    monkeypatch.chdir(tmp_path)
    main = asyncio.create_task(recipe(OUTBOX.replace('"events"', '"placed"'), "main", BOOTSTRAP=node)())
    try:
        await until(lambda: main.done() or Path("shop.db").exists())  # it has placed its order before it first waits
        with closing(sqlite3.connect("shop.db")) as database:
            await until(lambda: main.done() or not database.execute("SELECT id FROM outbox").fetchall())
            assert not main.done(), main.exception()
            assert database.execute("SELECT * FROM orders").fetchall() == [(1, "customer-17", "two apples")]
    finally:
        await end_tasks([main])
    events = [(record.key, record.value) for record in await stored(node, "placed")]
    assert events == [(b"customer-17", b'{"order": 1, "item": "two apples"}')]


def test_an_order_is_not_stored_without_its_event() -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(recipe(OUTBOX, "ORDERS"))
        with pytest.raises(sqlite3.OperationalError, match="outbox"):
            recipe(OUTBOX, "place_order")(database, "customer-17", "two apples")
        assert database.execute("SELECT * FROM orders").fetchall() == []


async def test_several_relays_store_each_row_once_and_in_order(node: str, tmp_path: Path) -> None:
    await create(node, "relayed", 1)
    relay, place_order = (recipe(OUTBOX.replace('"events"', '"relayed"'), name) for name in ("relay", "place_order"))
    batches, tasks = [], []
    async with AsyncExitStack() as stack:
        shop, *databases = (stack.enter_context(closing(sqlite3.connect(tmp_path / "shop.db"))) for _ in range(3))
        shop.executescript(f"PRAGMA synchronous = OFF; {recipe(OUTBOX, 'ORDERS')}; {recipe(OUTBOX, 'OUTBOX')}")
        producers = [await stack.enter_async_context(Producer(node, on_batch=batches.append)) for _ in databases]
        stack.push_async_callback(end_tasks, tasks)
        tasks += map(
            asyncio.create_task, map(relay, databases, producers, strict=False)
        )  # both begin with the same rows
        for _ in range(3):
            for _ in range(20):
                place_order(shop, "customer-17", "an apple")
            await until(lambda: not shop.execute("SELECT id FROM outbox").fetchall())
        await until(lambda: any(batch.duplicate for batch in batches))
        assert not any(task.done() for task in tasks)
    assert [json.loads(record.value)["order"] for record in await stored(node, "relayed")] == list(range(1, 61))


async def test_the_outbox_keeps_the_rows_of_a_producer_that_is_closed_during_its_flush(node: str, monkeypatch) -> None:
    """The rows still wait for the topic's metadata, as when the node is silent."""
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(recipe(OUTBOX, "OUTBOX"))
        database.execute("INSERT INTO outbox (key, value) VALUES (x'01', x'02')")
        async with Producer(node) as producer:
            monkeypatch.setattr(producer._session.metadata, "topic", lambda *_: asyncio.Event().wait())
            relay = asyncio.create_task(recipe(OUTBOX, "relay")(database, producer))
            await until(producer._dispatcher.unsettled_records)
            await producer.close(timeout=0)
        with pytest.raises(ClientClosedError):
            await relay
        assert database.execute("SELECT id FROM outbox").fetchall() == [(1,)]


async def test_the_outbox_keeps_a_refused_row_whose_error_no_flush_raises(node: str) -> None:
    """So it is with `on_batch`."""
    async with Admin(node) as admin:
        await admin.create_topic("events", 1, config={"value_schema_validation": True})
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(recipe(OUTBOX, "OUTBOX"))
        database.execute("INSERT INTO outbox (key, value) VALUES (x'01', x'02')")
        async with Producer(node, on_batch=lambda _: None) as producer:
            relay = asyncio.create_task(recipe(OUTBOX, "relay")(database, producer))
            await until(lambda: relay.done() or not database.execute("SELECT id FROM outbox").fetchall())
            await end_tasks([relay])
        assert database.execute("SELECT id FROM outbox").fetchall() == [(1,)]
        assert "'shop-1'" in str(relay.exception())


async def test_several_schedulers_send_each_job_once(node: str) -> None:
    await create(node, "jobs", 1)
    schedule, batches = recipe(SCHEDULER, "schedule"), []
    async with Producer(node, on_batch=batches.append) as one, Producer(node, on_batch=batches.append) as other:
        tasks = [asyncio.create_task(schedule(producer, 0.02)) for producer in (one, other)]
        await until(lambda: sum(batch.duplicate for batch in batches) >= 10)
        await end_tasks(tasks)
    jobs = [record.value for record in await stored(node, "jobs")]
    assert len(jobs) == len(set(jobs)) >= 10


@pytest.fixture(scope="module")
def with_settings(node: str) -> str:
    with blocking.Admin(node) as admin:
        admin.create_topic("settings", 2, config={"cleanup_policy": "compact", "key_index": True})
    return node


async def test_compare_and_set_loses_no_change(with_settings: str, capsys: pytest.CaptureFixture[str]) -> None:
    main = recipe(COMPARE_AND_SET, "main", BOOTSTRAP=with_settings)
    await asyncio.gather(*(main() for _ in range(4)))
    assert sorted(capsys.readouterr().out.split()) == ["b'1'", "b'2'", "b'3'", "b'4'", *["b'ada'"] * 4]


async def test_a_watch_has_the_latest_value_and_then_each_change(with_settings: str) -> None:
    watch = recipe(LATEST, "watch", BOOTSTRAP=with_settings)
    async with Producer(with_settings) as producer, KeyedTopic(with_settings, "settings") as settings:
        for value in (b"red", b"blue"):
            await producer.send_and_wait("settings", value, key=b"color")
        async with aclosing(watch(settings, b"color")) as colors:
            assert await anext(colors) == b"blue"
            for key, value in ((b"size", b"9"), (b"color", b"green"), (b"color", None)):
                await producer.send_and_wait("settings", value, key=key)
            assert [await anext(colors), await anext(colors)] == [b"green", None]
