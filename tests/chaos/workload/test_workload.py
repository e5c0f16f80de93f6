"""Whole workloads on real clusters: what they do is there, and their histories keep the rules."""

import asyncio
import signal
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from penstock.chaos.history import Entry
from penstock.chaos.workload import (
    LEDGER,
    ORDERS,
    Appenders,
    Changers,
    EndWatchers,
    Readers,
    Senders,
    TopicPlan,
    WorkloadOptions,
)
from penstock.client.local.cluster import DevCluster
from tests.chaos.workload.running import PATIENCE_MS, PATIENCE_S, check_rules, done, running, until

pytestmark = pytest.mark.nightly

TOPICS = (TopicPlan(ORDERS, 4), TopicPlan(LEDGER, 2))
SENDERS = Senders(count=2, rate=150, delivery_timeout_ms=5_000, request_timeout_ms=2_000)
LIVELY = WorkloadOptions(
    topics=TOPICS,
    senders=(SENDERS,),
    appenders=Appenders(rate=20),
    readers=Readers(seek_every_s=0.5, reopen_every_s=1.5, seek_back=100),
    ends=EndWatchers(every_s=0.2),
    changers=Changers(every_s=0.1, most_topics=2, most_fresh=2),
)


async def test_all_parts_together_in_health(
    cluster: DevCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing fails and nothing is left out, even if this process or a node stands still for seconds."""
    monkeypatch.setattr("penstock.chaos.workload.senders.MOST_LATE_S", PATIENCE_S)
    monkeypatch.setattr("penstock.chaos.workload.changers.APPEND_TIMEOUT_S", PATIENCE_S)
    patient = replace(SENDERS, delivery_timeout_ms=PATIENCE_MS, request_timeout_ms=30_000, most_under_way=20_000)
    options = replace(
        LIVELY,
        prefix="health-",
        senders=(patient,),
        appenders=replace(LIVELY.appenders, timeout_s=PATIENCE_S),
        changers=replace(LIVELY.changers, timeout_ms=PATIENCE_MS),
    )
    wanted = {"send", "append", "create_topic", "describe_topic", "view", "assign", "poll", "end_offset"}
    async with running(cluster, tmp_path, options, observed=True) as run:
        await run.until_acked(800)
        progress = run.workload.progress
        await until(lambda: progress.read >= 800 and progress.refused > 0, run.workload)
        await run.until_history(lambda history: done(history).keys() >= wanted)
    history = run.entries()
    check_rules(history)
    assert progress.failed == progress.unknown == progress.skipped == 0
    verdict = run.verdict()
    assert verdict.valid, verdict


async def test_a_node_is_killed_under_load(start_cluster: Callable[[], DevCluster], tmp_path: Path) -> None:
    cluster = start_cluster()
    async with running(cluster, tmp_path, LIVELY, observed=True) as run:
        await run.until_acked(300)
        await asyncio.to_thread(cluster.kill, 1)
        await run.until_acked(600)
        await asyncio.to_thread(cluster.start, [1])
        await asyncio.to_thread(cluster.wait_serving, [1])
        await run.until_acked(300)
    check_rules(run.entries())
    verdict = run.verdict()
    assert verdict.valid, verdict


async def test_all_nodes_freeze_and_return(start_cluster: Callable[[], DevCluster], tmp_path: Path) -> None:
    """Outcomes come while nobody answers, what is too much is left out, and later all goes on."""
    cluster = start_cluster()
    senders = Senders(count=2, rate=100, delivery_timeout_ms=2_000, request_timeout_ms=1_000, most_under_way=150)
    options = WorkloadOptions(topics=(TopicPlan(ORDERS, 4),), senders=(senders,)).only("senders")
    async with running(cluster, tmp_path, options) as run:
        await run.until_acked(100)
        for node_id in cluster.node_ids:
            cluster.signal(node_id, signal.SIGSTOP)
        progress = run.workload.progress
        await until(lambda: progress.unknown > 0 and progress.failed > 0 and progress.skipped > 0, run.workload)
        for node_id in cluster.node_ids:
            cluster.signal(node_id, signal.SIGCONT)
        await run.until_acked(200)
    history = run.entries()
    check_rules(history)
    assert len({entry["process"] for entry in history if entry["f"] == "send"}) > 2  # later incarnations
    verdict = run.verdict()
    assert verdict.valid, verdict


def senders_like(history: list[Entry], begin: str) -> set[str]:
    """The processes that have sent, of those whose name begins so."""
    return {entry["process"] for entry in history if entry["f"] == "send" and entry["process"].startswith(begin)}


async def test_senders_of_every_kind(cluster: DevCluster, tmp_path: Path) -> None:
    one = Senders(count=1, rate=100)
    groups = (
        replace(one, keyed=True, compression="zstd", sizes=(10, 2_000)),
        replace(one, idempotent=False, compression="lz4"),
        replace(one, acks="leader", idempotent=False),
        replace(one, acks="none", idempotent=False),
        replace(one, crash_every_s=0.3),
    )
    options = WorkloadOptions(topics=TOPICS, senders=groups, readers=Readers(count=2), prefix="kinds-")
    async with running(cluster, tmp_path, options.only("senders", "readers")) as run:
        await run.until_acked(1_000)
        await until(lambda: run.workload.progress.unknown > 100, run.workload)  # of acks none
        await run.until_history(lambda history: len(senders_like(history, "c1/send5.")) > 1)
    history = run.entries()
    check_rules(history)
    sent = [entry for entry in history if entry["f"] == "send" and entry["type"] == "invoke"]
    assert {(entry["acks"], entry["idempotent"]) for entry in sent} == {
        ("all", True),
        ("all", False),
        ("leader", False),
        ("none", False),
    }
    verdict = run.verdict()
    assert verdict.valid, verdict


async def test_appenders_race(cluster: DevCluster, tmp_path: Path) -> None:
    appenders = Appenders(count=3, rate=50, unconditional=0.0, timeout_s=PATIENCE_S)
    options = WorkloadOptions(topics=(TopicPlan(LEDGER, 1),), appenders=appenders, prefix="race-")
    async with running(cluster, tmp_path, options.only("appenders")) as run:
        await run.until_acked(100)
        await until(lambda: run.workload.progress.refused >= 20, run.workload)
    history = run.entries()
    check_rules(history)
    failed = {entry["error"] for entry in history if entry["type"] == "fail"}
    assert failed == {"EXPECTED_OFFSET_MISMATCH"}
    expected = {entry["op"]: entry["expected"] for entry in history if entry["type"] == "invoke" and "values" in entry}
    for entry in history:
        if entry["f"] == "append" and entry["type"] == "ok":
            assert entry["offset"] == expected[entry["op"]]
    assert run.verdict().valid


async def test_an_appender_alone_is_never_refused(cluster: DevCluster, tmp_path: Path) -> None:
    """It knows where the log ends by what it was told of its own appends."""
    appenders = Appenders(count=1, rate=50, unconditional=0.3, timeout_s=PATIENCE_S)
    options = WorkloadOptions(topics=(TopicPlan(LEDGER, 1),), appenders=appenders, prefix="alone-")
    async with running(cluster, tmp_path, options.only("appenders")) as run:
        await run.until_acked(60)
    assert run.workload.progress.refused == 0


async def test_topics_are_changed_grown_deleted_and_made_again(cluster: DevCluster, tmp_path: Path) -> None:
    changers = Changers(count=2, every_s=0.02, most_topics=1, most_fresh=2, timeout_ms=PATIENCE_MS)
    options = WorkloadOptions(topics=(), changers=changers, prefix="changes-")
    wanted = Counter(create_topic=6, add_partitions=1, alter_topic=1, delete_topic=4, append=2)

    async with running(cluster, tmp_path, options.only("changers"), observed=True) as run:
        await run.until_acked(80)
        await run.until_history(lambda history: done(history) >= wanted)
    history = run.entries()
    check_rules(history)
    ids = {
        (entry["op"], entry["topic_id"]) for entry in history if entry["f"] == "create_topic" and "topic_id" in entry
    }
    assert len(ids) == len({topic_id for _, topic_id in ids})
    assert any(entry["f"] == "describe_topic" and not entry["exists"] for entry in history)
    verdict = run.verdict()
    assert verdict.valid, verdict


def ends_told(history: list[Entry]) -> list[Entry]:
    """What the watchers were told of ends."""
    return [entry for entry in history if entry["f"] == "end_offset" and entry["process"].startswith("c")]


async def test_ends_are_asked_for_one_by_one_or_together(cluster: DevCluster, tmp_path: Path) -> None:
    for one_by_one in (True, False):
        ends = EndWatchers(topics=(ORDERS, LEDGER), every_s=0.02, one_by_one=one_by_one)
        options = WorkloadOptions(topics=TOPICS, senders=(SENDERS,), ends=ends, prefix=f"ends-{one_by_one}-")
        (tmp_path / str(one_by_one)).mkdir()
        async with running(cluster, tmp_path / str(one_by_one), options.only("senders", "ends")) as run:
            await run.until_acked(300)
            await run.until_history(lambda history: len({entry["topic"] for entry in ends_told(history)}) == 2)
        at_once = Counter((entry["process"], entry["began"]) for entry in ends_told(run.entries()))
        assert set(at_once.values()) == ({1} if one_by_one else {2, 4})
        assert run.verdict().valid
