"""What a node says of its listeners that other machines can reach."""

from dataclasses import replace
from pathlib import Path

import pytest

from penstock.node.network.open_listeners import open_listeners
from penstock.node.settings.access import AccessSettings
from penstock.node.settings.config import Endpoint, NamedListener, NodeConfig
from penstock.node.settings.tls import ClientTlsSettings, PeerTlsSettings
from penstock.protocol.limits import MAX_LISTENER_NAME, MAX_LISTENERS
from penstock.raft.metadata.apply_nodes import MAX_TEXT

pytestmark = pytest.mark.long

HERE, FILE = Endpoint("127.0.0.1", 1), Path("x")
LOCAL = NodeConfig(1, FILE, HERE, HERE, HERE, HERE, {1: HERE}, kafka_listen=HERE, metrics_listen=HERE)
REACHABLE = replace(
    LOCAL, client_listen=Endpoint("10.0.0.1", 1), peer_listen=Endpoint("10.0.0.1", 2), metrics_listen=Endpoint("::", 3)
)
TLS, PEER_TLS = ClientTlsSettings(FILE, FILE), PeerTlsSettings(FILE, FILE, FILE)


def test_what_only_this_machine_reaches_is_not_open() -> None:
    assert list(open_listeners(LOCAL)) == []


def test_each_listener_says_what_it_lacks() -> None:
    assert list(open_listeners(REACHABLE)) == [
        "listen.client has no TLS and no access control",
        "listen.peer has no TLS",
        "listen.metrics has no TLS and no access control",
    ]
    console = replace(LOCAL, console_listen=Endpoint("10.0.0.1", 4))
    assert list(open_listeners(console)) == ["listen.console has no TLS and no access control"]
    secured = replace(REACHABLE, tls=TLS, peer_tls=PEER_TLS)
    assert list(open_listeners(secured)) == [
        "listen.client has no access control",
        "listen.metrics has no access control",
    ]
    guarded = replace(secured, access=AccessSettings(mode="on"))
    assert list(open_listeners(guarded)) == []
    assert list(open_listeners(replace(guarded, allow_insecure_listen=True))) == [
        "listen.metrics has no access control"
    ]
    assert list(open_listeners(replace(secured, tls=ClientTlsSettings(FILE, FILE, FILE, "required")))) == []


def test_a_listener_that_also_serves_without_tls_is_open() -> None:
    both = replace(REACHABLE, tls=replace(TLS, plaintext=True), peer_tls=replace(PEER_TLS, mode="used"))
    assert list(open_listeners(replace(both, access=AccessSettings(mode="on")))) == [
        "listen.client has no TLS",
        "listen.peer has no TLS",
        "listen.metrics has no TLS",
    ]


def test_a_registration_has_capacity_for_all_open_listeners() -> None:
    at = REACHABLE.client_listen
    both = NamedListener({"client": at, "kafka": at}, {})
    named = {str(number) * MAX_LISTENER_NAME: both for number in range(MAX_LISTENERS)}
    main = {f"{kind}_listen": at for kind in ("client", "peer", "kafka", "schemas", "metrics", "console")}
    said = list(open_listeners(replace(REACHABLE, listeners=named, **main)))
    assert said[-1].endswith("3.listen.kafka has no TLS and no access control")
    assert len("".join(said)) <= MAX_TEXT
