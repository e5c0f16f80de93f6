"""Play a churn with another seed, length or server than `make suites` does.

Exit codes: 0 all groups passed, 1 one failed, 2 it cannot be played, 130 interrupted.
"""

import argparse
import shutil
import signal
import sys
from collections.abc import Sequence

from penstock.client.local.cluster import PENSTOCKD
from tests.suites import running
from tests.suites.churn import suite
from tests.suites.results import Outcome

MIN_SECONDS, MAX_SECONDS = 10, 600


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.suites.churn", description=__doc__)
    parser.add_argument("--seed", type=int, default=suite.SEED, help="default: %(default)s")
    parser.add_argument("--seconds", type=int, default=suite.SECONDS, help="length of the plan; default: %(default)s")
    parser.add_argument("--penstockd", metavar="PROGRAM", help="the server of another version; default: this one")
    parser.add_argument(
        "--reuse-kafka", action="store_true", help="take Kafka's history from an earlier run of this plan, if any"
    )
    asked = parser.parse_args(arguments)
    if not MIN_SECONDS <= asked.seconds <= MAX_SECONDS:
        parser.error(f"--seconds must be between {MIN_SECONDS} and {MAX_SECONDS}")
    if asked.penstockd and shutil.which(asked.penstockd) is None:
        parser.error(f"there is no program {asked.penstockd}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # what was started ends in either case
    try:
        program = [asked.penstockd] if asked.penstockd else PENSTOCKD
        results = suite.run(asked.seed, asked.seconds, program, reuse_kafka=asked.reuse_kafka)
    except running.UnavailableError as error:
        print(f"the churn cannot be played, because {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
    failed = [result for result in results if result.outcome is Outcome.FAILED]
    for result in failed:
        print("".join(f"  FAILED {result.test}: {line}\n" for line in result.said.splitlines()), end="")
    print(f"{len(results) - len(failed)} groups passed, {len(failed)} FAILED; histories and logs: {suite.LAST}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
