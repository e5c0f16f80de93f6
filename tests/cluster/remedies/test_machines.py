"""The disk or the clock of a running node goes wrong."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from penstock.chaos.disks import Disks
from penstock.chaos.shims import preload
from penstock.client import blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.remedies.operating import LIMITS, PATIENCE_S, UNHEALTHY, Operator, follows, operating
from tests.nodes import formatted
from tests.waiting import wait_until

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]


@pytest.fixture
def disks(tmp_path: Path) -> Iterator[Disks]:
    preloads = preload.find(tmp_path / "shims")
    if reason := preloads.missing_disk or preloads.missing_clock:
        pytest.skip(reason)
    with Disks(tmp_path / "disks", preloads=preloads) as made:
        made.prepare((1, 2, 3))
        yield made


@pytest.fixture
def operator(tmp_path: Path, disks: Disks) -> Iterator[Operator]:
    plan = make_plan(free_ports(6), limits=LIMITS)
    nodes = tuple(
        replace(node, data_dir=str(disks.data_dir(node.node_id)), wrapper=disks.wrapper(node.node_id))
        for node in plan.nodes
    )
    with operating(formatted(tmp_path / "cluster", replace(plan, nodes=nodes))) as made:
        made.keep("kept", [2, 3, 1])
        yield made


@contextmanager
def slow_disk(operator: Operator, disks: Disks, node_id: int) -> Iterator[None]:
    """Delay each write of a node, while a client writes."""
    operator.create("busy", [node_id, 1, 3])
    disk, ended = disks.preload(node_id).disk, threading.Event()

    def write() -> None:
        with blocking.Producer(operator.cluster.bootstrap, client_id="shop") as producer:
            while not ended.wait(0.05):
                producer.send_and_wait("busy", b"tea")

    writer = threading.Thread(target=write)
    writer.start()
    disk.delay(LIMITS["session_timeout_ms"] * 6 // 10)  # a wait is long from half a session on
    try:
        yield
    finally:
        disk.heal()
        ended.set()
        writer.join()


@follows(
    "Before you stop a node",
    "everything is slow",
    "`BROKER_UNFIT`",
    "A node is *unfit*",
    "`a write to its disk`",
    "A node exits with code 70 if its disk fails",
)
def test_a_disk_is_slow(operator: Operator, disks: Disks) -> None:
    with slow_disk(operator, disks, 2):
        operator.health_says("BROKER_UNFIT", "a write to its disk", "the disk of broker 2 is slow", code=UNHEALTHY)
        assert "shop" in operator.type("penstock client list")
        check = partial(operator.type, "penstock cluster restart-check", code=None)
        assert "may go offline" not in check(fill={"NODE": 3})
        wait_until(partial(check, fill={"NODE": 2}), lambda text: "may go offline" in text)
        operator.cluster.stop([2], PATIENCE_S)
    operator.start(2)


@follows("A node whose clock is over a minute off")
def test_a_clock_is_wrong(operator: Operator, disks: Disks) -> None:
    clock, process = disks.preload(3).clock, operator.cluster.process(3)
    clock.skew(7_200.0)
    operator.health_says("CLOCK_OFF")
    clock.skew(0.0)
    wait_until(operator.health_says, lambda text: "CLOCK_OFF" not in text, timeout_s=PATIENCE_S)
    assert process is not None
    assert process.is_alive()
