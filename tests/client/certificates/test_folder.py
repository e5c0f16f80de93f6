"""The folder of `penstock certificates create`: what is in it, and what a second call changes."""

import ssl
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography import x509

from penstock.client.certificates.errors import CertificateError
from penstock.client.certificates.folder import THIS_MACHINE, CertificateFolder
from penstock.client.certificates.names import NodeHostnames
from penstock.client.certificates.pem import hosts_of, read_certificates
from tests.client.certificates.made import DAYS, LIFETIMES, NOW, certificates

LATER = NOW + timedelta(days=DAYS // 2)


def contents(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def certificate(path: Path) -> x509.Certificate:
    return read_certificates(path)[0]


def test_each_node_and_user_has_a_certificate_of_the_right_authority(tmp_path: Path) -> None:
    folder = certificates(tmp_path / "new" / "tls", "alice", hosts=("broker-1.example", "10.0.0.1"))
    signers = {"node-1": "ca", "peer-1": "nodes-ca", "alice": "ca", "ca": "ca", "nodes-ca": "nodes-ca"}
    assert contents(folder).keys() == {f"{name}{kind}.pem" for name in signers for kind in ("", "-key")}
    for name, signer in signers.items():
        certificate(folder / f"{name}.pem").verify_directly_issued_by(certificate(folder / f"{signer}.pem"))
        assert (folder / f"{name}-key.pem").stat().st_mode & 0o777 == 0o600
    assert certificate(folder / "alice.pem").subject.rfc4514_string() == "CN=alice"
    assert set(hosts_of(certificate(folder / "node-1.pem"))) == {"broker-1.example", "10.0.0.1", *THIS_MACHINE}
    assert hosts_of(certificate(folder / "peer-1.pem")) == ("broker-1.example", "10.0.0.1")


@pytest.mark.parametrize(
    ("server", "client", "works"),
    [("node-1", "alice", True), ("node-1", "node-1", False), ("alice", "alice", False), ("peer-1", "peer-1", True)],
)
def test_a_certificate_serves_only_its_purpose(tmp_path: Path, server: str, client: str, works: bool) -> None:
    folder = certificates(tmp_path, "alice")
    authority = folder / ("nodes-ca.pem" if server == "peer-1" else "ca.pem")
    ends = []
    for name, protocol in ((server, ssl.PROTOCOL_TLS_SERVER), (client, ssl.PROTOCOL_TLS_CLIENT)):
        context = ssl.SSLContext(protocol)
        context.check_hostname, context.verify_mode = False, ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_verify_locations(authority)
        context.load_cert_chain(folder / f"{name}.pem", folder / f"{name}-key.pem")
        ends.append((ssl.MemoryBIO(), ssl.MemoryBIO(), context))
    (server_in, client_in, of_server), (_, _, of_client) = ends
    serving = of_server.wrap_bio(server_in, client_in, server_side=True)
    connecting = of_client.wrap_bio(client_in, server_in)

    def shake() -> None:
        for _ in range(3):
            for end in (connecting, serving):
                try:
                    end.do_handshake()
                except ssl.SSLWantReadError:
                    continue

    if works:
        shake()
        assert connecting.version() == serving.version() == "TLSv1.3"
    else:
        with pytest.raises(ssl.SSLCertVerificationError, match="purpose"):
            shake()


def test_a_second_call_adds_and_renews_with_the_same_authorities_and_keys(tmp_path: Path) -> None:
    before = contents(certificates(tmp_path, "alice", hosts=("broker-1.example",)))
    written = CertificateFolder(tmp_path, LATER, LIFETIMES).add([NodeHostnames(2, ("broker-2.example",))], ["bob"])
    assert [path.name for path in written] == ["node-2.pem", "peer-2.pem", "bob.pem"]
    assert before.items() <= contents(tmp_path).items()

    written = CertificateFolder(tmp_path, LATER, LIFETIMES).add([], [])
    renewed = {"node-1.pem", "peer-1.pem", "node-2.pem", "peer-2.pem", "alice.pem", "bob.pem"}
    assert {path.name for path in written} == renewed
    changed = {name for name, data in before.items() if contents(tmp_path)[name] != data}
    assert changed == renewed & before.keys()
    assert certificate(tmp_path / "alice.pem").not_valid_after_utc == LATER + timedelta(days=DAYS)
    assert hosts_of(certificate(tmp_path / "peer-1.pem")) == ("broker-1.example",)


def test_no_certificate_outlives_its_authority(tmp_path: Path) -> None:
    certificates(tmp_path, "alice")
    end = certificate(tmp_path / "ca.pem").not_valid_after_utc
    CertificateFolder(tmp_path, end - timedelta(days=1), LIFETIMES).add([], ["alice"])
    assert certificate(tmp_path / "alice.pem").not_valid_after_utc == end


def test_an_expired_authority_is_made_again_from_its_key(tmp_path: Path) -> None:
    certificates(tmp_path, "alice")
    after = certificate(tmp_path / "ca.pem").not_valid_after_utc + timedelta(days=1)
    folder = CertificateFolder(tmp_path, after, LIFETIMES)
    with pytest.raises(CertificateError, match=r"ca\.pem has expired; delete it, but not its key"):
        folder.add([], ["alice"])
    signed = certificate(tmp_path / "alice.pem")
    for name in ("ca.pem", "nodes-ca.pem"):
        (tmp_path / name).unlink()
    folder.add([], ["alice"])
    signed.verify_directly_issued_by(certificate(tmp_path / "ca.pem"))


def test_a_folder_with_other_certificates(tmp_path: Path) -> None:
    """Nothing that others have signed is replaced."""
    others = contents(certificates(tmp_path / "others", "alice", "carol"))
    certificates(tmp_path / "tls", "alice")
    for name in ("carol.pem", "carol-key.pem"):
        (tmp_path / "tls" / name).write_bytes(others[name])
    folder = CertificateFolder(tmp_path / "tls", NOW, LIFETIMES)
    assert "carol.pem" not in {path.name for path in folder.add([], [])}
    with pytest.raises(CertificateError, match=r"carol\.pem was not signed by this folder's CA"):
        folder.add([], ["carol"])
    assert contents(tmp_path / "tls")["carol.pem"] == others["carol.pem"]


@pytest.mark.parametrize(
    ("change", "told"),
    [
        (lambda folder: (folder / "ca-key.pem").unlink(), r"ca-key\.pem is missing"),
        (lambda folder: (folder / "nodes-ca-key.pem").replace(folder / "ca-key.pem"), "is not the key of"),
        (lambda folder: (folder / "ca.pem").write_text("x"), r"ca\.pem has no certificate in the format PEM"),
        (lambda folder: (folder / "ca-key.pem").write_text("x"), r"ca-key\.pem is no private key in the format PEM"),
        (
            lambda folder: (folder / "bob.pem").write_bytes((folder / "alice.pem").read_bytes()),
            "certificate of 'alice'",
        ),
    ],
)
def test_damaged_folders_are_refused(tmp_path: Path, change: object, told: str) -> None:
    certificates(tmp_path, "alice")
    assert callable(change)
    change(tmp_path)
    with pytest.raises(CertificateError, match=told):
        CertificateFolder(tmp_path, NOW, LIFETIMES).add([], ["bob"])


def test_a_node_needs_a_host_the_first_time(tmp_path: Path) -> None:
    with pytest.raises(CertificateError, match=r"node 7 has no certificate yet: .* --node 7=broker"):
        CertificateFolder(tmp_path / "tls", NOW, LIFETIMES).add([NodeHostnames(7, ())], [])
    assert not (tmp_path / "tls").exists()
