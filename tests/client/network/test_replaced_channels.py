"""Channels that cannot connect to a host name are replaced, at no cost to callers. In virtual time."""

import asyncio
import contextlib

import grpc
import pytest

from penstock.client.errors import UnavailableError
from penstock.client.network.connection import BrokerConnectionPool
from tests.simulation.kernel.contract_worlds import SimWorld
from tests.simulation.kernel.rpc import SimChannel

pytestmark = pytest.mark.long


@pytest.mark.parametrize(("address", "is_replaced"), [("s:7000", True), ("10.0.0.1:7000", False)])
def test_few_channels_stay_open_and_calls_do_not_stand_still(address, is_replaced):
    async def scenario(world):
        channels = []

        def dial(_address, _credentials, options):
            channels.append(SimChannel(world.network, "c", "s:7000", options))
            return channels[-1]

        def still_open():
            return sum(channel.get_state() is not grpc.ChannelConnectivity.SHUTDOWN for channel in channels)

        await world.start()
        connections = BrokerConnectionPool(None, dial)
        await connections.ready(address)
        world.served.close()
        world.network.move("s")
        await asyncio.sleep(6)
        waits, end = [], world.scheduler.now + 20
        while (began := world.scheduler.now) < end:
            with contextlib.suppress(UnavailableError):
                await connections.ready(address)
            waits.append(world.scheduler.now - began)
            assert still_open() <= 4
            await asyncio.sleep(0.1)
        assert max(waits[1:]) < 0.3
        assert (len(channels) > 5) == is_replaced
        await connections.close()
        assert not still_open()

    SimWorld().run(scenario)
