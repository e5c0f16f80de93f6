"""The look-alike of gRPC notices a silence when its options say so, and otherwise not."""

import math

import grpc
import pytest

from penstock.node.cluster.peers import AT_PEER_LISTENER, CHANNEL_OPTIONS, FOR_RECORDS
from penstock.node.services.rpc.server import SERVER_OPTIONS
from penstock.protocol.keepalive import keepalive_options, overridden
from tests.simulation.kernel.contract_worlds import SimWorld
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.rpc import SimChannel, SimServer

READY = grpc.ChannelConnectivity.READY
NEVER = math.inf
ALL = dict(keepalive_options(10_000, 5_000)) | {"grpc.http2.ping_timeout_ms": 5_000}
LENIENT = {"grpc.http2.max_ping_strikes": 0}


def without(name):
    return {key: value for key, value in ALL.items() if name not in key}


class Idle:
    """A connection without calls, which was made just now."""

    def __init__(self, of_channel, of_server):
        self.world = world = SimWorld()
        self._of_server = of_server
        self.serve()
        self.channel = world.client.run(SimChannel, world.network, "c", "s:7000", of_channel.items())
        assert self.seconds_until(self.is_connected) < 1

    def serve(self):
        world = self.world
        world.served = SimLoop(world.scheduler, "s", lambda: 1e-5)
        self.server = SimServer(world.network, "s", options=self._of_server.items())
        self.server.add_insecure_port("0.0.0.0:7000")
        world.served.create_task(self.server.start())

    def is_connected(self):
        return self.world.client.run(lambda: self.channel.get_state(try_to_connect=True)) is READY

    def seconds_until(self, condition, limit_s=2_000):
        scheduler = self.world.scheduler
        began = scheduler.now
        scheduler.run_until(began + limit_s, condition)
        return scheduler.now - began if condition() else NEVER

    def fail(self, host, how):
        loop = self.world.served if host == "s" else self.world.client
        if how == "frozen":
            loop.pause(NEVER)
        else:
            loop.close()
            self.world.network.lose_host(host, silently=True)


@pytest.mark.parametrize(
    ("options", "how", "seconds"),
    [
        (ALL, "frozen", 15),
        (ALL, "without power", 15),
        (without("ping_timeout"), "frozen", 70),
        (without("ping_timeout"), "without power", 15),
        (without("permit_without_calls"), "without power", NEVER),
        ({}, "frozen", NEVER),
        ({}, "without power", NEVER),
    ],
)
def test_either_side_gives_up_as_its_options_say(options, how, seconds):
    idle = Idle(options, LENIENT)
    idle.fail("s", how)
    assert idle.seconds_until(lambda: idle.channel.get_state() is not READY) == pytest.approx(seconds, abs=0.1)
    idle = Idle({}, options)
    idle.fail("c", how)
    assert idle.seconds_until(lambda: not idle.server.connections) == pytest.approx(seconds, abs=0.1)


def test_a_client_without_data_pings_twice_and_then_once_a_minute():
    idle = Idle(without("max_pings_without_data"), LENIENT)
    idle.seconds_until(lambda: False, 25)
    idle.fail("s", "frozen")
    assert 59 < idle.seconds_until(lambda: idle.channel.get_state() is not READY) < 71


@pytest.mark.parametrize(("of_server", "seconds"), [({}, 40), (LENIENT, NEVER)])
def test_a_server_with_the_defaults_ends_a_connection_for_its_pings(of_server, seconds):
    idle = Idle(ALL, of_server)
    assert idle.seconds_until(lambda: not idle.server.connections) == pytest.approx(seconds, abs=0.1)


@pytest.mark.parametrize(
    ("resolve_again_ms", "is_listed", "away_s", "least_s", "most_s"),
    [(None, True, 5, 24, 26), (1_000, True, 5, 0, 2), (1_000, False, 45, 20, 30)],
)
def test_a_name_is_looked_up_as_the_options_and_the_backoff_allow(resolve_again_ms, is_listed, away_s, least_s, most_s):
    options = {"grpc.min_reconnect_backoff_ms": 500, "grpc.max_reconnect_backoff_ms": 1_000}
    if resolve_again_ms:
        options["grpc.dns_min_time_between_resolutions_ms"] = resolve_again_ms
    idle = Idle(options, LENIENT)
    network = idle.world.network
    network.lose_host("s", silently=False)
    network.move("s", is_listed=is_listed)
    idle.seconds_until(lambda: not idle.is_connected())
    assert idle.seconds_until(idle.is_connected, away_s) == NEVER
    network.power("s")
    idle.serve()
    assert least_s < idle.seconds_until(idle.is_connected) < most_s


@pytest.mark.parametrize("overrides", [(), FOR_RECORDS], ids=["usual", "for records"])
@pytest.mark.parametrize("silent_s", [3, 5, 7, 9, 11, 15, 17, 29])
def test_a_channel_between_nodes_is_heard_again_soon_after_a_silence(overrides, silent_s):
    """Both processes run on. What was sent waits for TCP's next retransmission, unless the connection is given up."""
    idle = Idle(dict(overridden(CHANNEL_OPTIONS, overrides)), LENIENT)
    network, (connection,) = idle.world.network, idle.world.network._connections
    for way in ("cs", "sc"):
        network.cut(*way)
    idle.seconds_until(lambda: False, silent_s)
    network.heal_all()
    idle.is_connected()  # as a call would, this wakes a channel that has lost its connection

    def is_heard():
        return idle.is_connected() and (connection.dialed.is_gone or not connection.dialed.is_retransmitting)

    assert idle.seconds_until(is_heard) < 5


@pytest.mark.parametrize(("stalled_s", "lasts"), [(6, True), (10, False)])
def test_the_port_for_nodes_bears_a_receiver_that_takes_nothing_for_some_seconds(stalled_s, lasts):
    """So does a slow proxy, again and again while it passes on a large batch."""
    idle = Idle({}, dict(overridden(SERVER_OPTIONS, AT_PEER_LISTENER)))
    network, (connection,) = idle.world.network, idle.world.network._connections
    network.cut("s", "c")
    idle.seconds_until(lambda: connection.served.is_retransmitting)
    idle.seconds_until(lambda: False, stalled_s)
    network.heal_all()
    idle.seconds_until(lambda: False, 10)
    assert connection.served.is_open == lasts
