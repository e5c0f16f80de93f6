"""Tokens from an identity provider."""

import base64
import json

import pytest

from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.kafka.oauth import TokenSource
from penstock.mirror.kafka.settings import read_settings
from tests.mirror.kafka.servers import identity_provider

pytestmark = pytest.mark.long

JAVA = """sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \\
  clientId="id" clientSecret="s3cr3t" scope="a b" extension_cluster="c1";"""
LIBRDKAFKA = """sasl.oauthbearer.method=oidc\nsasl.oauthbearer.client.id=id\nsasl.oauthbearer.client.secret=s3cr3t
sasl.oauthbearer.scope=a b\nsasl.oauthbearer.extensions=cluster=c1"""


def tokens(folder, url, text=JAVA):
    head = f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={url}\n"
    (folder / "p").write_text(head + text)
    return TokenSource(read_settings("localhost:1", folder / "p").sasl)


@pytest.mark.parametrize(
    ("text", "lifetime", "count"), [(JAVA, 600, 1), (LIBRDKAFKA, 0, 2)], ids=["Java", "librdkafka"]
)
async def test_a_token_is_used_while_it_is_young(tmp_path, text, lifetime, count):
    async with identity_provider(200, json.dumps({"access_token": "a.b.c", "expires_in": lifetime})) as (url, requests):
        source = tokens(tmp_path, url, text)
        for _ in range(2):
            assert await source.sasl_message() == b"n,,\x01auth=Bearer a.b.c\x01cluster=c1\x01\x01"
    basic = b"Basic " + base64.b64encode(b"id:s3cr3t")
    assert requests == [(b"POST", b"/token?v=2", basic, b"grant_type=client_credentials&scope=a+b")] * count


@pytest.mark.parametrize(
    ("status", "body", "kind", "words"),
    [
        (401, '{"error": "invalid_client", "error_description": "s3cr3t"}', MirrorError, "401 (invalid_client)"),
        (503, "", SourceUnavailableError, "status 503"),
        (200, "<html>", MirrorError, "no access_token"),
        (200, '{"access_token": "a\\u0001b=c"}', MirrorError, "no access_token"),
    ],
    ids=["refused", "busy", "no JSON", "no token"],
)
async def test_failures(tmp_path, status, body, kind, words):
    async with identity_provider(status, body) as (url, _):
        with pytest.raises(MirrorError) as raised:
            await tokens(tmp_path, url).sasl_message()
    assert (type(raised.value), words in str(raised.value), "s3cr3t" in str(raised.value)) == (kind, True, False)
