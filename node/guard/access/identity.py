"""The identity of a caller, and the tokens that stand for one. Pure."""

import base64
import hashlib
import hmac
from dataclasses import dataclass

from penstock.raft.metadata.access import AccessControlImage, ScramCredential

ANONYMOUS_USER = "ANONYMOUS"


@dataclass(frozen=True, slots=True)
class CallerIdentity:
    """A user at an address."""

    user: str
    host: str
    """The client's address, without its port."""
    method: str = ""
    """How the node knows: `certificate`, `token`, `jwt`, `password`. Empty: it does not; the user is ANONYMOUS."""
    token_id: str = ""
    """The token that was shown. Without it the caller may do nothing any more."""
    expires_ms: int = 0
    """When the caller must say again who it is. 0: never."""
    credential: ScramCredential | None = None
    """Of the password that was shown. Like a token, it may be gone later."""

    @property
    def is_known(self) -> bool:
        """Whether the caller has proved who it is."""
        return bool(self.method)


def anonymous(host: str) -> CallerIdentity:
    """Return a caller that has not said who it is."""
    return CallerIdentity(ANONYMOUS_USER, host)


# ---- tokens
#
# A token is `penstock_`, its id, `_`, and 32 random bytes. Only its hash is stored. Nobody can guess so many bytes,
# so a slow hash as for passwords would add nothing.

PREFIX = "penstock_"
SECRET_BYTES = 32
ID_BYTES = 8


def token_text(token_id: str, secret: bytes) -> str:
    """Return the token as the user gets it."""
    return f"{PREFIX}{token_id}_{base64.urlsafe_b64encode(secret).decode().rstrip('=')}"


def hash_of(text: str) -> bytes:
    """Return what is stored of a token."""
    return hashlib.sha256(text.encode()).digest()


def identity_by_token(table: AccessControlImage, text: str, host: str, now_ms: int) -> CallerIdentity | None:
    """Return who shows a token. None: it does not exist, or it has expired."""
    token_id, separator, _ = text.removeprefix(PREFIX).partition("_")
    user = table.users.get(table.token_users.get(token_id, ""))
    if not separator or user is None:
        return None
    token = user.tokens[token_id]
    is_valid = hmac.compare_digest(token.hash, hash_of(text))
    if not is_valid or 0 < token.expires_ms <= now_ms:
        return None
    return CallerIdentity(user.name, host, "token", token_id, token.expires_ms)
