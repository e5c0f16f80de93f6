"""Three brokers of Kafka, whose leaders change."""

import signal

import pytest

from penstock.mirror.source import SourceFaultKind
from tests.mirror.kafka.real import Client, described, eventually, kafka_cluster, opened
from tests.mirror.reading import MIB, answer, at, inspected, read_to, values_of

pytestmark = pytest.mark.nightly


def properties(node, nodes):
    """The first is the only controller, so that both others can be down."""
    common = {
        "controller.quorum.voters": f"1@127.0.0.1:{nodes[0].controller_port}",
        "broker.session.timeout.ms": "4000",
        "broker.heartbeat.interval.ms": "300",
        "auto.leader.rebalance.enable": "false",
    }
    others = {"process.roles": "broker", "listeners": f"PLAINTEXT://127.0.0.1:{node.port}"}
    return common if node is nodes[0] else common | others


async def test_a_silent_leader_a_broker_that_moves_and_an_unclean_election(tmp_path):
    with kafka_cluster(tmp_path, 3, properties) as (brokers, nodes):
        client = Client(f"127.0.0.1:{nodes[0].port}")
        name = client.new_topic(1, {"unclean.leader.election.enable": "true"}, replica_assignment=[[2, 3]])
        client.write(name, [b"0", b"1"])

        def kill(node):
            brokers._processes[node.name].kill()
            brokers._processes[node.name].wait()

        async def led_by(node_id, position):
            return await eventually(
                lambda: inspected(source, position), lambda _: source.leader_of(position.partition) == node_id
            )

        async with opened(f"127.0.0.1:{nodes[1].port}") as source:
            assert (await source.acls(), await source.unmovable()) == (([], []), [])
            topic = await described(source, name)
            _, shared = await read_to(source, at(topic), 2)

            brokers._processes[nodes[1].name].send_signal(signal.SIGSTOP)
            assert (await inspected(source, shared)).bounds == (0, 2, 2)
            assert source.leader_of(shared.partition) == 3
            assert (await source.fetch(2, [shared], MIB, 0))[0].fault.kind is SourceFaultKind.UNAVAILABLE
            kill(nodes[1])
            client.write(name, [b"lost"])
            batches, ahead = await read_to(source, shared, 3)
            assert (values_of(batches), ahead.leader_epoch > shared.leader_epoch) == ([(2, b"lost")], True)

            kill(nodes[2])
            path = nodes[1].folder / "server.properties"
            path.write_text(path.read_text().replace(f":{nodes[1].port}", f":{nodes[1].controller_port}"))
            brokers._processes[nodes[1].name] = brokers._spawn(nodes[1], "kafka.Kafka", [str(path)])
            assert (await answer(source, ahead)).fault.kind is SourceFaultKind.DIVERGED
            client.write(name, [b"other", b"more"])
            for found in (await answer(source, ahead), await led_by(2, ahead)):
                assert (found.fault.kind, list(found.batches)) == (SourceFaultKind.DIVERGED, [])
            assert values_of((await read_to(source, shared, 4))[0]) == [(2, b"other"), (3, b"more")]
