"""Runs all checks on a cluster without TLS and on one with it, and prints each result when it is there."""

import re
import sys
import time
import traceback
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from penstock.client.local.ports import free_ports
from tests.suites import running
from tests.suites.proxies import calls, programs, restarts, waits
from tests.suites.proxies.proxy import FILES, Proxy, check_installed
from tests.suites.proxies.site import Site, site
from tests.suites.results import Outcome, Result

Check = Callable[[], str | None]
"""Raises if it fails. It may return statistics."""
EXAMPLES = {
    "Python": partial(programs.python, "orders"),
    "Node.js": partial(programs.node, "orders"),
    "Go": partial(programs.go, ""),
    "Java": programs.java,
    "Rust": programs.rust,
}
WORKERS = {"Python": partial(programs.python, "worker"), "Go": partial(programs.go, "worker")}
COUNTERS = {"Go": partial(programs.go, "counter"), "Node.js": partial(programs.node, "counter")}


def run(files: Collection[str] = FILES, only: str = "") -> list[Result]:
    """Check these files. `only`: a pattern for the names of the checks. Raises UnavailableError."""
    if sys.platform != "linux":
        raise running.UnavailableError("the nodes need several addresses on loopback, as Linux has them")
    programs.copy_sources()
    results = [_result(f"{file}/installed", partial(check_installed, file)) for file in files]
    usable = [file for file, result in zip(files, results, strict=True) if result.outcome is Outcome.PASSED]
    results = [result for result in results if result.outcome is not Outcome.PASSED]
    for with_tls in (False, True):
        if chosen := [file for file in usable if FILES[file] is with_tls]:
            with site(running.FOLDER / "proxies" / ("tls" if with_tls else "plain"), with_tls=with_tls) as nodes:
                nodes.create_topic(waits.BACKLOG, values=waits.BACKLOG_VALUES)
                results += _wait_side_by_side(nodes, chosen, only)
                for file in chosen:
                    results += _at_the_advertised_address(nodes, file, only)
    return results


def _wait_side_by_side(nodes: Site, files: Collection[str], only: str) -> list[Result]:
    """Each proxy has a port of its own here. These calls do not look at what the nodes advertise."""
    with ExitStack() as stack:
        checks: dict[str, Check] = {}
        for file in files:
            for kind, cases in (
                ("waits", waits.WITH_THE_FILES),
                ("waits with usual timeouts", waits.WITH_USUAL_TIMEOUTS),
            ):
                address = f"127.0.0.1:{free_ports(1)[0]}"
                if found := _chosen(
                    f"{file}/{kind}", {name: partial(case, nodes, address) for name, case in cases.items()}, only
                ):
                    stack.enter_context(Proxy(nodes, file, address, is_usual=cases is waits.WITH_USUAL_TIMEOUTS))
                    checks |= found
        with ThreadPoolExecutor(len(checks) or 1) as threads:
            return list(threads.map(_result, checks, checks.values()))


def _at_the_advertised_address(nodes: Site, file: str, only: str) -> list[Result]:
    with Proxy(nodes, file, nodes.address) as proxy:
        checks: dict[str, Check] = {name: partial(check, nodes) for name, check in calls.CHECKS.items()}
        checks["Go and Node.js through restarts"] = partial(_count, restarts.count_through_restarts, nodes, proxy)
        checks["Go and Node.js with a frozen node"] = partial(_count, restarts.count_through_a_freeze, nodes, proxy)
        results = [_result(*check) for check in _chosen(file, checks, only).items()]
    if nodes.tls is None or "passthrough" in file:  # the examples use TLS, and a proxy of HTTP/2 is harder on them
        return results
    with Proxy(nodes, file, nodes.address, is_usual=True) as proxy:
        checks = {}
        for name, build in EXAMPLES.items():
            checks[f"the example in {name}"] = partial(
                _with_built, restarts.example_reads_all_once, nodes, proxy, build
            )
        for name, build in WORKERS.items():
            checks[f"the worker in {name}"] = partial(_with_built, restarts.worker_does_all, nodes, proxy, build)
        return results + [_result(*check) for check in _chosen(file, checks, only).items()]


def _count(check: Callable[[Site, Proxy, Mapping[str, programs.Program]], str], nodes: Site, proxy: Proxy) -> str:
    return check(nodes, proxy, {name: build() for name, build in COUNTERS.items()})


def _with_built(
    check: Callable[[Site, Proxy, programs.Program], None],
    nodes: Site,
    proxy: Proxy,
    build: Callable[[], programs.Program],
) -> None:
    check(nodes, proxy, build())


def _chosen(prefix: str, checks: Mapping[str, Check], only: str) -> dict[str, Check]:
    return {f"{prefix}/{name}": check for name, check in checks.items() if re.search(only, f"{prefix}/{name}")}


def _result(name: str, check: Check) -> Result:
    began = time.monotonic()
    try:
        outcome, said = Outcome.PASSED, check() or ""
    except running.UnavailableError as error:
        outcome, said = Outcome.SKIPPED, str(error)
    except Exception:  # noqa: BLE001  it is reported, and the other checks go on
        outcome, said = Outcome.FAILED, traceback.format_exc()
    shown = said.strip().rpartition("\n")[2] if outcome is Outcome.FAILED else said
    print(f"  {outcome:8} {name} ({time.monotonic() - began:.0f} s) {shown}".rstrip() + "\n", end="", flush=True)
    return Result(name, outcome, said)
