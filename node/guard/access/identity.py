"""The identity of a caller, the tokens that stand for one, and the error for credentials that give none. Pure."""

import base64
import hashlib
import hmac
from dataclasses import dataclass

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import AccessControlImage, ScramCredential

ANONYMOUS_USER = "ANONYMOUS"
PROXY_USER = "proxy"
"""The user of the certificate that a proxy shows, for whichever client it passes on."""


@dataclass(frozen=True, slots=True)
class CallerIdentity:
    """A user at an address."""

    user: str
    host: str
    """The client's address, without its port."""
    method: str = ""
    """How it authenticated: `certificate`, `token`, `jwt` or `password`. Empty if it did not; the user is ANONYMOUS."""
    token_id: str = ""
    """The id of the token that the caller presented. Once that token is revoked, the caller may do nothing."""
    expires_ms: int = 0
    """When the caller must authenticate again. 0 means never."""
    credential: ScramCredential | None = None
    """The stored credential of the password that the caller presented. Like a token, it may be removed later."""
    keys_version: int = 0
    """The version of the keys by which a JSON Web Token was checked: see `Authenticator.keys_version`."""

    @property
    def is_known(self) -> bool:
        """Whether the caller has authenticated."""
        return bool(self.method)

    @property
    def known_user(self) -> str:
        """The user, or nothing if the caller has not authenticated."""
        return self.user if self.method else ""

    @property
    def has_login(self) -> bool:
        """Whether the caller has shown credentials of its own, and not only those of a proxy."""
        return self.is_known and not self.is_anonymous

    @property
    def is_anonymous(self) -> bool:
        """Whether it stands for callers without a login. Of a user that is only named, the name alone tells that."""
        if not self.method:
            return self.user in {ANONYMOUS_USER, PROXY_USER}
        return self.user == PROXY_USER and self.method == "certificate"


def anonymous(host: str) -> CallerIdentity:
    """Return the identity of a caller that has not authenticated."""
    return CallerIdentity(ANONYMOUS_USER, host)


class CredentialsError(PenstockError):
    """A refusal of credentials, with one text for the caller and another for logs.

    Any field of a login may hold a misplaced secret. So only `message`, which the caller gets, may quote one.
    """

    def __init__(self, message: str, logged: str) -> None:
        super().__init__(Reason.UNAUTHENTICATED, message)
        self.logged = logged
        self.args = (logged,)

    def __str__(self) -> str:
        return f"{self.reason.name}: {self.logged}"


def logged_text(error: PenstockError) -> str:
    """Return what a log may say about a failed authentication."""
    return error.logged if isinstance(error, CredentialsError) else error.message


# ---- tokens
#
# A token is `penstock_`, its id, `_`, and 32 random bytes. Only its hash is stored. Nobody can guess so many bytes,
# so a slow hash as for passwords would add nothing.

PREFIX = "penstock_"
SECRET_BYTES = 32
ID_BYTES = 8
_CHECK_BYTES = 3


def token_text(token_id: str, secret: bytes) -> str:
    """Return the token as the user gets it."""
    return f"{PREFIX}{token_id}_{base64.urlsafe_b64encode(secret).decode().rstrip('=')}"


def token_id_for(random: bytes, password: ScramCredential | None) -> str:
    """Return a token's id, from ID_BYTES random bytes. `password` is the one with which its user makes it, if any.

    The id of such a token ends with a checksum of its start and the password's salt, which is no secret. So it can be
    found when the password changes.
    """
    if password is None:
        return random.hex()
    start = random[: ID_BYTES - _CHECK_BYTES].hex()
    return start + _checksum(start, password)


def is_made_with(token_id: str, password: ScramCredential) -> bool:
    """Return whether a user made this token after a login with this password."""
    return token_id[-2 * _CHECK_BYTES :] == _checksum(token_id[: -2 * _CHECK_BYTES], password)


def _checksum(start: str, password: ScramCredential) -> str:
    return hashlib.sha256(start.encode() + password.salt).digest()[:_CHECK_BYTES].hex()


def hash_of(text: str) -> bytes:
    """Return the token's hash, which is all that is stored of it."""
    return hashlib.sha256(text.encode()).digest()


def identity_by_token(table: AccessControlImage, text: str, host: str) -> CallerIdentity | None:
    """Return the identity that a token stands for, or None if it does not exist. It may have expired."""
    token_id, separator, _ = text.removeprefix(PREFIX).partition("_")
    user = table.users.get(table.token_users.get(token_id, ""))
    if not separator or user is None:
        return None
    token = user.tokens[token_id]
    if not hmac.compare_digest(token.hash, hash_of(text)):
        return None
    return CallerIdentity(user.name, host, "token", token_id, token.expires_ms)
