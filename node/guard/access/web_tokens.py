"""Verifies an identity provider's JSON Web Tokens (RFC 7519), for gRPC's `Bearer` and Kafka's OAUTHBEARER.

A token must be signed by a key from the configured key file, with that key's algorithm, and never with a shared secret.
Its issuer, audience and expiry are always checked. The file is read again when it changes; while it is not usable, the
former keys stay. An error message quotes a token's claims only if its signature is valid, and logs get no
part of a token.
"""

import base64
import datetime as dt
import hashlib
import json
import logging
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import jwt
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm

from penstock.node.guard.access.identity import CallerIdentity, CredentialsError
from penstock.node.settings.access import WebTokenSettings
from penstock.protocol.limits import MAX_USER_NAME
from penstock.protocol.printable import printable
from penstock.protocol.text_files import FileError, read_text

_log = logging.getLogger("penstock.node.guard.access.web_tokens")

RSA_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
ALGORITHMS = frozenset({*RSA_ALGORITHMS, "ES256", "ES384", "ES512", "EdDSA"})
LEEWAY_S = 30
"""How far the clocks of the issuer and this node may differ."""
MAX_FILE_BYTES = 1 << 20
MAX_KEYS = 100
MAX_REMEMBERED = 10_000
"""How many tokens with a verified signature are cached."""
MAX_SHOWN = 200
"""How many characters of an untrusted value appear in an error."""
_KINDS: Mapping[Any, str] = {"RSA": "RS256", "EC": "ES256", "OKP": "EdDSA"}
"""The types of keys, each with an algorithm of PyJWT that converts such a key."""
_PRIVATE = frozenset({"d", "p", "q", "dp", "dq", "qi", "oth"})
"""The private members of a key (RFC 7518, 6). With them PyJWT makes a private key, which cannot verify signatures."""
_SIGNATURES = jwt.PyJWS()
"""Verifies signatures. It also knows the algorithms that RFC 9864 names after their curves."""
for _curve in {"Ed25519", "Ed448"} - set(_SIGNATURES.get_algorithms()):
    _SIGNATURES.register_algorithm(_curve, jwt.get_algorithm_by_name("EdDSA"))


class JwksFileError(Exception):
    """A file of signing keys of which none is usable. The message says why."""


def read_keys(path: Path) -> list[jwt.PyJWK]:
    """Read a JSON Web Key Set (RFC 7517): each key for signatures, once per algorithm. Raises JwksFileError."""
    try:
        document = json.loads(read_text(path, MAX_FILE_BYTES))
    except FileError as error:
        raise JwksFileError(str(error)) from error
    except (ValueError, RecursionError) as error:
        raise JwksFileError(f"{path} is no JSON Web Key Set: {error}") from error
    if isinstance(document, dict) and "jwks_uri" in document:
        raise JwksFileError(f"{path} describes a provider; its keys are at {_shown(document['jwks_uri'])}")
    if not isinstance(document, dict) or not isinstance(document.get("keys"), list):
        provider_errors = [
            document[name] for name in ("error", "error_description") if isinstance(document, dict) and name in document
        ]
        cause = (
            f"it has the provider's error {_shown(provider_errors)}" if provider_errors else "it has no list of keys"
        )
        raise JwksFileError(f"{path} is no JSON Web Key Set: {cause}")
    keys, reasons = [], []
    for number, key in enumerate(document["keys"], 1):
        try:
            keys.append(_uses_of(key if isinstance(key, dict) else {}))
        except (jwt.PyJWTError, UnsupportedAlgorithm, x509.InvalidVersion, ValueError, TypeError, LookupError) as error:
            name = _shown(key["kid"]) if isinstance(key, dict) and "kid" in key else f"number {number}"
            reasons.append(f"; the key {name} is left out: {printable(str(error))[:MAX_SHOWN]}")
    message_parts = f"{path} has {len(keys)} keys for signatures", "".join(reasons[:MAX_KEYS])
    if not 0 < len(keys) <= MAX_KEYS:
        raise JwksFileError(f"{message_parts[0]}, not 1 to {MAX_KEYS}{message_parts[1]}")
    if reasons:
        _log.warning("%s%s", *message_parts)
    return [key for uses in keys for key in uses]


def _uses_of(key: dict[str, Any]) -> list[jwt.PyJWK]:
    """Return the key once for each algorithm that it may be used with. Raises an error if it is unusable."""
    kind, algorithm = key.get("kty"), key.get("alg")
    if key.get("use") == "enc":
        raise ValueError("it is for encryption")
    if kind not in list(_KINDS):  # checked here, because PyJWT's error would show a shared secret
        raise ValueError(f"its kty is {_shown(kind)}, not one of {_each(_KINDS)}")
    key = {name: value for name, value in key.items() if name not in _PRIVATE}
    if key.get("x5c") and not (key.get("n") or key.get("x")):
        public = x509.load_der_x509_certificate(base64.b64decode(key["x5c"][0])).public_key()
        key |= jwt.get_algorithm_by_name(_KINDS[kind]).to_jwk(public, as_dict=True)
    if kind == "OKP" and algorithm in (None, "", "EdDSA", key.get("crv")):
        general, exact = jwt.PyJWK(key, "EdDSA"), jwt.PyJWK(key, "EdDSA")
        exact.algorithm_name = key["crv"]  # RFC 9864 names the algorithm after the curve, which PyJWT does not know
        return [general, exact]
    names = RSA_ALGORITHMS if kind == "RSA" and not algorithm else [algorithm or jwt.PyJWK(key).algorithm_name]
    if names[0] not in list(ALGORITHMS):
        raise ValueError(f"its alg is {_shown(names[0])}, not one of {_each(ALGORITHMS)}")
    return [jwt.PyJWK(key, name) for name in names]


class JwtVerifier:
    """A verifier of JSON Web Tokens, by the keys in a file. Loop thread only."""

    def __init__(self, settings: WebTokenSettings, wall_ms: Callable[[], int]) -> None:
        """Read the keys. Raises JwksFileError."""
        self._settings = settings
        self._wall_ms = wall_ms
        self._keys = read_keys(settings.keys)
        self._stamp = self._stamp_now()
        self._is_file_usable = True
        self._version = 0
        self._verified: dict[bytes, tuple[str, int]] = {}

    def identify(self, text: str, host: str) -> CallerIdentity:
        """Identify the caller by this token. Raises UNAUTHENTICATED."""
        self._follow()
        digest = hashlib.sha256(text.encode("utf-8", "replace")).digest()
        user, expires_ms = self._verified.get(digest, ("", 0))
        if expires_ms <= self._wall_ms():
            user, expires_ms = self._checked(text)
            if len(self._verified) >= MAX_REMEMBERED:
                self._verified.clear()
            self._verified[digest] = user, expires_ms
        return CallerIdentity(user, host, "jwt", expires_ms=expires_ms, keys_version=self._version)

    def keys_version(self) -> int:
        """Return how often the keys have changed."""
        self._follow()
        return self._version

    def _checked(self, text: str) -> tuple[str, int]:
        """Verify a token, and return its user and expiry."""
        settings = self._settings
        try:
            claims = self._claims(text)
        except jwt.PyJWTError as error:
            raise _invalid(str(error)[:MAX_SHOWN], "it is malformed") from None
        _check_parties(claims, settings)
        _check_times(claims, self._wall_ms() / 1000)
        name = claims.get(settings.user_claim)
        if not isinstance(name, str) or not 0 < len(name) <= MAX_USER_NAME or not name.isprintable():
            text = "the JSON Web Token names no user"
            raise CredentialsError(f"{text}: {_claim(claims, settings.user_claim)}", text)
        return settings.user_prefix + name, (int(claims["exp"]) + LEEWAY_S) * 1000

    def _claims(self, text: str) -> dict[str, Any]:
        """Return the claims of a token whose signature is right. None of them is checked."""
        header = jwt.get_unverified_header(text)
        key_id, algorithm = header.get("kid"), header.get("alg")
        same_id = [key for key in self._keys if key_id is None or key.key_id in (None, key_id)]
        with_algorithm = [key for key in same_id if key.algorithm_name == algorithm]
        for key in with_algorithm:
            try:
                _SIGNATURES.decode(text, key, algorithms=[key.algorithm_name])
            except jwt.InvalidSignatureError:
                continue
            # This leaves the claims unchecked by PyJWT, since its errors about them name no values.
            return jwt.decode(text, options={"verify_signature": False})
        if with_algorithm:
            cause = f"its signature does not fit the key {_shown(key_id)}"
        elif same_id:
            cause = (
                f"it has the algorithm {_shown(algorithm)}, its key is for {_each(k.algorithm_name for k in same_id)}"
            )
        else:
            cause = f"it names the key {_shown(key_id)}, the node has {_each(key.key_id for key in self._keys)}"
        stale = "" if self._is_file_usable else ". The node cannot use its newest file of keys: its log says why"
        unsigned = "no key of security.jwt.keys has signed it"
        raise _invalid(f"{unsigned}: {cause}{stale}", unsigned + stale)

    def _follow(self) -> None:
        """Read the file again if it has changed."""
        stamp = self._stamp_now()
        if stamp == self._stamp:
            return
        self._stamp = stamp
        try:
            self._keys = read_keys(self._settings.keys)
        except JwksFileError as error:
            _log.error("the former keys for JSON Web Tokens stay in use: %s", error)
            self._is_file_usable = False
            return
        self._is_file_usable = True
        self._version += 1
        self._verified.clear()
        _log.info("there are new keys for JSON Web Tokens")

    def _stamp_now(self) -> tuple[int, ...]:
        """Return a fingerprint of the file that changes when its content does."""
        try:
            stat = self._settings.keys.stat()
        except OSError:
            return ()
        return stat.st_mtime_ns, stat.st_size, stat.st_ino


def _check_parties(claims: Mapping[str, Any], settings: WebTokenSettings) -> None:
    """Raise UNAUTHENTICATED if a token is not from the issuer, or not for this cluster."""
    if claims.get("iss") != settings.issuer:
        text = f"{_claim(claims, 'iss')}, and security.jwt.issuer is {settings.issuer!r}"
        raise _invalid(text, "it is not from security.jwt.issuer")
    audiences = claims.get(settings.audience_claim)
    if settings.audience in (audiences if isinstance(audiences, list) else [audiences]):
        return
    advice = "; security.jwt.audience_claim can name another claim" if audiences is None else ""
    text = f"{_claim(claims, settings.audience_claim)}, and security.jwt.audience is {settings.audience!r}{advice}"
    raise _invalid(text, f"it is not for security.jwt.audience{advice}")


def _check_times(claims: Mapping[str, Any], now_s: float) -> None:
    """Raise UNAUTHENTICATED if a token is not valid at this time."""
    times = {"nbf": 0, "iat": 0, **claims}
    for name in ("exp", "nbf", "iat"):
        try:
            moment_s = int(times[name])
        except KeyError, TypeError, ValueError, OverflowError:
            text = f"{_claim(claims, name)}, and must have seconds since 1970 there"
            raise _invalid(text, f"its claim {name!r} is no time") from None
        if name == "exp" and moment_s + LEEWAY_S <= now_s:
            text = f"it has expired at {_time(moment_s)}, and the node's time is {_time(now_s)}"
            raise _invalid(text, "it has expired")
        if name != "exp" and moment_s - LEEWAY_S > now_s:
            text = f"it holds from {_time(moment_s)} (its claim {name!r}), and the node's time is {_time(now_s)}"
            raise _invalid(text, f"its claim {name!r} is in the future")


def _claim(claims: Mapping[str, Any], name: str) -> str:
    if name not in claims:
        return f"it has no claim {name!r}, only {_each(claims)}"
    return f"its claim {name!r} is {_shown(claims[name])}"


def _time(seconds: float) -> str:
    try:
        return f"{dt.datetime.fromtimestamp(seconds, dt.UTC):%Y-%m-%d %H:%M:%S} UTC"
    except OverflowError, ValueError, OSError:
        return _shown(seconds)


def _each(values: Iterable[object]) -> str:
    return _shown(sorted(set(map(str, values))))


def _shown(value: object) -> str:
    """Format an untrusted value as one short line."""
    text = ascii(value)
    return text if len(text) <= MAX_SHOWN else f"{text[:MAX_SHOWN]}..."


def _invalid(told: str, logged: str) -> CredentialsError:
    return CredentialsError(f"the JSON Web Token is not valid: {told}", f"the JSON Web Token is not valid: {logged}")
