"""Airflow with its Celery executor, whose only setting for Penstock is the broker's URL.

Airflow refuses Python 3.15, so it has the client of 0.22. The nodes are today's.

Its scheduler gives each send a second, and sends a batch of tasks from new processes. The DAG runs on a new cluster,
then beside busy processes, and then after the kill of a node. No task may fail for a send, or run twice.
"""

import os
import signal
import sys
from contextlib import ExitStack
from pathlib import Path

from penstock.client.local.ports import free_ports
from tests import pythons
from tests.suites import released_client, running
from tests.suites.applications import judge, postgres
from tests.suites.applications.harness import HERE, WAIT_TIMEOUT_S, Harness, Program, StalledError, fetched_folder, play
from tests.suites.results import Result

PINNED = HERE / "airflow.txt"
PYTHON_MINOR = 14
"""Airflow refuses later versions of Python 3."""
TRIES = ("part-0", "part-1", "part-2", "flaky-1", "flaky-2", "total-3")
"""What a run of airflow_dag.py notes."""
SENDERS = 3
"""Airflow's default on four processors. With one, the scheduler would send all tasks itself."""
BUSY_PER_PROCESSOR = 3


def run() -> list[Result]:
    """Raises UnavailableError."""
    if (base := pythons.interpreters().get(PYTHON_MINOR)) is None:
        raise running.UnavailableError(f"Airflow needs Python 3.{PYTHON_MINOR}, on PATH or in pyenv")
    programs = postgres.find_programs()
    packages = f"--requirement={PINNED}", released_client.REQUIREMENT
    python = running.environment(fetched_folder(PINNED), *packages, constraints=PINNED, base=base)
    return play("airflow", lambda harness: _scenario(harness, python, programs))


class Airflow:
    """Its programs, with PostgreSQL for its state and for Celery's results."""

    def __init__(self, harness: Harness, python: Path, database: postgres.Postgres, broker_url: str) -> None:
        self._harness, self._database, self._program = harness, database, str(python.with_name("airflow"))
        (port,) = free_ports(1)
        address = f"{postgres.USER}:{database.password}@127.0.0.1:{database.port}"
        (dags := harness.folder / "dags").mkdir()
        (dags / "orders.py").write_bytes((HERE / "airflow_dag.py").read_bytes())
        self._variables = {
            "PATH": f"{python.parent}{os.pathsep}{os.environ['PATH']}",
            "AIRFLOW_HOME": str(harness.folder),
            "AIRFLOW__CELERY__BROKER_URL": broker_url,
            "AIRFLOW__CELERY__SYNC_PARALLELISM": str(SENDERS),
            "AIRFLOW__CELERY__WORKER_CONCURRENCY": "2",
            "AIRFLOW__CORE__EXECUTOR": "CeleryExecutor",
            "AIRFLOW__CORE__LOAD_EXAMPLES": "False",
            "AIRFLOW__DATABASE__SQL_ALCHEMY_CONN": f"postgresql+psycopg://{address}/postgres",
            "AIRFLOW__WORKERS__EXECUTION_API_TIMEOUT": "120",  # on a busy machine, its own server is slow at first
            "AIRFLOW__API__HOST": "127.0.0.1",
            "AIRFLOW__API__PORT": str(port),
            "AIRFLOW__API__BASE_URL": f"http://127.0.0.1:{port}",
        }

    def command(self, test: str, *arguments: str) -> None:
        """Run a command of Airflow to its end. Raises StalledError."""
        log = self._harness.folder / f"{test}.log"
        if code := running.run([self._program, *arguments], log.parent, log, WAIT_TIMEOUT_S, self._variables):
            raise StalledError(test, [f"airflow ended with {code}; see {log}"])

    def start(self, name: str, *arguments: str) -> Program:
        """Start a server of Airflow. It ends with the harness, and so do its children."""
        log, variables = self._harness.folder / f"{name}.log", os.environ | self._variables
        return self._harness.watch(Program([self._program, *arguments], log, signal.SIGKILL, env=variables), group=True)

    def trigger(self, name: str) -> None:
        """Add a run of the DAG. Raises StalledError."""
        self.command(f"{name}.triggered", "dags", "trigger", "orders", f"--run-id={name}")

    def judge(self, name: str) -> None:
        """Wait for the end of a run, and check it. Raises StalledError."""

        def state() -> str:
            return "".join(self._database.query(f"select state from dag_run where run_id = '{name}'"))

        self._harness.wait(f"{name}.ends", lambda: [] if state() in {"success", "failed"} else ["the DAG still runs"])
        self._harness.check(f"{name}.succeeds", [] if state() == "success" else ["the DAG has failed"])
        ledger = self._harness.folder / "ledger"
        lines = [line.split() for line in ledger.read_text().splitlines()] if ledger.exists() else []
        self._harness.check(
            f"{name}.each-try-once", judge.exactly_once(TRIES, [what for run, what in lines if run == name])
        )


def _scenario(harness: Harness, python: Path, programs: Path) -> None:
    cluster = harness.enter_context(running.cluster(nodes=3, name="airflow-cluster"))
    url = ";".join(f"penstock://{node.client}/airflow" for node in cluster.plan.nodes)
    airflow = Airflow(harness, python, postgres.Postgres(harness, programs), url)
    airflow.command("migrates", "db", "migrate")
    airflow.command("reads-dag", "dags", "reserialize")
    api = airflow.start("api", "api-server", "--apps=execution")
    worker = airflow.start("worker", "celery", "worker", "--skip-serve-logs")
    airflow.start("scheduler", "scheduler", "--skip-serve-logs")
    _await_line(harness, "api.starts", api, "Application startup complete")
    _await_line(harness, "worker.starts", worker, " ready.")

    airflow.trigger("first")
    airflow.judge("first")
    with ExitStack() as busy:
        for _ in range(BUSY_PER_PROCESSOR * (os.process_cpu_count() or 1)):
            busy.callback(harness.stop, harness.start("busy", [sys.executable, "-c", "while True: pass"]))
        airflow.trigger("busy")
        airflow.judge("busy")
    cluster.kill(cluster.plan.nodes[0].node_id)
    airflow.trigger("after-kill")
    airflow.judge("after-kill")


def _await_line(harness: Harness, test: str, program: Program, text: str) -> None:
    harness.wait(test, lambda: [] if text in program.log.read_text(errors="replace") else [f"no {text!r} in its log"])
