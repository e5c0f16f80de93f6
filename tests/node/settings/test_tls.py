"""The settings of TLS: what they mean, and which listeners they make safe."""

from pathlib import Path

import pytest

from penstock.node.settings.config import ConfigError, load
from penstock.node.settings.tls import ClientTlsSettings, PeerTlsSettings
from tests.node.settings.test_config import GOOD, write

TLS = """
[security.tls]
certificate = "node.pem"
key = "/keys/node.pem"
"""
PEER_TLS = """
[security.peer_tls]
certificate = "peer.pem"
key = "peer-key.pem"
ca = "nodes.pem"
"""


def test_the_settings(tmp_path: Path) -> None:
    config = load(write(tmp_path, GOOD + TLS + PEER_TLS))
    assert config.tls == ClientTlsSettings(tmp_path / "node.pem", Path("/keys/node.pem"))
    assert config.peer_tls == PeerTlsSettings(tmp_path / "peer.pem", tmp_path / "peer-key.pem", tmp_path / "nodes.pem")
    more = 'client_ca = "ca.pem"\nclient_certificates = "none"\nplaintext = true'
    config = load(write(tmp_path, GOOD + TLS + more + PEER_TLS + 'names = ["*.nodes.example"]\nmode = "used"'))
    assert config.tls is not None
    assert config.peer_tls is not None
    assert (config.tls.client_ca, config.tls.client_certificates) == (tmp_path / "ca.pem", "none")
    assert (config.tls.plaintext, config.peer_tls.plaintext) == (True, True)
    assert config.peer_tls.names == ("*.nodes.example",)


def test_links_stay_links(tmp_path: Path) -> None:
    """Who renews a certificate may replace the link."""
    (tmp_path / "node.pem").symlink_to(tmp_path / "today.pem")
    config = load(write(tmp_path, GOOD + TLS))
    assert config.tls is not None
    assert config.tls.certificate == tmp_path / "node.pem"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (TLS.replace("key", "kee"), "security.tls.kee: no such setting; did you mean security.tls.key?"),
        (TLS.replace('key = "/keys/node.pem"', ""), "security.tls.key: is required and missing"),
        (TLS + "plaintext = 1", "security.tls.plaintext: must be true or false, not 1"),
        (TLS + 'client_certificates = "required"', "security.tls.client_certificates: has no effect without client_ca"),
        (TLS + 'client_ca = "a"\nclient_certificates = "no"', "is 'no', not one of required, none"),
        (PEER_TLS.replace("ca =", "# "), "security.peer_tls.ca: is required and missing"),
        (PEER_TLS + 'mode = "off"', "security.peer_tls.mode: is 'off', not one of required, used, accepted"),
        (PEER_TLS + 'names = "a"', "security.peer_tls.names: must be a list, not 'a'"),
        (PEER_TLS + "names = []", "security.peer_tls.names: must be a list of names, not []"),
    ],
)
def test_mistakes(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load(write(tmp_path, GOOD + text))
    assert message in str(caught.value)


OPEN = GOOD.replace('client = "127.0.0.1:9092"', 'client = "10.0.0.1:9092"').replace(
    'peer = "127.0.0.1:9093"', 'peer = "10.0.0.1:9093"\nkafka = "10.0.0.1:9094"\nschemas = "10.0.0.1:8081"'
)


ON, CA = '[security]\naccess_control = "on"\n', 'client_ca = "ca.pem"\n'
REQUIRED = CA + 'client_certificates = "required"\n'
PORTS = ("client", "kafka", "schemas", "console", "metrics", "named client", "named kafka")


def reachable_at(port: str) -> str:
    """Return settings in which other machines reach only this port."""
    if port == "client":
        return GOOD.replace('client = "127.0.0.1:9092"', 'client = "10.0.0.1:9092"')
    if port.startswith("named"):
        return f'{GOOD}\n[listeners.outside.listen]\n{port.split()[1]} = "10.0.0.1:7000"\n'
    return GOOD.replace("[listen]", f'[listen]\n{port} = "10.0.0.1:7000"')


@pytest.mark.parametrize("port", PORTS)
@pytest.mark.parametrize(
    ("security", "protected"),
    [
        (TLS, ()),
        (ON.replace('"on"', '"report"') + TLS, ()),
        (TLS + CA + 'client_certificates = "none"', ()),
        (TLS + CA, ("client", "named client")),
        (TLS + REQUIRED, PORTS),
        (ON + TLS, PORTS),
        ("[security]\nallow_insecure_listen = true\n" + TLS, PORTS),
    ],
)
def test_beyond_loopback_a_port_needs_logins(tmp_path: Path, port: str, security: str, protected) -> None:
    path = write(tmp_path, reachable_at(port) + security)
    if port in protected:
        assert "10.0.0.1" in {one.host for one in load(path).listen_addresses().values()}
        return
    with pytest.raises(
        ConfigError, match=rf"listen\.{port.removeprefix('named ')}: .* from other machines without a login; set"
    ):
        load(path)


@pytest.mark.parametrize(
    ("text", "is_guarded"),
    [
        (reachable_at("metrics") + ON + TLS, True),
        (reachable_at("metrics") + ON + TLS + CA, True),
        (reachable_at("metrics") + ON + TLS + REQUIRED, False),
        (reachable_at("metrics") + ON + "allow_insecure_listen = true", False),
        (reachable_at("metrics") + ON + "allow_insecure_listen = true\nrequire_login = true", True),
        (reachable_at("metrics").replace("10.0.0.1", "127.0.0.1") + ON, False),
    ],
)
def test_when_metrics_need_a_user(tmp_path: Path, text: str, is_guarded: bool) -> None:
    assert load(write(tmp_path, text)).guards_metrics is is_guarded


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            TLS + REQUIRED,
            "listen.peer: 10.0.0.1:9093 is reachable from other machines without TLS; configure [security.peer_tls]",
        ),
        (PEER_TLS, "listen.client: 10.0.0.1:9092 is reachable from other machines without TLS"),
        (TLS + REQUIRED + "plaintext = true" + PEER_TLS, "listen.client: "),
        (TLS + REQUIRED + PEER_TLS + 'mode = "used"', "listen.peer: "),
    ],
)
def test_listeners_that_may_be_used_without_tls(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load(write(tmp_path, OPEN + text))
    assert message in str(caught.value)
    load(write(tmp_path, OPEN + "[security]\nallow_insecure_listen = true\n" + text))
