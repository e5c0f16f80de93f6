"""The server side of a SCRAM login (RFC 5802), against the cluster's stored credentials. Pure.

Names are used unchanged: like Kafka's clients, this module does not apply SASLprep. Extensions are ignored. There is no
channel binding.
"""

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Callable

from penstock.protocol.scram import HASHES
from penstock.raft.metadata.access import ScramCredential

MECHANISMS = {"SCRAM-SHA-256": 1, "SCRAM-SHA-512": 2}
"""Name in SASL -> v1.ScramMechanism."""
_FIRST = re.compile(r"([ny],(?:a=([^,]*))?,)(n=([^,]+),r=([!-+\--~]+)(?:,.*)?)", re.DOTALL)
_FINAL = re.compile(r"(c=([^,]*),r=([^,]*)(?:,[^p].*)?),p=([^,]*)", re.DOTALL)
_BAD_NAME = re.compile(r"=(?!2C|3D)")


class LoginError(Exception):
    """A failed login. The message may be shown to the client and be logged, so it quotes nothing of the login."""


class WrongProofError(LoginError):
    """The user does not exist, or the client does not know its password."""


class ScramExchange:
    """One login: `begin` with the client's first message, then `end` with its last."""

    def __init__(self, mechanism: str, find: Callable[[str], ScramCredential], nonce: str) -> None:
        """`find` returns a user's credential, even for an unknown user. `nonce` is the server's random nonce."""
        self._hash = HASHES[MECHANISMS[mechanism]]
        self._find = find
        self._nonce = nonce
        self.credential: ScramCredential | None = None
        """The user's stored credential, set by `begin`."""
        self._signed_messages = ""  # the messages that are signed
        self._binding = ""
        self._nonces: tuple[str, ...] = ()  # the nonces that the last message may have
        self.user = ""

    def begin(self, message: bytes) -> bytes:
        """Return the server's first message. Raises LoginError."""
        match = _FIRST.fullmatch(_text(message))
        # The groups: GS2 header, user to act for, the message without that header, user name, and the client's nonce.
        if match is None or _BAD_NAME.search(match[4]):
            raise LoginError("the first message of SCRAM is malformed, or asks for channel binding")
        header, acting_for, bare, name, nonce = match.groups()
        if acting_for and acting_for != name:
            raise LoginError("nobody can log in for another user")
        self.user = name.replace("=2C", ",").replace("=3D", "=")
        credential = self.credential = self._find(self.user)
        self._nonce = nonce + self._nonce
        self._nonces = self._nonce, nonce + self._nonce  # librdkafka before 2.6.1 sends the client's nonce twice
        self._binding = base64.b64encode(header.encode()).decode()
        answer = f"r={self._nonce},s={base64.b64encode(credential.salt).decode()},i={credential.iterations}"
        self._signed_messages = f"{bare},{answer}"
        return answer.encode()

    def end(self, message: bytes) -> bytes:
        """Return the server's last message, which proves that it knows the password too. Raises LoginError."""
        match, credential = _FINAL.fullmatch(_text(message)), self.credential
        # The groups: the message without its proof, channel binding, nonce, and proof.
        if match is None or credential is None or match[2] != self._binding or match[3] not in self._nonces:
            raise LoginError("the last message of SCRAM does not fit the first ones")
        signed = f"{self._signed_messages},{match[1]}".encode()
        if not self._is_proof(match[4], credential, signed):
            raise WrongProofError("the user does not exist, or has another password")
        return b"v=" + base64.b64encode(hmac.digest(credential.server_key, signed, self._hash))

    def _is_proof(self, text: str, credential: ScramCredential, signed: bytes) -> bool:
        """Whether the proof was made with the client's key, of which the cluster has the hash."""
        signature = hmac.digest(credential.stored_key, signed, self._hash)
        try:
            proof = base64.b64decode(text, validate=True)
        except binascii.Error, ValueError:
            return False
        if len(proof) != len(signature):
            return False
        client_key = bytes(a ^ b for a, b in zip(proof, signature, strict=True))
        return hmac.compare_digest(hashlib.new(self._hash, client_key).digest(), credential.stored_key)


def _text(message: bytes) -> str:
    try:
        return message.decode()
    except UnicodeDecodeError:
        raise LoginError("a message of SCRAM is not UTF-8") from None
