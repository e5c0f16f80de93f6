"""Creates certificate authorities (CAs), and signs TLS certificates with them. Reads no clock and touches no files.

Keys are ECDSA P-256. Each certificate is limited to one purpose: a node's cannot be used as a user's, nor the reverse.
No certificate outlives the authority that signed it.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from ipaddress import ip_address
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from penstock.client.certificates.names import is_address

BACKDATED = timedelta(hours=1)
"""Certificates are valid from this long ago, for machines whose clocks are behind."""
FOR_SERVERS = ExtendedKeyUsageOID.SERVER_AUTH
FOR_CLIENTS = ExtendedKeyUsageOID.CLIENT_AUTH


class CertificateAuthority(NamedTuple):
    """A certificate that signs others, and its key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


class CertificateRequest(NamedTuple):
    """The name, hosts and purposes of a certificate to issue."""

    name: str
    """The common name of its subject."""
    hosts: tuple[str, ...]
    """Host names and IP addresses."""
    purposes: Sequence[x509.ObjectIdentifier]


def new_key() -> ec.EllipticCurvePrivateKey:
    """Make a private key."""
    return ec.generate_private_key(ec.SECP256R1())


def make_authority(
    title: str, key: ec.EllipticCurvePrivateKey, now: datetime, lifetime: timedelta
) -> CertificateAuthority:
    """Make an authority, which signs only certificates that are not authorities themselves.

    Its name ends with hex digits of its key's identifier, because programs may know the authorities of several
    clusters.
    """
    digits = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest.hex()[:6]
    subject = _subject(f"{title} {digits}")
    builder = (
        _builder(subject, subject, key.public_key())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + lifetime)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
    )
    return CertificateAuthority(builder.sign(key, hashes.SHA256()), key)


def issue(
    authority: CertificateAuthority,
    request: CertificateRequest,
    key: ec.EllipticCurvePublicKey,
    now: datetime,
    lifetime: timedelta,
) -> x509.Certificate:
    """Sign a certificate. The caller must check that the authority has not expired."""
    certificate, signing_key = authority
    builder = (
        _builder(_subject(request.name), certificate.subject, key)
        .not_valid_before(now - BACKDATED)
        .not_valid_after(min(now + lifetime, certificate.not_valid_after_utc))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(request.purposes), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signing_key.public_key()), critical=False)
    )
    if request.hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(_alternative, request.hosts)), critical=False)
    return builder.sign(signing_key, hashes.SHA256())


def _builder(subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _alternative(host: str) -> x509.GeneralName:
    return x509.IPAddress(ip_address(host)) if is_address(host) else x509.DNSName(host)


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )
