"""JSON Web Tokens: which are accepted, and what happens when the file of keys changes."""

import base64
import datetime as dt
import json
import re
from pathlib import Path

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from jwt.algorithms import OKPAlgorithm, RSAAlgorithm
from jwt.utils import base64url_encode

from penstock.node.guard.access.web_tokens import LEEWAY_S, JwksFileError, JwtVerifier, read_keys
from penstock.node.process.clock import wall_ms
from penstock.node.settings.access import WebTokenSettings, read_settings
from penstock.protocol.errors import PenstockError
from tests.access.provider import AUDIENCE, ISSUER, Provider, signed

pytestmark = pytest.mark.long


@pytest.fixture
def provider(tmp_path: Path) -> Provider:
    return Provider(tmp_path / "keys.json")


def tokens(provider: Provider, user_claim: str = "sub") -> JwtVerifier:
    return JwtVerifier(WebTokenSettings(provider.path, ISSUER, AUDIENCE, user_claim), wall_ms)


def refusal(checked: JwtVerifier, text: str) -> str:
    with pytest.raises(PenstockError) as caught:
        checked.identify(text, "127.0.0.1")
    return caught.value.message


def test_a_token_names_its_user_until_it_expires(provider: Provider) -> None:
    checked, text = tokens(provider), provider.issue("alice", exp=4_000_000_000)
    for _ in range(2):  # checked, and remembered
        found = checked.identify(text, "127.0.0.1")
        assert (found.user, found.method, found.expires_ms) == ("alice", "jwt", (4_000_000_000 + LEEWAY_S) * 1000)
    assert tokens(provider, "email").identify(provider.issue("1", email="a@b.example"), "").user == "a@b.example"


def test_what_is_wrong_is_refused(provider: Provider) -> None:
    checked = tokens(provider)
    stranger = ec.generate_private_key(ec.SECP256R1())
    claims = {"sub": "alice", "iss": ISSUER, "aud": AUDIENCE, "exp": 4_000_000_000}
    for text, words in {
        provider.issue("alice", -2 * LEEWAY_S): "expired",
        provider.issue("alice", iss="https://other.example"): "issuer",
        provider.issue("alice", aud="other"): "[Aa]udience",
        provider.issue("alice", exp=None): "exp",
        provider.issue("alice", aud=None): "aud",
        provider.issue("alice", key=stranger): "no key",
        signed(claims, "a secret that others may know as well", "HS256"): "no key",
        jwt.encode(claims, None, "none"): "no key",
        provider.issue(""): "names no user",
        provider.issue("a\nb"): "names no user",
        "a.b.c": "not valid",
        "": "not valid",
        "ü": "not valid",
    }.items():
        assert re.search(words, refusal(checked, text)), (text, words)


def test_new_keys_are_used_and_old_ones_forgotten(provider: Provider) -> None:
    checked, old = tokens(provider), provider.issue("alice")
    provider.add_key()
    new = provider.issue("alice")
    for text in (old, new):
        assert checked.identify(text, "").user == "alice"
    provider.write(only_newest=True)
    assert checked.identify(new, "").user == "alice"
    assert "no key" in refusal(checked, old)
    provider.path.write_text("{")
    assert checked.identify(new, "").user == "alice"


@pytest.mark.parametrize(
    "content", ["", "[]", "{}", '{"keys": []}', '{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}', '{"keys": 5}']
)
def test_a_file_without_keys_is_refused(tmp_path: Path, content: str) -> None:
    (tmp_path / "keys").write_text(content)
    with pytest.raises(JwksFileError, match="keys"):
        read_keys(tmp_path / "keys")
    with pytest.raises(JwksFileError, match="cannot be read"):
        read_keys(tmp_path / "none")


def test_a_refusal_names_both_values(provider: Provider) -> None:
    checked = tokens(provider)
    for text, words in {
        provider.issue("a", iss=f"{ISSUER}/"): f"'iss' is '{ISSUER}/', and security.jwt.issuer is '{ISSUER}'",
        provider.issue("a", iss=ISSUER[:-1]): "security.jwt.issuer",
        provider.issue("a", iss="a\nb" + "c" * 9_000): "'a\\nbccc",
        provider.issue("a", aud=["account"]): "'aud' is ['account'], and security.jwt.audience is 'penstock'",
        provider.issue("a", aud="penstock-2"): "'aud' is 'penstock-2'",
        provider.issue("a", exp=86_400): "expired at 1970-01-02 00:00:00 UTC, and the node's time is 20",
        provider.issue("a", exp="soon"): "'exp' is 'soon'",
        provider.issue("a", nbf=4_102_444_800): "holds from 2100-01-01 00:00:00 UTC (its claim 'nbf')",
        provider.issue("a", iat=10**30): "(its claim 'iat')",
        provider.issue("a", sub=None): "it has no claim 'sub', only ['aud', 'exp', 'iss']",
        signed({}, "s" * 32, "HS256", {"kid": "new"}): "it names the key 'new', the node has ['0']",
        signed({}, "s" * 32, "HS256", {"kid": "0"}): "it has the algorithm 'HS256', its key is for ['ES256']",
    }.items():
        assert words in (told := refusal(checked, text))
        assert len(told) < 500


def test_a_forged_token_learns_nothing_of_the_settings(provider: Provider) -> None:
    forged = provider.issue("alice", key=ec.generate_private_key(ec.SECP256R1()), iss="x", aud="y")
    assert refusal(tokens(provider), forged).endswith("its signature does not fit the key '0'")


def test_another_claim_names_the_audience_and_users_have_a_prefix(provider: Provider) -> None:
    table = {"keys": str(provider.path), "issuer": ISSUER, "audience": "app", "audience_claim": "client_id"}
    settings = read_settings({"jwt": {**table, "user_prefix": "sso:"}}, ValueError).web_tokens
    assert settings is not None
    checked = JwtVerifier(settings, wall_ms)
    assert checked.identify(provider.issue("alice", aud=None, client_id="app"), "").user == "sso:alice"
    assert "'client_id' is 'other'" in refusal(checked, provider.issue("alice", aud="app", client_id="other"))
    assert "audience_claim" in refusal(tokens(provider), provider.issue("alice", aud=None))


def test_a_key_that_names_no_algorithm_serves_all_of_its_kind(provider: Provider) -> None:
    key = rsa.generate_private_key(65537, 2048)
    public = RSAAlgorithm.to_jwk(key.public_key(), as_dict=True)
    provider.path.write_text(json.dumps({"keys": [{**public, "kid": "any"}, {**public, "kid": "one", "alg": "RS256"}]}))
    checked, claims = tokens(provider), {"sub": "alice", "iss": ISSUER, "aud": AUDIENCE, "exp": 4_000_000_000}
    for algorithm in ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"):
        assert checked.identify(signed(claims, key, algorithm, {"kid": "any"}), "").user == "alice"
    assert "its key is for ['RS256']" in refusal(checked, signed(claims, key, "PS256", {"kid": "one"}))


@pytest.mark.parametrize(
    ("content", "told"),
    [
        ({"error": "Realm does not exist"}, "the provider's error .*Realm does not exist"),
        ({"jwks_uri": "https://login.example/certs"}, "its keys are at 'https://login.example/certs'"),
    ],
)
def test_what_a_provider_has_sent_instead_of_keys_is_named(provider: Provider, content: object, told: str) -> None:
    checked = tokens(provider)
    provider.add_key()
    provider.path.write_text(json.dumps(content))
    assert "cannot use its newest file of keys" in refusal(checked, provider.issue("alice"))
    with pytest.raises(JwksFileError, match=told):
        read_keys(provider.path)


def test_a_file_may_have_the_private_parts_of_its_keys(provider: Provider) -> None:
    key = rsa.generate_private_key(65537, 2048)
    provider.path.write_text(json.dumps({"keys": [RSAAlgorithm.to_jwk(key, as_dict=True)]}))
    text = signed({"sub": "alice", "iss": ISSUER, "aud": AUDIENCE, "exp": 4_000_000_000}, key, "RS256")
    assert tokens(provider).identify(text, "").user == "alice"


CLAIMS = {"sub": "alice", "iss": ISSUER, "aud": AUDIENCE, "exp": 4_000_000_000}


@pytest.mark.parametrize(("kind", "algorithm"), [("RSA", "PS256"), ("EC", "ES384"), ("OKP", "EdDSA")])
def test_a_key_may_be_only_in_its_certificate(provider: Provider, kind: str, algorithm: str) -> None:
    key = {
        "RSA": lambda: rsa.generate_private_key(65537, 2048),
        "EC": lambda: ec.generate_private_key(ec.SECP384R1()),
        "OKP": ed25519.Ed25519PrivateKey.generate,
    }[kind]()
    name, day = x509.Name.from_rfc4514_string("CN=provider"), dt.datetime(2020, 1, 1, tzinfo=dt.UTC)
    made = x509.CertificateBuilder(name, name, key.public_key(), 1, day, day)
    der = made.sign(key, None if kind == "OKP" else hashes.SHA256()).public_bytes(serialization.Encoding.DER)
    provider.path.write_text(json.dumps({"keys": [{"kty": kind, "x5c": [base64.b64encode(der).decode()]}]}))
    assert tokens(provider).identify(signed(CLAIMS, key, algorithm), "").user == "alice"


@pytest.mark.parametrize("of_key", ["Ed25519", "EdDSA", None])
def test_the_algorithm_may_have_the_name_of_its_curve(provider: Provider, of_key: str | None) -> None:
    def token(private: ed25519.Ed25519PrivateKey, algorithm: str) -> str:
        """Sign by hand, as PyJWT does not know the names of the curves."""
        text = b".".join(base64url_encode(json.dumps(part).encode()) for part in ({"alg": algorithm}, CLAIMS))
        return (text + b"." + base64url_encode(private.sign(text))).decode()

    key = ed25519.Ed25519PrivateKey.generate()
    public = OKPAlgorithm.to_jwk(key.public_key(), as_dict=True)
    provider.path.write_text(json.dumps({"keys": [{**public, "alg": of_key}]}))
    checked = tokens(provider)
    for name in ("Ed25519", "EdDSA"):
        assert checked.identify(token(key, name), "").user == "alice"
        assert "signature" in refusal(checked, token(ed25519.Ed25519PrivateKey.generate(), name))
    assert "its key is for" in refusal(checked, token(key, "Ed448"))


@pytest.mark.parametrize(
    ("key", "told"),
    [
        ({"kid": "a", "kty": "RSA", "use": "enc"}, "'a' is left out: it is for encryption"),
        ({"kid": "a", "kty": "RSA", "alg": "SHA256withRSA"}, "'a' is left out: its alg is 'SHA256withRSA', not one of"),
        ({"kty": "oct", "k": "s3cret", "alg": "RS256"}, "number 1 is left out: its kty is 'oct'"),
        ({"kty": "RSA", "alg": "HS256", "k": "s3cret"}, "its alg is 'HS256'"),
        ({"kty": "EC", "crv": "secp256k1", "d": "s3cret"}, "number 1 is left out: "),
        ({"kty": "RSA", "x5c": ["AAAA"]}, "number 1 is left out: "),
        ({"kty": "RSA", "x5c": {"a": 1}}, "number 1 is left out: "),
        ({"kty": [], "alg": {}}, "its kty is []"),
        (5, "its kty is None"),
    ],
)
def test_each_key_that_is_left_out_is_told(
    provider: Provider, key: object, told: str, caplog: pytest.LogCaptureFixture
) -> None:
    good = json.loads(provider.path.read_text())["keys"]
    provider.path.write_text(json.dumps({"keys": [key, *good]}))
    assert len(read_keys(provider.path)) == len(good)
    provider.path.write_text(json.dumps({"keys": [key]}))
    with pytest.raises(JwksFileError, match="has 0 keys") as caught:
        read_keys(provider.path)
    for text in (caplog.text, str(caught.value)):
        assert told in text
        assert "s3cret" not in text
