"""Repeatable benchmarks.

The modules in this folder compare Penstock with other systems: `workloads` says what is measured, and `system` how a
system is run. The folders in SUBJECTS hold programs that each measure one thing.
"""

from pathlib import Path

SUBJECTS = ("availability", "clients", "consumers", "load", "metadata", "mirrors", "requests", "storage")

# A command does not name the folder: `python -m benchmarks.failover` runs availability/failover.py. An import must name
# it, or Python would load the module a second time. tests/benchmarks/test_programs.py checks that.
__path__ += [str(Path(__file__).parent / subject) for subject in SUBJECTS]
