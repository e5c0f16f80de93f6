"""The client gets time, random numbers, names and channels only from its dependencies. Hash seeds change nothing."""

import ast
import os
import random
import subprocess
import sys
import time
from pathlib import Path

import grpc
import pytest

from penstock.client import Admin, Consumer, Producer
from penstock.client.clock import SystemClock
from penstock.client.network.channels import ChannelOptions, dial
from penstock.client.network.dependencies import ClientDependencies
from tests.client.reference_server import Cluster

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[3]
SIMULATED = ("client", "backup", "mirror", "cli/copying", "cli/keys")
OF_THE_MACHINE = {
    "clock.py",
    "exits.py",
    "lazy.py",
    "log_relay.py",
    "network/channels.py",
    "network/dependencies.py",
    "network/heartbeat_thread.py",
    "network/forks.py",
    "security/probe.py",
    "uwsgi.py",
    "mirror/port_probe.py",
}
"""The modules with the real dependencies, what probes ports, and what looks after forks and exits."""
BESIDE_THE_LOOP = (
    "backup/locations/folder_owner.py",
    "backup/locations/folder_store.py",
    "backup/locations/s3_loop.py",
    "backup/locations/s3_store.py",
    "consumer/deduplication.py",
    "consumer/marks.py",
    "consumer/processing/child_signals.py",
    "consumer/processing/daemon_pool.py",
    "consumer/processing/permit.py",
    "consumer/processing/stops.py",
    "consumer/queue/watchdog.py",
    "blocking/",
    "celery/",
    "text/",
    "local/",
    "mirror/kafka/",
    "mirror/schemas/registry_",
)
"""These use threads, processes or sockets: folders of backups, the deduplication store, handlers, the blocking clients
and Celery's transport on them, the text of programs, and what a mirror reads of other systems."""
WITHOUT_EFFECT = {
    ("tables/avro.py", "secrets.token_bytes"),
    ("schemas/json_values.py", "secrets.token_hex"),
    ("consumer/queue/reader.py", "threading.RLock"),
    ("producer/output_watcher.py", "threading.RLock"),
    ("schemas/serdes.py", "threading.Lock"),
}
"""No result depends on what these calls return. The bytes only mark places in a text or buffer, from which they are
removed again, and only the threads of plain handlers compete for the locks."""
OF_THE_CALLER = {("producer/senders.py", "threading.current_thread"), ("producer/senders.py", "threading.main_thread")}
"""These say which thread of the program sends a record. A send from a task never reaches them."""
FORBIDDEN = (
    "time.",
    "random.",
    "uuid.",
    "secrets.",
    "threading.",
    "os.urandom",
    "grpc.aio.",
    "asyncio.to_thread",
    "asyncio.open_connection",
)


def test_nothing_of_the_machine_is_called_past_the_dependencies() -> None:
    found = []
    for path in sorted(path for folder in SIMULATED for path in (ROOT / folder).rglob("*.py")):
        name = path.relative_to(ROOT).as_posix().removeprefix("client/")
        if name in OF_THE_MACHINE or name.startswith(BESIDE_THE_LOOP):
            continue
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call):
                called = ast.unparse(node.func)
                if (name, called) in WITHOUT_EFFECT | OF_THE_CALLER:
                    continue
                if called.startswith(FORBIDDEN) or called.endswith((".run_in_executor", ".add_reader")):
                    found.append(f"{name}:{node.lineno} {called}")
    assert found == []


@pytest.mark.skipif(sys.platform != "linux", reason="of the clocks that Linux has")
def test_time_goes_on_while_the_machine_sleeps(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a laptop or a virtual machine has slept, the client must not believe that it is still in its group."""
    awake_ns, asleep_ns = 5_000_000_000, 60_000_000_000
    now = {time.CLOCK_MONOTONIC: awake_ns, time.CLOCK_BOOTTIME: awake_ns + asleep_ns}
    monkeypatch.setattr(time, "clock_gettime_ns", now.__getitem__)
    monkeypatch.setattr(time, "monotonic_ns", lambda: awake_ns)
    assert SystemClock().monotonic_ms() == 65_000


class Names:
    """Dependencies that count their calls."""

    def __init__(self) -> None:
        self.dialed: list[str] = []
        self.given = 0

    def dial(
        self, address: str, credentials: grpc.ChannelCredentials | None, options: ChannelOptions
    ) -> grpc.aio.Channel:
        self.dialed.append(address)
        return dial(address, credentials, options)

    def unique(self) -> str:
        self.given += 1
        return f"name-{self.given}"


async def test_all_three_clients_use_the_seams_they_are_given(cluster: Cluster) -> None:
    names = Names()
    dependencies = ClientDependencies(rng=random.Random(1), dial=names.dial, unique=names.unique)
    admin, producer, consumer = Admin(cluster.bootstrap()), Producer(cluster.bootstrap()), Consumer(cluster.bootstrap())
    admin._dependencies = producer._dependencies = consumer._dependencies = dependencies
    async with admin:
        await admin.create_topic("orders", partitions=1, replication_factor=1)
        assert names.given == 1
        assert names.dialed
    async with producer:
        await (await producer.send("orders", b"1"))
    dialed = len(names.dialed)
    assert dialed > 1
    async with consumer:
        await consumer.assign_topics("orders", start="earliest")
        assert (await anext(aiter(consumer))).value == b"1"
    assert len(names.dialed) > dialed
    assert names.given == 1


def test_topics_are_learned_in_the_order_of_the_metadata_whatever_the_hash_seed() -> None:
    """The order of a set of names differs between processes. It would make simulations differ too."""
    program = (
        "from penstock.client.network.catalog import MetadataCatalog\n"
        "from penstock.v1 import cluster_service_pb2 as c, topic_service_pb2 as t\n"
        "names = [f'topic-{n}' for n in range(20)]\n"
        "catalog = MetadataCatalog()\n"
        "topics = [t.Topic(topic_id=name.encode(), name=name) for name in names]\n"
        "catalog.learn(c.ClusterMetadata(metadata_version=1, topics=topics), None)\n"
        "assert list(catalog.topics) == names, list(catalog.topics)\n"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=280, env=os.environ | {"PYTHONHASHSEED": "7"})
