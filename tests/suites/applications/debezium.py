"""Kafka Connect, distributed and exactly once, with two of Debezium's connectors on a real PostgreSQL.

The connector `shop` creates its topics by `topic.creation`, one of them compacted and with a retention. The connector
`plain` relies on topics that are created on first use. Both send heartbeats. All tables get the same changes.
"""

import json
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from confluent_kafka import Message

from benchmarks.peers.kafka.jars import CONNECT_POM
from penstock.client.local.ports import free_ports
from tests.suites import running
from tests.suites.applications import judge, postgres
from tests.suites.applications.clients import CALL_TIMEOUT_S, PARTITIONS, WEEK_MS, Clients
from tests.suites.applications.harness import (
    HERE,
    Harness,
    Load,
    Program,
    StalledError,
    fetch_jars,
    kafka_jars,
    kill_node,
    play,
)
from tests.suites.results import Result

SNAPSHOT_ROWS = 300
SHOWN_CHARACTERS = 500
TABLES = ("orders", "customers", "invoices")
ORDERS, CUSTOMERS, INVOICES = "shop.public.orders", "shop.public.customers", "plain.public.invoices"
COMPACTED = {"cleanup.policy": "compact", "retention.ms": WEEK_MS}
CONNECTORS: dict[str, dict[str, object]] = {
    "shop": {
        "table.include.list": "public.orders,public.customers",
        "topic.creation.default.partitions": PARTITIONS,
        "topic.creation.default.replication.factor": 3,
        "topic.creation.groups": "compacted",
        "topic.creation.compacted.include": CUSTOMERS,
        **{f"topic.creation.compacted.{name}": value for name, value in COMPACTED.items()},
    },
    "plain": {"table.include.list": "public.invoices"},
}


class Change(NamedTuple):
    """What happened to a row."""

    operation: str
    """As Debezium says it: r (read by the snapshot), c, u or d. Or the tombstone that follows a d."""
    amount: int | None = None


def changes(number: int) -> Iterator[tuple[int, Change]]:
    """Return the ids and changes of the database's transaction with this number. The last makes the row `number`."""
    older = number - SNAPSHOT_ROWS
    if older >= 0:
        yield older, Change("u", number)
        if number % 4 == 0:
            yield older, Change("d")
            yield older, Change("tombstone")
    yield number, Change("c" if older >= 0 else "r", -number)


_SQL = {
    "r": "insert into {table} values ({row}, {amount});",
    "c": "insert into {table} values ({row}, {amount});",
    "u": "update {table} set amount = {amount} where id = {row};",
    "d": "delete from {table} where id = {row};",
    "tombstone": "",
}


def _transactions(numbers: range) -> str:
    def statements(number: int) -> Iterator[str]:
        for table in TABLES:
            for row, change in changes(number):
                yield _SQL[change.operation].format(table=table, row=row, amount=change.amount)

    return "\n".join(f"begin; {' '.join(statements(number))} commit;" for number in numbers)


def _row(record: Message) -> int:
    return int(json.loads(record.key() or b"")["payload"]["id"])


def _change(record: Message) -> tuple[int, Change]:
    if (value := record.value()) is None:
        return _row(record), Change("tombstone")
    event = json.loads(value)["payload"]
    return _row(record), Change(event["op"], event["after"] and event["after"]["amount"])


class Worker:
    """A worker of Kafka Connect, and its REST API."""

    def __init__(self, harness: Harness, bootstrap: str) -> None:
        """Start it. Raises UnavailableError."""
        libraries, plugin = kafka_jars(CONNECT_POM), fetch_jars(HERE / "debezium.xml")
        self._url = f"http://127.0.0.1:{free_ports(1)[0]}"
        (harness.folder / "plugins").mkdir()
        (harness.folder / "plugins" / "debezium").symlink_to(plugin)
        settings = {
            "bootstrap.servers": bootstrap,
            "group.id": "connect",
            "listeners": self._url,
            "exactly.once.source.support": "enabled",
            "plugin.path": harness.folder / "plugins",
            **{f"{part}.converter": "org.apache.kafka.connect.json.JsonConverter" for part in ("key", "value")},
            **{f"{kind}.storage.topic": f"connect-{kind}" for kind in ("config", "offset", "status")},
        }
        main = "org.apache.kafka.connect.cli.ConnectDistributed"
        self.program: Program = harness.start_java("connect", libraries, main, harness.properties("connect", settings))

    def put(self, connector: str, settings: Mapping[str, object]) -> list[str]:
        """Create a connector, and return why that is not possible yet."""
        try:
            self._call("PUT", f"/connectors/{connector}/config", settings)
        except urllib.error.HTTPError as error:
            if error.code == 400:
                raise StalledError(f"{connector}.created", [error.read().decode()]) from error
            return [error.read().decode()]
        except OSError as error:
            return [str(error)]
        return []

    def not_running(self) -> list[str]:
        """Return a complaint for each connector and task that does not run."""
        statuses = [self._call("GET", f"/connectors/{connector}/status") for connector in CONNECTORS]
        parts = [(status["name"], part) for status in statuses for part in (status["connector"], *status["tasks"])]
        return [f"{name}: {json.dumps(part)[:SHOWN_CHARACTERS]}" for name, part in parts if part["state"] != "RUNNING"]

    def _call(self, method: str, path: str, body: Mapping[str, object] | None = None) -> Any:
        content = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self._url + path, content, {"Content-Type": "application/json"}, method=method)
        with urllib.request.urlopen(request, timeout=CALL_TIMEOUT_S) as response:
            return json.load(response)


def _connector_settings(name: str, database: postgres.Postgres) -> dict[str, object]:
    return {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": "127.0.0.1",
        "database.port": database.port,
        "database.user": postgres.USER,
        "database.password": database.password,
        "database.dbname": "postgres",
        "plugin.name": "pgoutput",
        "exactly.once.support": "required",
        "heartbeat.interval.ms": 1000,
        **dict.fromkeys(("topic.prefix", "slot.name", "publication.name"), name),
        **CONNECTORS[name],
    }


def run() -> list[Result]:
    """Run the suite. Raises UnavailableError."""
    return play("debezium", _scenario)


def _scenario(harness: Harness) -> None:
    database = postgres.Postgres(harness, postgres.find_programs())
    database.query("".join(f"create table {table} (id int primary key, amount int);" for table in TABLES))
    cluster = harness.enter_context(running.cluster(nodes=3))
    worker = Worker(harness, cluster.bootstrap)
    clients = Clients(harness, cluster.bootstrap)
    outputs = {topic: clients.follow(topic, _row) for topic in (ORDERS, CUSTOMERS, INVOICES)}
    load = Load(harness, lambda numbers: database.submit(_transactions(numbers)), outputs)

    load.write(SNAPSHOT_ROWS)
    harness.wait("tables.filled", lambda: _rows_missing(database))
    for name in CONNECTORS:
        harness.wait(f"{name}.created", lambda name=name: worker.put(name, _connector_settings(name, database)))
    load.drain("snapshot")
    load.flow("flows")
    kill_node(cluster, clients.leaders(ORDERS).values())
    (position,) = database.query("select pg_current_wal_lsn()")
    load.flow("flows-after-kill")
    load.drain("catches-up")

    drained_ms = time.time() * 1000
    for name in CONNECTORS:
        beats = clients.follow(f"__debezium-heartbeat.{name}", lambda record: record.timestamp()[1])
        harness.wait(f"{name}.heartbeats", lambda beats=beats: [] if max(beats(), default=0) > drained_ms else ["none"])
    behind = f"select slot_name || ' is behind' from pg_replication_slots where confirmed_flush_lsn < '{position}'"
    harness.wait("slots.advance", lambda: database.query(behind))
    harness.check("tasks.run", worker.not_running())
    harness.stop(worker.program)
    _judge(harness, clients, load.written)


def _rows_missing(database: postgres.Postgres) -> list[str]:
    return database.query(f"select 'only ' || count(*) || ' rows' from orders having count(*) < {SNAPSHOT_ROWS}")


def _judge(harness: Harness, clients: Clients, transactions: int) -> None:
    expected = [change for number in range(transactions) for change in changes(number)]
    for topic in (ORDERS, INVOICES):
        harness.check(f"{topic}.each-change-once", judge.in_order(expected, map(_change, clients.read(topic))))
    # Compaction may have removed any change but the last of its row.
    left = [_change(record) for record in clients.read(CUSTOMERS)]
    required = {*left, *dict(expected).items()}
    harness.check(f"{CUSTOMERS}.last-changes", judge.in_order([one for one in expected if one in required], left))
    harness.check(f"{CUSTOMERS}.settings", judge.settings(COMPACTED, clients.settings(CUSTOMERS)))
