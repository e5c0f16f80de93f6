"""Run some of the programs, or run them without Kafka.

Exit codes: 0 all passed, 1 one failed, 2 they cannot be run, 130 interrupted.
"""

import argparse
import os
import signal
import sys
from collections.abc import Sequence

from tests.suites import running
from tests.suites.programs import catalogue, kept, suite
from tests.suites.results import Outcome


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.suites.programs", description=__doc__)
    for option, all_ in (("--clients", [*map(str, catalogue.Client)]), ("--programs", catalogue.NAMES)):
        parser.add_argument(
            option, nargs="+", choices=all_, default=all_, metavar="NAME", help=f"{', '.join(all_)}; default: all"
        )
    kafka = parser.add_mutually_exclusive_group()
    kafka.add_argument("--without-kafka", action="store_true", help=f"compare with {kept.FILE.name}")
    kafka.add_argument("--renew", action="store_true", help="write into that file what the programs see on Kafka")
    asked = parser.parse_args(arguments)
    if not (programs := catalogue.programs(asked.clients, asked.programs)):
        parser.error("none of these clients has one of these programs")
    os.environ["no_proxy"] = "localhost,127.0.0.1"  # the nodes and their clients are on this machine
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # what was started ends in either case
    try:
        results = suite.run(programs, with_kafka=not asked.without_kafka, renew=asked.renew)
    except running.UnavailableError as error:
        print(f"the programs cannot be run, because {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
    failed = [result for result in results if result.outcome is Outcome.FAILED]
    for result in failed:
        print("".join(f"  FAILED {result.test}: {line}\n" for line in result.said.splitlines()), end="")
    print(f"{len(results) - len(failed)} passed, {len(failed)} FAILED; events and logs: {suite.FOLDER}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
