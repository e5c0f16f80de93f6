"""Programs that know one address, while the proxy reloads or restarts and the nodes restart in turn or freeze.

"Nothing is lost or doubled" means: the log has each number that a program has published exactly once, and the program
has processed each record of the log exactly once, in the order of its partition. The group may send a record again;
the program skips it by its offset.
"""

import os
import signal
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Any

import grpc

from penstock.v1.group_service_pb2 import DeleteGroupRequest
from penstock.v1.group_service_pb2_grpc import GroupServiceStub
from penstock.v1.queue_service_pb2 import CreateQueueRequest, DeleteQueueRequest
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from penstock.v1.topic_service_pb2 import ListTopicsRequest
from penstock.v1.topic_service_pb2_grpc import TopicServiceStub
from tests.suites.proxies.programs import Program
from tests.suites.proxies.proxy import Proxy
from tests.suites.proxies.site import HOSTS, WAIT_S, Site, new_name, wait_until
from tests.suites.proxies.waits import BACKLOG

RETRY = "trying again"
"""What the examples say before they repeat a call."""


@contextmanager
def _started(
    site: Site, program: Program, outputs: tuple[int | IO[str], IO[str]], *arguments: str
) -> Iterator[subprocess.Popen[str]]:
    environment = os.environ | site.environment
    environment["PENSTOCK_BOOTSTRAP"] = site.address.replace("127.0.0.1", "localhost")  # Node.js wants a name for TLS
    with subprocess.Popen(
        [*program.command, *arguments], cwd=program.folder, env=environment, text=True,
        stdin=subprocess.PIPE, stdout=outputs[0], stderr=outputs[1],
    ) as process:  # fmt: skip
        limit = threading.Timer(5 * WAIT_S, process.kill)
        limit.start()
        try:
            yield process
        finally:
            limit.cancel()
            process.kill()


class _Counter:
    """A running counter.go or counter.js, with a topic of its own."""

    def __init__(self, site: Site, program: Program, stack: ExitStack) -> None:
        self._site, self._topic = site, site.create_topic(new_name("numbers"))
        self._output: Path = site.cluster.home / f"{self._topic}.log"
        output = stack.enter_context(self._output.open("w"))
        self._process = stack.enter_context(_started(site, program, (output, output), self._topic))

    def said(self, word: str) -> list[list[str]]:
        """Return the rest of each line that begins with this word."""
        text = self._output.read_text()
        assert self._process.poll() is None, f"the program has ended:\n{text[-1000:]}"
        return [rest for first, *rest in filter(None, map(str.split, text.split("\n")[:-1])) if first == word]

    def wait_for_more(self) -> None:
        """Return when it has processed further records."""
        before = len(self.said("processed"))
        wait_until(lambda: len(self.said("processed")) > before + 20, what=f"more is processed in {self._output}")

    def node_id(self) -> int:
        """Return the node that has sent its latest records. A position ends with the node, the stream and a number."""
        return int(self.said("position")[-1][0].split(":")[-3])

    def wait_for_another_node(self, node_id: int) -> None:
        """Return when it has given up the stream of this frozen node, and has got a new record from another one."""
        wait_until(lambda: self.said("repeated"), what=f"the stream is given up in {self._output}")
        self._site.publish(self._topic, ["late"], next(other for other in HOSTS if other != node_id))
        wait_until(
            lambda: self.said("processed")[-1][-1] == "late", what=f"the new record is processed in {self._output}"
        )
        assert self.node_id() != node_id

    def finish(self) -> str:
        """End its publishing, compare what it did with the log, and return the counts."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        wait_until(lambda: self.said("published"), what=f"publishing ends in {self._output}")
        count, log = int(self.said("published")[0][0]), self._site.log(self._topic)
        assert sorted(int(record.value_text) for record in log) == list(range(count)), "the log differs"
        wait_until(lambda: len(self.said("processed")) >= count, what=f"all is processed in {self._output}")
        expected = [[str(record.partition), str(record.offset), record.value_text] for record in log]
        processed, in_log = (sorted(rows, key=lambda row: row[0]) for rows in (self.said("processed"), expected))
        assert processed == in_log, "what was processed differs from the log"
        repeated = dict(Counter(" ".join(words) for words in self.said("repeated")))
        return f"{count} records, {len(self.said('skipped'))} skipped, repeated {repeated}"


@contextmanager
def _failures_of_calls(site: Site) -> Iterator[list[str]]:
    """Make calls without repeating any, and collect their errors."""
    failures, has_ended = list[str](), threading.Event()

    def call() -> None:
        with site.channel() as channel:
            while not has_ended.wait(0.02):
                try:
                    TopicServiceStub(channel).ListTopics(ListTopicsRequest(page_size=1), timeout=WAIT_S)
                except grpc.RpcError as error:
                    failures.append(f"{error.code().name}: {error.details()}")

    thread = threading.Thread(target=call)
    thread.start()
    try:
        yield failures
    finally:
        has_ended.set()
        thread.join()


def count_through_restarts(site: Site, proxy: Proxy, programs: Mapping[str, Program]) -> str:
    """Reload the proxy before each node's restart; then kill a node, and the proxy. Return the counts."""
    with ExitStack() as stack:
        counters = {name: _Counter(site, program, stack) for name, program in programs.items()}

        def go_on() -> None:
            for counter in counters.values():
                counter.wait_for_more()

        failures = list[str]()
        for node_id in HOSTS:
            go_on()
            proxy.reload()
            go_on()
            with _failures_of_calls(site) as failed:
                assert not site.cluster.stop([node_id], WAIT_S)
            failures += failed
            site.start([node_id])
        go_on()
        site.cluster.kill(2)
        site.start([2])
        go_on()
        proxy.kill()
        proxy.start()
        go_on()
        counts = [f"{name}: {counter.finish()}" for name, counter in counters.items()]
    assert not failures or proxy.program == "nginx", failures  # nginx does not check health
    return "; ".join([*counts, f"{len(failures)} other calls failed while a node stopped"])


def count_through_a_freeze(site: Site, _: Proxy, programs: Mapping[str, Program]) -> str:
    """Freeze the node of each program's stream, until the program reads from another one. Return what it repeated."""
    repeated = []
    for name, program in programs.items():
        with ExitStack() as stack:
            counter = _Counter(site, program, stack)
            counter.wait_for_more()
            counter.finish()
            time.sleep(2)  # the last Acknowledge is answered: its failure would end the stream too
            with frozen(site, node_id := counter.node_id()):
                counter.wait_for_another_node(node_id)
            repeated.append(f"{name} repeated {counter.said('repeated')}")
    return "; ".join(repeated)


@contextmanager
def frozen(site: Site, node_id: int) -> Iterator[None]:
    """Stop a node's process for a while. Its connections stay open."""
    assert site.cluster.signal(node_id, signal.SIGSTOP)
    try:
        yield
    finally:
        site.cluster.signal(node_id, signal.SIGCONT)
        wait_until(lambda: all(map(site.is_ready, HOSTS)), what="all nodes are ready")


def _lines_through_a_restart(site: Site, proxy: Proxy, program: Program) -> list[str]:
    """Run an example to its end, and restart the proxy after its first record. It waits while its output is unread."""
    errors = site.cluster.home / f"{new_name('errors')}.log"
    with (
        errors.open("w") as file,
        ThreadPoolExecutor(1) as threads,
        _started(site, program, (subprocess.PIPE, file)) as process,
    ):
        assert process.stdout is not None
        first = process.stdout.readline()
        assert first, errors.read_text()
        time.sleep(1)  # the buffers on the way fill
        proxy.kill()
        rest = threads.submit(process.stdout.readlines)
        try:
            wait_until(lambda: RETRY in errors.read_text() or rest.done(), what=f"a call is repeated in {errors}")
        finally:
            proxy.start()
        lines = [first, *rest.result()]
        assert process.wait() == 0, errors.read_text()
    assert RETRY in errors.read_text()
    assert "deadline" not in errors.read_text().lower(), "a call has stood still"
    return [line.rstrip("\n") for line in lines]


def example_reads_all_once(site: Site, proxy: Proxy, program: Program) -> None:
    """An example publishes one order, and prints each record of the log once."""
    with site.direct() as channel:
        wait_until(lambda: _has_no_group(channel), what="the group billing is deleted")
    before = len(site.log(BACKLOG))
    printed = _lines_through_a_restart(site, proxy, program)
    log = [f"{record.key_text} {record.value_text}" for record in site.log(BACKLOG)]
    assert len(log) == before + 1
    differences = (Counter(printed) - Counter(log)) + (Counter(log) - Counter(printed))
    assert not differences, f"{len(differences)} lines differ from the log, as {next(iter(differences))[:200]}"


def _has_no_group(channel: Any) -> bool:
    try:
        GroupServiceStub(channel).DeleteGroup(DeleteGroupRequest(group_id="billing"), timeout=WAIT_S)
    except grpc.RpcError as error:
        return bool(error.code() is grpc.StatusCode.NOT_FOUND)
    return True


def worker_does_all(site: Site, proxy: Proxy, program: Program) -> None:
    """A worker does each job. It waits for jobs longer than a lease lasts, so those of a lost answer come again."""
    with site.direct() as channel:
        stub = QueueServiceStub(channel)
        with suppress(grpc.RpcError):  # the first worker finds none
            stub.DeleteQueue(DeleteQueueRequest(queue="packing", force=True), timeout=WAIT_S)
        stub.CreateQueue(CreateQueueRequest(queue="packing", settings={"lease": {"seconds": 4}}), timeout=WAIT_S)
    packed = set(_lines_through_a_restart(site, proxy, program))
    assert packed == {f"packed {record.value_text}" for record in site.log(BACKLOG)}
