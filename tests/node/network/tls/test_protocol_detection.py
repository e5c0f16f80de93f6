"""What the first bytes of a connection tell, with the messages that OpenSSL sends."""

import ssl

import pytest

from penstock.node.network.tls.protocol_detection import DetectedProtocol, opening_of

pytestmark = pytest.mark.long


def hello(*protocols: str) -> bytes:
    """The first message of a client."""
    context = ssl.create_default_context()
    if protocols:
        context.set_alpn_protocols(list(protocols))
    sent = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="node.example").do_handshake()
    return sent.read()


@pytest.mark.parametrize(
    ("protocols", "opening"),
    [
        ((), DetectedProtocol.TLS),
        (("http/1.1",), DetectedProtocol.TLS),
        (("h2",), DetectedProtocol.TLS_HTTP2),
        (("grpc-exp", "h2"), DetectedProtocol.TLS_HTTP2),
    ],
)
def test_tls(protocols: tuple[str, ...], opening: DetectedProtocol) -> None:
    data = hello(*protocols)
    assert opening_of(data) is opening
    assert {opening_of(data[:size]) for size in range(1, len(data))} == {None}


def test_without_tls() -> None:
    assert opening_of(b"P") is opening_of(b"\0\0\0\x10\0\x12") is DetectedProtocol.PLAIN


def test_what_is_no_tls_after_all_is_left_to_the_handshake() -> None:
    data = hello("h2")
    for at in range(5, len(data)):
        changed = data[:at] + b"\xff" + data[at + 1 :]
        assert opening_of(changed) in {DetectedProtocol.TLS, DetectedProtocol.TLS_HTTP2}
    assert opening_of(b"\x16\x03\x01\0\0") is DetectedProtocol.TLS
