"""The process of a chaos run that needs its own network and mount namespaces. `Run` starts it and pipes it options.

It prints its progress, and leaves the verdict in the run's folder. If the run cannot start, its last line says why.
"""

import pickle
import signal
import sys
from dataclasses import replace

from penstock.chaos.run import NOT_STARTED, Run, RunError, RunOptions


def main() -> int:
    """Perform the run."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    options: RunOptions = pickle.load(sys.stdin.buffer)  # noqa: S301  from the program that has started this one
    try:
        Run(replace(options, say=lambda line: print(line, flush=True))).perform()
    except RunError as error:
        print(NOT_STARTED + " ".join(str(error).split()))
        return 1
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    return 0


if __name__ == "__main__":
    sys.exit(main())
