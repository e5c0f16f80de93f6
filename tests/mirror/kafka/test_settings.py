"""The properties file: Java's syntax, the keys, and the stores."""

import codecs
import random
import ssl
import subprocess

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization as s
from cryptography.hazmat.primitives.serialization import pkcs12

from benchmarks.peers.kafka.jars import java
from benchmarks.system import UnavailableError
from penstock.mirror import kafka
from penstock.mirror.errors import MirrorError
from penstock.mirror.kafka.properties import parse_jaas, parse_properties
from penstock.mirror.kafka.settings import Password, read_settings
from penstock.protocol.address import Address
from tests.certificates import Authority

pytestmark = pytest.mark.long

SECRET = "s3cr3t"
SCRAM = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n"
MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
OAUTH = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n"


@pytest.fixture
def read(tmp_path):
    def settings(content, bootstrap="localhost:1"):
        (tmp_path / "client.properties").write_bytes(content.encode() if isinstance(content, str) else content)
        return read_settings(bootstrap, tmp_path / "client.properties")

    return settings


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a=1\nb : 2\r\n c 3\rd\t=\f4 \ne\nf=\n", {"a": "1", "b": "2", "c": "3", "d": "4 ", "e": "", "f": ""}),
        ("# a=1\\\nb=2\n ! c=3\nd=#4", {"b": "2", "d": "#4"}),
        ("a=1,\\\n   2,\\\r\n #3\nb=\\\\\nc=x\\", {"a": "1,2,#3", "b": "\\", "c": "x"}),
        ("a\\ b\\=c\\:==:d\na=1\na=2", {"a b=c:": "=:d", "a": "2"}),
        ("a=\\t\\n\\q\\u00e9\\uD83D\\uDE00\\\\u", {"a": "\t\nqé😀\\u"}),
        ("a=1\\\n\nb=2", {"a": "1", "b": "2"}),
    ],
    ids=["separators", "comments", "continued", "keys", "escapes", "continued by nothing"],
)
def test_javas_syntax(text, expected):
    assert parse_properties(text) == expected


JAVA = """
import java.util.*;
public class Read {
    public static void main(String[] arguments) throws Exception {
        var hex = HexFormat.of();
        for (var lines = new Scanner(System.in); lines.hasNextLine(); System.out.println()) {
            var found = new Properties();
            found.load(new java.io.ByteArrayInputStream(hex.parseHex(lines.nextLine())));
            found.forEach((k, v) -> System.out.print(hex.formatHex((k + "\\0" + v).getBytes()) + " "));
        }
    }
}
"""


def test_java_reads_random_files_in_the_same_way(tmp_path):
    try:
        command = [java(), str(tmp_path / "Read.java")]
    except UnavailableError as error:
        pytest.skip(str(error))
    (tmp_path / "Read.java").write_text(JAVA)
    chance = random.Random(1)
    pieces = [*"abnt=: \t\f#!\\\\\\\n\n\r", "\r\n", "\\u0041", "\\\n"]
    texts = ["".join(chance.choices(pieces, k=chance.randrange(16))) + "\nz" for _ in range(5_000)]
    lines = "".join(f"{text.encode().hex()}\n" for text in texts if "\\\\u" not in text)
    printed = subprocess.run(command, input=lines, capture_output=True, text=True, check=True).stdout
    for line, found in zip(lines.splitlines(), printed.splitlines(), strict=True):
        text = bytes.fromhex(line).decode()
        assert parse_properties(text) == dict(bytes.fromhex(one).decode().split("\0") for one in found.split()), text


def test_jaas():
    text = f'{MODULE} REQUIRED /* c */ username = alice // c\n password="a \\"b\\" \\\\ ;=//\\101" x=\'y\';'
    assert parse_jaas(text) == (MODULE, {"username": "alice", "password": 'a "b" \\ ;=//A', "x": "y"})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_as_users_write_it(read, encoding):
    text = f"""security.protocol = sasl_plaintext \n\n# für Kafka\nsasl.mechanism: SCRAM-SHA-512
sasl.jaas.config={MODULE} required \\\n  username="zoë" \\\n  password="pä ß";
bootstrap.servers=SASL_PLAINTEXT://a:1, [::1]:2,a:1\nclient.id=mover\nsession.timeout.ms=45000\n"""
    settings = read(codecs.encode(text.replace("\n", "\r\n"), encoding), "")
    assert (settings.bootstrap, settings.client_id) == ((Address("a", 1), Address("::1", 2)), "mover")
    assert (settings.sasl, settings.tls) == (Password("SCRAM-SHA-512", "zoë", "pä ß"), None)
    assert "pä ß" not in repr(settings)


def test_latin_1_is_refused_without_a_byte_of_the_password(read):
    with pytest.raises(MirrorError, match=r"properties is not UTF-8, as if it were Latin-1: save it as UTF-8$"):
        read("sasl.password=pä".encode("latin-1"))


def test_with_tls_the_name_of_a_listener_is_ignored(read):
    settings = read("security.protocol=SSL\nbootstrap.servers=PLAINTEXT://a:1", "")
    assert (settings.bootstrap, settings.tls is not None) == ((Address("a", 1),), True)


def test_librdkafkas_keys_and_a_given_address(read):
    settings = read(
        "bootstrap.servers=a:1\nsecurity.protocol=sasl_ssl\nsasl.mechanisms=PLAIN\nsasl.username=u\nsasl.password=p"
    )
    assert (settings.bootstrap, settings.sasl) == ((Address("localhost", 1),), Password("PLAIN", "u", "p"))
    assert (settings.tls.check_hostname, settings.tls.verify_mode) == (True, ssl.CERT_REQUIRED)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("security.protocol=TLS", "security.protocol must be one of"),
        ("security.protocol=SASL_SSL", "its default GSSAPI is not supported"),
        ("security.protocol=SASL_SSL\nsasl.mechanism=GSSAPI", "'GSSAPI' is not supported"),
        ("security.protocol=SASL_SSL\nsasl.mechanism=AWS_MSK_IAM", "'AWS_MSK_IAM' is not supported"),
        (SCRAM + f"sasl.password={SECRET}", "needs username and password"),
        (SCRAM + f'sasl.jaas.config={MODULE} required password="{SECRET};', "a quote is not closed"),
        (SCRAM + f"sasl.jaas.config={MODULE} required password {SECRET};", "must be one entry"),
        (SCRAM + f"sasl.jaas.config={SECRET} required;", "login module of sasl.jaas.config is not supported"),
        (SCRAM + f"sasl.jaas.config={MODULE} required tokenauth=true;", "tokenauth"),
        (SCRAM + "sasl.client.callback.handler.class=a.B", "sasl.client.callback.handler.class is not supported"),
        (SCRAM + "config.providers=file\nsasl.password=${file:/a:b}", "config.providers is not supported"),
        (f"\nsasl.password={SECRET}\\user", "line 2 has \\u without"),
        (OAUTH, "needs sasl.oauthbearer.token.endpoint.url"),
        (OAUTH + "sasl.oauthbearer.token.endpoint.url=http://localhost:1", "needs clientId and clientSecret"),
        (OAUTH + "sasl.oauthbearer.assertion.file=a", "'sasl.oauthbearer.assertion.file' is not supported"),
        ("security.protocol=SSL\nssl.crl.location=a", "ssl.crl.location is not supported"),
        ("security.protocol=SSL\nssl.keystore.type=PKCS11", "ssl.keystore.type is not supported"),
        ("security.protocol=SSL\nssl.enabled.protocols=TLSv1.1", "must have TLSv1.2 or TLSv1.3"),
        ("security.protocol=SSL\nssl.ca.location=missing.pem", "ssl.ca.location: missing.pem cannot be read"),
        (f"security.protocol=SSL\nssl.ca.pem={SECRET}", "ssl.ca.pem has no certificate"),
        (f"security.protocol=SSL\nssl.key.location=-----BEGIN {SECRET}", "must be the path of a file"),
        ("a=\0\0\0\1", "is no text"),
        ("#" * (2**20 + 1), "has more than 1048576 bytes"),
    ],
    ids=lambda value: value[-30:].strip("\0\1"),
)
def test_refusals_name_the_file_and_the_key_but_no_secret(read, text, words):
    with pytest.raises(MirrorError, match=r"client\.properties") as raised:
        read(text)
    assert words in str(raised.value)
    assert SECRET not in str(raised.value)


@pytest.mark.parametrize(
    ("bootstrap", "words"),
    [("", "has no address"), ("kafka", "is not host:port"), ("SASL_SSL://a:1", "asks for TLS.* Set security.protocol")],
)
def test_an_address_is_needed(bootstrap, words):
    with pytest.raises(MirrorError, match=words):
        read_settings(bootstrap, None)


async def test_without_the_library_the_error_says_how_to_install_it(monkeypatch):
    monkeypatch.setattr(kafka, "find_spec", lambda _: None)
    with pytest.raises(MirrorError, match=r"install .*\[kafka\]"):
        await kafka.open_kafka_source("localhost:1", None)


@pytest.fixture(scope="module")
def stores(tmp_path_factory):
    """Return a server's context, and texts for the properties."""
    folder = tmp_path_factory.mktemp("stores")
    authority = Authority(folder)
    own, server, stranger = authority.issue("client"), authority.issue("server", "broker"), authority.issue("stranger")
    key = s.load_pem_private_key(own.key.read_bytes(), None)
    certificate, ca = (x509.load_pem_x509_certificate(one.read_bytes()) for one in (own.certificate, authority.path))
    locked = s.BestAvailableEncryption(SECRET.encode())
    encrypted = key.private_bytes(s.Encoding.PEM, s.PrivateFormat.PKCS8, locked)
    files = {
        "key_p12": pkcs12.serialize_key_and_certificates(b"client", key, certificate, [ca], locked),
        "trust_p12": pkcs12.serialize_key_and_certificates(None, None, None, [ca], locked),
        "both": encrypted + own.certificate.read_bytes(),
        "old_key": key.private_bytes(s.Encoding.PEM, s.PrivateFormat.TraditionalOpenSSL, locked),
        "wide_ca": authority.path.read_text().replace("\n", "\r\n").encode("utf-16"),
        "der_ca": ca.public_bytes(s.Encoding.DER),
        "jks": b"\xfe\xed\xfe\xed\0\0\0\2" + bytes(24),
    }
    for name, content in files.items():
        (folder / name).write_bytes(content)
    inline = {
        "ca_text": authority.path.read_text(),
        "key_text": encrypted.decode(),
        "own_text": own.certificate.read_text(),
    }
    texts = {name: text.strip().replace("\n", " \\\n  ") for name, text in inline.items()}
    paths = {"ca": authority.path, "own": own.certificate, "key": own.key, "other_key": stranger.key}
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority.path)
    context.load_cert_chain(server.certificate, server.key)
    context.verify_mode = ssl.CERT_REQUIRED
    return context, texts | {
        name: path.as_posix() for name, path in (paths | {one: folder / one for one in files}).items()
    }


def shake_hands(client, server, host):
    """Return the name in the client's certificate."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up, server_hostname=host), server.wrap_bio(up, down, server_side=True)
    for end in ends * 3:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    return dict(part[0] for part in ends[1].getpeercert()["subject"])["commonName"]


TLS = {
    "PKCS12": "ssl.truststore.location={trust_p12}\nssl.truststore.password=s3cr3t\nssl.truststore.type=JKS\n"
    "ssl.keystore.location={key_p12}\nssl.keystore.password=s3cr3t",
    "PEM": "ssl.truststore.location={wide_ca}\nssl.keystore.type=PEM\nssl.keystore.location={both}\n"
    "ssl.key.password=s3cr3t",
    "inline": "ssl.truststore.certificates={ca_text}\nssl.keystore.key={key_text}\nssl.key.password=s3cr3t\n"
    "ssl.keystore.certificate.chain={own_text}",
    "librdkafka": "ssl.ca.location={ca}\nssl.certificate.location={own}\nssl.key.location={key}\n"
    "ssl.key.password=unused",
    "older": "ssl.ca.location={der_ca}\nssl.certificate.pem={own_text}\nssl.key.location={old_key}\n"
    "ssl.key.password=s3cr3t",
}


@pytest.mark.parametrize("kind", TLS)
def test_stores(read, stores, kind):
    server, texts = stores
    text = f"security.protocol=SSL\n{TLS[kind].format(**texts)}\n"
    assert shake_hands(read(text).tls, server, "broker") == "client"


def test_the_name_of_the_host_is_checked_unless_the_file_says_otherwise(read, stores):
    server, texts = stores
    text = f"security.protocol=SSL\n{TLS['librdkafka'].format(**texts)}\n"
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        shake_hands(read(text).tls, server, "other")
    unnamed = read(text + "ssl.endpoint.identification.algorithm=").tls
    assert (shake_hands(unnamed, server, "other"), unnamed.verify_mode) == ("client", ssl.CERT_REQUIRED)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("ssl.truststore.location={jks}", "keytool -importkeystore -srckeystore .*jks.* -deststoretype PKCS12"),
        ("ssl.truststore.location={trust_p12}\nssl.truststore.password=x", "ssl.truststore.password is wrong"),
        ("ssl.keystore.location={both}", "ssl.key.password is wrong or missing"),
        ("ssl.certificate.location={own}", "no private key in ssl.certificate.location"),
        ("ssl.certificate.location={own}\nssl.key.location={other_key}", "key values mismatch"),
    ],
    ids=["JKS", "wrong password", "no password", "no key", "other key"],
)
def test_stores_that_cannot_be_used(read, stores, text, words):
    with pytest.raises(MirrorError, match=words):
        read("security.protocol=SSL\n" + text.format(**stores[1]))
