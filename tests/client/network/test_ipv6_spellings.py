"""IPv6 addresses as people write them."""

import pytest

from penstock.client.errors import InvalidRequestError
from penstock.client.network.connection import BrokerConnectionPool, parse_bootstrap

pytestmark = pytest.mark.long


@pytest.mark.parametrize("address", ["[::1:9092", "::1]:9092", "[[::1]]:9092", "[]:9092", "[::g]:9092", "a[::1]:9092"])
def test_stray_brackets_are_refused_at_once(address):
    with pytest.raises(InvalidRequestError, match="is not host:port"):
        parse_bootstrap(address)


@pytest.mark.parametrize("address", ["[::1]:1", "[fe80::1%eth0]:1", "dns:///a:1", "dns:///[::1]:1", "ipv6:[::1]:1"])
def test_what_grpc_can_dial_is_taken(address):
    assert parse_bootstrap(address) == (address,)


@pytest.mark.parametrize(
    ("address_map", "asked", "dialed"),
    [
        ({"::1:9092": "a:1"}, "[::1]:9092", "a:1"),
        ({"[0:0::1]:9092": "a:1"}, "[::1]:9092", "a:1"),
        ({"[fd00::7]:9092": "a:1"}, "[FD00:0::7]:9092", "a:1"),
        ({}, "[0:0:0:0:0:0:0:1]:9092", "[::1]:9092"),
    ],
)
def test_each_spelling_is_mapped_and_dialed_as_certificates_show_it(address_map, asked, dialed):
    assert BrokerConnectionPool(None, None, address_map)._mapped(asked) == dialed
