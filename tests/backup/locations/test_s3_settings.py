"""What is wrong with the environment is refused before the library sees it. No test here can make a request."""

import pytest

from penstock.backup.errors import BackupError
from penstock.backup.locations.s3_store import check_credentials, endpoint_of

KEYS = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}
WEB = {"AWS_WEB_IDENTITY_TOKEN_FILE": "/token", "AWS_ROLE_ARN": "arn:role"}
POD = {"AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://127.0.0.1:1/", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "/token"}
MACHINE = {"AWS_METADATA_ENDPOINT": "http://127.0.0.1:1"}


@pytest.mark.parametrize("beside", [{}, MACHINE])
@pytest.mark.parametrize("source", [KEYS, WEB, POD])
def test_half_of_a_source_is_refused_with_what_it_lacks(source: dict[str, str], beside: dict[str, str]) -> None:
    check_credentials(source | beside)
    for name, value in source.items():
        with pytest.raises(BackupError, match=f"{name} is not set"):
            check_credentials({other: source[other] for other in source if other != name} | beside)
        with pytest.raises(BackupError, match=f"{name} is empty"):
            check_credentials(source | {name: ""} | beside)
        for end in ("\r", "\udcff"):  # the library passes by a variable that is not UTF-8
            with pytest.raises(BackupError, match=f"{name} has a character that cannot be seen"):
                check_credentials(source | {name: value + end} | beside)


def test_a_complete_source_needs_no_other() -> None:
    for source in (KEYS, POD, {"AWS_CONTAINER_CREDENTIALS_RELATIVE_URI": "/v2"}):
        check_credentials(source | {"AWS_ROLE_ARN": "arn:role"})
    with pytest.raises(BackupError, match="AWS_SECRET_ACCESS_KEY is not set"):
        check_credentials(WEB | {"AWS_ACCESS_KEY_ID": "a"})  # the library would not go on to the role


def test_the_machine_is_asked_only_if_it_is_named_and_not_forbidden() -> None:
    check_credentials(MACHINE)
    check_credentials(KEYS | MACHINE | {"AWS_EC2_METADATA_DISABLED": "true"})
    with pytest.raises(BackupError, match="AWS_EC2_METADATA_DISABLED forbids"):
        check_credentials(MACHINE | {"AWS_EC2_METADATA_DISABLED": "True"})


@pytest.mark.parametrize("name", ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT"])
@pytest.mark.parametrize(
    ("url", "told"),
    [
        ("127.0.0.1:9000", "has no scheme: write https://127.0.0.1:9000, or http://127.0.0.1:9000"),
        ("localhost", "has no scheme"),
        ("", "is empty"),
        ("s3://localhost", "not an address"),
        ("http://localhost:99999", "not an address"),
        ("http://localhost\r", r"localhost\\r', not an address"),
        ('"http://localhost"', "not an address"),
        ("http://ida:tea@localhost", "only a server, without a user, a password or a query$"),
    ],
)
def test_an_endpoint_that_is_no_address(name: str, url: str, told: str) -> None:
    with pytest.raises(BackupError, match=f"{name} .*{told}"):
        endpoint_of({name: url})


def test_endpoints_and_regions() -> None:
    assert endpoint_of({"AWS_REGION": "eu-central-1"}) == ""
    for url in ("http://[::1]:9000", "https://local_host/storage/v1/s3/"):
        assert endpoint_of({"AWS_ENDPOINT_URL_S3": url, "AWS_ENDPOINT_URL": "other"}) == url
    with pytest.raises(BackupError, match=r"AWS_REGION is 'EU \(Frankfurt\)', not a region"):
        endpoint_of({"AWS_REGION": "EU (Frankfurt)"})
