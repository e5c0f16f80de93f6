"""The settings for logins: what is wrong is refused by its name."""

from pathlib import Path

import pytest

from penstock.node.settings.access import WebTokenSettings, read_settings

pytestmark = pytest.mark.long

JWT = {"keys": "keys.json", "issuer": "https://login.example", "audience": "penstock", "user_prefix": ""}


class ProblemError(Exception):
    """What the reader of the configuration would raise."""


def read(**settings: object):
    return read_settings(settings, lambda key, text: ProblemError(f"{key} {text}"), Path("/etc/penstock"))


def test_what_is_set() -> None:
    found = read(jwt=JWT, sasl_mechanisms=["PLAIN"])
    expected = WebTokenSettings(Path("/etc/penstock/keys.json"), "https://login.example", "penstock", "sub")
    assert (found.web_tokens, found.sasl_mechanisms) == (expected, ("PLAIN",))
    assert read().web_tokens is None


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"sasl_mechanisms": ["GSSAPI"]}, "security.sasl_mechanisms 'GSSAPI' is not one of SCRAM-SHA-256"),
        ({"require_login": True}, "security.require_login has no effect without access control"),
        ({"sasl_mechanisms": [5]}, "security.sasl_mechanisms 5 is not one of"),
        ({"jwt": {**JWT, "key": "x"}}, "security.jwt.key no such setting; known here: keys"),
        ({"jwt": {**JWT, "issuer": ""}}, "security.jwt.issuer must be a string that is not empty"),
        ({"jwt": {"keys": "x", "issuer": "y", "audience": "z"}}, "security.jwt.user_prefix is required. With a prefix"),
        ({"jwt": {"keys": "x", "issuer": "y"}}, "security.jwt.audience is required"),
    ],
)
def test_what_is_wrong(settings: dict, words: str) -> None:
    with pytest.raises(ProblemError, match=words):
        read(**settings)
