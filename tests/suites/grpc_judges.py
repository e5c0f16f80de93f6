"""h2spec and gRPC's interoperability client, against a node's server on the event loop.

It runs with each library for HTTP/2, with TLS and without.
grpc_tools/go.mod pins both. The server has a node's limits and ports, and the service that the client expects.
"""

import asyncio
import re
import subprocess
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple
from xml.etree import ElementTree as ET

import grpc
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from penstock.client.local.ports import free_ports
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.process.event_loop import NodeEventLoop
from penstock.node.services.rpc.server import LOOPBACK, GrpcListener, new_server
from penstock.node.settings.config import Endpoint
from penstock.node.settings.tls import ClientTlsSettings
from penstock.protocol.http2.library import MissingLibraryError, load_nghttp2
from tests.certificates import Authority
from tests.nghttp2 import http2_by
from tests.suites import running
from tests.suites.results import Outcome, Result

PINNED = Path(__file__).with_name("grpc_tools")
TIMEOUT_S = 300
SERVICE = "grpc.testing.TestService"
CASES = (
    "empty_unary", "large_unary", "client_streaming", "server_streaming", "ping_pong", "empty_stream",
    "timeout_on_sleeping_server", "cancel_after_begin", "cancel_after_first_response", "status_code_and_message",
    "special_status_message", "custom_metadata", "unimplemented_method", "unimplemented_service", "rpc_soak",
    "channel_soak",
)  # fmt: skip
"""All that need neither a cloud's credentials nor a load balancer."""
_CODES = {code.value[0]: code for code in grpc.StatusCode}


class Target(NamedTuple):
    """Where the server listens."""

    name: str
    port: int
    ca: Path | None
    """None: without TLS."""


def run_h2spec() -> list[Result]:
    """Run all its tests, also the strict ones. Raises UnavailableError."""
    program = _built("github.com/summerwind/h2spec/cmd/h2spec")

    def judge(target: Target) -> Iterator[Result]:
        name = f"h2spec-{target.name.replace('/', '-')}"
        report = running.FOLDER / f"{name}.xml"
        report.unlink(missing_ok=True)
        command = [program, "--strict", f"--host={LOOPBACK}", f"--port={target.port}", f"--junit-report={report}"]
        command += ["--tls", "--insecure"] if target.ca else []
        running.run(command, running.FOLDER, running.FOLDER / f"{name}.log", TIMEOUT_S, {})
        yield from _of_h2spec(report.read_text()) if report.exists() else [Result("all", Outcome.FAILED, "no report")]

    return _against_server((), judge)


def _of_h2spec(report: str) -> Iterator[Result]:
    bare = re.sub(r"<(failure|error)>.*?</\1>", "<failure/>", report, flags=re.DOTALL)  # their text is not escaped
    for suite in ET.fromstring(bare).iter("testsuite"):
        for number, case in enumerate(suite.iter("testcase"), 1):
            outcome = Outcome.PASSED if case.find("skipped") is None else Outcome.SKIPPED
            outcome = outcome if case.find("failure") is None else Outcome.FAILED
            yield Result(f"{case.get('package')}/{number}", outcome, case.get("classname", ""))


def run_interop() -> list[Result]:
    """Run the cases. Raises UnavailableError."""
    program, described = _built("google.golang.org/grpc/interop/client"), running.FOLDER / "grpc-testing.binpb"
    running.fetched([_built("./descriptors"), str(described)])

    def judge(target: Target) -> Iterator[Result]:
        command = [program, f"--server_host={LOOPBACK}", f"--server_port={target.port}"]
        command += ["--soak_per_iteration_max_acceptable_latency_ms=60000", "--soak_overall_timeout_seconds=120"]
        command += ["--use_tls", "--use_test_ca", f"--ca_file={target.ca}"] if target.ca else []
        for case in CASES:
            done = subprocess.run(
                [*command, f"--test_case={case}"], capture_output=True, text=True, timeout=TIMEOUT_S, check=False
            )
            yield Result(case, Outcome.FAILED if done.returncode else Outcome.PASSED, done.stderr)

    return _against_server((_InteropService(described).handler(),), judge)


def _built(package: str) -> str:
    program = running.FOLDER / "grpc-tools" / package.rpartition("/")[2]
    running.fetched(["go", "build", "-o", str(program), package], PINNED)
    return str(program)


def _against_server(handlers: Sequence[Any], judge: Callable[[Target], Iterator[Result]]) -> list[Result]:
    try:
        load_nghttp2()
    except MissingLibraryError as error:
        raise running.UnavailableError(f"gRPC cannot run on the event loop: {error}") from error

    async def serve(library: str, tls: ClientListenerTls | None, ca: Path | None) -> list[Result]:
        with http2_by(library):
            server, (port,) = new_server(on_loop=True), free_ports(1)
        name = f"{library}/{'tls' if tls else 'plain'}"
        server.add_generic_rpc_handlers(handlers)
        listener = GrpcListener(server, Endpoint(LOOPBACK, port), "listen.client", tls)
        await listener.start()
        try:
            found = await asyncio.to_thread(list, judge(Target(name, port, ca)))
        finally:
            await listener.stop(None)
        return [Result(f"{name}/{one.test}", one.outcome, one.said) for one in found]

    with tempfile.TemporaryDirectory() as folder, asyncio.Runner(loop_factory=NodeEventLoop) as runner:
        authority = Authority(Path(folder))
        files = authority.issue("node")
        tls = ClientListenerTls(ClientTlsSettings(files.certificate, files.key))
        ways = product(("nghttp2", "h2"), ((None, None), (tls, authority.path)))
        return [result for library, security in ways for result in runner.run(serve(library, *security))]


class _InteropService:
    """The service that gRPC's interoperability tests describe."""

    def __init__(self, described: Path) -> None:
        pool = DescriptorPool()
        for file in FileDescriptorSet.FromString(described.read_bytes()).file:
            pool.Add(file)
        self._methods = pool.FindServiceByName(SERVICE).methods_by_name

    def handler(self) -> grpc.GenericRpcHandler:
        served = {
            "EmptyCall": (grpc.unary_unary_rpc_method_handler, self._empty),
            "UnaryCall": (grpc.unary_unary_rpc_method_handler, self._unary),
            "StreamingOutputCall": (grpc.unary_stream_rpc_method_handler, self._responses),
            "StreamingInputCall": (grpc.stream_unary_rpc_method_handler, self._sum),
            "FullDuplexCall": (grpc.stream_stream_rpc_method_handler, self._duplex),
        }
        handlers = {name: kind(behavior, *self._codec(name)) for name, (kind, behavior) in served.items()}
        return grpc.method_handlers_generic_handler(SERVICE, handlers)

    def _codec(self, name: str) -> tuple[Any, Any]:
        """Handlers return the fields of a response."""
        request, response = map(GetMessageClass, (self._methods[name].input_type, self._methods[name].output_type))
        return request.FromString, lambda fields: response(**fields).SerializeToString()

    async def _empty(self, _: Any, __: Any) -> dict[str, Any]:
        return {}

    async def _unary(self, request: Any, context: Any) -> dict[str, Any]:
        await _echo_metadata(context)
        await _echo_status(request, context)
        return {"payload": {"body": bytes(request.response_size)}}

    async def _responses(self, request: Any, context: Any) -> AsyncIterator[dict[str, Any]]:
        await _echo_status(request, context)
        for wanted in request.response_parameters:
            yield {"payload": {"body": bytes(wanted.size)}}

    async def _sum(self, requests: AsyncIterator[Any], _: Any) -> dict[str, Any]:
        return {"aggregated_payload_size": sum([len(request.payload.body) async for request in requests])}

    async def _duplex(self, requests: AsyncIterator[Any], context: Any) -> AsyncIterator[dict[str, Any]]:
        await _echo_metadata(context)
        async for request in requests:
            async for response in self._responses(request, context):
                yield response


async def _echo_metadata(context: Any) -> None:
    given = context.invocation_metadata()
    if initial := [entry for entry in given if entry.key == "x-grpc-test-echo-initial"]:
        await context.send_initial_metadata(initial)
    context.set_trailing_metadata([entry for entry in given if entry.key == "x-grpc-test-echo-trailing-bin"])


async def _echo_status(request: Any, context: Any) -> None:
    if request.response_status.code:
        await context.abort(_CODES[request.response_status.code], request.response_status.message)
