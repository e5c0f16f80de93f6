"""Derives what a server keeps of a password, so that it can check it but not recover it (RFC 5802). Pure."""

import hashlib
import hmac
from typing import NamedTuple

MIN_ITERATIONS = 4_096
MAX_ITERATIONS = 16_384
ITERATIONS = 8_192
"""The number of hash iterations for new passwords. A check takes some milliseconds."""
HASHES = {1: "sha256", 2: "sha512"}
"""The hash function for each v1.ScramMechanism."""


class Proof(NamedTuple):
    """The two keys of a password."""

    stored_key: bytes
    server_key: bytes


def proof_of(password: str, mechanism: int, salt: bytes, iterations: int) -> Proof:
    """Return the keys of a password. Takes some milliseconds, during which other threads run."""
    name = HASHES[mechanism]
    return proof_of_salted(hashlib.pbkdf2_hmac(name, password.encode(), salt, iterations), mechanism)


def proof_of_salted(salted: bytes, mechanism: int) -> Proof:
    """Return the keys of a password that was salted already, as Kafka's tools send it."""
    name = HASHES[mechanism]
    client_key = hmac.digest(salted, b"Client Key", name)
    return Proof(hashlib.new(name, client_key).digest(), hmac.digest(salted, b"Server Key", name))
