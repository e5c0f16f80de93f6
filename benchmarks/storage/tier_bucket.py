"""An S3 bucket on loopback that counts requests and bytes, and that can hold millions of generated objects.

It knows only the requests that Penstock makes, and checks no signature. The counts name a client by its access key.
"""

import heapq
import re
import threading
import time
from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import islice, takewhile
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

LOCATION = "s3://tiers"
PAGE_OBJECTS = 1_000
_LISTED = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"


class BucketObject(NamedTuple):
    """An object. Its content may be computed each time that it is read."""

    size: int
    content: Callable[[], bytes]


class RequestKind(NamedTuple):
    """What the requests are counted by."""

    client: str
    method: str
    """GET, PUT, LIST or DELETE."""
    subject: str
    """The kind of object."""


class Traffic(NamedTuple):
    """The number of requests, and the bytes of the objects or listings that they have moved."""

    requests: Counter[RequestKind]
    sizes: Counter[RequestKind]


class CountingBucket:
    """The objects of the bucket, and its counts. Any thread may call it."""

    def __init__(self) -> None:
        self.endpoint = ""
        self.delay_s = 0.0
        """How long each answer waits."""
        self._lock = threading.Lock()
        self._traffic = Traffic(Counter(), Counter())
        self._objects: dict[str, BucketObject] = {}
        self._names: list[str] = []
        self._series: list[tuple[str, Sequence[tuple[str, BucketObject]]]] = []

    def __len__(self) -> int:
        return len(self._objects) + sum(len(objects) for _, objects in self._series)

    def environment(self, client: str) -> dict[str, str]:
        """Return the variables with which a process uses the bucket under a name."""
        keys = {"AWS_ACCESS_KEY_ID": client, "AWS_SECRET_ACCESS_KEY": "unchecked"}
        return {"AWS_ENDPOINT_URL": self.endpoint, "AWS_REGION": "us-east-1", **keys}

    def put(self, name: str, content: bytes | BucketObject) -> None:
        """Store an object."""
        stored = BucketObject(len(content), lambda: content) if isinstance(content, bytes) else content
        with self._lock:
            if name not in self._objects:
                insort(self._names, name)
            self._objects[name] = stored

    def put_series(self, prefix: str, objects: Sequence[tuple[str, BucketObject]]) -> None:
        """Store objects that cannot be deleted, sorted by the rest of their names. Many prefixes may share them.

        No prefix may begin with another one.
        """
        insort(self._series, (prefix, objects), key=_name)

    def get(self, name: str) -> BucketObject | None:
        """Return an object, or None if there is none."""
        found, generated = next(self._generated(name), ("", None))
        return generated if found == name else self._objects.get(name)

    def delete(self, name: str) -> bool:
        """Delete an object, and return whether it is gone."""
        with self._lock:
            if self._objects.pop(name, None) is not None:
                del self._names[bisect_left(self._names, name)]
        return self.get(name) is None

    def page(self, prefix: str, after: str) -> list[tuple[str, BucketObject]]:
        """Return the objects of a listing's page, and one more if another page follows."""
        first = max(prefix, after + "\0")
        with self._lock:
            at = bisect_left(self._names, first)
            stored = [(name, self._objects[name]) for name in self._names[at : at + PAGE_OBJECTS + 1]]
        objects = heapq.merge(stored, self._generated(first), key=_name)
        return [*islice(takewhile(lambda one: one[0].startswith(prefix), objects), PAGE_OBJECTS + 1)]

    def _generated(self, first: str) -> Iterator[tuple[str, BucketObject]]:
        """Yield the objects of the series from a name on."""
        for prefix, objects in self._series[max(0, bisect_right(self._series, first, key=_name) - 1) :]:
            if prefix >= first or first.startswith(prefix):
                start = 0 if prefix >= first else bisect_left(objects, first.removeprefix(prefix), key=_name)
                yield from ((prefix + objects[at][0], objects[at][1]) for at in range(start, len(objects)))

    def count(self, kind: RequestKind, size: int) -> None:
        """Count a request."""
        with self._lock:
            self._traffic.requests[kind] += 1
            self._traffic.sizes[kind] += size

    def take_traffic(self) -> Traffic:
        """Return the counts since the last call."""
        with self._lock:
            traffic, self._traffic = self._traffic, Traffic(Counter(), Counter())
        return traffic


def _name(pair: tuple[str, object]) -> str:
    return pair[0]


def _subject_of(name: str) -> str:
    if name.startswith("tier/shared."):
        return "catalogs" if ".index." in name else "packs"
    if name.startswith("tier/"):
        return "indexes" if ".index." in name else "segments"
    return {"backups": "manifests", "spare": "second copies"}.get(name.partition("/")[0], "others")


class _Server(ThreadingHTTPServer):
    request_queue_size = 128
    bucket: CountingBucket


class _Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: _Server

    @property
    def _key(self) -> str:
        return unquote(urlsplit(self.path).path)[1:].partition("/")[2]

    def _body(self) -> bytes:
        return self.rfile.read(int(self.headers.get("content-length", 0)))

    def _count(self, method: str, name: str, size: int) -> None:
        client = self.headers.get("authorization", "").partition("Credential=")[2].partition("/")[0]
        self.server.bucket.count(RequestKind(client, method, _subject_of(name)), size)

    def _answer(self, status: HTTPStatus, content: bytes = b"", content_range: str = "") -> None:
        time.sleep(self.server.bucket.delay_s)
        self.send_response(status)
        self.send_header("content-length", str(len(content)))
        self.send_header("etag", '"0"')
        if content_range:
            self.send_header("content-range", content_range)
        self.end_headers()
        self.wfile.write(content)

    def _refuse(self, status: HTTPStatus, code: str) -> None:
        self._answer(status, f"<Error><Code>{code}</Code></Error>".encode())

    def do_GET(self) -> None:
        if not self._key:
            self._list(dict(parse_qsl(urlsplit(self.path).query)))
        elif (stored := self.server.bucket.get(self._key)) is None:
            self._count("GET", self._key, 0)
            self._refuse(HTTPStatus.NOT_FOUND, "NoSuchKey")
        elif bounds := re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("range", "")):
            first, last = int(bounds[1]), min(int(bounds[2]), stored.size - 1)
            self._count("GET", self._key, last + 1 - first)
            content = stored.content()[first : last + 1]
            self._answer(HTTPStatus.PARTIAL_CONTENT, content, f"bytes {first}-{last}/{stored.size}")
        else:
            self._count("GET", self._key, stored.size)
            self._answer(HTTPStatus.OK, stored.content())

    def _list(self, query: dict[str, str]) -> None:
        after = query.get("continuation-token") or query.get("start-after", "")
        page = self.server.bucket.page(query.get("prefix", ""), after)
        items = [_LISTED.format(name, stored.size) for name, stored in page[:PAGE_OBJECTS]]
        if len(page) > PAGE_OBJECTS:
            items.append(f"<NextContinuationToken>{page[PAGE_OBJECTS - 1][0]}</NextContinuationToken>")
        content = f"<ListBucketResult>{''.join(items)}</ListBucketResult>".encode()
        self._count("LIST", max(after, query.get("prefix", "")), len(content))
        self._answer(HTTPStatus.OK, content)

    def do_PUT(self) -> None:
        content = self._body()
        self._count("PUT", self._key, len(content))
        if "if-none-match" in self.headers and self.server.bucket.get(self._key) is not None:
            self._refuse(HTTPStatus.PRECONDITION_FAILED, "PreconditionFailed")
        else:
            self.server.bucket.put(self._key, content)
            self._answer(HTTPStatus.OK)

    def do_POST(self) -> None:
        names = re.findall("<Key>(.*?)</Key>", self._body().decode())
        self._count("DELETE", names[0], 0)
        if all(map(self.server.bucket.delete, names)):
            deleted = "".join(f"<Deleted><Key>{name}</Key></Deleted>" for name in names)
            self._answer(HTTPStatus.OK, f"<DeleteResult>{deleted}</DeleteResult>".encode())
        else:
            self._refuse(HTTPStatus.CONFLICT, "SegmentOfTheHistory")

    def log_message(self, *_: object) -> None:
        """Log nothing."""


@contextmanager
def counting_bucket() -> Iterator[CountingBucket]:
    """Serve an empty bucket as LOCATION, in threads of this process."""
    with _Server(("127.0.0.1", 0), _Handler) as server:
        server.bucket = CountingBucket()
        server.bucket.endpoint = f"http://127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield server.bucket
        finally:
            server.shutdown()
            thread.join()
