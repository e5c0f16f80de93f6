"""A store in trouble, and stores that are stricter or simpler than others. The library is real; the clock is not."""

import asyncio
import base64
import hashlib
import os
import ssl
import sys
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
import trustme

from penstock.backup.create.backup_job import BackupJob
from penstock.backup.errors import BackupError, DamagedObjectError
from penstock.backup.formats.backup_format import SEGMENTS
from penstock.backup.locations.repository import BackupRepository, damaged_objects
from penstock.backup.locations.s3_store import LONGEST_PAUSE_MS, MAX_SHOWN, S3ObjectStore
from penstock.backup.plans.backup_plan import MIN_ARCHIVED_BYTES, StoredObjectInfo, first_to_be_archived
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore.restore_job import RestoreOptions
from penstock.cli import run
from penstock.client.local.ports import free_ports
from tests.backup.bucket import Answer, Bucket, Fault, Request, error, serving
from tests.backup.locations.steps import creates, reads_ranges, scanned, scans
from tests.backup.restore.test_restoring import FIRST, NEW, SECOND, MemoryCluster, restored
from tests.backup.world import write_backup

pytestmark = pytest.mark.long

SECRET, TOKEN = "wJal/rXUt+nFEMI", "FwoGZXIvYXdz"
SLOW_DOWN = error(503, "SlowDown", "Reduce your rate.")
NO_ROUTE = (404, b"404 page not found\n")
"""A proxy's answer while the store behind it starts again."""
CHECKSUM = "x-amz-checksum-sha256"


class Clock:
    def __init__(self) -> None:
        self.now_s = 0.0

    async def sleep(self, seconds: float) -> None:
        self.now_s += seconds

    def store(self) -> S3ObjectStore:
        return S3ObjectStore("s3://b/p", lambda: self.now_s, self.sleep)


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture(autouse=True)
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[Bucket]:
    """The environment names no other server, and no proxy."""
    for name in [name for name in os.environ if name.startswith("AWS_") or "proxy" in name.lower()]:
        monkeypatch.delenv(name)
    with serving() as running:
        settings = {"ENDPOINT_URL": running.address, "ACCESS_KEY_ID": "key", "SECRET_ACCESS_KEY": SECRET}
        for name, value in (settings | {"SESSION_TOKEN": TOKEN}).items():
            monkeypatch.setenv(f"AWS_{name}", value)
        yield running


async def test_a_request_is_repeated_for_a_minute(
    bucket: Bucket, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    bucket.fault = lambda _: SLOW_DOWN if clock.now_s < 59 else None
    await clock.store().write("a", b"x")
    assert bucket.objects == {"p/a": b"x"}
    assert len(bucket.requests) < 30
    told = "s3://b/p: the store answers 503 Service Unavailable, SlowDown: Reduce your rate"
    assert caplog.messages == [f"{told}; trying again for up to 60 s"]
    bucket.fault, clock.now_s = lambda _: SLOW_DOWN, 0
    with pytest.raises(BackupError, match=f"{told}; it was tried again for 60 s"):
        await clock.store().read("a")
    assert 60 <= clock.now_s <= 60 + LONGEST_PAUSE_MS / 1000


@pytest.mark.parametrize(
    "fault",
    [error(400, "RequestTimeout"), error(409, "OperationAborted"), (502, b"<html>"), (429, b""), "close", "cut"],
    ids=["400", "409", "502", "429", "close", "cut"],
)
async def test_each_kind_of_request_is_repeated(bucket: Bucket, clock: Clock, fault: Fault) -> None:
    store = clock.store()
    bucket.fail(fault)
    await store.write("d/a", b"whole")
    bucket.fail(fault)
    assert await store.read("d/a") == b"whole"
    bucket.fail(fault)
    assert [*await store.list("d/")] == ["d/a"]
    bucket.fail(fault)
    assert await scanned(store, "d/", "d/z") == ["d/a"]
    bucket.fail(fault)
    assert await store.read_range("d/a", 1, 2, retries=True) == b"ho"
    bucket.fail(fault)
    with pytest.raises(BackupError):
        await store.read_range("d/a", 1, 2)
    bucket.fail(fault)
    assert not await store.create("d/a", b"other")
    bucket.fail(fault)
    await store.delete(["d/a"])
    assert bucket.objects == {}


async def test_a_proxy_without_its_store_makes_no_object_missing(bucket: Bucket, clock: Clock) -> None:
    store = clock.store()
    await store.write("a", b"whole")
    bucket.fail(NO_ROUTE, NO_ROUTE)
    assert await store.read("a") == b"whole"
    bucket.fault = lambda _: NO_ROUTE
    with pytest.raises(BackupError, match=r"404 page not found; .* it was tried again for 60 s") as raised:
        await store.read("a")
    assert not isinstance(raised.value, DamagedObjectError)


@pytest.mark.parametrize("answer", [error(404, "NoSuchKey"), error(404, "NotFound"), (404, b"")])
async def test_an_object_is_missing_if_the_store_says_so(bucket: Bucket, clock: Clock, answer: Answer) -> None:
    bucket.fail(answer)
    with pytest.raises(DamagedObjectError, match="a: it is missing"):
        await clock.store().read("a")


async def test_a_proxy_that_has_no_route_for_deleting_in_bulk(bucket: Bucket, clock: Clock) -> None:
    store = clock.store()
    await store.write("a", b"x")
    bucket.fault = lambda request: NO_ROUTE if request.method == "POST" else None
    await store.delete(["a"])
    assert bucket.objects == {}


async def test_a_request_that_hangs_for_more_than_the_minute_is_repeated(
    bucket: Bucket, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.backup.locations.s3_store.SILENCE_TIMEOUT", timedelta(seconds=0.5))
    bucket.fail("hang")
    writing = asyncio.create_task(clock.store().write("a", b"x"))
    await asyncio.sleep(0)  # the first request is under way, and may time out before the store sees it
    clock.now_s += 300
    await writing
    assert bucket.objects == {"p/a": b"x"}


@pytest.mark.parametrize("fault", ["hang", "stall"])
async def test_a_silent_request_is_repeated(
    bucket: Bucket, clock: Clock, monkeypatch: pytest.MonkeyPatch, fault: Fault
) -> None:
    monkeypatch.setattr("penstock.backup.locations.s3_store.SILENCE_TIMEOUT", timedelta(seconds=0.2))
    bucket.objects, store = {"p/d/a": b"x"}, clock.store()
    bucket.fail(fault)
    assert await store.read("d/a") == b"x"
    bucket.fail(fault)
    assert await scanned(store, "d/", "d/z") == ["d/a"]
    bucket.fail(fault)
    await store.delete(["d/a"])
    bucket.fault = lambda _: "hang"
    with pytest.raises(BackupError, match="timed out"):
        await store.read_range("d/a", 0, 1)


async def test_a_large_object_passes_a_slow_connection(
    bucket: Bucket, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.backup.locations.s3_store.SILENCE_TIMEOUT", timedelta(seconds=0.5))
    content, store = bytes(300_000), clock.store()
    bucket.pace = lambda: time.sleep(0.12)  # the library's timers follow only the real clock
    await store.write("a", content)
    assert await store.read("a") == content


@pytest.mark.parametrize("step", [scans, creates, reads_ranges])
async def test_scans_creations_and_ranges(clock: Clock, step) -> None:
    await step(clock.store())


NAMES = [f"d/{number:04}" for number in range(3500)]


async def test_a_scan_lists_only_the_pages_that_its_caller_sees(bucket: Bucket, clock: Clock) -> None:
    bucket.objects, bucket.page, store = {f"p/{name}": b"" for name in NAMES}, 1000, clock.store()
    scan = store.scan("d/0999", "d/z")
    assert [(await anext(scan))[0] for _ in range(1000)] == NAMES[1000:2000]
    await scan.aclose()
    assert [request.query["start-after"] for request in bucket.requests] == ["p/d/0999"]
    assert await scanned(store, "d/", "d/1500") == NAMES[:1500]
    assert len(bucket.requests) == 3


@pytest.mark.parametrize("kind", ["fails", "unsorted", "ignores the start", "refuses the start", "invalid key"])
async def test_a_scan_of_a_store_that_lists_badly(bucket: Bucket, clock: Clock, kind: str) -> None:
    bucket.objects, store = {f"p/{name}": b"" for name in NAMES[:450]}, clock.store()
    if kind == "fails":
        bucket.fault = lambda _: SLOW_DOWN if len(bucket.requests) % 2 else None
    elif kind == "unsorted":
        bucket.order = lambda key: key[::-1]
    elif kind == "ignores the start":
        bucket.ignored = ("start-after",)
        bucket.fail(None, None, SLOW_DOWN)
    elif kind == "refuses the start":
        bucket.fault = lambda request: error(501, "NotImplemented") if "start-after" in request.query else None
    else:
        bucket.objects["p/d/0300x/other//a"] = b""
    for _ in range(2):
        assert await scanned(store, "d/0010", "d/0440") == NAMES[11:440]


async def test_a_scan_that_has_passed_over_a_name_fails_once(bucket: Bucket, clock: Clock) -> None:
    bucket.objects, store = {f"p/{name}": b"" for name in NAMES[:200]}, clock.store()
    bucket.order = lambda key: (key == "p/d/0007", key)
    with pytest.raises(BackupError, match="out of order"):
        await scanned(store, "d/", "d/z")
    assert await scanned(store, "d/", "d/z") == NAMES[:200]


@pytest.mark.parametrize("answer", [None, error(409, "ConditionalRequestConflict")])
async def test_an_object_that_appears_after_the_look_is_kept(bucket: Bucket, clock: Clock, answer: Fault) -> None:
    bucket.objects = {"p/a": b"first"}
    bucket.fail(error(404, "NoSuchKey"), answer)
    assert not await clock.store().create("a", b"second")
    assert bucket.objects == {"p/a": b"first"}


@pytest.mark.parametrize("refused", ["nothing", "if-none-match", CHECKSUM])
async def test_creating_in_a_simpler_store(bucket: Bucket, clock: Clock, refused: str) -> None:
    bucket.ignored = ("if-none-match",)
    bucket.fault = lambda request: error(501, "NotImplemented") if refused in request.headers else None
    await creates(clock.store(), rivals=1)
    assert ("if-none-match" in bucket.requests[-1].headers) == (refused != "if-none-match")


async def test_a_listing_goes_on_where_it_failed(bucket: Bucket, clock: Clock) -> None:
    bucket.objects = {f"p/d/{number:03}": b"" for number in range(450)}
    bucket.fault = lambda _: SLOW_DOWN if len(bucket.requests) % 2 else None
    assert [f"p/{name}" for name in await clock.store().list("d/")] == [*bucket.objects]


@pytest.mark.parametrize(
    ("answer", "told"),
    [
        (error(400, "ExpiredToken", "It has expired."), "400 Bad Request, ExpiredToken: It has expired; renew the"),
        (error(403, "RequestTimeTooSkewed", "Too far."), "RequestTimeTooSkewed: Too far; set this machine's clock"),
        (error(400, "AuthorizationHeaderMalformed", "a - expecting &apos;eu&apos;"), "a - expecting 'eu'; set AWS_REG"),
        (error(301, "PermanentRedirect"), "in another region: set AWS_REGION"),
        (error(404, "NoSuchBucket"), "there is no such bucket"),
        (error(404, "NoSuchAccessPoint"), "404 Not Found, NoSuchAccessPoint"),
        (NO_ROUTE, "404 Not Found, 404 page not found; that is a web server's or a proxy's answer"),
        (error(403, "AccessDenied", "By a policy."), "does not allow them this; .* AccessDenied: By a policy$"),
        ((413, b"<html>\n<h1>Too large</h1>\nnginx</html>"), "413 .*, Too large nginx$"),
    ],
)
async def test_the_stores_own_words_reach_the_user_at_once(
    bucket: Bucket, clock: Clock, answer: Answer, told: str
) -> None:
    bucket.fault, store = lambda _: answer, clock.store()
    requests = store.list("d/"), scanned(store, "d/a", "d/z"), store.read("a"), store.create("a", b"")
    for request in (*requests, store.write("a", b""), store.delete(["a"])):
        with pytest.raises(BackupError, match=f"^s3://b/p: .*{told}"):
            await request
    assert clock.now_s == 0


def test_they_are_one_line_without_escapes_and_secrets(bucket: Bucket, capsys: pytest.CaptureFixture[str]) -> None:
    def echoes(request: Request) -> Answer:
        words = f"\x1b[2J\n\u202e{SECRET} {TOKEN} {request.headers['authorization'].rpartition(',')[2]} {'x' * 9000}"
        return error(400, "Odd", words)

    bucket.fault = echoes
    assert run(["backup", "list", "s3://b/p"]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert r"Odd: \x1b[2J \u202e(hidden) (hidden) Signature=(hidden) xxx" in line
    assert len(line) < 2 * MAX_SHOWN


async def test_the_cause_of_a_failed_connection(bucket: Bucket, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    address = f"http://127.0.0.1:{free_ports(1)[0]}"
    monkeypatch.setenv("AWS_ENDPOINT_URL", address)
    with pytest.raises(BackupError, match=f"the connection to {address} failed: Connection refused"):
        await clock.store().list("d/")
    assert clock.now_s < 6
    monkeypatch.setenv("AWS_ENDPOINT_URL", bucket.address.removeprefix("http://"))
    with pytest.raises(BackupError, match="AWS_ENDPOINT_URL has no scheme"):
        clock.store()


async def test_a_private_ca(clock: Clock, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    ca, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("127.0.0.1").configure_cert(context)
    with serving(context) as secure:
        monkeypatch.setenv("AWS_ENDPOINT_URL", secure.address)
        with pytest.raises(BackupError, match=r"unknown CA.*AWS_CA_BUNDLE"):
            await clock.store().write("a", b"x")
        monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "ca.pem"))
        with pytest.raises(BackupError, match=r"AWS_CA_BUNDLE: .*ca.pem cannot be read"):
            clock.store()
        bundle = trustme.CA().cert_pem.bytes() + ca.cert_pem.bytes()
        (tmp_path / "ca.pem").write_text(bundle.decode(), encoding="utf-16")
        await clock.store().write("a", b"x")
        assert (secure.objects, clock.now_s) == ({"p/a": b"x"}, 0)


async def test_writes_have_a_checksum_unless_the_store_refuses_it(bucket: Bucket, clock: Clock) -> None:
    store = clock.store()
    await store.write("a", b"x")
    assert base64.b64decode(bucket.requests.pop().headers[CHECKSUM]) == hashlib.sha256(b"x").digest()
    bucket.fault = lambda request: error(501, "NotImplemented") if CHECKSUM in request.headers else None
    await store.write("b", b"x")
    await store.write("c", b"x")
    assert [request.key for request in bucket.requests] == ["p/b", "p/b", "p/c"]
    assert [*bucket.objects] == ["p/a", "p/b", "p/c"]


async def test_a_thousand_objects_are_deleted_by_one_request(bucket: Bucket, clock: Clock) -> None:
    bucket.objects = {f"p/{number}": b"" for number in range(2301)}
    await clock.store().delete([str(number) for number in range(2300)])
    assert ([*bucket.objects], len(bucket.requests)) == (["p/2300"], 3)


@pytest.mark.parametrize("answer", [error(501, "NotImplemented"), (405, b""), error(400, "InvalidArgument")])
async def test_a_store_that_deletes_one_object_a_request(bucket: Bucket, clock: Clock, answer: Answer) -> None:
    bucket.objects = {"p/a": b"", "p/b": b"", "p/c": b""}
    bucket.fault = lambda request: answer if request.method == "POST" else None
    await clock.store().delete(["gone", "a", "b"])
    assert ([*bucket.objects], clock.now_s) == (["p/c"], 0)


async def test_an_object_that_is_not_deleted_is_named(bucket: Bucket, clock: Clock) -> None:
    locked = b"<Error><Key>p/a</Key><Code>AccessDenied</Code><Message>It is under retention</Message></Error>"
    bucket.fail((200, b"<DeleteResult>%s</DeleteResult>" % locked))
    with pytest.raises(BackupError, match=r"does not delete p/a: It is under retention \(AccessDenied\)"):
        await clock.store().delete(["a"])


async def test_archived_objects_are_named_and_never_taken_over(bucket: Bucket) -> None:
    place = BackupRepository("s3://b/p")
    manifest = await write_backup(place, NEW, {"a": [[FIRST]], "b": [[SECOND]]})
    cold, warm = sorted(SEGMENTS + cut.segment.name for cut in (FIRST, SECOND))
    creation = BackupJob(None, place, ByteRateLimiter(None), float)  # type: ignore[arg-type]  # the cluster is not asked
    bucket.requests.clear()
    assert {cold, warm} <= (await creation.destination.reusable(manifest)).keys()
    assert sum(bool(request.key) for request in bucket.requests) == 1

    bucket.fault = lambda request: error(403, "InvalidObjectState") if "/segments/" in request.key else None
    assert not {cold, warm} & (await creation.destination.reusable(manifest)).keys()
    assert "has archived 2 of the objects" in creation.progress.notes[0]
    damaged = await damaged_objects(place, [manifest], lambda _: None)
    assert [(one.name, "InvalidObjectState" in one.problem) for one in damaged] == [(cold, True), (warm, True)]
    cluster = MemoryCluster()
    with pytest.raises(BackupError, match=r"it is archived .* Nothing was changed"):
        await restored(cluster, place, RestoreOptions())
    assert cluster.restoring == {}


def test_rules_by_age_take_the_oldest_object_or_the_oldest_large_one() -> None:
    large = MIN_ARCHIVED_BYTES
    stored = {
        "empty": StoredObjectInfo(0, 0),
        "small": StoredObjectInfo(1, 1),
        "large": StoredObjectInfo(large, 2),
        "new": StoredObjectInfo(large, 3),
    }
    assert first_to_be_archived(stored) == {"small", "large"}


async def test_only_a_store_that_has_answered_is_waited_for(
    bucket: Bucket, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    bucket.fault, store = lambda _: "close", clock.store()
    with pytest.raises(BackupError, match=r"without an answer; it has never answered: check AWS_ENDPOINT_URL$"):
        await store.list("d/")
    assert (clock.now_s < 6, caplog.messages) == (True, [])
    bucket.fail()
    await store.list("d/")
    bucket.fault = lambda _: "close" if clock.now_s < 59 else None
    await store.write("a", b"x")
    assert bucket.objects == {"p/a": b"x"}


@pytest.mark.parametrize("answer", [error(403, "SignatureDoesNotMatch"), error(403, "AccessDenied"), (415, b"")])
async def test_any_refusal_of_a_checksum(bucket: Bucket, clock: Clock, answer: Answer) -> None:
    bucket.fault = lambda request: answer if CHECKSUM in request.headers else None
    await clock.store().write("a", b"x")
    assert bucket.objects == {"p/a": b"x"}


async def test_certificates_that_cannot_be_used(clock: Clock, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    ca, context, file = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), tmp_path / "ca.pem"
    file.write_bytes(ca.private_key_pem.bytes() + ca.cert_pem.bytes())
    context.load_cert_chain(file)  # as `openssl req -x509` makes it
    monkeypatch.setenv("AWS_CA_BUNDLE", str(file))
    with serving(context) as secure:
        monkeypatch.setenv("AWS_ENDPOINT_URL", secure.address)
        with pytest.raises(BackupError, match=r"its certificate is that of a CA .*CA:FALSE"):
            await clock.store().list("d/")
    file.write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    with pytest.raises(BackupError, match=r"AWS_CA_BUNDLE: .*ca.pem has a damaged certificate"):
        clock.store()


@pytest.mark.skipif(sys.platform != "linux", reason="other systems keep their CAs elsewhere")
def test_a_machine_without_cas(clock: Clock, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.setenv(name, str(tmp_path / "none"))
    with pytest.raises(BackupError, match="install ca-certificates"):
        clock.store()


@pytest.mark.parametrize("address", ["s3://minio:9000/b", "s3://key:s3cret@b/p", "s3://key:s3/cret@b/p"])
def test_a_server_or_keys_in_place_of_the_bucket(address: str) -> None:
    with pytest.raises(BackupError, match="AWS_ENDPOINT_URL") as refused:
        S3ObjectStore(address)
    assert "cret" not in str(refused.value)


@pytest.mark.parametrize("position", [9, 899])
async def test_a_deletion_is_repeated_wherever_its_answer_names_a_passing_failure(bucket, clock, position):
    names = [f"segments/{number:064x}" for number in range(1000)]
    rows = [f"<Deleted><Key>p/{name}</Key></Deleted>" for name in names]
    rows[position] = f"<Error><Key>p/{names[position]}</Key><Code>InternalError</Code></Error>"
    bucket.objects[f"p/{names[position]}"] = b"x"
    bucket.fail((200, f"<DeleteResult>{''.join(rows)}</DeleteResult>".encode()))
    await clock.store().delete(names)
    assert not bucket.objects


@pytest.mark.parametrize("answer", [b"", b"<ListBucketResult><Contents><Key>p/se", b"<DeleteResult><Deleted><Ke"])
async def test_a_request_is_repeated_if_its_xml_breaks_off(bucket, clock, answer):
    bucket.objects["p/segments/a"], store = b"x", clock.store()
    bucket.fail((200, answer))
    assert [*await store.list("segments/")] == ["segments/a"]
    bucket.fail((200, answer))
    await store.delete(["segments/a"])
    assert not bucket.objects
