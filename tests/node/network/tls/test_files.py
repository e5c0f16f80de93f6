"""Certificates that are replaced while a node runs."""

import shutil
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from penstock.node.network.tls.credentials import CertificateFileError, CertificateFiles, CertificatePaths
from tests.certificates import YESTERDAY, Authority, Files

pytestmark = pytest.mark.long


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def read(files: Files, ca: Path | None = None) -> CertificateFiles:
    return CertificateFiles(CertificatePaths(files.certificate, files.key, ca))


def test_replaced_files_are_used_from_the_next_handshake_on(authority: Authority) -> None:
    files = authority.issue("node")
    certificates = read(files, authority.path)
    former = certificates.current
    assert certificates.current is former
    authority.issue("node")
    assert certificates.current is not former
    assert certificates.current.certificate == files.certificate.read_bytes()
    assert certificates.current.key == files.key.read_bytes()


def test_links_that_are_replaced(authority: Authority, tmp_path: Path) -> None:
    """As Kubernetes renews the files of a secret."""
    one, two = authority.issue("one"), authority.issue("two")
    link = Files(tmp_path, "link")
    for path, target in ((link.certificate, one.certificate), (link.key, one.key)):
        path.symlink_to(target)
    certificates = read(link)
    assert certificates.current.certificate == one.certificate.read_bytes()
    for path, target in ((link.certificate, two.certificate), (link.key, two.key)):
        path.unlink()
        path.symlink_to(target)
    assert certificates.current.certificate == two.certificate.read_bytes()


def test_files_that_do_not_fit_leave_the_former_in_use(authority: Authority) -> None:
    files, other = authority.issue("node"), authority.issue("other")
    certificates = read(files)
    former = certificates.current
    whole = other.certificate.read_bytes()
    files.certificate.write_bytes(whole[:100])
    assert certificates.current is former
    files.certificate.write_bytes(whole)
    assert certificates.current is former
    files.certificate.unlink()
    assert certificates.current is former
    assert certificates.in_use().refusal == f"{files.certificate} cannot be read: No such file or directory"
    files.certificate.write_bytes(whole)
    shutil.copy(other.key, files.key)
    assert certificates.current.certificate == whole
    assert not certificates.in_use().refusal


def test_specific_errors_at_the_start(authority: Authority, tmp_path: Path) -> None:
    files, other = authority.issue("node"), authority.issue("other")

    def problem(certificate: Path, key: Path, ca: Path | None = None) -> str:
        with pytest.raises(CertificateFileError) as error:
            CertificateFiles(CertificatePaths(certificate, key, ca))
        return str(error.value)

    encrypted = tmp_path / "encrypted.pem"
    key = load_pem_private_key(files.key.read_bytes(), None)
    encrypted.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret")))
    empty = tmp_path / "empty.pem"
    empty.touch()
    assert problem(tmp_path / "no.pem", files.key) == f"{tmp_path / 'no.pem'} cannot be read: No such file or directory"
    assert problem(empty, files.key) == f"{empty} has no certificate in PEM"
    assert problem(files.certificate, empty) == f"{empty} has no key in PEM"
    assert problem(files.certificate, encrypted) == f"{encrypted} is encrypted; a node has no password for it"
    assert problem(files.certificate, other.key).startswith(f"{other.key} is not the key of {files.certificate}")
    assert problem(files.certificate, files.key, empty).startswith(f"{empty} has no certificates in PEM")


def test_an_ended_certificate_that_is_not_needed_ends_neither_a_chain_nor_a_ca(authority: Authority) -> None:
    files, ended = authority.issue("node"), authority.issue("ended", not_after=YESTERDAY).certificate.read_bytes()
    for path in (files.certificate, authority.path):
        path.write_bytes(path.read_bytes() + ended)
    validities = CertificateFiles(CertificatePaths(files.certificate, files.key, authority.path)).in_use().validities
    assert min(one.ends for one in validities.values()) > YESTERDAY


def test_a_ca_that_only_openssl_reads_has_no_known_end(authority: Authority) -> None:
    files = authority.issue("node")
    authority.path.write_bytes(authority.path.read_bytes().replace(b" CERTIFICATE", b" TRUSTED CERTIFICATE"))
    used = CertificateFiles(CertificatePaths(files.certificate, files.key, authority.path)).in_use()
    assert list(used.validities) == [files.certificate]
