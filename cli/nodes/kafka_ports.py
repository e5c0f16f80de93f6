"""For `penstock cluster health`: checks whether this machine can connect to each node's Kafka listener."""

import asyncio
from collections.abc import Iterable

from penstock.client import BrokerDescription, HealthProblem
from penstock.protocol.address import host_of

CONNECT_S = 3.0


async def unreachable_kafka_ports(brokers: Iterable[BrokerDescription]) -> list[HealthProblem]:
    """Return a problem for each serving node that cannot be reached.

    If no node can, report nothing: the addresses are then assumed to be for another network.
    """
    serving = [broker for broker in brokers if broker.kafka_address and not broker.fenced]
    connected = await asyncio.gather(*(_connects(broker.kafka_address) for broker in serving))
    return [
        HealthProblem(
            "BROKER_UNREACHABLE",
            f"broker {broker.node_id} cannot be reached from here at {broker.kafka_address}, its `advertise.kafka`",
            {"node_id": str(broker.node_id)},
        )
        for broker, is_connected in zip(serving, connected, strict=True)
        if any(connected) and not is_connected
    ]


async def _connects(address: str) -> bool:
    try:
        async with asyncio.timeout(CONNECT_S):
            _, writer = await asyncio.open_connection(host_of(address), int(address.rpartition(":")[2]))
    except OSError:  # TimeoutError too
        return False
    writer.close()
    return True
