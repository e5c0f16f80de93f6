"""Runs penstockd, whose conversion of the store hangs after its first portion.

python -m tests.node.parts.converting_node start --config FILE
"""

import sys
import threading
from unittest import mock

from penstock.node.main import main
from penstock.storage import conversion

HANGS = "a portion was converted"


def hang(_):
    print(HANGS, file=sys.stderr, flush=True)
    threading.Event().wait()


if __name__ == "__main__":
    with mock.patch.object(conversion._BatchConversion, "_report", hang):
        main()
