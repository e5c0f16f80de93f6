"""Asking an address whether it uses TLS."""

import asyncio
import socket
import ssl

import pytest

from penstock.client.security import probe
from tests.certificates import Authority

pytestmark = pytest.mark.long


async def test_it_leaves_before_a_broker_misses_its_certificate(tmp_path, monkeypatch):
    authority = Authority(tmp_path)
    files = authority.issue("broker")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority.path)
    context.load_cert_chain(files.certificate, files.key)
    context.verify_mode = ssl.CERT_REQUIRED
    monkeypatch.setattr(probe, "TIMEOUT_S", 120.0)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        greeting = asyncio.to_thread(lambda: context.wrap_socket(listener.accept()[0], server_side=True))
        asking = probe.uses_tls(f"127.0.0.1:{listener.getsockname()[1]}")
        failure, answer = await asyncio.gather(greeting, asking, return_exceptions=True)
    assert answer is True
    assert isinstance(failure, ConnectionError | ssl.SSLEOFError)
