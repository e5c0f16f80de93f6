"""The HTTP API with TLS."""

from pathlib import Path

from penstock.client.local.ports import free_ports
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.schemas.rest.listener import SchemaRegistryListener
from penstock.node.settings.config import Endpoint
from penstock.node.settings.tls import ClientTlsSettings
from tests.certificates import Authority
from tests.node.schemas.http_client import HttpClient
from tests.node.schemas.schema_node import SchemaNode


async def test_a_request_that_is_refused_before_it_has_arrived_is_answered(tmp_path: Path) -> None:
    """A connection with TLS cannot be closed in one direction, as others are then."""
    authority, (port,) = Authority(tmp_path), free_ports(1)
    files = authority.issue("node")
    tls = ClientListenerTls(ClientTlsSettings(files.certificate, files.key))
    listener = SchemaRegistryListener(SchemaNode().registrar, Endpoint("127.0.0.1", port), tls)
    await listener.start()
    http = HttpClient(port, authority.context())
    try:
        answer = await http.request("POST", "/subjects/a/versions", {"schema": "x" * 10_000_000})
        assert (answer.status, answer.json["error_code"]) == (422, 42209)
        assert (await http.request("GET", "/subjects")).json == []
    finally:
        await http.close()
        await listener.stop(1.0)
