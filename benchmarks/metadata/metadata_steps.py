"""Measures the CPU time of the steps that look at all metadata of a large cluster.

    python -m benchmarks.metadata_steps [--nodes 100] [--topics 10000] [--partitions 10] [--rounds 5]

The product's own code runs in one thread, on generated metadata. Each line has the longest stretch without a pause, and
all stretches together, as medians of the rounds. The garbage collector is off meanwhile. Partitions have three
replicas on random nodes, and the first one leads.
"""

import argparse
import asyncio
import gc
import random
import time
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from statistics import median
from types import SimpleNamespace
from typing import Any

from penstock.cli.bench.machine import interpreter
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.core import ControllerCore, ControllerTimeouts
from penstock.node.cluster.controller.placement import count_replicas
from penstock.node.cluster.controller.topics import plan_create
from penstock.node.kafka.api import ConnectionState, HandlerState, RequestContext
from penstock.node.kafka.authorization import open_permissions
from penstock.node.kafka.messages.metadata import MetadataRequest
from penstock.node.kafka.metadata import answer
from penstock.raft.metadata import state
from penstock.raft.metadata.command import SUPPORTED_LEVEL, encode
from penstock.raft.metadata.image import Address, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.machine import MetadataStateMachine
from penstock.raft.metadata.topic_config import defaults
from penstock.raft.metadata.view import MetadataCache
from penstock.v1.topic_service_pb2 import CreateTopicRequest

Stretches = list[float]
"""The times between the pauses of one step, in ms."""


def large_image(nodes: int, topics: int, partitions: int, rng: random.Random) -> MetadataImage:
    """Return a healthy cluster in three racks."""
    at, node_ids = Address("127.0.0.1", 1), range(1, nodes + 1)

    def partition(index: int) -> PartitionInfo:
        replicas = tuple(rng.sample(node_ids, 3))
        return PartitionInfo(index, replicas, tuple(sorted(replicas)), (), replicas[0], 1, 1, replicas[0])

    made = [
        TopicInfo(rng.randbytes(16), f"topic-{number}", defaults(3), tuple(map(partition, range(partitions))))
        for number in range(topics)
    ]
    known = {one: NodeInfo(one, one, b"s", b"s", at, at, "abc"[one % 3], kafka_address=at) for one in node_ids}
    by_id, by_name = {one.topic_id: one for one in made}, {one.name: one.topic_id for one in made}
    return MetadataImage(1000, "c", SUPPORTED_LEVEL, known, by_id, by_name, cluster_uuid="u")


def kafka_context(view: MetadataCache, version: int) -> RequestContext:
    """Return the context of a Metadata request at a node that has long served, with no more than the handler needs."""

    class Services(SimpleNamespace):
        image = property(lambda _: view.image)
        access = SimpleNamespace(authorizer=SimpleNamespace(is_current=lambda: True))

    services: Any = Services(view=view, state=HandlerState(), controller_id=lambda: 2, first_served_s=lambda: -1e9)
    return RequestContext(version, "", ConnectionState(1, ""), services, open_permissions("Metadata"))


def _timed(step: Callable[[], object]) -> Stretches:
    began = time.thread_time()
    step()
    return [1000 * (time.thread_time() - began)]


def _snapshot(machine: MetadataStateMachine, image: MetadataImage) -> Stretches:
    async def rounds() -> None:
        while not machine.prepare_snapshot():  # noqa: ASYNC110  it stands for a round of consensus
            await asyncio.sleep(0)
        machine.snapshot()

    machine.image = image
    return _driven(rounds())


def _driven(work: Coroutine[Any, Any, object]) -> Stretches:
    """Run a coroutine that only ever yields to the event loop."""
    stretches = Stretches()
    while True:
        began = time.thread_time()
        try:
            work.send(None)
        except StopIteration:
            return stretches
        finally:
            stretches.append(1000 * (time.thread_time() - began))


def steps(image: MetadataImage) -> Iterator[tuple[str, Stretches]]:
    """Take each step once. Needs a running event loop."""
    fence = encode(pb.MetadataCommand(fence_node=pb.FenceNode(node_id=1, node_epoch=1)))
    yield "apply a fence", _timed(lambda: state.apply(image, image.version + 1, fence))
    fenced = state.apply(image, image.version + 1, fence).image
    machine = MetadataStateMachine(lambda _: None)
    yield "snapshot: the first", _snapshot(machine, image)
    yield "snapshot: no topic has changed", _snapshot(machine, image)
    yield "snapshot: after a fence", _snapshot(machine, fenced)
    yield "load a snapshot", _timed(partial(machine.restore, 0, machine.snapshot()))
    view = MetadataCache(image)
    context = kafka_context(view, 12)
    yield "Kafka's Metadata: the first", _driven(answer(MetadataRequest(None), context))
    view._image = fenced  # noqa: SLF001  `publish` would wait for the event loop
    yield "Kafka's Metadata: after a fence", _driven(answer(MetadataRequest(None), context))
    core = ControllerCore("c", "u", ControllerTimeouts(3000, 300, 30_000), image, 0)
    yield "decision: the first of a controller", _timed(lambda: core.decide(image, 0))
    yield "decision: after a fence", _timed(lambda: core.decide(fenced, 0))
    request = CreateTopicRequest(name="new", partitions=1000, replication_factor=3)
    count_replicas(MetadataImage())
    yield "count the replicas, for a new controller", _timed(lambda: count_replicas(image))
    yield "place 1,000 partitions", _timed(lambda: plan_create(image, request, bytes(16), 0))
    yield "place 1,000 partitions: after a fence", _timed(lambda: plan_create(fenced, request, bytes(16), 0))


async def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in (("nodes", 100), ("topics", 10_000), ("partitions", 10), ("rounds", 5)):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    rng = random.Random(0)  # noqa: S311  it only places replicas
    image = large_image(options.nodes, options.topics, options.partitions, rng)
    found: dict[str, list[Stretches]] = {}
    gc.disable()
    for _ in range(options.rounds):
        gc.collect()
        for name, stretches in steps(image):
            found.setdefault(name, []).append(stretches)
    print(f"{interpreter()}\n{'ms':42}{'longest':>8}{'in all':>8}")
    for name, rounds in found.items():
        print(f"{name:42}{median(map(max, rounds)):8.0f}{median(map(sum, rounds)):8.0f}")


if __name__ == "__main__":
    asyncio.run(main())
