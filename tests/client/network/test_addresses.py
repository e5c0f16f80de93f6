"""Lists of addresses as people write them, and what gRPC is given."""

import pytest

from penstock.cli.options import address_mapping
from penstock.client import Consumer, InvalidRequestError, Producer, blocking
from penstock.client.network.channels import ClientChannel, dial
from penstock.client.network.connection import parse_bootstrap
from penstock.protocol.address import agreed_addresses, grpc_target
from penstock.protocol.loop_grpc import dialing
from tests.client.reference_server import Cluster
from tests.refusing import REFUSING

pytestmark = pytest.mark.long


def agreed(text: str, *, has_tls: bool) -> tuple[str, ...]:
    return agreed_addresses(parse_bootstrap(text), has_tls=has_tls, advice="Turn it on")


@pytest.mark.parametrize(
    ("text", "has_tls"),
    [
        (" a:1 [::1]:2 ,\n", False),
        ("PLAINTEXT://a:1, sasl_plaintext://[::1]:2,a:1,", False),
        ("SSL://a:1,SASL_SSL://[::1]:2", True),
        ("INTERNAL://a:1,[::1]:2", False),
        ("INTERNAL://a:1,https://[::1]:2", True),
    ],
)
def test_a_protocol_that_agrees_is_dropped(text: str, *, has_tls: bool) -> None:
    assert agreed(text, has_tls=has_tls) == ("a:1", "[::1]:2")


@pytest.mark.parametrize("protocol", ["SSL", "ssl", "SASL_SSL", "kafka+ssl", "EXTERNAL_TLS", "https", "grpcs"])
def test_one_entry_that_asks_for_tls_is_enough(protocol: str) -> None:
    with pytest.raises(ValueError, match=r"asks for TLS, which is not set up\. Turn it on"):
        agreed(f"a:1,{protocol}://a:1", has_tls=False)


@pytest.mark.parametrize("protocol", ["PLAINTEXT", "SASL_PLAINTEXT", "http"])
def test_no_tls_does_not_agree_with_credentials(protocol: str) -> None:
    with pytest.raises(ValueError, match=f"Leave out '{protocol}://'"):
        agreed(f"{protocol}://a:1", has_tls=True)


@pytest.mark.parametrize(
    "bad", ["SSL://", "SSL://a", "SSL://:1", "SSL://::1:2", "SSL://SSL://a:1", "SSL://a:1/", "dns:"]
)
def test_what_follows_a_protocol_is_checked(bad: str) -> None:
    with pytest.raises(InvalidRequestError, match="a bootstrap address is wrong"):
        parse_bootstrap(bad)


def test_a_password_in_an_address_is_not_shown() -> None:
    with pytest.raises(InvalidRequestError, match="leave out the user") as caught:
        parse_bootstrap("SASL_SSL://alice:s3cret@a:1")
    assert "s3cret" not in str(caught.value)


def test_a_map_has_the_same_addresses() -> None:
    assert address_mapping(" a:1 = [::1]:2, ::1:3=dns:///b:4,") == {"a:1": "[::1]:2", "::1:3": "dns:///b:4"}
    for bad in ("a:1", "a:1=SSL://b:2", "a:1=b:0"):
        with pytest.raises(ValueError, match=bad):
            address_mapping(bad)


async def test_clients_take_the_address_of_a_kafka_client(cluster: Cluster) -> None:
    cluster.create("orders")
    bootstrap = f"PLAINTEXT://{cluster.brokers[1].address}"
    async with Producer(bootstrap) as producer, Consumer(bootstrap, topics=["orders"]) as consumer:
        await producer.send_and_wait("orders", b"x")
        assert (await anext(consumer)).value == b"x"


@pytest.mark.parametrize("why", ["asks for TLS", "nowhere.pem"])
def test_the_first_call_of_a_blocking_client_raises_what_is_wrong_with_its_settings(why, monkeypatch):
    if why.endswith("pem"):
        monkeypatch.setenv("PENSTOCK_TLS_CA", why)
    with blocking.Producer(f"SSL://{REFUSING}") as producer, blocking.Admin(f"SSL://{REFUSING}") as admin:
        for call in (lambda: producer.send("orders", b"x"), admin.list_topics) * 2:
            with pytest.raises(InvalidRequestError, match=why):
                call()


@pytest.mark.parametrize(
    "settings",
    [
        {"address_map": "a:1=b:2"},
        {"address_map": [("a:1", "b:2")]},
        {"address_map": {("a", 1): "b:2"}},
        {"credentials": "ca.pem"},
    ],
)
def test_settings_of_the_wrong_type_are_named(settings):
    with (
        blocking.Producer(REFUSING, **settings) as producer,
        pytest.raises(InvalidRequestError, match=next(iter(settings))),
    ):
        producer.send("orders", b"x")


@pytest.mark.parametrize("host", ["dns", "unix", "unix-abstract", "ipv4", "ipv6", "xds", "vsock"])
async def test_a_host_may_have_the_name_of_a_resolver(host: str, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []
    monkeypatch.setenv("grpc_proxy", "")
    monkeypatch.setattr(dialing, "_look_up", lambda address: asked.append(address) or [])
    (address,) = agreed(f"{host}:9092", has_tls=False)
    async with dial(address, None, ()) as channel:
        await channel.unary_unary("/t.T/Echo")(b"").code()
    assert set(asked) == {(host, 9092)}
    assert grpc_target(address) == f"dns:///{host}:9092"


@pytest.mark.parametrize("resolver", ["dns:///", "dns:", "ipv4:"])
async def test_a_resolver_may_precede_an_address(cluster: Cluster, resolver: str) -> None:
    async with dial(resolver + cluster.brokers[1].address, None, ()) as channel:
        assert isinstance(channel, ClientChannel)
        await channel.channel_ready()


@pytest.mark.parametrize("address", ["a.example:1", "127.0.0.1:1", "[::1]:1", "dns:///a:1", "dns:a:1", "ipv6:[::1]:1"])
def test_other_targets_stay(address: str) -> None:
    assert [grpc_target(one) for one in agreed(address, has_tls=False)] == [address]
