"""A named CA is the only one that is trusted, also where a library has replaced `ssl.SSLContext`."""

import ssl

import pytest
import truststore

from penstock.client import tls
from penstock.mirror.kafka.tls import broker_context
from penstock.node.network.tls import credentials as of_nodes
from penstock.node.network.tls.checks import shake_hands
from tests.certificates import Authority


def of_a_node(ca, files):
    paths = of_nodes.CertificatePaths(certificate=files.certificate, key=files.key, ca=ca)
    return of_nodes._channel_context(paths, files.key.read_bytes())


def of_a_mirror(ca, _):
    values = {"ssl.endpoint.identification.algorithm": "none", "ssl.enabled.protocols": "TLSv1.3"}
    return broker_context({"ssl.truststore.location": str(ca), **values})


@pytest.mark.parametrize("context_of", [lambda ca, _: tls(ca).context, of_a_mirror, of_a_node])
def test_truststore_adds_no_ca_of_the_machine(tmp_path, monkeypatch, context_of):
    named, of_machine = Authority(tmp_path, "named"), Authority(tmp_path, "machine")
    monkeypatch.setenv("SSL_CERT_FILE", str(of_machine.path))
    files, server = of_machine.issue("node"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(files.certificate, files.key)
    truststore.inject_into_ssl()
    try:
        shake_hands(server, context_of(of_machine.path, files))
        with pytest.raises(ssl.SSLCertVerificationError):
            shake_hands(server, context_of(named.path, files))
    finally:
        truststore.extract_from_ssl()
