"""A real node with 1 GiB of memory, all ports, TLS and access control, and a client that writes while it is flooded."""

import os
import re
import resource
import shutil
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import grpc
import pytest

from penstock.client.local import cluster as local
from penstock.client.local.plan import make_plan, node_config
from penstock.client.local.ports import free_ports
from penstock.node.guard.access.first_administrator import name_administrator
from penstock.node.process.clock import wall_ms
from penstock.node.settings.config import NodeLimits
from penstock.protocol import health
from penstock.protocol.calls import from_call
from penstock.protocol.reasons import Reason
from penstock.v1 import producer_service_pb2, producer_service_pb2_grpc, topic_service_pb2, topic_service_pb2_grpc
from tests.access.callers import Caller
from tests.certificates import Authority
from tests.cluster.conftest import CALM
from tests.nodes import formatted, running

CONNECTIONS = 500
STRANGERS = 250
"""With what they send, more connections than a node keeps without a login. test_crowds.py has thousands."""
CAP_BYTES = 1 << 30
STRANGERS_MIB = 100
"""A node grows by less, whatever CONNECTIONS callers without a token do."""
SESSION_S = NodeLimits().session_timeout_ms / 1000
TOPIC = "beside"


@dataclass
class Toll:
    """What a flood has cost the node. The statistics are there when it is over."""

    grown_mib: int = 0
    """By how much the peak of the node's memory was above its least size at the start of a flood."""
    longest_wait_s: float = 0.0
    """Of one write, in the processor time of the node's event loop: a busy machine does not add to it."""
    writes: int = 0


class FloodedNode:
    """One node. `root` may do everything, with `token`."""

    def __init__(self, folder: Path, library: str, limits: dict[str, int]) -> None:
        self.clients, self.nodes = Authority(folder), Authority(folder, "nodes-ca")
        own, peer = self.clients.issue("node"), self.nodes.issue("peer")
        ports = free_ports(6)
        plan = make_plan(ports[:2], security={"access_control": "on"}, limits=CALM | limits)
        plan = plan.with_schemas(ports[2:3]).with_console(ports[3:4]).with_metrics(ports[4:5])
        self.ports = replace(plan.nodes[0], kafka_port=ports[5])
        if library == "h2":
            self.ports = replace(self.ports, wrapper=("env", "PENSTOCK_PURE=1"))
        self.cluster = formatted(folder / "cluster", replace(plan, nodes=(self.ports,)))
        self.token = name_administrator(self.cluster.data_dir(1), "root", wall_ms())
        self._least_mib = CAP_BYTES >> 20
        self._first = 'grpc_library = "grpcio"\n' if library == "grpcio" else ""
        self._last = f"""
            [security.tls]
            certificate = "{own.certificate}"
            key = "{own.key}"
            [security.peer_tls]
            certificate = "{peer.certificate}"
            key = "{peer.key}"
            ca = "{self.nodes.path}"
            names = ["localhost"]
            """

    def context(self, *protocols: str) -> ssl.SSLContext:
        """Return how a client without a certificate connects. `protocols`: those that it offers by ALPN."""
        context = self.clients.context()
        if protocols:
            context.set_alpn_protocols(protocols)
        return context

    def channel(self, *more: tuple[str, str]) -> grpc.Channel:
        options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1), *more]
        return grpc.secure_channel(self.ports.client, self.clients.credentials(), options)

    @contextmanager
    def running(self) -> Iterator[None]:
        def serves(*_: object) -> bool:
            with self.channel() as channel:
                try:
                    return channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=1.0) == health._SERVING
                except grpc.RpcError:
                    return False

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(local, "serves", serves)
            patch.setattr(local, "node_config", lambda *given: self._first + node_config(*given) + self._last)
            with running(self.cluster), self.channel() as channel:
                self._cap()
                self._root = Caller(channel, self.token)
                self._root.wait_until_known()
                request = topic_service_pb2.CreateTopicRequest(name=TOPIC, partitions=1, replication_factor=1)
                topic_service_pb2_grpc.TopicServiceStub(channel).CreateTopic(request, metadata=self._root.metadata)
                self._publish = producer_service_pb2_grpc.ProducerServiceStub(channel).Publish
                self.write()
                yield

    def _cap(self) -> None:
        self._pid = self.cluster.process(1).pid
        resource.prlimit(self._pid, resource.RLIMIT_DATA, (CAP_BYTES, CAP_BYTES))

    def restart(self) -> None:
        """Return when the new process runs, which is before it serves."""
        self.cluster.stop()
        self.cluster.start()
        self._cap()

    def write(self, value: bytes = b"x") -> None:
        request = producer_service_pb2.PublishRequest(topic=TOPIC, records=[{"value": value}])
        self._publish(request, metadata=self._root.metadata, timeout=120)

    def write_beside_users(self) -> None:
        """Write as a client does. A full node refuses after some seconds, also if a busy machine has taken those."""
        while True:
            try:
                return self.write()
            except grpc.RpcError as error:
                if from_call(error).reason is not Reason.OVERLOADED:
                    raise

    def mib(self, field: str = "VmRSS") -> int:
        return int(Path(f"/proc/{self._pid}/status").read_text().split(f"{field}:")[1].split()[0]) >> 10

    def log(self) -> str:
        return self.cluster.log_path(1).read_text()

    def loop_s(self) -> float:
        fields = Path(f"/proc/{self._pid}/task/{self._pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    @contextmanager
    def flooded(self, most_mib: int = STRANGERS_MIB) -> Iterator[Toll]:
        """Enclose a flood, beside which a client writes one record after the other, and check what it has cost.

        No write may fail. Strangers may not make one wait for as long as a session lasts by default. Users may slow
        it down more, retries included: a write takes more turns of the loop than a heartbeat. The node's own session
        is longer, since a busy machine can stall it.
        """
        toll, is_over, failures = Toll(), threading.Event(), []
        write, most_s = (
            (self.write, SESSION_S) if most_mib <= STRANGERS_MIB else (self.write_beside_users, 3 * SESSION_S)
        )

        def write_on() -> None:
            try:
                while not is_over.wait(0.02):
                    began_s = self.loop_s()
                    write()
                    toll.longest_wait_s = max(toll.longest_wait_s, self.loop_s() - began_s)
                    toll.writes += 1
            except (grpc.RpcError, OSError) as error:
                failures.append(error)

        Path(f"/proc/{self._pid}/clear_refs").write_text("5")  # the peak begins anew
        self._least_mib = min(self._least_mib, self.mib())  # what an earlier flood has left hides nothing
        writer = threading.Thread(target=write_on)
        writer.start()
        try:
            yield toll
        finally:
            is_over.set()
            writer.join()
        assert not failures
        write()
        toll.grown_mib = self.mib("VmHWM") - self._least_mib
        print(toll)
        assert toll.grown_mib < most_mib
        assert toll.longest_wait_s < most_s
        assert not re.search(r"level=(ERROR|CRITICAL).*", self.log())


@contextmanager
def flooded_node(folder: Path, library: str = "nghttp2", **limits: int) -> Iterator[FloodedNode]:
    """Run a node, for "h2" without its compiled modules. Its files are removed unless the test has failed."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 40 * CONNECTIONS)), hard))
    node = FloodedNode(folder, library, limits)
    with node.running():
        yield node
    shutil.rmtree(node.cluster.home)
