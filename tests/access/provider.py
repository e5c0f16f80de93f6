"""An identity provider: it signs JSON Web Tokens, and writes its keys to a file."""

import json
import time
from pathlib import Path
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm

ISSUER, AUDIENCE = "https://login.example", "penstock"


def signed(claims: dict[str, Any], key: Any, algorithm: str, headers: dict[str, Any] | None = None) -> str:
    """Return a token that is signed with a private key or a secret. Newer versions of PyJWT want the key as a JWK."""
    wrapped = jwt.PyJWK(jwt.get_algorithm_by_name(algorithm).to_jwk(key, as_dict=True), algorithm)
    return jwt.encode(claims, wrapped, algorithm, headers)


class Provider:
    """Signs with the newest of its keys."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._keys: list[Any] = []
        self.add_key()

    @property
    def settings(self) -> dict[str, dict[str, str]]:
        """The settings of a node in its section `security`. The provider's users are the cluster's own."""
        return {"jwt": {"keys": str(self.path), "issuer": ISSUER, "audience": AUDIENCE, "user_prefix": ""}}

    def add_key(self) -> None:
        """Sign with a new key from now on. The former ones stay in the file."""
        self._keys.append(ec.generate_private_key(ec.SECP256R1()))
        self.write()

    def write(self, *, only_newest: bool = False) -> None:
        """Write the public keys, by replacing the file."""
        keys = [
            {**ECAlgorithm.to_jwk(key.public_key(), as_dict=True), "kid": str(number), "use": "sig"}
            for number, key in enumerate(self._keys)
        ]
        part = self.path.with_suffix(".part")
        part.write_text(json.dumps({"keys": keys[-1:] if only_newest else keys}))
        part.replace(self.path)

    def issue(self, user: str, lifetime_s: int = 3600, key: Any = None, **claims: Any) -> str:
        """Return a token."""
        content = {"sub": user, "iss": ISSUER, "aud": AUDIENCE, "exp": int(time.time()) + lifetime_s, **claims}
        content = {name: value for name, value in content.items() if value is not None}
        number = len(self._keys) - 1
        return signed(content, key or self._keys[number], "ES256", {"kid": str(number)})
