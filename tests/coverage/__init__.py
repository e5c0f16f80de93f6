"""Which code the tests run: `make coverage`, which docs/internals/coverage.md describes.

| module | job |
| --- | --- |
| `measure` | the command `make coverage` |
| `probe` | measures one process |
| `records` | what each test file has reached, in build/coverage |
| `reports` | what the records leave out |
| `files` | the files of the checkout |
| `processes` | runs each test file in a pytest of its own |
| `deliberate_bugs` | leaves out the tests that break the code on purpose |
"""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
