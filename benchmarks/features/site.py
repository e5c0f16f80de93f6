"""A cluster on which rows run, with its folder, its topics, and what several turns share."""

import json
import shutil
import urllib.request
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from functools import cached_property
from itertools import count
from pathlib import Path
from typing import Any, cast

import grpc

from benchmarks.common.cluster import serving
from benchmarks.features.checks import WAIT_S, expect
from benchmarks.features.meter import Meter
from penstock.client import blocking
from penstock.client.local import security
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import HOST, NodePlan, make_plan
from penstock.client.local.ports import free_ports

PARTITIONS = 3
_numbers = count(1)


def new_name(kind: str) -> str:
    """Return a name that this process has not used."""
    return f"{kind}-{next(_numbers)}"


class Site:
    """A cluster with the listeners of `penstock dev up`. It starts when it is first used, and ends with `stack`."""

    def __init__(self, folder: Path, stack: ExitStack, meter: Meter, nodes: int = 1, **plan: Any) -> None:
        self.folder, self.stack = folder, stack
        self._meter, self._nodes, self._plan = meter, nodes, plan
        self._shared: dict[Hashable, object] = {}
        self._others: dict[str, Site] = {}
        self._of_turn = ExitStack()
        """Removes the topics and files of the present turn. While something shared is made, those of the site."""
        folder.mkdir(parents=True)

    @cached_property
    def cluster(self) -> DevCluster:
        """The running cluster."""
        plan = make_plan(free_ports(2 * self._nodes), **self._plan)
        listeners = ("kafka_port", "schemas_port", "metrics_port", "console_port")
        ports: list[dict[str, Any]] = [dict(zip(listeners, free_ports(4), strict=True)) for _ in plan.nodes]
        nodes = tuple(replace(node, **more) for node, more in zip(plan.nodes, ports, strict=True))
        return self.stack.enter_context(serving(DevCluster.create(self.folder / "cluster", replace(plan, nodes=nodes))))

    @property
    def node(self) -> NodePlan:
        """The ports of the first node."""
        return self.cluster.plan.nodes[0]

    @property
    def address(self) -> str:
        """The address for clients of either kind."""
        return self.node.bootstrap

    @cached_property
    def credentials(self) -> grpc.ChannelCredentials | None:
        """Those of the administrator, if the cluster has TLS."""
        return security.credentials(self.cluster.home) if self.cluster.plan.secure else None

    @cached_property
    def admin(self) -> blocking.Admin:
        """A client that stays open."""
        admin = blocking.Admin(self.address, timeout_ms=int(WAIT_S * 1000), credentials=self.credentials)
        return self.stack.enter_context(admin)

    def other(self, name: str, nodes: int = 1, **plan: Any) -> Site:
        """Return another cluster, which is the same for each call with that name. `plan` has fields of ClusterPlan."""
        if name not in self._others:
            self._others[name] = Site(self.folder / name, self.stack, self._meter, nodes, **plan)
        return self._others[name]

    def pids(self) -> list[int]:
        """Return the process ids of the nodes that run."""
        processes = map(self.cluster.process, self.cluster.node_ids)
        return [process.pid for process in processes if process and process.is_alive()]

    def timed(self, *, servers: Sequence[int] = (), clients: Sequence[int] = ()) -> AbstractContextManager[None]:
        """Measure a turn's work. The nodes count, and these further processes."""
        return self._meter.timed(lambda: [*self.pids(), *servers], clients)

    def timed_without_nodes(self, *servers: int, clients: Sequence[int] = ()) -> AbstractContextManager[None]:
        """Measure the work of a turn that does not use the cluster."""
        return self._meter.timed(lambda: servers, clients)

    def end_turn(self) -> None:
        """Remove the topics and files that a turn has made for itself, also on the other clusters."""
        self._of_turn.close()
        for other in self._others.values():
            other.end_turn()

    def at_end_of_turn(self, remove: Callable[[], object]) -> None:
        """Have something removed by `end_turn`, unless it is shared."""
        self._of_turn.callback(remove)

    def shared[T](self, key: Hashable, make: Callable[[], T]) -> T:
        """Return what `make` has returned at the first call with this key. Its topics and files stay."""
        if key not in self._shared:
            with self._keeping():
                self._shared[key] = make()
        return cast("T", self._shared[key])

    @contextmanager
    def _keeping(self) -> Iterator[None]:
        of_turn, self._of_turn = self._of_turn, ExitStack()
        try:
            yield
        finally:
            self._of_turn = of_turn

    def topic(self, partitions: int = PARTITIONS, **config: Any) -> str:
        """Create a topic with these settings, and return its name."""
        name = self.topic_name()
        self.admin.create_topic(name, partitions, config=config)
        expect("records in a new topic", self.count(name), 0)  # so its partitions have leaders
        return name

    def topic_name(self) -> str:
        """Return the name for a topic that the turn creates in another way."""
        name = new_name("topic")
        self.at_end_of_turn(lambda: self.admin.delete_topic(name))
        return name

    def path(self, name: str) -> Path:
        """Return the path for a new file or folder."""
        folder = self.folder / new_name("files")
        folder.mkdir()
        self.at_end_of_turn(lambda: shutil.rmtree(folder))
        return folder / name

    def count(self, topic: str) -> int:
        """Return how many offsets a topic has used."""
        return sum(one.offset for one in self.admin.list_offsets(topic))

    def expect_records(self, topic: str, n: int) -> None:
        """Raise NotDoneError unless a topic has got so many records."""
        expect("records in the topic", self.count(topic), n)

    def stored_bytes(self, topic: str) -> int:
        """Return a topic's size on the disks."""
        return self.admin.stored_bytes([self.admin.describe_topic(topic)])[topic]

    def http(self, port: int, path: str, body: object = None) -> bytes:
        """Return the first node's answer to a GET, or with `body` to a POST of that in JSON."""
        origin, data = f"http://{HOST}:{port}", None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(origin + path, data, {"Content-Type": "application/json", "Origin": origin})  # noqa: S310 - HTTP
        with urllib.request.urlopen(request, timeout=WAIT_S) as answer:  # noqa: S310 - the same
            return bytes(answer.read())
