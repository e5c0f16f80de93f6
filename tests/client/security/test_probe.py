"""Asking an address whether it uses TLS."""

import asyncio
import socket
import ssl

from penstock.client.security import probe
from tests.certificates import Authority


async def test_the_connection_ends_although_the_broker_never_answers_its_end(tmp_path, monkeypatch):
    """A program ends soon after the error that the probe explains: TLS's orderly end would leave a socket open."""
    files = Authority(tmp_path).issue("broker")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    context.num_tickets = 0
    sockets, open_connection = [], asyncio.open_connection

    async def noted(*address, **options):
        reader, writer = await open_connection(*address, **options)
        sockets.append(writer.get_extra_info("socket"))
        return reader, writer

    monkeypatch.setattr(asyncio, "open_connection", noted)
    monkeypatch.setattr(probe, "TIMEOUT_S", 120.0)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        greeting = asyncio.to_thread(lambda: context.wrap_socket(listener.accept()[0], server_side=True))
        silent, answer = await asyncio.gather(greeting, probe.uses_tls(f"127.0.0.1:{listener.getsockname()[1]}"))
        with silent:
            assert answer
            assert [one.fileno() for one in sockets] == [-1]
