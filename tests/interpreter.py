"""The Python that runs the programs of the tests of forks, timers and installations. The suite `conda` sets it."""

import os
import sys

VARIABLE = "PENSTOCK_TEST_PYTHON"
PYTHON = os.environ.get(VARIABLE, sys.executable)
