"""A slow worker: it takes one job of each queue, says so, and holds them until its input ends.

Arguments: an address, and the queues.
"""

import sys
from contextlib import ExitStack

from penstock.client import blocking
from tests.suites.second_site.events import LONG_MS, ORDERS

HOLDS = "it holds its jobs"

if __name__ == "__main__":
    with ExitStack() as workers:
        for queue in sys.argv[2:]:
            times = dict.fromkeys(("lease_ms", "max_poll_interval_ms", "request_timeout_ms"), LONG_MS)
            worker = workers.enter_context(blocking.Consumer(sys.argv[1], queue=queue, topics=[ORDERS], **times))
            while not worker.poll(1):
                pass
        print(HOLDS, flush=True)
        sys.stdin.read()
