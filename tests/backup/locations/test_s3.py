"""An S3-compatible server on this machine as a store."""

import os
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.backup.errors import BackupError
from penstock.backup.locations.object_store import open_store
from tests.backup.locations.steps import creates, keeps_objects, reads_ranges, scans
from tests.backup.seaweed import BUCKET, needs_seaweed, seaweed

pytestmark = pytest.mark.long


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Its address. The environment names no other, and no proxy."""
    from moto.server import ThreadedMotoServer  # noqa: PLC0415  takes a second, also where only other tests run

    for name in [name for name in os.environ if name.startswith("AWS_") or "proxy" in name.lower()]:
        monkeypatch.delenv(name)
    running = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    running.start()
    host, port = running.get_host_and_port()
    address = f"http://{host}:{port}"
    monkeypatch.setenv("AWS_ENDPOINT_URL", address)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "key")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    try:
        yield address
    finally:
        running.stop()


def create_bucket(address: str) -> None:
    with urllib.request.urlopen(urllib.request.Request(address, method="PUT")) as answer:
        assert answer.status == 200


async def test_a_bucket_keeps_objects(server: str) -> None:
    create_bucket(f"{server}/backups")
    await keeps_objects(open_store("s3://backups/some/prefix"))
    assert await open_store("s3://backups/some").list("segments/") == {}


async def test_a_bucket_scans_creates_and_reads_ranges(server: str) -> None:
    create_bucket(f"{server}/backups")
    await scans(open_store("s3://backups/some/prefix"))
    await creates(open_store("s3://backups"), rivals=1)  # moto's conditional write is not atomic
    await reads_ranges(open_store("s3://backups"))


@needs_seaweed
async def test_so_does_seaweed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in [name for name in os.environ if name.startswith("AWS_") or "proxy" in name.lower()]:
        monkeypatch.delenv(name)
    with seaweed(tmp_path / "seaweed") as (_, environment):
        for name, value in environment.items():
            monkeypatch.setenv(name, value)
        await scans(open_store(f"s3://{BUCKET}/some/prefix"), count=1_100)
        await scans(open_store(f"s3://{BUCKET}"))
        await creates(open_store(f"s3://{BUCKET}"))
        await reads_ranges(open_store(f"s3://{BUCKET}"))


async def test_a_missing_bucket_and_wrong_credentials_are_named(server: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(BackupError, match="s3://nothing: there is no such bucket"):
        await open_store("s3://nothing").write("segments/a", b"x")
    with pytest.raises(BackupError, match="s3://nothing: there is no such bucket"):
        await open_store("s3://nothing").list("backups/")
    create_bucket(f"{server}/backups")
    monkeypatch.setattr("moto.settings.INITIAL_NO_AUTH_ACTION_COUNT", 0)  # from now on it looks at the credentials
    with pytest.raises(BackupError, match=r"s3://backups: .*403 Forbidden"):
        await open_store("s3://backups").write("segments/a", b"x")
