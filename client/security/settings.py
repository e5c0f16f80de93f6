"""A client's settings for TLS, and the environment variables that hold them. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from penstock.client.checks import invalid
from penstock.protocol.bearer import MAX_TOKEN

SYSTEM = "system"
"""A value in place of a file name, which selects the authorities that this machine trusts."""


@dataclass(frozen=True, slots=True)
class CredentialSettings:
    """The names of PEM files, and a token. Settings that are not given are empty."""

    ca: str = SYSTEM
    """The authorities that may have signed the certificates of brokers."""
    certificate: str = ""
    """The certificate that identifies this client."""
    key: str = ""
    """The private key's file. If it is empty, the key is in the file of the certificate."""
    token: str = field(default="", repr=False)
    token_file: str = ""
    """A file with the token. It is read again for each call, because tokens expire."""
    key_password: str = field(default="", repr=False)

    def __post_init__(self) -> None:
        """Raise InvalidRequestError for settings that contradict each other."""
        if self.key and not self.certificate:
            raise invalid(f"{self.key} is the key of a certificate, and no certificate is given")
        if self.key_password and not self.certificate:
            raise invalid("the password of a key is given, and no certificate")
        if self.token and self.token_file:
            raise invalid("a token and a file with a token are given; leave one of them out")
        if self.token:
            check_token(self.token, "the token")


VARIABLES = {
    "PENSTOCK_TLS_CA": "ca",
    "PENSTOCK_TLS_CERTIFICATE": "certificate",
    "PENSTOCK_TLS_KEY": "key",
    "PENSTOCK_TLS_KEY_PASSWORD": "key_password",
    "PENSTOCK_TOKEN": "token",
    "PENSTOCK_TOKEN_FILE": "token_file",
}
"""Environment variables, and the fields that they set."""


def settings_from(environment: Mapping[str, str]) -> CredentialSettings | None:
    """Return the settings in an environment, or None if it has none and connections are not encrypted."""
    given = {field: environment[name] for name, field in VARIABLES.items() if environment.get(name)}
    return CredentialSettings(**given) if given else None


def check_token(token: str, name: str) -> str:
    """Return a token without surrounding whitespace. Raises InvalidRequestError, which never shows the token."""
    token = token.strip()
    if not token or not token.isascii() or not token.isprintable() or " " in token:
        raise invalid(f"{name} is empty, or has characters that no token has")
    if len(token) > MAX_TOKEN:
        raise invalid(f"{name} has {len(token):,} characters; a token has at most {MAX_TOKEN:,}")
    return token
