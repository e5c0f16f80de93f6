"""Stores backups in an S3-compatible bucket, using the library obstore. The usual AWS_* variables configure it.

This module retries requests itself, because the library looks only at HTTP statuses, and S3 reports a timeout as `400
RequestTimeout`. Each request can be repeated safely. Checksums and bulk deletes are used until a store refuses them.
"""

import asyncio
import html
import logging
import os
import random
import re
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, TypeVar
from urllib.parse import urlsplit

from penstock._extras import install_command
from penstock.client.backup.backup_plan import StoredObjectInfo
from penstock.client.backup.concurrency import for_each
from penstock.client.backup.errors import ArchivedObjectError, BackupError, DamagedObjectError
from penstock.client.backup.s3_loop import run_request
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
        return _answered(answer[1] or "", int(answer[2] or 0), answer[3][:MAX_READ])
    if refused := _NOT_DELETED.search(summary):
        text = f"the store does not delete {_shown(refused[1])} ({refused[2]})"
        return S3Failure(text, refused[2] in _TRANSIENT_CODES, code=refused[2])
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

REQUEST_TIMEOUT = timedelta(minutes=5)
"""The timeout of one request. It must suffice for an object of the largest size on a slow connection."""
RETRY_TIMEOUT = timedelta(minutes=1)
"""For how long a request is repeated, from its first failure on."""
FIRST_CONTACT_S = 2.0
"""Replaces RETRY_TIMEOUT for a store that has never answered, because its address is probably wrong."""
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.2, 5.0
NAMES_A_DELETE = 1_000
"""The most objects that S3 deletes in one request."""
DELETES_AT_ONCE = 8
"""The number of concurrent requests to a store that deletes only one object per request."""
_ARCHIVED = "InvalidObjectState"
_MISSING = {"NoSuchKey", "NotFound", ""}
"""The codes with which a 404 is about the object."""
_INVALID_KEY = "Encountered object with invalid path"
"""The library fails a whole listing with these words if a key has `//`, `/./`, `/../` or a control character."""

_LOG = logging.getLogger("penstock.client")
_T = TypeVar("_T")


class _S3RequestError(BackupError):
    """A request has failed and will not be retried."""

    def __init__(self, address: str, failure: S3Failure, *, is_missing: bool = False) -> None:
        super().__init__(f"{address}: {failure.text}")
        self.failure = failure
        self.is_missing = is_missing
        """The bucket exists as far as is known, but the object does not."""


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
        self._deletes_in_bulk = True
        self._bucket = self._open(checksum_algorithm="sha256")  # Object Lock demands a checksum

    def _open(self, **config: str) -> Any:
        try:
            from obstore.exceptions import BaseError  # noqa: PLC0415  an extra
            from obstore.store import S3Store as Bucket  # noqa: PLC0415  an extra
        except ImportError as error:
            text = f"s3:// needs the library obstore: {install_command('s3')}"
            raise BackupError(text) from error
        options = {"timeout": REQUEST_TIMEOUT, "allow_http": self._endpoint.lower().startswith("http://")}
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
        stream = None

        async def portion() -> Any:
            nonlocal stream
            listing, stream = stream, None
            if listing is None:
                last = max(objects) if objects and [*objects] == sorted(objects) else None
                listing = self._bucket.list(prefix.rstrip("/"), offset=last)
            async for items in listing:  # `anext` with a default fails with the library's iterator
                stream = listing
                return items
            return ()

        while items := await self._repeated(portion):
            objects |= _by_name(items)
        return objects

    async def read(self, name: str) -> bytes:
        """See ObjectStore."""

        async def get() -> bytes:
            return bytes(await (await self._bucket.get_async(name)).bytes_async())

        return await self._get(name, self._repeated(get))

    async def read_range(self, name: str, position: int, length: int) -> bytes:
        """See ObjectStore."""
        request = partial(self._bucket.get_range_async, name, start=position, length=length)
        return bytes(await self._get(name, self._repeated(request, once=True)))

    async def _get(self, name: str, request: Awaitable[bytes]) -> bytes:
        try:
            return await request
        except _S3RequestError as error:
            if error.failure.code == _ARCHIVED:
                raise ArchivedObjectError(name) from error
            if error.is_missing:
                raise DamagedObjectError(name, "it is missing") from error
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
        try:
            await self._repeated(partial(self._bucket.put_async, name, content, use_multipart=False))
        except _S3RequestError as error:
            if error.failure.may_pass or not error.failure.status:
                raise
            without_checksums = self._open()  # stores have no common way to say that they know no checksums
            try:
                await self._repeated(partial(without_checksums.put_async, name, content, use_multipart=False))
            except _S3RequestError as second_error:
                if second_error.failure.text != error.failure.text:
                    raise BackupError(f"{error}. Without a checksum: {second_error.failure.text}") from second_error
                raise
            self._bucket = without_checksums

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

    async def _repeated(self, request: Callable[[], Awaitable[_T]], *, once: bool = False) -> _T:
        """Make a request until it succeeds, fails for a reason that lasts, or has failed for RETRY_TIMEOUT."""
        patience_s, pause_s = RETRY_TIMEOUT.total_seconds(), FIRST_PAUSE_S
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
            await self._sleep(pause_s * random.uniform(0.5, 1))  # noqa: S311  only so that requests are spread
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)

    def _reason_to_give_up(self, failing_s: float) -> str:
        """Return why a request is no longer retried, or "" if it still is."""
        if self._has_answered:
            patience_s = RETRY_TIMEOUT.total_seconds()
            return f"it was tried again for {patience_s:.0f} s" if failing_s >= patience_s else ""
        setting = "AWS_ENDPOINT_URL" if self._endpoint else "AWS_REGION, or set AWS_ENDPOINT_URL for another store"
        return f"it has never answered: check {setting}" if failing_s >= FIRST_CONTACT_S else ""

    def _failure(self, error: Exception) -> S3Failure:
        return failure_of(str(error), self._endpoint or "Amazon's S3", secrets_in(os.environ))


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
