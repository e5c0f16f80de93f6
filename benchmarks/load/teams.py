"""Measures a team's writes alone, and beside another team whose topic is down or whose quota is used up.

    python -m benchmarks.teams [--trouble down full] [--call-bytes 500000] [--calls 10] [--rate 100] [--seconds 8]
                               [--head-start 20] [--rounds 3]

Each round measures the producer of `shop` twice: alone, and while a process of `ads` calls Publish at the same node, at
a fixed rate and without a deadline. With "down", the only replica of its topic is on a stopped node. With "full", it
has reached its quota of stored_bytes. The program prints the percentiles of all rounds, how the calls of `ads` have
ended, and by what factor the p99 rises. The aim is at most 2.
"""

import argparse
import asyncio
import multiprocessing
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import grpc

from benchmarks.common.cluster import new_cluster
from penstock.cli.bench.histogram import LatencyHistogram
from penstock.cli.bench.machine import interpreter
from penstock.cli.bench.producers import LoadGenerator
from penstock.cli.bench.workload import BenchmarkPhase, BenchmarkPlan
from penstock.client import Admin
from penstock.client.local.cluster import DevCluster
from penstock.protocol.calls import from_call
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub

GOOD, TROUBLED = "shop.orders", "ads.images"
SHARED_NODE, STOPPED_NODE = 1, 3
QUOTA_BYTES = 1 << 20
LAST_S = 2.0
"""For how long the troubled team goes on after the measurement should have ended."""
PERCENTS = (50, 99, 99.9)


def publish_blindly(address: str, call_bytes: int, per_second: float, seconds: float) -> Counter[str]:
    """Publish as the troubled team, whatever the answers are. Return how the calls have ended."""
    return asyncio.run(_publish_blindly(address, call_bytes, per_second, seconds))


async def _publish_blindly(address: str, call_bytes: int, per_second: float, seconds: float) -> Counter[str]:
    request = pb.PublishRequest(topic=TROUBLED, records=[pb.PublishRecord(value=bytes(call_bytes))])
    ends, loop, calls = Counter[str](), asyncio.get_running_loop(), []

    async def call(stub: Any) -> None:
        try:
            await stub.Publish(request)
        except grpc.aio.AioRpcError as error:
            ends[from_call(error).reason.name] += 1
        else:
            ends["written"] += 1

    async with grpc.aio.insecure_channel(address) as channel:
        stub, began_s = ProducerServiceStub(channel), loop.time()
        for number in range(int(seconds * per_second)):
            await asyncio.sleep(began_s + number / per_second - loop.time())
            calls.append(asyncio.create_task(call(stub)))
        ends["still waiting"] = sum(one.cancel() for one in calls)
        await asyncio.wait(calls)
    return +ends


async def prepare(cluster: DevCluster, trouble: str) -> None:
    """Create the topics, and the trouble."""
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic(GOOD, assignments=[[SHARED_NODE, 2]])
        await admin.create_topic(TROUBLED, assignments=[[STOPPED_NODE if trouble == "down" else SHARED_NODE]])
        if trouble == "full":
            await admin.set_prefix_quota("ads.", {"stored_bytes": QUOTA_BYTES})
    if trouble == "down":
        await asyncio.to_thread(cluster.stop, [STOPPED_NODE])


async def measure(arguments: argparse.Namespace, cluster: DevCluster, trouble: str) -> None:
    """Measure all rounds beside one trouble, and print the result."""
    await prepare(cluster, trouble)
    phase, address = BenchmarkPhase(seconds=arguments.seconds), cluster.bootstrap.split(",")[SHARED_NODE - 1]
    plan = BenchmarkPlan(GOOD, 1, 100, phase, rate=arguments.rate, options={"linger_ms": 0})
    load = address, arguments.call_bytes, arguments.calls, arguments.head_start + arguments.seconds + LAST_S
    alone, beside, ends = LatencyHistogram(), LatencyHistogram(), Counter[str]()
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        async with LoadGenerator(address, plan, asyncio.Event()) as sender:
            await sender.run(BenchmarkPhase(seconds=2))
            for _ in range(arguments.rounds):
                alone.merge((await sender.run(phase)).latency)
                troubled = asyncio.wrap_future(process.submit(publish_blindly, *load))
                await asyncio.sleep(arguments.head_start)
                beside.merge((await sender.run(phase)).latency)
                ends += await troubled
    print(f"the other team's topic is {trouble}; its calls: {dict(ends)}")
    for name, found in (("alone", alone), ("beside", beside)):
        shown = ", ".join(f"p{percent} {found.percentile(percent):.1f} ms" for percent in PERCENTS)
        print(f"{name:8}{shown}, max {found.max_us / 1000:.1f} ms ({found.count} records)")
    print(f"factor of the p99: {beside.percentile(99) / alone.percentile(99):.1f}", flush=True)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--trouble", nargs="+", choices=("down", "full"), default=["down", "full"])
    parser.add_argument("--call-bytes", type=int, default=500_000, help="size of the troubled team's calls")
    parser.add_argument("--calls", type=float, default=10, help="its calls per second")
    parser.add_argument("--rate", type=float, default=100, help="records per second of the good team")
    parser.add_argument("--seconds", type=float, default=8)
    parser.add_argument("--head-start", type=float, default=20, help="seconds of trouble before each measurement")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    arguments = parser.parse_args()
    print(interpreter(), flush=True)
    for trouble in arguments.trouble:
        with new_cluster(3, arguments.path) as cluster:
            asyncio.run(measure(arguments, cluster, trouble))


if __name__ == "__main__":
    main()
