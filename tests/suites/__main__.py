"""Run the test suites of other projects' Kafka clients and tools, and applications, against a real cluster;
and the judges of HTTP/2 and gRPC against a node's server.

    python -m tests.suites [SUITE ...]

The suites are fetched into build/suites or the cache of their own package manager, in pinned versions. One that cannot
be had is skipped, and says why. known-differences.txt lists what is known to fail.

Exit codes: 0 all went as the list says, 1 something else failed, 130 interrupted.
"""

import argparse
import os
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.suites import (
    aiokafka_suite,
    conda,
    confluent_kafka_suite,
    franz_go,
    grpc_judges,
    kafka_go,
    kafka_python,
    kafka_tools,
    nearest,
    running,
    sarama,
    share_consumers,
    tiers,
)
from tests.suites.applications import airflow, debezium, flink, mirror_maker, quix, spark
from tests.suites.celery_transport import celery_suite, kombu_suite
from tests.suites.chart import suite as chart
from tests.suites.churn import suite as churn
from tests.suites.frameworks import suite as frameworks
from tests.suites.known import Comparison, Known, compare, parse
from tests.suites.move import suite as move
from tests.suites.programs import suite as programs
from tests.suites.proxies import suite as proxies
from tests.suites.results import Outcome, Result
from tests.suites.second_site import suite as second_site

LIST = Path(__file__).with_name("known-differences.txt")
SUITES: dict[str, Callable[[], list[Result]]] = {
    "franz-go": franz_go.run,
    "kafka-python": kafka_python.run,
    "kafka-tools": kafka_tools.run,
    "aiokafka": aiokafka_suite.run,
    "confluent-kafka": confluent_kafka_suite.run,
    "kafka-go": kafka_go.run,
    "sarama": sarama.run,
    "celery": celery_suite.run,
    "kombu": kombu_suite.run,
    "airflow": airflow.run,
    "conda": conda.run,
    "share-consumers": share_consumers.run,
    "churn": churn.run,
    "programs": programs.run,
    "frameworks": frameworks.run,
    "debezium": debezium.run,
    "flink": flink.run,
    "spark": spark.run,
    "quix-streams": quix.run,
    "mirror-maker": mirror_maker.run,
    "kafka-move": move.run,
    "second-site": second_site.run,
    "nearest": nearest.run,
    "tiers": tiers.run,
    "proxies": proxies.run,
    "chart": chart.run,
    "h2spec": grpc_judges.run_h2spec,
    "grpc-interop": grpc_judges.run_interop,
}
SHOWN_LINES = 15
"""How much is shown of what a failed test said. The logs have everything."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.suites", description="Run the suites of other projects.")
    parser.add_argument("suites", nargs="*", metavar="SUITE", help=f"{', '.join(SUITES)}; default: all")
    asked = parser.parse_args(arguments).suites
    if unknown := set(asked) - set(SUITES):
        parser.error(f"there is no suite {', '.join(sorted(unknown))}; there are {', '.join(SUITES)}")
    os.environ["no_proxy"] = "localhost,127.0.0.1"  # the cluster's nodes and their clients are on this machine
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # what was started ends in either case
    running.FOLDER.mkdir(parents=True, exist_ok=True)
    known = parse(LIST.read_text())
    try:
        went_well = [_run(suite, known) for suite in asked or SUITES]
    except KeyboardInterrupt:
        return 130
    return 0 if all(went_well) else 1


def _run(suite: str, known: Sequence[Known]) -> bool:
    """Run one suite and print what it found. Returns whether that is what the list says."""
    print(f"{suite}: running", flush=True)
    try:
        results = SUITES[suite]() or [Result(suite, Outcome.FAILED, "no test ran")]
    except running.UnavailableError as error:
        print(f"{suite}: skipped, because {error}", flush=True)
        return True
    found = compare(suite, results, known)
    _show(suite, found)
    return not found.unexpected


def _show(suite: str, found: Comparison) -> None:
    for result, entry in found.expected:
        print(f"  known    {result.test}: {entry.reason}")
    for entry in found.outdated:
        print(f"  outdated {entry.pattern}: it does not fail any more, so take it from {LIST.name}")
    for result in found.unexpected:
        print(f"  FAILED   {result.test}")
        print("".join(f"    {line}\n" for line in result.said.splitlines()[-SHOWN_LINES:]), end="")
    counts = f"{found.passed} passed, {len(found.expected)} failed as known, {found.skipped} skipped"
    print(f"{suite}: {counts}, {len(found.unexpected)} FAILED; logs: {running.FOLDER}", flush=True)


if __name__ == "__main__":
    sys.exit(main())
