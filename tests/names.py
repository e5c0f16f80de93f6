"""Names of topics, groups and queues for tests that share a cluster.

A name chooses its coordinator. So it depends on the test alone, and not on what its process has run before.
"""

import os
import zlib
from collections import defaultdict
from itertools import count

_numbers = defaultdict(count)


def new_name(stem):
    """Return a name that no other test gets. Those of one test and stem sort in the order in which they were made."""
    test = os.environ["PYTEST_CURRENT_TEST"].rpartition(" ")[0]  # without its phase
    return f"{stem}-{zlib.crc32(test.encode()):08x}-{next(_numbers[test]):03}"
