"""Lose a site under running programs, with other seeds, more nodes or a deliberate bug.

Exit codes: 0 all held, or the bug was found; 1 not so; 2 it cannot be run; 130 interrupted.
"""

import argparse
import os
import signal
import sys
from collections.abc import Sequence

from tests.suites import running
from tests.suites.results import Outcome
from tests.suites.second_site import broken, suite


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.suites.second_site", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=int, default=[1], metavar="SEED", help="a run for each; default: 1")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1, help="of each site; default: %(default)s")
    parser.add_argument("--client", action="append", choices=suite.CLIENTS, help="repeatable; default: all")
    parser.add_argument("--bug", choices=broken.BUGS, help="build it in; the first loss is behind an open transaction")
    asked = parser.parse_args(arguments)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # what was started ends in either case
    os.environ["no_proxy"] = "localhost,127.0.0.1"
    try:
        went_well = [_run(seed, asked) for seed in asked.seeds]
    except running.UnavailableError as error:
        print(f"it cannot be run, because {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
    return 0 if all(went_well) else 1


def _run(seed: int, asked: argparse.Namespace) -> bool:
    plan = suite.draw(seed)._replace(nodes=asked.nodes, clients=list(dict.fromkeys(asked.client or suite.CLIENTS)))
    if bug := broken.BUGS.get(asked.bug):
        program = {"server" if bug.is_of_nodes else "command": (sys.executable, "-m", broken.__name__, asked.bug)}
        plan = plan._replace(there=plan.there._replace(behind_transaction=True), **program)
    print(f"seed {seed}\n  there: {plan.there}\n  back:  {plan.back}", flush=True)
    folder = running.FOLDER / f"second-site-{seed}"
    results = suite.run(plan, folder)
    failed = [result for result in results if result.outcome is Outcome.FAILED]
    for result in failed:
        print("".join(f"  FAILED {result.test}: {line}\n" for line in result.said.splitlines()), end="")
    print(f"{len(results) - len(failed)} passed, {len(failed)} FAILED; logs: {folder}", flush=True)
    return any(one.test.endswith(bug.fails) for one in failed) if bug else not failed


if __name__ == "__main__":
    sys.exit(main())
