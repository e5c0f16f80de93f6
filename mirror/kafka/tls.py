"""Makes a mirror's TLS context from the `ssl.*` keys of Kafka's clients. Errors are ValueErrors that name the key.

The format of a key store is detected from its content, not from `ssl.*.type`: Java, too, reads PKCS #12 under the type
JKS.
"""

import re
import secrets
import ssl
import tempfile
import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, pkcs12

from penstock.protocol.printable import shell_word
from penstock.protocol.text_files import FileError, read_bytes
from penstock.protocol.tls_context import new_context

_REFUSED = (
    "ssl.cipher.suites",
    "ssl.curves.list",
    "ssl.sigalgs.list",
    "ssl.crl.location",
    "ssl.engine.factory.class",
    "ssl.engine.location",
    "ssl.provider",
    "ssl.providers",
    "security.providers",
)
_VERSIONS = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
_STORE_TYPES = {"", "PEM", "PKCS12", "JKS", "JCEKS"}
_JAVA_STORES = (b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce")  # how JKS and JCEKS files begin
_DER = re.compile(rb"\x30[\x80-\x83]")  # how a DER certificate or a PKCS #12 file begins
_NOT_IN_PEM = bytes((0, *range(0x80, 0x100)))
_PEM_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]{1,40})-----((?:[^-]|-(?!----))*+)-----END \1-----")
_PEM_HEADER = re.compile(r"Proc-Type: *4,ENCRYPTED|DEK-Info: *[\w-]+,[0-9A-Fa-f]+")
_UNREADABLE = (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion)


class _Store(NamedTuple):
    certificates: list[x509.Certificate]
    key: PrivateKeyTypes | None = None


def broker_context(values: Mapping[str, str]) -> ssl.SSLContext:
    """Return the context for connections to brokers."""
    for key in _REFUSED:
        if values.get(key):
            raise ValueError(f"{key} is not supported: leave it out, if the defaults of OpenSSL will do")
    context = provider_context(values)
    algorithm = values.get("ssl.endpoint.identification.algorithm", "https").lower()
    if algorithm not in {"https", "none", ""}:
        raise ValueError("ssl.endpoint.identification.algorithm must be https, or empty")
    context.check_hostname = algorithm == "https"
    if values.get("enable.ssl.certificate.verification", "").lower() == "false":
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if enabled := values.get("ssl.enabled.protocols"):
        versions = [version for name, version in _VERSIONS.items() if name in re.split(r"[,\s]+", enabled)]
        if not versions:
            raise ValueError(f"ssl.enabled.protocols must have {' or '.join(_VERSIONS)}")
        context.minimum_version, context.maximum_version = versions[0], versions[-1]
    return context


def provider_context(values: Mapping[str, str]) -> ssl.SSLContext:
    """Return a context with only the truststore (or the system's CAs) and any keystore, as for an OAuth provider."""
    for key in ("ssl.truststore.type", "ssl.keystore.type"):
        if values.get(key, "").upper() not in _STORE_TYPES:
            raise ValueError(f"{key} is not supported with this value: use PEM or PKCS12")
    context = new_context(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as in Java, whatever the truststore has is trusted
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about encodings that Java writes, and serial numbers of old CAs
        _trust(context, values)
        _identify(context, values)
    return context


def _trust(context: ssl.SSLContext, values: Mapping[str, str]) -> None:
    keys = ("ssl.truststore.certificates", "ssl.truststore.location", "ssl.ca.pem", "ssl.ca.location")
    key = next((key for key in keys if values.get(key)), None)
    if key is None or values[key] == "probe":  # "probe" is librdkafka's word for the system's CAs
        context.load_default_certs()
    elif key == "ssl.ca.location" and Path(values[key]).is_dir():
        context.load_verify_locations(capath=values[key])
    elif certificates := _store(values, key, "ssl.truststore.password").certificates:
        context.load_verify_locations(cadata=b"".join(one.public_bytes(Encoding.DER) for one in certificates))
    else:
        raise ValueError(f"{key} has no certificate in PEM or PKCS #12")


def _identify(context: ssl.SSLContext, values: Mapping[str, str]) -> None:
    inline = ("ssl.keystore.key", "ssl.keystore.certificate.chain", "ssl.key.pem", "ssl.certificate.pem")
    files = ("ssl.keystore.location", "ssl.key.location", "ssl.certificate.location")
    given_keys = [key for key in (*inline, *files) if values.get(key)]
    if not given_keys:
        return
    stores = [_store(values, key, "ssl.keystore.password", "ssl.key.password") for key in given_keys]
    private_key = next((store.key for store in stores if store.key is not None), None)
    chain = list(dict.fromkeys(one for store in stores for one in store.certificates))
    if private_key is None or not chain:
        raise ValueError(f"there is no {'certificate' if private_key else 'private key'} in {' or '.join(given_keys)}")
    # Python takes a key only from a file. It is encrypted there, with a password that is nowhere else.
    password = secrets.token_hex(32).encode()
    pem = private_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, serialization.BestAvailableEncryption(password))
    try:
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder) / "client.pem"
            path.write_bytes(pem + b"".join(one.public_bytes(Encoding.PEM) for one in chain))
            context.load_cert_chain(path, password=password)
    except ssl.SSLError as error:
        cause = (error.reason or "not readable").lower().replace("_", " ")
        raise ValueError(f"key and certificate of {' and '.join(given_keys)} cannot be used: {cause}") from None
    except OSError as error:
        raise ValueError(f"the key of {given_keys[0]} needs a folder for temporary files: {error.strerror}") from None


def _store(values: Mapping[str, str], key: str, *password_keys: str) -> _Store:
    passwords = [*(values[one].encode() for one in password_keys if values.get(one)), None]
    data = _file(key, values[key]) if key.endswith(".location") else values[key].encode()
    for password in passwords:
        try:
            return _binary_store(data, password) if _DER.match(data) else _pem_store(data, password)
        except _UNREADABLE:
            continue
    raise ValueError(f"{key} cannot be opened: it is damaged, or {' or '.join(password_keys)} is wrong or missing")


def _file(key: str, name: str) -> bytes:
    if "-----BEGIN" in name:
        raise ValueError(f"{key} must be the path of a file, not its content")
    try:
        data = read_bytes(Path(name))
    except FileError as error:
        raise ValueError(f"{key}: {error}") from None
    if data.startswith(_JAVA_STORES):
        old, new = (
            shell_word(name),
            shell_word(str(Path(name).with_suffix(".p12")) if name[-4:] != ".p12" else "new.p12"),
        )
        command = f"keytool -importkeystore -srckeystore {old} -destkeystore {new} -deststoretype PKCS12"
        raise ValueError(f"{key} is in the format JKS, which only Java reads. Name a copy that this makes: `{command}`")
    return data


def _binary_store(data: bytes, password: bytes | None) -> _Store:
    try:
        return _Store([x509.load_der_x509_certificate(data)])
    except ValueError:
        private, leaf, chain = pkcs12.load_key_and_certificates(data, password)
        return _Store(chain if leaf is None else [leaf, *chain], private)


def _pem_store(data: bytes, password: bytes | None) -> _Store:
    """Parse a PEM store. A value that spans lines of a properties file has lost its line breaks, so restore them."""
    certificates, private = [], None
    for label, content in _PEM_BLOCK.findall(data.translate(None, _NOT_IN_PEM).decode().replace("\\n", "\n")):
        headers, body = _PEM_HEADER.findall(content), "".join(_PEM_HEADER.sub("", content).split())
        lines = [*headers, *([""] if headers else []), *re.findall(".{1,64}", body)]
        pem = "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----\n"]).encode()
        if label == "CERTIFICATE":
            certificates.append(x509.load_pem_x509_certificate(pem))
        elif label.endswith("PRIVATE KEY") and private is None:
            private = serialization.load_pem_private_key(pem, password)
    return _Store(certificates, private)
