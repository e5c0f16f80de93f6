"""`tuples.new` skips constructors, so the type checker must refuse what they would."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from penstock.protocol import tuples

PROGRAM = """
from typing import NamedTuple

class Span(NamedTuple):
    start: int
    name: str | None = None

whole: Span = new(Span, (1, None))
short = new(Span, (1,))
long = new(Span, (1, None, 2))
swapped = new(Span, ("a", 1))
"""


@pytest.mark.long
def test_mypy_refuses_fields_that_do_not_fit(tmp_path: Path) -> None:
    pytest.importorskip("mypy", reason="`make check` installs mypy")
    source = Path(tuples.__file__).read_text() + PROGRAM
    command = [sys.executable, "-m", "mypy", "--strict", "-c", source]
    said = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    refused = {source.splitlines()[int(line) - 1].split()[0] for line in re.findall(r":(\d+): error", said)}
    assert refused == {"short", "long", "swapped"}
