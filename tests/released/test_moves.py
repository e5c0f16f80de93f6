"""Today's commands move partitions on nodes of each promised release, and its commands on today's nodes."""

import contextlib
import json
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count, product
from pathlib import Path
from typing import Any

import pytest

from penstock.client import blocking
from penstock.client.local.cluster import PENSTOCKD, DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.nodes import running
from tests.released.released_code import unpack_code
from tests.released.releases import PROMISED

pytestmark = pytest.mark.long


@contextlib.contextmanager
def short_lived_topics(admin: blocking.Admin) -> Iterator[None]:
    """Create and delete topics without a pause. Each name is used again."""
    is_over = threading.Event()

    def work() -> None:
        for number in count():
            admin.create_topic(f"brief-{number % 4}", partitions=3, replication_factor=2)
            if number >= 2:
                admin.delete_topic(f"brief-{(number - 2) % 4}")
            if is_over.is_set():
                return

    with ThreadPoolExecutor() as threads:
        worker = threads.submit(work)
        try:
            yield
        finally:
            is_over.set()
        worker.result()


@pytest.mark.nightly
@pytest.mark.parametrize(("old", "release"), [*product(["nodes", "commands"], PROMISED), ("nothing", PROMISED[-1])])
def test_partitions_move_whichever_side_is_old(tmp_path: Path, old: str, release: str) -> None:
    released = ("env", f"PYTHONPATH={unpack_code(release)}")
    plan = make_plan(free_ports(8), limits=CALM)
    cluster = DevCluster.create(tmp_path / "cluster", plan, (*released * (old == "nodes"), *PENSTOCKD))

    def penstock(*words: str) -> Any:
        program = (*released * (old == "commands"), sys.executable, "-P", "-m", "penstock")
        environment = os.environ | {"PENSTOCK_BOOTSTRAP": cluster.bootstrap}
        command = [*program, *words, "--wait", "--format", "json"]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=180, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    with running(cluster), blocking.Admin(cluster.bootstrap) as admin:

        def topics_on(node: int) -> set[str]:
            return {one.name for one in admin.list_topics() if any(node in part.replicas for part in one.partitions)}

        admin.create_topic("orders", assignments=[[4, 1]] * 8)
        with contextlib.nullcontext() if old == "commands" else short_lived_topics(admin):
            assert penstock("broker", "drain", "4")["complete"]
            assert topics_on(4) == set()
            admin.undrain_broker(4)
            assert penstock("broker", "add", "4")["complete"]
            assert "orders" in topics_on(4)
            assert penstock("topic", "alter", "orders", "--replication-factor", "3")["complete"]
            assert {len(one.replicas) for one in admin.describe_topic("orders").partitions} == {3}
