"""A Celery program at work: its workers as processes, the test as its sender, and the ledger of its tasks."""

import json
import os
import signal
import subprocess
import sys
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from kombu import pools

from penstock.client import QueueCounts, Record, TopicPartition, blocking
from penstock.client.local.cluster import DevCluster
from tests.celery.cluster.program import make_app
from tests.waiting import PATIENCE_S, wait_until

PROJECT = Path(__file__).parents[3]
TRANSPORT = "penstock.client.celery:Transport"
LATE = {"task_acks_late": True, "task_reject_on_worker_lost": True}


def new_prefix() -> str:
    return f"app{uuid.uuid4().hex[:8]}"


def url_of(cluster: DevCluster, prefix: str) -> str:
    return ";".join(f"penstock://{node.client}/{prefix}" for node in cluster.plan.nodes)


def records(cluster: DevCluster, topic: str) -> list[Record]:
    partition, found = TopicPartition(topic, 0), list[Record]()
    with blocking.Consumer(cluster.bootstrap, topics=[topic], start="earliest") as consumer:
        end = consumer.end_offsets([partition])[partition]
        wait_until(lambda: found.extend(consumer.poll(timeout=0.05)) or consumer.position(partition) >= end)
    return found


class Site:
    def __init__(self, cluster: DevCluster, folder: Path, settings: dict[str, Any]) -> None:
        self.cluster, self.folder, self.prefix = cluster, folder, new_prefix()
        self.settings = {
            "broker_url": url_of(cluster, self.prefix),
            "broker_transport": TRANSPORT,
            "worker_proc_alive_timeout": 4 * PATIENCE_S,
            "worker_lost_wait": 1,
        } | settings
        self.app = make_app(self.settings)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        (folder / "ledger").touch()

    def close(self) -> None:
        for name in list(self.processes):
            self.kill(name)
        if getattr(consumer := getattr(self.app.backend, "result_consumer", None), "_connection", None):
            consumer.stop()
        self.app.close()
        pools.reset()
        for log in sorted(self.folder.glob("*.log")):
            print(f"---- {log.name}\n{log.read_text()}")

    def run(self, name: str, *arguments: str, **variables: str) -> None:
        variables |= {"CELERY_SETTINGS": json.dumps(self.settings), "FOLDER": str(self.folder), "WORKER": name}
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("CELERY_")}
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [sys.executable, "-m", "celery", "-A", "tests.celery.cluster.program:app", *arguments],
                cwd=self.folder,
                env=inherited | variables | {"PYTHONPATH": str(PROJECT), "PYTHONUNBUFFERED": "1"},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def start(self, *names: str, options: str = "--pool threads", mingles: bool = False, waits: bool = True) -> None:
        words = ["--concurrency", "2", "--loglevel", "info", *options.split(), *["--without-mingle"] * (not mingles)]
        for name in names:
            self.run(name, "worker", "--hostname", f"{name}@test", *words)
        for name in names if waits else ():
            self.await_log(name, f"{name}@test ready.")

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text()

    def await_log(self, name: str, text: str) -> None:
        wait_until(lambda: text in self.log(name), what=f"{name} logs {text!r}")

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def stop(self, name: str) -> int:
        self.processes[name].terminate()
        return self.processes[name].wait(PATIENCE_S)

    def send(self, task: str, *arguments: object, **options: Any) -> Any:
        return self.app.tasks[task].apply_async(arguments, **options)

    def open_gate(self, gate: str) -> None:
        (self.folder / gate).touch()

    def lines(self, event: str, name: str | None = None) -> list[dict[str, Any]]:
        whole = [json.loads(line) for line in (self.folder / "ledger").read_text().split("\n")[:-1]]
        return [line for line in whole if line["event"] == event and name in {None, line["name"]}]

    def count(self, event: str) -> Counter[str]:
        return Counter(line["name"] for line in self.lines(event))

    def await_all(self, event: str, *names: str) -> None:
        wait_until(lambda: set(names) - self.count(event).keys(), lambda left: not left, what=f"the tasks' {event}")

    def counts(self, queue: str = "celery") -> QueueCounts | None:
        with blocking.Admin(self.cluster.bootstrap) as admin:
            return admin.describe_queue(f"{self.prefix}.{queue}").summary.counts

    def await_counts(self, queue: str = "celery", **expected: int) -> None:
        def holds(counts: QueueCounts | None) -> bool:
            return all(getattr(counts, name, None) == value for name, value in expected.items())

        wait_until(lambda: self.counts(queue), holds, what=f"queue {queue} has {expected}", every_s=0.1)

    def dead_ids(self, queue: str = "celery") -> list[str]:
        return [record.key.decode() for record in records(self.cluster, f"{self.prefix}.dead.{queue}")]


@contextmanager
def open_site(cluster: DevCluster, folder: Path, **settings: Any) -> Iterator[Site]:
    site = Site(cluster, folder, settings)
    try:
        yield site
    finally:
        site.close()
