"""Names of clients: the texts are those of Java's X500Principal.getName(), as Kafka has them."""

import datetime as dt

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import NameOID

from penstock.node.network.tls.subject import subject_of, subject_of_call
from penstock.protocol import certificate

pytestmark = pytest.mark.long

ENDS = dt.datetime(2049, 12, 31, 23, 59, 59, tzinfo=dt.UTC)
KEY = ec.generate_private_key(ec.SECP256R1())


def issued(subject: x509.Name, ends: dt.datetime = ENDS) -> x509.Certificate:
    """A certificate in this name."""
    builder = x509.CertificateBuilder(subject, subject, KEY.public_key(), 1, ends - dt.timedelta(days=1), ends)
    return builder.sign(KEY, hashes.SHA256())


def der(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.DER)


def name(*parts: tuple[x509.ObjectIdentifier, str]) -> x509.Name:
    return x509.Name([x509.NameAttribute(kind, text) for kind, text in parts])


CN, O, OU = NameOID.COMMON_NAME, NameOID.ORGANIZATION_NAME, NameOID.ORGANIZATIONAL_UNIT_NAME  # noqa: E741


@pytest.mark.parametrize(
    ("subject", "text"),
    [
        (name((O, "Acme"), (OU, "x"), (CN, "alice")), "CN=alice,OU=x,O=Acme"),
        (
            name(
                (NameOID.COUNTRY_NAME, "DE"),
                (NameOID.STATE_OR_PROVINCE_NAME, "Hessen"),
                (NameOID.LOCALITY_NAME, "Gießen"),
                (NameOID.STREET_ADDRESS, "Weg 1"),
                (NameOID.DOMAIN_COMPONENT, "example"),
                (NameOID.USER_ID, "7"),
            ),
            "UID=7,DC=example,STREET=Weg 1,L=Gießen,ST=Hessen,C=DE",
        ),
        (name((CN, 'a,b+c="d"<e>;#f\\')), 'CN=a\\,b\\+c\\=\\"d\\"\\<e\\>\\;\\#f\\\\'),
        (name((CN, "  a b ")), "CN=\\ \\ a b\\ "),
        (name((NameOID.EMAIL_ADDRESS, "a@b")), "1.2.840.113549.1.9.1=#1603614062"),
        (name((NameOID.SERIAL_NUMBER, "12"), (CN, "a")), "CN=a,2.5.4.5=#13023132"),
        (x509.Name([x509.NameAttribute(CN, "aé", _ASN1Type.BMPString)]), "CN=\\00a\\00\ufffd"),
        (x509.Name([]), ""),
        (
            x509.Name(
                [
                    x509.RelativeDistinguishedName(
                        [x509.NameAttribute(CN, "a"), x509.NameAttribute(NameOID.USER_ID, "b")]
                    )
                ]
            ),
            "CN=a+UID=b",
        ),
    ],
)
def test_as_kafka_writes_it(subject: x509.Name, text: str) -> None:
    assert subject_of(der(issued(subject))) == text


def test_of_a_grpc_call() -> None:
    pem = issued(name((CN, "bob"))).public_bytes(serialization.Encoding.PEM)
    assert subject_of_call({"x509_pem_cert": [pem]}) == "CN=bob"
    assert subject_of_call({"transport_security_type": [b"insecure"]}) is None


@pytest.mark.parametrize("ends", [ENDS, dt.datetime(2050, 1, 2, 3, 4, 5, tzinfo=dt.UTC)])
def test_the_end_in_both_forms_of_time(ends: dt.datetime) -> None:
    assert certificate.read(der(issued(name((CN, "a")), ends))).ends == ends
