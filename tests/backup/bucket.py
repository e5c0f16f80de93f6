"""A bucket on loopback that can give the answers of a store in trouble, which moto never does."""

import re
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Literal, NamedTuple
from urllib.parse import parse_qsl, urlsplit

PAGE = 100


class Request(NamedTuple):
    method: str
    key: str
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes


Answer = tuple[int, bytes]
Fault = Answer | Literal["hang", "close", "cut", "stall"] | None


def error(status: int, code: str, message: str = "No.") -> Answer:
    text = f'<?xml version="1.0" encoding="UTF-8"?>\n<Error><Code>{code}</Code><Message>{message}</Message></Error>'
    return status, text.encode()


@dataclass
class Bucket:
    """`fault` is asked first for each request."""

    address: str = ""
    objects: dict[str, bytes] = field(default_factory=dict)
    requests: list[Request] = field(default_factory=list)
    fault: Callable[[Request], Fault] = lambda _: None
    page: int = PAGE
    order: Callable[[str], object] = str
    """The key by which it sorts its listings."""
    ignored: tuple[str, ...] = ()
    """The headers and parameters that it does not know."""
    pace: Callable[[], object] | None = None
    """It is called before each tenth of a body, in either direction."""

    def fail(self, *faults: Fault) -> None:
        """Answer the next requests so."""
        waiting = iter(faults)
        self.fault = lambda _: next(waiting, None)

    def answer(self, request: Request) -> Answer:
        if request.method == "PUT":
            if "if-none-match" in request.headers.keys() - self.ignored and request.key in self.objects:
                return error(412, "PreconditionFailed")
            self.objects[request.key] = request.body
            return 200, b""
        if request.method == "POST":
            for key in re.findall("<Key>(.*?)</Key>", request.body.decode()):
                self.objects.pop(key, None)
            return 200, b"<DeleteResult><Deleted><Key>any</Key></Deleted></DeleteResult>"
        if not request.key:
            return 200, self._page(request.query).encode()
        if request.key not in self.objects:
            return error(404, "NoSuchKey")
        if request.method == "DELETE":
            del self.objects[request.key]
            return 204, b""
        content = self.objects[request.key]
        if "range" not in request.headers:
            return 200, content
        first, last = map(int, re.findall(r"\d+", request.headers["range"]))
        return (206, content[first : last + 1]) if first < len(content) else error(416, "InvalidRange")

    def _page(self, query: dict[str, str]) -> str:
        after = "" if "start-after" in self.ignored else query.get("start-after", "")
        keys = sorted((key for key in self.objects if key.startswith(query["prefix"]) and key > after), key=self.order)
        if token := query.get("continuation-token"):
            keys = [key for key in keys if self.order(key) > self.order(token)]
        folders = set()
        if "delimiter" in query:
            folders = {key[: at + 1] for key in keys if (at := key.find("/", len(query["prefix"]))) >= 0}
            keys = [key for key in keys if not key.startswith(tuple(folders))]
        form = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
        items = "".join(form.format(key, len(self.objects[key])) for key in keys[: self.page])
        items += "".join(f"<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>" for folder in sorted(folders))
        more = f"<NextContinuationToken>{keys[self.page - 1]}</NextContinuationToken>" if keys[self.page :] else ""
        return f"<ListBucketResult>{items}{more}</ListBucketResult>"


@contextmanager
def serving(context: ssl.SSLContext | None = None) -> Iterator[Bucket]:
    bucket = Bucket()

    def paced(content: bytes) -> Iterator[bytes]:
        size = len(content) // (10 if bucket.pace else 1) + 1
        for at in range(0, len(content), size):
            if bucket.pace:
                bucket.pace()
            yield content[at : at + size]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urlsplit(self.path)
            headers = {name.lower(): value for name, value in self.headers.items()}
            body = b"".join(self.rfile.read(len(part)) for part in paced(bytes(int(headers.get("content-length", 0)))))
            if len(body) < int(headers.get("content-length", 0)):  # the client has given up
                return
            request = Request(self.command, url.path[1:].partition("/")[2], dict(parse_qsl(url.query)), headers, body)
            bucket.requests.append(request)
            fault = bucket.fault(request)
            if fault == "hang":
                self.rfile.read()  # until the client gives up
            elif fault != "close":
                status, content = fault if isinstance(fault, tuple) else bucket.answer(request)
                self.send_response(status)
                self.send_header("content-length", str(len(content) + (fault in {"cut", "stall"})))
                self.send_header("etag", '"1"')
                if status == 206:
                    first, size = int(re.findall(r"\d+", headers["range"])[0]), len(bucket.objects[request.key])
                    self.send_header("content-range", f"bytes {first}-{first + len(content) - 1}/{size}")
                self.end_headers()
                for part in paced(content):
                    self.wfile.write(part)
                if fault == "stall":
                    self.rfile.read()

        do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815  the names that the base class calls

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        bucket.address = f"{'http' if context is None else 'https'}://127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield bucket
        finally:
            server.shutdown()
            thread.join()
