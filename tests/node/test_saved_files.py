"""Nodes and clients read their settings, certificates, keys and tokens however these were saved."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
import trustme
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm

from penstock.client.certificates.pem import common_name, read_certificates
from penstock.client.errors import InvalidRequestError
from penstock.client.security.credentials import tls
from penstock.node.guard.access.web_tokens import read_keys
from penstock.node.network.tls.credentials import CertificateFiles, CertificatePaths
from penstock.node.settings.config import load
from tests.protocol.test_text_files import each_way, saved

pytestmark = each_way
Save = Callable[[str], bytes]
CONFIG = """node_id = 1
data_dir = "/zoë"
[listen]
client = "127.0.0.1:9092"
peer = "127.0.0.1:9093"
[voters]
1 = "127.0.0.1:9093"
"""


def test_the_configuration(tmp_path: Path, save: Save) -> None:
    assert load(saved(tmp_path, save(CONFIG))).data_dir == Path("/zoë")


def test_a_key_set(tmp_path: Path, save: Save) -> None:
    key = ECAlgorithm.to_jwk(ec.generate_private_key(ec.SECP256R1()).public_key(), as_dict=True)
    text = json.dumps({"keys": [key | {"kid": "first"}]}, indent=2)
    assert [one.key_id for one in read_keys(saved(tmp_path, save(text)))] == ["first"]


def test_certificates_keys_and_a_token(tmp_path: Path, save: Save) -> None:
    ca = trustme.CA()
    issued = ca.issue_cert("localhost", common_name="ida")
    pems = [one.bytes() for one in (issued.cert_chain_pems[0], issued.private_key_pem, ca.cert_pem)]
    certificate, key, authority = (saved(tmp_path, save(pem.decode()), str(at)) for at, pem in enumerate(pems))
    identity = CertificateFiles(CertificatePaths(certificate, key, authority)).current
    assert [identity.certificate, identity.key, identity.ca] == pems
    assert common_name(read_certificates(certificate)[0]) == "ida"
    tls(authority, certificate, key, token_file=saved(tmp_path, save("penstock_a_b\n\n")))
    with pytest.raises(InvalidRequestError, match="is not the key of the certificate"):
        tls(authority, authority, key)
