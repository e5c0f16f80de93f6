"""Which code the tests run (`make coverage`), and which tests run a module (`make test-for`).

docs/internals/coverage.md describes both commands.

| module | job |
| --- | --- |
| `measure` | the command `make coverage` |
| `probe` | measures one process |
| `records` | what each test file has reached, in build/coverage |
| `reports` | what the records leave out |
| `module_map` | map.json: the test files that run each module's functions |
| `run_for` | the command `make test-for` |
| `references` | which files import or name a file |
| `choice` | chooses the test files for a change, and their order |
| `processes` | runs each test file in a pytest of its own |
| `deliberate_bugs` | leaves out the tests that break the code on purpose |
"""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
