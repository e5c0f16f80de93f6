"""Which requests an HTTP port takes for those of another site's pages."""

import pytest

from penstock.node.network.http_origins import FOREIGN, OriginPolicy
from penstock.node.settings.config import Endpoint

pytestmark = pytest.mark.long

SITE = OriginPolicy(frozenset({"node1.example"}), Endpoint("console.example", 443))
JSON = {"content-type": "application/json"}


@pytest.mark.parametrize(
    "host", ["127.0.0.1:8480", "[::1]:8480", "localhost:8480", "node1.example:8480", "console.example", "10.0.0.7"]
)
def test_a_host_that_is_this_node(host: str) -> None:
    assert not SITE.refuses({"host": host}, has_tls=False)


@pytest.mark.parametrize("host", ["attacker.example:8480", "127.0.0.1.attacker.example", "", "[", "localhost.example"])
def test_a_name_that_somebody_else_gave_this_node(host: str) -> None:
    assert "is not known as" in SITE.refuses({"host": host}, has_tls=False)


@pytest.mark.parametrize(
    ("host", "is_refused"),
    [
        ("", False),
        ("Node1.example:8081", False),
        ("host.docker.internal:8081", False),
        ("a.example", True),
        ("[", True),
    ],
)
def test_the_names_that_programs_may_use(host: str, is_refused: bool) -> None:
    assert bool(SITE.refuses_program([(b"host", host.encode())], has_tls=False)) is is_refused
    assert not SITE.refuses_program([(b"host", host.encode())], has_tls=True)


def test_over_tls_the_certificate_proves_the_name() -> None:
    assert not SITE.refuses({"host": "any.example"}, has_tls=True)


@pytest.mark.parametrize(
    ("headers", "refusal"),
    [
        ({"host": "a:1", "origin": "http://a:1", "sec-fetch-site": "same-origin"}, ""),
        ({"host": "a:1"}, ""),
        ({"host": "inside:1", "origin": "https://console.example"}, ""),
        ({"host": "a:1", "origin": "http://a:2"}, FOREIGN),
        ({"host": "a:1", "origin": "http://attacker.example"}, FOREIGN),
        ({"host": "a:1", "origin": "null"}, FOREIGN),
        ({"host": "", "origin": "null"}, FOREIGN),
        ({"host": "a:1", "origin": "https://console.example:8443"}, FOREIGN),
        ({"host": "a:1", "sec-fetch-site": "cross-site"}, FOREIGN),
        ({"host": "a:1", "sec-fetch-site": "same-site"}, FOREIGN),
    ],
)
def test_whose_page_sends_a_request(headers: dict[str, str], refusal: str) -> None:
    assert SITE.refuses_call(JSON | headers) == refusal


def test_a_form_of_another_site_cannot_send_json() -> None:
    for media_type in ("text/plain", "application/x-www-form-urlencoded", ""):
        assert SITE.refuses_call({"host": "a:1", "content-type": media_type})
