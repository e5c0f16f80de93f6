"""What the transport reads from Celery's settings, what it refuses, and the names that it makes."""

import ssl
import uuid
from typing import Any

import pytest
from kombu import Connection

from penstock.client.celery.mailboxes import is_mailbox
from penstock.client.celery.names import Names
from penstock.client.celery.settings import Settings, settings_of
from penstock.client.security.settings import VARIABLES
from penstock.protocol.limits import _TOPIC_NAME


@pytest.fixture(autouse=True)
def _no_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)


def read(url: str | list[str], **settings: Any) -> Settings:
    return settings_of(Connection(url, transport="penstock.client.celery:Transport", **settings))


@pytest.mark.parametrize(
    ("url", "bootstrap", "prefix"),
    [
        ("penstock://", ("localhost:9092",), "celery"),
        ("penstock://one:1//", ("one:1",), "celery"),
        ("penstock://[::1]:1/shop", ("[::1]:1",), "shop"),
        ("penstock://two:2;penstock://one/shop", ("one:9092", "two:2"), "shop"),
        (["penstock://one:1/0", "penstock://two:2/0"], ("one:1", "two:2"), "0"),
    ],
)
def test_the_urls_give_addresses_and_a_prefix(url: str | list[str], bootstrap: tuple[str, ...], prefix: str) -> None:
    assert read(url) == Settings(bootstrap, prefix)


def test_the_settings_stay_when_kombu_goes_to_the_next_url() -> None:
    connection = Connection("penstock://:secret@one/shop;penstock://two", transport="penstock.client.celery:Transport")
    before = settings_of(connection)
    connection.maybe_switch_next()
    assert (connection.hostname, settings_of(connection), settings_of(connection.clone())) == ("two", before, before)
    assert "secret" not in repr(before)


@pytest.mark.parametrize(
    ("url", "settings", "text"),
    [
        ("penstock://one;redis://two", {}, "one begins with redis://"),
        ("penstock://one/a;penstock://two/b", {}, "different prefixes"),
        ("penstock://one/a.b", {}, "not a prefix"),
        ("penstock://one", {"transport_options": {"global_keyprefix": "shop"}}, "put the prefix in the URL"),
        ("penstock://one", {"transport_options": {"lease_ms": 30}}, "from 1,000 to 43,200,000"),
        ("penstock://one", {"transport_options": {"max_deliveries": "5"}}, "not an integer"),
        ("penstock://one", {"ssl": {"ciphers": "x"}}, "has ciphers"),
        ("penstock://one", {"ssl": "yes"}, "not True or a dict"),
    ],
)
def test_what_cannot_be_honoured_is_refused(url: str, settings: dict[str, Any], text: str) -> None:
    with pytest.raises(ValueError, match=text):
        read(url, **settings)


def test_the_environment_gives_what_the_settings_for_tls_leave_out(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("PENSTOCK_TLS_CA", "theirs.pem")
    monkeypatch.setenv("PENSTOCK_TOKEN_FILE", "token")
    assert read("penstock://one").tls is None
    assert read("penstock://:secret@one").tls == (("ca", "theirs.pem"), ("token", "secret"))
    unchecked = {"ssl_ca_certs": "ours.pem", "ssl_cert_reqs": ssl.CERT_NONE}
    assert read("penstock://one", ssl=unchecked).tls == (("ca", "ours.pem"), ("token_file", "token"))
    assert "cannot turn checks off" in caplog.text


@pytest.mark.parametrize("name", ["plain_name", "a b", "größe", "x" * 160, "x" * 300], ids=len)
@pytest.mark.parametrize("ending", ["a", " ", "-"])
def test_any_name_gives_a_topic_of_its_own(name: str, ending: str) -> None:
    names = Names("p" * 64)
    assert _TOPIC_NAME.fullmatch(names.broadcast(name))
    assert len({names.tasks(name), names.tasks(name + ending), names.delayed(name), names.dead(name)}) == 4


@pytest.mark.parametrize(
    ("queue", "options", "expected"),
    [
        ("a@host.celery.pidbox", "auto_delete", True),
        ("a@host.celery.pidbox", "expires", True),
        (f"celeryev.{uuid.UUID(int=1)}", "auto_delete", True),
        (str(uuid.UUID(int=1)), "auto_delete", True),
        ("mine", "exclusive", True),
        ("shared", "auto_delete expires", False),
        (f"tenant-{uuid.UUID(int=1)}", "", False),
    ],
)
def test_only_a_queue_of_one_process_is_a_mailbox(queue: str, options: str, expected: bool) -> None:
    assert is_mailbox(queue, **{name: name in options for name in ("exclusive", "auto_delete", "expires")}) == expected
