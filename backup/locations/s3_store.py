"""Stores backups in an S3-compatible bucket, using the library obstore. The usual AWS_* variables configure it.

This module retries requests itself, because the library looks only at HTTP statuses, and S3 reports a timeout as `400
RequestTimeout`. Each request can be repeated safely. Checksums, bulk deletes, conditional writes and listings from a
name on are used unless a store refuses them.
"""

import asyncio
import html
import logging
import os
import random
import re
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing
from datetime import timedelta
from functools import partial
from importlib.util import find_spec
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

lazy from obstore.exceptions import BaseError
lazy from obstore.store import S3Store as Bucket

from penstock._extras import install_command
from penstock.backup.concurrency import for_each
from penstock.backup.errors import MISSING, ArchivedObjectError, BackupError, DamagedObjectError
from penstock.backup.locations.s3_loop import run_request
from penstock.backup.plans.backup_plan import StoredObjectInfo
from penstock.protocol.backoff import Backoff
from penstock.protocol.printable import printable
from penstock.protocol.text_files import FileError, read_pem

# ---- Checks the environment variables of S3 before the library reads them. Pure.
#
# The library uses the first complete source of credentials, and otherwise asks EC2's instance metadata service.
# It also panics on values that are invalid in a request. Messages never show a secret.

_KEYS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_TASK, _POD, _MACHINE = (
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_METADATA_ENDPOINT",
)
_ROLES = (("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"), (_TASK,), (_POD, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"))
"""The variables for IAM roles, in the library's order: it tries them after access keys and before instance metadata."""
_ENDPOINTS = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_REGIONS = ("AWS_REGION", "AWS_DEFAULT_REGION")
_SECRETS = ("AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_TOKEN", "AWS_SSE_CUSTOMER_KEY_BASE64")
_SET_KEYS = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
_URL = re.compile(r"(?i:https?)://(?:[\w.-]+|\[[0-9a-fA-F:.]+\])(?::\d+)?(?:/[\w.~%/-]*)?", re.ASCII)


def check_address(address: str) -> None:
    """Raise BackupError if the bucket's name comes with a port or a user. The library would ignore them."""
    if re.match(r"s3://[^/]*[:@]", address):
        text = "s3://BUCKET/PREFIX has no server, port or keys: name the server in AWS_ENDPOINT_URL"
        raise BackupError(f"{text}, and {_SET_KEYS}")


def check_credentials(environment: Mapping[str, str]) -> None:
    """Raise BackupError unless the environment says completely where credentials come from."""
    if any(name in environment for name in _KEYS):
        _check_source(environment, _KEYS)
        return
    for names in _ROLES:
        if all(name in environment for name in names):  # the library counts an empty variable as set
            _check_source(environment, names)
            return
    for names in _ROLES:
        if any(environment.get(name) for name in names):
            _check_source(environment, names)
    if not environment.get(_MACHINE):
        text = f"no credentials for S3: {_SET_KEYS}"
        raise BackupError(f"{text}; for the role of a machine, set {_MACHINE}=http://169.254.169.254")
    if environment.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true":
        raise BackupError(f"no credentials for S3: AWS_EC2_METADATA_DISABLED forbids to ask {_MACHINE}; {_SET_KEYS}")
    _check_url(environment, _MACHINE)


def endpoint_of(environment: Mapping[str, str]) -> str:
    """Return the server's address, or "" for Amazon. Raises BackupError if the address or the region is unusable."""
    endpoint = next((name for name in _ENDPOINTS if name in environment), None)
    for name in _REGIONS:
        if not re.fullmatch(r"[\w.-]+" if endpoint is None else r"[ -~]*", environment.get(name, "none"), re.ASCII):
            raise BackupError(f"{name} is {environment[name]!r}, not a region like eu-central-1")
        if name in environment:
            break
    if endpoint is None:
        return ""
    _check_url(environment, endpoint)
    return environment[endpoint]


def secrets_in(environment: Mapping[str, str]) -> list[str]:
    """Return the secrets in the environment, which no message may show."""
    return [environment[name] for name in _SECRETS if environment.get(name)]


def _check_source(environment: Mapping[str, str], names: tuple[str, ...]) -> None:
    for name in names:
        if not environment.get(name):
            problem = f"{name} is {'empty' if name in environment else 'not set'}"
            raise BackupError(f"the credentials for S3 are incomplete, as {problem}: set {' and '.join(names)}")
    for name in (*names, "AWS_SESSION_TOKEN"):
        if not environment.get(name, "").isprintable():
            raise BackupError(f"{name} has a character that cannot be seen, as the end of a line in a file of Windows")
    if _TASK in names and not environment[_TASK].startswith("/"):
        raise BackupError(f"{_TASK} must begin with a slash")


def _check_url(environment: Mapping[str, str], name: str) -> None:
    url = environment[name]
    if not url:
        raise BackupError(f"{name} is empty: unset it, or name a server, as https://minio.example:9000")
    if "@" in url or "?" in url:
        raise BackupError(f"{name} must name only a server, without a user, a password or a query")
    if _is_url(f"https://{url}") and "://" not in url:
        raise BackupError(f"{name} has no scheme: write https://{url}, or http://{url} for a server without TLS")
    if not _is_url(url):
        raise BackupError(f"{name} is {url!r}, not an address like https://minio.example:9000")


def _is_url(text: str) -> bool:
    try:
        return _URL.fullmatch(text) is not None and urlsplit(text).port != 0
    except ValueError:  # the port or the IPv6 address is invalid
        return False


# ---- What a failed request to S3 means: whether it may succeed later, and what to tell the user. Pure.
#
# The library reports a failure only as text: a summary with the store's answer, and then its causes as Rust prints
# them. What comes from a store is shown as one short line, without control characters and secrets.

MAX_SHOWN = 300
"""At most this many characters of a store's error message are shown."""
MAX_READ = 1 << 16
"""At most this many characters of a store's answer are examined."""
_CAUSES_BEGIN = "\n\nDebug source:\n"
_ANSWER = re.compile(r"Server returned (?:non-2xx status code: ((\d{3})[^:]*)|error response): (.*)", re.DOTALL)
_NOT_DELETED = re.compile(r"DeleteObjects request failed for key (.*) \(code: (\w*)\)", re.DOTALL)
_SIGNED = re.compile(r"(?i)((?:signature|security-token|WebIdentityToken)[=:] ?)[\w%+/=.-]{16,}")

_TRANSIENT_STATUSES = {408, 429, *range(500, 600)} - {501, 505, 507}
_TRANSIENT_CODES = {
    *("RequestTimeout", "RequestTimeoutException", "IncompleteBody", "BadDigest", "OperationAborted", "InternalError"),
    *("SlowDown", "ServiceUnavailable", "Throttling", "ThrottlingException", "IDPCommunicationError"),
    "ConditionalRequestConflict",
}
_REGION = "set AWS_REGION to the bucket's region"
_ADVICE = {
    "AuthorizationHeaderMalformed": _REGION,
    "IllegalLocationConstraintException": _REGION,
    "ExpiredToken": "renew the credentials",
    "InvalidAccessKeyId": "check AWS_ACCESS_KEY_ID",
    "SignatureDoesNotMatch": "check AWS_SECRET_ACCESS_KEY",
    "RequestTimeTooSkewed": "set this machine's clock",
}
_PERMANENT_CAUSES = {
    "UnknownIssuer": "its certificate is of an unknown CA (UnknownIssuer); name the CA's file in AWS_CA_BUNDLE",
    "NotValidForName": "its certificate is for another name (NotValidForName)",
    "Expired": "its certificate has expired",
    "InvalidContentType": "it does not speak TLS; perhaps its address begins with http://",
}
_TRANSIENT_CAUSES = {
    "kind: Timeout": "the request timed out",
    "IncompleteMessage": "it closed the connection without an answer",
    "IncompleteBody": "its answer broke off",
}


class S3Failure(NamedTuple):
    """The cause of a failed request, and whether a retry may succeed (`may_pass`)."""

    text: str
    may_pass: bool = False
    status: int = 0
    """The HTTP status, or 0 if the store gave none."""
    code: str = ""
    """The store's own error code."""
    is_from_proxy: bool = False
    """The answer is a 404 that is not in S3's format, so it says nothing about the bucket or the object."""


def failure_of(error: str, server: str, secrets: Iterable[str]) -> S3Failure:
    """Interpret the text of the library's exception."""
    for secret in secrets:
        error = re.sub(rf"(?<![A-Za-z]){re.escape(secret)}(?![A-Za-z])", "(hidden)", error)
    summary, _, causes = error.rpartition(_CAUSES_BEGIN) if _CAUSES_BEGIN in error else (error, "", "")
    if answer := _ANSWER.search(summary):
        first = max(0, answer[3].find("<Error>"))  # an answer to DeleteObjects may name 999 deleted keys before
        return _answered(answer[1] or "", int(answer[2] or 0), answer[3][first : first + MAX_READ])
    if refused := _NOT_DELETED.search(summary):
        text = f"the store does not delete {_shown(refused[1])} ({refused[2]})"
        return S3Failure(text, refused[2] in _TRANSIENT_CODES, code=refused[2])
    if "InvalidListResponse" in causes or "InvalidDeleteObjectsResponse" in causes:
        return S3Failure(_shown(summary.removeprefix("Generic S3 error: ")), may_pass=True)  # its XML broke off
    if "BareRedirect" in causes:
        return S3Failure(f"the bucket is in another region: {_REGION}")
    if "HttpError" in causes:
        url = re.search(r"Error performing \w+ (https?://[^/ ]+)", summary)  # perhaps a source of credentials
        cause, may_pass = _cause(causes[causes.index("HttpError") :])
        return S3Failure(f"the connection to {url[1] if url else server} failed: {cause}", may_pass)
    return S3Failure(_shown(summary.removeprefix("Generic S3 error: ")))


def _answered(status_line: str, status: int, body: str) -> S3Failure:
    code, message = _element("Code", body), _element("Message", body)
    words = ": ".join(filter(None, (code, message))) or _shown(re.sub(r"<[^<>]*>", " ", body))
    text = f"the store answers {status_line or 'with an error'}" + (f", {words.removesuffix('.')}" if words else "")
    if status == 404 and words and not code:
        text += "; that is a web server's or a proxy's answer, not one of S3"
        return S3Failure(text, status=status, is_from_proxy=True)
    if code == "NoSuchBucket" or (status == 404 and not code):
        text = f"there is no such bucket; {text}"
    elif status == 403 and code in {"", "AccessDenied"}:
        text = f"the store refuses the credentials, or does not allow them this; {text}"
    elif code in _ADVICE:
        text += f"; {_ADVICE[code]}"
    return S3Failure(text, status in _TRANSIENT_STATUSES or code in _TRANSIENT_CODES, status, code)


def _cause(causes: str) -> tuple[str, bool]:
    """Return the innermost cause, and whether it may be temporary."""
    if tls := re.search(r"(InvalidCertificate|InvalidMessage|AlertReceived|PeerIncompatible)\(\s*(\w+)", causes):
        if "CaUsedAsEndEntity" in causes:
            return "its certificate is that of a CA (CaUsedAsEndEntity); give it one with CA:FALSE", False
        texts = (text for name, text in _PERMANENT_CAUSES.items() if tls[2].startswith(name))
        return next(texts, f"TLS: {tls[1]} ({tls[2]})"), False
    if "kind: Builder" in causes:
        return "its address cannot be used", False
    if "Parse(" in causes:
        return "its answer is not HTTP; perhaps its address begins with https://", False
    if messages := re.findall(r'(?:message|error): "(.*)"', causes):
        return _shown(messages[-1]), True
    texts = (text for sign, text in _TRANSIENT_CAUSES.items() if sign in causes)
    return next(texts, " ".join(re.findall(r"\w+", causes)[-4:])), True


def _element(name: str, body: str) -> str:
    match = re.search(rf"<{name}>([^<]*)</{name}>", body)
    return _shown(match[1]) if match else ""


def _shown(text: str) -> str:
    line = _SIGNED.sub(r"\1(hidden)", " ".join(html.unescape(text).split()))
    return printable(line if len(line) <= MAX_SHOWN else f"{line[:MAX_SHOWN]}…")


# ---- The store and its requests.

CONNECT_TIMEOUT = timedelta(seconds=10)
SILENCE_TIMEOUT = timedelta(seconds=30)
"""A request fails if the store sends nothing for so long."""
REQUEST_TIMEOUT = timedelta(minutes=10)
"""The timeout of a request that keeps moving. It must suffice for the largest object on a slow connection."""
FAST_UPLOAD_BYTES_S, SLOW_UPLOAD_BYTES_S = 1_000_000, 40_000
"""The library does not tell whether an upload moves. So an upload has SILENCE_TIMEOUT and the time that its size takes
at the fast rate. The slow rate applies after a timeout, and for as long as uploads need it."""
RETRY_TIMEOUT = timedelta(minutes=1)
"""For how long a request is repeated, from its first failure on."""
FIRST_CONTACT_S = 2.0
"""Replaces RETRY_TIMEOUT for a store that has never answered, because its address is probably wrong."""
FIRST_PAUSE_MS, LONGEST_PAUSE_MS = 200, 5_000
NAMES_A_DELETE = 1_000
"""The most objects that S3 deletes in one request."""
DELETES_AT_ONCE = 8
"""The number of concurrent requests to a store that deletes only one object per request."""
_ARCHIVED = "InvalidObjectState"
_MISSING = {"NoSuchKey", "NotFound", ""}
"""The codes with which a 404 is about the object."""
_INVALID_KEY = "Encountered object with invalid path"
"""The library fails a whole listing with these words if a key has `//`, `/./`, `/../` or a control character."""
_NOT_SUPPORTED = {400, 405, 501}
"""The statuses with which stores refuse a header or a parameter that they do not know."""
_EXISTS, _BEYOND_END = 412, 416
_PLAIN_NAME = re.compile(r"[\w./-]*", re.ASCII)
"""The library escapes some other characters, which moves a name to another place in the order."""

_LOG = logging.getLogger("penstock.client")


class _S3RequestError(BackupError):
    """A request has failed and will not be retried."""

    def __init__(self, address: str, failure: S3Failure, *, is_missing: bool = False) -> None:
        super().__init__(f"{address}: {failure.text}")
        self.failure = failure
        self.is_missing = is_missing
        """The bucket exists as far as is known, but the object does not."""


class _UnsortedError(Exception):
    """A store lists its objects in another order than that of their names."""


class S3ObjectStore:
    """An `ObjectStore` in a bucket of S3."""

    def __init__(
        self,
        address: str,
        now_s: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        """Raises BackupError if a setting is wrong or missing, or the library is not installed."""
        check_address(address)
        check_credentials(os.environ)
        self._endpoint = endpoint_of(os.environ)
        self._address = address
        self._now_s, self._sleep = now_s, sleep
        self._has_answered = self._has_succeeded = self._has_warned = False
        self._deletes_in_bulk = self._lists_from_name = True
        self._uploads_slowly = False
        self._bucket = self._open(checksum_algorithm="sha256")  # Object Lock demands a checksum
        self._uploads: Any = None
        """The client for uploads, which the first one opens."""

    def _open(self, *, for_uploads: bool = False, **config: str) -> Any:
        if find_spec("obstore") is None:
            raise BackupError(f"s3:// needs the library obstore: {install_command('s3')}")
        options = {"timeout": REQUEST_TIMEOUT, "allow_http": self._endpoint.lower().startswith("http://")}
        options["connect_timeout"] = CONNECT_TIMEOUT
        if for_uploads:
            config["conditional_put"] = "etag"
        else:  # The library counts the time in which it sends as silence.
            options["read_timeout"] = SILENCE_TIMEOUT
        settings: Any = {"config": config, "client_options": options | _ca_bundle_option()}
        try:
            return Bucket.from_url(self._address, retry_config={"max_retries": 0}, **settings)
        except (BaseError, ValueError) as error:
            if "root_certificate" in settings["client_options"] and "builder error" in str(error):
                raise BackupError(f"AWS_CA_BUNDLE: {os.environ['AWS_CA_BUNDLE']} has a damaged certificate") from error
            if "No CA certificates" in str(error):
                text = "this machine has no CA certificates, which the library for S3 needs even for http://"
                raise BackupError(f"{text}: install ca-certificates, or set AWS_CA_BUNDLE") from error
            raise _S3RequestError(self._address, self._failure(error)) from error

    async def list(self, prefix: str) -> dict[str, StoredObjectInfo]:
        """See ObjectStore."""
        try:
            return await self._list_all_levels(prefix)
        except _S3RequestError as error:
            if _INVALID_KEY not in error.failure.text:
                raise
        try:  # The library cannot resume a listing of one level, so that is only the second choice.
            listing = await self._repeated(partial(self._bucket.list_with_delimiter_async, prefix.rstrip("/")))
        except _S3RequestError as error:
            if _INVALID_KEY not in error.failure.text:
                raise
            text = "That is another program's object, and the library for S3 cannot list past it: rename it"
            raise BackupError(f"{error}. {text}") from error
        return _by_name(listing["objects"])

    async def _list_all_levels(self, prefix: str) -> dict[str, StoredObjectInfo]:
        """After a failure the listing resumes at the last name, unless the store lists unsorted."""
        objects: dict[str, StoredObjectInfo] = {}

        def last() -> str:
            return max(objects) if self._lists_from_name and objects and [*objects] == sorted(objects) else prefix

        async for portion in self._portions(prefix, last):
            objects |= portion
        return objects

    async def _portions(self, prefix: str, last: Callable[[], str]) -> AsyncGenerator[dict[str, StoredObjectInfo]]:
        """List all levels from `last()` on, which is asked again after each failure. Earlier names may be included."""
        stream = None

        async def portion() -> Any:
            nonlocal stream
            listing, stream = stream, None
            if listing is None:
                offset = plain[0] if (plain := _PLAIN_NAME.match(last())) else ""
                listing = self._bucket.list(prefix.rstrip("/"), offset=offset if len(offset) > len(prefix) else None)
            async for items in listing:  # `anext` with a default fails with the library's iterator
                stream = listing
                return items
            return ()

        while items := await self._repeated(portion):
            yield _by_name(items)

    async def scan(self, start: str, end: str) -> AsyncGenerator[tuple[str, StoredObjectInfo]]:
        """See ObjectStore. It leaves out deeper objects, because stores disagree about their place in the order."""
        prefix, last, count = start[: start.rfind("/") + 1], start, 0
        lists_from_name = self._lists_from_name
        if lists_from_name:
            try:
                async with aclosing(self._scan_by_pages(prefix, start, end)) as objects:
                    async for last, info in objects:
                        count += 1
                        yield last, info
            except _UnsortedError:
                lists_from_name = False
            except _S3RequestError as error:
                lists_from_name = error.failure.may_pass or error.failure.status not in _NOT_SUPPORTED
                if lists_from_name and _INVALID_KEY not in error.failure.text:
                    raise
            else:
                return
        whole = await self._list_instead(prefix, lists_from_name=lists_from_name)
        names = sorted(name for name in whole if start < name < end and "/" not in name[len(prefix) :])
        if not lists_from_name and sum(name <= last for name in names) > count:
            raise BackupError(f"{self._address}: the store has listed {prefix} out of order; try again")
        for name in names:
            if name > last:
                yield name, whole[name]

    async def _list_instead(self, prefix: str, *, lists_from_name: bool) -> dict[str, StoredObjectInfo]:
        """List a whole folder, and keep what a scan has learnt about the store only if that succeeds."""
        known, self._lists_from_name = self._lists_from_name, lists_from_name
        try:
            return await self.list(prefix)
        except BackupError:
            self._lists_from_name = known
            raise

    async def _scan_by_pages(self, prefix: str, start: str, end: str) -> AsyncGenerator[tuple[str, StoredObjectInfo]]:
        """Raises _UnsortedError before it yields anything of a portion that is out of order."""
        last, previous = start, ""

        def resume() -> str:
            nonlocal previous
            previous = ""
            return last

        async with aclosing(self._portions(prefix, resume)) as portions:
            async for portion in portions:
                names = [name for name in portion if "/" not in name[len(prefix) :]]
                if any(one >= following for one, following in pairwise([previous, *names])):
                    raise _UnsortedError
                for name in names:
                    previous = name
                    if last < name < end:
                        last = name
                        yield name, portion[name]
                if any(prefix + name[len(prefix) :].partition("/")[0] >= end for name in portion):
                    return

    async def read(self, name: str) -> bytes:
        """See ObjectStore."""

        async def get() -> bytes:
            return bytes(await (await self._bucket.get_async(name)).bytes_async())

        return await self._get(name, self._repeated(get))

    async def read_range(self, name: str, position: int, length: int, *, retries: bool = False) -> bytes:
        """See ObjectStore."""
        request = partial(self._bucket.get_range_async, name, start=position, length=length)
        try:
            return bytes(await self._get(name, self._repeated(request, once=not retries)))
        except _S3RequestError as error:
            if error.failure.status != _BEYOND_END:
                raise
            return b""

    async def _get[T](self, name: str, request: Awaitable[T]) -> T:
        try:
            return await request
        except _S3RequestError as error:
            if error.failure.code == _ARCHIVED:
                raise ArchivedObjectError(name) from error
            if error.is_missing:
                raise DamagedObjectError(name, MISSING) from error
            raise

    async def is_archived(self, name: str) -> bool:
        """See ObjectStore. It reads one byte, because the library's listings lack the storage class."""
        try:
            await self._repeated(lambda: self._bucket.get_range_async(name, start=0, end=1))
        except _S3RequestError as error:
            if error.failure.may_pass:
                raise
            return error.failure.code == _ARCHIVED
        return False

    async def write(self, name: str, content: bytes) -> None:
        """See ObjectStore."""
        await self._put(name, content, "overwrite")

    async def create(self, name: str, content: bytes) -> bool:
        """See ObjectStore. It always looks first, because some stores ignore the condition without a word."""
        if await self._exists(name):
            return False
        try:
            await self._put(name, content, "create")
        except _S3RequestError as error:
            if error.failure.status == _EXISTS:
                return False
            if error.failure.may_pass or error.failure.status not in _NOT_SUPPORTED:
                raise
            await self.write(name, content)
        return True

    async def _exists(self, name: str) -> bool:
        """It begins to read the object, because the answer to HEAD would not say why it has failed."""
        try:
            await self._repeated(partial(self._bucket.get_async, name))
        except _S3RequestError as error:
            if not error.is_missing and error.failure.code != _ARCHIVED:
                raise
            return not error.is_missing
        return True

    async def _put(self, name: str, content: bytes, mode: str) -> None:
        if self._uploads is None:
            self._uploads = self._open(for_uploads=True, checksum_algorithm="sha256")
        try:
            await self._repeated(partial(self._upload, self._uploads, name, content, mode))
        except _S3RequestError as error:
            if error.failure.may_pass or error.failure.status in {0, _EXISTS}:
                raise
            without_checksums = self._open(for_uploads=True)  # stores have no common way to say that they know none
            try:
                await self._repeated(partial(self._upload, without_checksums, name, content, mode))
            except _S3RequestError as second:
                if second.failure.text != error.failure.text:
                    text = f"{error.failure.text}. Without a checksum: {second.failure.text}"
                    raise _S3RequestError(self._address, second.failure._replace(text=text)) from second
                raise
            self._uploads = without_checksums

    async def _upload(self, bucket: Any, name: str, content: bytes, mode: str) -> None:
        """Make one attempt. Raises TimeoutError, or what the library raises."""
        silence_s, began_s = SILENCE_TIMEOUT.total_seconds(), self._now_s()
        rate = SLOW_UPLOAD_BYTES_S if self._uploads_slowly else FAST_UPLOAD_BYTES_S
        try:
            async with asyncio.timeout(silence_s + len(content) / rate):
                await bucket.put_async(name, content, mode=mode, use_multipart=False)
        except TimeoutError:
            self._uploads_slowly = True
            raise
        if len(content) > silence_s * SLOW_UPLOAD_BYTES_S:  # a smaller object says nothing about the rate
            self._uploads_slowly = self._now_s() - began_s > silence_s

    async def delete(self, names: Collection[str]) -> None:
        """See ObjectStore."""
        all_names = [*names]
        for start in range(0, len(all_names), NAMES_A_DELETE):
            chunk = all_names[start : start + NAMES_A_DELETE]
            if not (self._deletes_in_bulk and await self._deleted_in_bulk(chunk)):
                self._deletes_in_bulk = False
                await for_each(chunk, partial(self._delete, self._open(disable_bulk_delete="true")), DELETES_AT_ONCE)

    async def _deleted_in_bulk(self, names: Sequence[str]) -> bool:
        """Return False if the store does not know the call, or takes a missing object for an error."""
        try:
            await self._repeated(partial(self._bucket.delete_async, names))
        except _S3RequestError as error:
            failure = error.failure
            is_refused = failure.status in {400, 403, 404, 405, 501} or failure.code == "NoSuchKey"
            if (failure.may_pass and not failure.is_from_proxy) or not is_refused:
                raise
            return False
        return True

    async def _delete(self, bucket: Any, name: str) -> None:
        try:
            await self._repeated(partial(bucket.delete_async, name))
        except _S3RequestError as error:
            if not error.is_missing:
                raise

    async def _repeated[T](self, request: Callable[[], Awaitable[T]], *, once: bool = False) -> T:
        """Make a request until it succeeds, fails for a reason that lasts, or has failed for RETRY_TIMEOUT."""
        patience_s, backoff = RETRY_TIMEOUT.total_seconds(), Backoff(random, FIRST_PAUSE_MS, LONGEST_PAUSE_MS)
        first_failure_s = None
        while True:
            try:
                result = await run_request(request)
            except Exception as error:  # the library has no common class, and a panic of Rust is one more
                failure = self._failure(error)
                self._has_answered |= bool(failure.status or failure.code)
                if failure.is_from_proxy and self._has_succeeded:  # the address is right, but the store is down
                    failure = failure._replace(may_pass=True)
                if once or not failure.may_pass:
                    is_of_object = failure.code in _MISSING and not failure.is_from_proxy
                    is_missing = isinstance(error, FileNotFoundError) and is_of_object
                    raise _S3RequestError(self._address, failure, is_missing=is_missing) from error
                first_failure_s = self._now_s() if first_failure_s is None else first_failure_s
                if reason := self._reason_to_give_up(self._now_s() - first_failure_s):
                    raise _S3RequestError(self._address, failure._replace(text=f"{failure.text}; {reason}")) from error
            else:
                self._has_answered = self._has_succeeded = True
                return result
            if self._has_answered and not self._has_warned:
                self._has_warned = True
                _LOG.warning("%s: %s; trying again for up to %.0f s", self._address, failure.text, patience_s)
            await self._sleep(backoff.next_s())

    def _reason_to_give_up(self, failing_s: float) -> str:
        """Return why a request is no longer retried, or "" if it still is."""
        if self._has_answered:
            patience_s = RETRY_TIMEOUT.total_seconds()
            return f"it was tried again for {patience_s:.0f} s" if failing_s >= patience_s else ""
        setting = "AWS_ENDPOINT_URL" if self._endpoint else "AWS_REGION, or set AWS_ENDPOINT_URL for another store"
        return f"it has never answered: check {setting}" if failing_s >= FIRST_CONTACT_S else ""

    def _failure(self, error: Exception) -> S3Failure:
        server = self._endpoint or "Amazon's S3"
        if isinstance(error, TimeoutError):
            return S3Failure(f"the connection to {server} failed: the request timed out", may_pass=True)
        return failure_of(str(error), server, secrets_in(os.environ))


def _by_name(items: Iterable[Any]) -> dict[str, StoredObjectInfo]:
    return {one["path"]: StoredObjectInfo(one["size"], int(one["last_modified"].timestamp() * 1000)) for one in items}


def _ca_bundle_option() -> dict[str, Any]:
    """Return the option for the CAs in AWS_CA_BUNDLE. They are trusted in addition to the machine's CAs."""
    if not (name := os.environ.get("AWS_CA_BUNDLE")):
        return {}
    try:
        pem = read_pem(Path(name))
    except FileError as error:
        raise BackupError(f"AWS_CA_BUNDLE: {error}") from error
    if b"-----BEGIN CERTIFICATE-----" not in pem:
        raise BackupError(f"AWS_CA_BUNDLE: {name} has no certificate in the format PEM")
    return {"root_certificate": pem}
