"""Consensus over links that carry less than a large message in an election timeout: real transport, virtual time."""

import asyncio

import pysyncobj.syncobj as library
import pytest

from penstock.internal.v1 import raft_pb2, raft_pb2_grpc
from penstock.node.services.rpc.callee_check import at_both_paths
from penstock.raft import messages, parts, transport
from penstock.raft.cluster import RaftConfig
from penstock.raft.journal import RaftJournal
from penstock.raft.machine import MAX_COMMAND_BYTES
from tests.raft.metadata.small import Recorder
from tests.simulation.cluster.consensus import SimRaft, host_of
from tests.simulation.consensus.disk import MemoryDisk
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.network import Network
from tests.simulation.kernel.rpc import SimServer
from tests.simulation.kernel.scheduler import Scheduler

VOTERS = {node: f"{host_of(node)}:7000" for node in (1, 2, 3)}
COMMANDS = [*(b"%02d" % number * 25_000 for number in range(20)), b"x" * MAX_COMMAND_BYTES]
BYTES = sum(map(len, COMMANDS))


class Cluster:
    """Three voters, which start one by one."""

    def __init__(self, monkeypatch):
        self.scheduler = Scheduler(1)
        monkeypatch.setattr(library, "monotonicTime", lambda: self.scheduler.now)
        self.network = Network(self.scheduler, self.scheduler.rng("network"))
        self.loops, self.nodes, self.settings = {}, {}, {}
        self.sent_bytes = dict.fromkeys(VOTERS, 0)

    def start(self, node_id):
        config = RaftConfig(node_id, None, VOTERS, election_timeout_s=(1.0, 2.0), seed=node_id, **self.settings)
        disk = MemoryDisk(node_id, bytes([node_id]) * 16, founding=True)

        async def start():
            node = self.nodes[node_id] = SimRaft(config, Recorder(), self.network, lambda: RaftJournal(disk))
            node.has_real_transport, node.on_send = True, self._count
            server = SimServer(self.network, host_of(node_id))
            raft_pb2_grpc.add_RaftServiceServicer_to_server(node.servicer(), at_both_paths(server))
            server.add_insecure_port("0.0.0.0:7000")
            await server.start()
            await node.start()

        self.loops[node_id] = SimLoop(self.scheduler, host_of(node_id), lambda: 1e-5)
        self.run(node_id, start())

    def _count(self, _node, peer, message):
        self.sent_bytes[peer] += messages.encode(message).ByteSize()

    def run(self, node_id, work):
        task = self.loops[node_id].create_task(work)
        self.seconds_until(task.done)
        return task.result()

    def seconds_until(self, condition):
        began_s = self.scheduler.now
        self.scheduler.run_until(began_s + 100, condition)
        assert condition()
        return self.scheduler.now - began_s

    def elect(self):
        """Start two nodes, and return the leader."""
        self.start(1)
        self.start(2)
        self.seconds_until(lambda: self.nodes[1].leader is not None and self.nodes[1].leader == self.nodes[2].leader)
        return self.nodes[1].leader

    def submit(self, node_id, commands):
        for command in commands:
            self.run(node_id, self.nodes[node_id].submit(command, 60))

    def terms(self):
        return {node.raft.raftCurrentTerm for node in self.nodes.values()}


@pytest.fixture
def cluster(monkeypatch):
    made = Cluster(monkeypatch)
    yield made
    errors = [error for loop in made.loops.values() for error in loop.errors]
    for loop in made.loops.values():
        loop.close()
    assert not errors


@pytest.mark.parametrize("settings", [{}, {"snapshot_entries": 22, "snapshot_tail": 0}], ids=["entries", "snapshot"])
@pytest.mark.parametrize(("rate", "delay_s"), [(200_000, 0.001), (50_000, 0.2)])
def test_a_follower_catches_up_and_gets_nothing_twice(cluster, settings, rate, delay_s):
    """With the longer delay, several heartbeats are sent before the first is answered."""
    cluster.settings = settings
    leader = cluster.elect()
    cluster.submit(leader, COMMANDS)
    terms = cluster.terms()
    assert (cluster.nodes[leader].journal.snapshot is not None) == bool(settings)
    cluster.network.rates[host_of(leader), "n3"] = rate
    cluster.network.delays[host_of(leader), "n3"] = delay_s
    cluster.start(3)
    took_s = cluster.seconds_until(lambda: len(cluster.nodes[3].machine.commands) == len(COMMANDS))
    assert BYTES / rate < took_s < 1.1 * BYTES / rate + 3
    assert cluster.nodes[3].machine.commands == COMMANDS
    assert cluster.sent_bytes[3] < 1.02 * BYTES
    assert cluster.terms() == terms


def test_a_leader_whose_majority_needs_the_slow_follower_stays(cluster):
    leader = cluster.elect()
    terms = cluster.terms()
    cluster.network.rates[host_of(leader), host_of(3 - leader)] = 50_000
    cluster.submit(leader, COMMANDS[-1:])
    assert (cluster.nodes[leader].is_leader, cluster.terms()) == (True, terms)


def test_a_large_command_is_forwarded_over_a_slow_link(cluster):
    leader = cluster.elect()
    cluster.start(3)
    cluster.seconds_until(lambda: cluster.nodes[3].leader == leader)
    cluster.network.rates["n3", host_of(leader)] = 200_000
    cluster.submit(3, COMMANDS[-1:])
    assert cluster.nodes[3].machine.commands == COMMANDS[-1:]


def test_silence_in_the_middle_of_a_message_is_noticed_in_the_usual_time(cluster):
    leader = cluster.elect()
    cluster.submit(leader, COMMANDS[-1:])
    cluster.network.rates[host_of(leader), "n3"] = 200_000
    cluster.start(3)
    cluster.run(3, asyncio.sleep(3))
    assert (cluster.nodes[3].leader, cluster.nodes[3].machine.commands) == (leader, [])
    cluster.network.cut(host_of(leader), "n3")
    assert cluster.seconds_until(lambda: not cluster.nodes[3].is_connected(leader)) < transport.DEAD_S + 0.01
    cluster.network.heal(host_of(leader), "n3")
    cluster.seconds_until(lambda: cluster.nodes[3].machine.commands == COMMANDS[-1:])


def test_a_peer_that_knows_no_parts_gets_whole_messages(cluster, monkeypatch):
    hello = transport.RaftTransport.hello

    def without_parts(self, peer):
        greeting = hello(self, peer)
        greeting.ClearField("takes_parts")
        return greeting

    monkeypatch.setattr(transport.RaftTransport, "hello", without_parts)
    monkeypatch.setattr(parts, "MAX_WHOLE_BYTES", 0)  # any part ends its stream
    leader = cluster.elect()
    cluster.submit(leader, COMMANDS[-1:])
    cluster.seconds_until(lambda: cluster.nodes[3 - leader].machine.commands == COMMANDS[-1:])


@pytest.mark.parametrize(
    ("data", "count", "text"), [(b"\xff", 1, "do not make a message"), (bytes(1 << 20), 17, "more than")], ids=range(2)
)
def test_parts_that_make_no_message_are_refused(data, count, text):
    records = [raft_pb2.RaftMessage(part=raft_pb2.MessagePart(data=data)) for _ in range(count)]
    records[-1].part.is_last = True
    with pytest.raises(messages.MalformedMessageError, match=text):
        list(parts.MessageAssembler().assemble(records))
