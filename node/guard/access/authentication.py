"""Authenticates a caller by its token, its password, or its client certificate.

Credentials that are presented must be valid: a wrong token is refused, even if there is also a certificate.
"""

import base64
import hmac
import secrets
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from penstock.node.guard.access.identity import (
    PREFIX,
    CallerIdentity,
    CredentialsError,
    anonymous,
    identity_by_token,
)
from penstock.node.guard.access.web_tokens import JwtVerifier
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.bearer import MAX_TOKEN
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.scram import ITERATIONS, proof_of
from penstock.raft.metadata.access import AccessControlImage, ScramCredential
from penstock.v1 import access_service_pb2 as v1

MAX_BASIC = 16 * 1024
"""The maximum length in characters of an Authorization header with a password."""
WEB_TOKEN_START = "eyJ"  # noqa: S105  base64 of {"


class Authenticator:
    """The check of tokens, passwords and certificates, which returns the caller's identity.

    Every method raises UNAUTHENTICATED for credentials that are not valid. Loop thread only.
    """

    def __init__(
        self,
        table: Callable[[], AccessControlImage],
        name_of: Callable[[str], str | None],
        wall_ms: Callable[[], int],
        web_tokens: JwtVerifier | None = None,
        on_token: Callable[[str], None] = lambda _: None,
    ) -> None:
        """`name_of` returns the user's name for the subject of a certificate, or None. See certificate_names.

        `on_token` gets the id of each of the cluster's own tokens that is shown with its secret, even after its end.
        """
        self._table = table
        self._name_of = name_of
        self._wall_ms = wall_ms
        self._passwords = PasswordVerifier()
        self._web_tokens = web_tokens
        self._on_token = on_token

    async def identify(self, host: str, authorization: str, subject: str | None) -> CallerIdentity:
        """Identify the caller by its Authorization header, or by its certificate if the header is ""."""
        if authorization:
            return await self._by_header(host, authorization)
        return self.by_certificate(host, subject) if subject is not None else anonymous(host)

    def keys_version(self) -> int:
        """Return a number that rises when the keys for JSON Web Tokens change. They are not in the metadata."""
        return 0 if self._web_tokens is None else self._web_tokens.keys_version()

    async def _by_header(self, host: str, authorization: str) -> CallerIdentity:
        scheme, _, content = authorization.partition(" ")
        if scheme.lower() == "bearer":
            return self.by_token(host, content.strip())
        if len(authorization) <= MAX_BASIC and scheme.lower() == "basic":
            try:
                user, _, password = base64.b64decode(content, validate=True).decode().partition(":")
            except ValueError:  # no base64, or no UTF-8 in it
                raise _refused("the Authorization header is not Basic with base64 of USER:PASSWORD") from None
            return await self.by_password(host, user, password)
        raise _refused("the Authorization header is neither `Bearer TOKEN` nor `Basic BASE64`")

    def by_certificate(self, host: str, subject: str) -> CallerIdentity:
        """Identify the caller by the subject of its certificate, whose issuer is trusted."""
        name = self._name_of(subject)
        if name is None and not subject:
            raise _refused(
                "the certificate has an empty subject, so it names no user: issue one with a common name, or show a "
                "token too"
            )
        if name is None:
            raise _refused(f"no rule in certificate_names fits the certificate's subject {subject!r}")
        return CallerIdentity(name, host, "certificate")

    def by_token(self, host: str, text: str) -> CallerIdentity:
        """Identify the caller by a token: one of the cluster's own, or a JSON Web Token."""
        if len(text) > MAX_TOKEN:
            raise _refused(f"the token has {len(text):,} characters; a token has at most {MAX_TOKEN:,}")
        if self._web_tokens is not None and not text.startswith(PREFIX):
            return self._web_tokens.identify(text, host)
        if text.startswith(WEB_TOKEN_START):
            raise _refused("the token is not valid: it is a JSON Web Token, and this node has no security.jwt")
        identity = identity_by_token(self._table(), text, host)
        if identity is not None:
            self._on_token(identity.token_id)
        if identity is None or 0 < identity.expires_ms <= self._wall_ms():
            raise _refused("the token is not valid: it does not exist, was revoked, or has expired")
        return identity

    async def by_password(self, host: str, user: str, password: str) -> CallerIdentity:
        """Identify the caller by a password. A token of the user works too, for programs that only know passwords."""
        if password.startswith(PREFIX):
            identity = self.by_token(host, password)
            if identity.user == user:
                return identity
        elif credential := await self._passwords.credential(self._table(), user, password, host):
            return CallerIdentity(user, host, "password", credential=credential)
        raise self.wrong_password(user)

    def wrong_password(self, user: str) -> CredentialsError:
        """Return the error for a wrong name or password. Only logs tell which it was, and they name only real users.

        The caller is not told the name either: it may be the password, and clients log their errors.
        """
        logged = f"user {user!r} has another password" if user in self._table().users else "the user does not exist"
        return CredentialsError("the user does not exist, or has another password", logged)


def _refused(text: str) -> PenstockError:
    return PenstockError(Reason.UNAUTHENTICATED, text)


# ---- passwords
# Verifying a password takes some milliseconds in another thread, so correct passwords are cached.
#
# The cache keeps their hashes, under a key that only this process has, until the user's password changes.

MAX_CHECKS = 500
"""The maximum number of pending password checks. Beyond it, only an address with none pending is admitted. It is
above the number of logins that the node begins at once (network/budget.py)."""
MAX_REMEMBERED = 10_000
MAX_PASSWORD = 1_000
"""The maximum length of a password, in characters."""

_NOBODY = ScramCredential(v1.SCRAM_MECHANISM_SHA_256, b"nobody has this", ITERATIONS, b"", b"")
"""A dummy credential to check for unknown users, so that timing does not reveal which users exist."""


class _VerifiedPassword(NamedTuple):
    """The keyed hash of a password that was right, and the credential that it was checked against."""

    credential: ScramCredential
    digest: bytes


class PasswordVerifier:
    """A verifier of passwords, with a cache of the right ones. Loop thread only."""

    def __init__(self) -> None:
        self._key = secrets.token_bytes(32)
        self._verified: dict[str, _VerifiedPassword] = {}
        self._running = Counter[str]()  # by address

    async def credential(
        self, table: AccessControlImage, user: str, password: str, host: str
    ) -> ScramCredential | None:
        """Return the user's stored credential if the password is right, or else None. Raises OVERLOADED."""
        if len(password) > MAX_PASSWORD:
            return None
        user_info = table.users.get(user)
        credential = next(iter(user_info.scram.values()), _NOBODY) if user_info is not None else _NOBODY
        digest = hmac.digest(self._key, password.encode(), "sha256")
        cached = self._verified.get(user)
        if cached is not None and cached.credential == credential and hmac.compare_digest(cached.digest, digest):
            return credential
        if not await self._check(credential, password, host):
            return None
        if len(self._verified) >= MAX_REMEMBERED:
            self._verified.clear()
        self._verified[user] = _VerifiedPassword(credential, digest)
        return credential

    async def _check(self, credential: ScramCredential, password: str, host: str) -> bool:
        if self._running[host] and self._running.total() >= MAX_CHECKS:
            raise PenstockError(Reason.OVERLOADED, "this node checks too many passwords at the moment; try again")
        self._running[host] += 1
        try:
            proof = await in_thread(
                Work.PASSWORD, proof_of, password, credential.mechanism, credential.salt, credential.iterations
            )
        finally:
            self._running -= Counter([host])
        return hmac.compare_digest(proof.stored_key, credential.stored_key)
