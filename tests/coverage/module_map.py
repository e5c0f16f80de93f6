"""map.json: for each module, the test files that run its functions. `make coverage` writes it.

`seconds` lists the test files that have a record, and how long each took. In `modules`, "5:0-2,7 1f:9" says that the
test files number 0 to 2 and 7 of that list run the functions of the mask 0x5, and number 9 those of 0x1f. Bit n stands
for the module's n-th function. The masks only order the tests, so it does no harm that they age with the code.
"""

import ast
import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import groupby
from pathlib import Path

from tests import durations

PATH = Path(__file__).with_name("map.json")
START_S = 2.0
"""What pytest takes to start. The seconds in the map include it."""


@dataclass
class ModuleMap:
    """The content of map.json. It may lack files, and name some that are gone."""

    seconds: dict[str, float] = field(default_factory=dict)
    modules: dict[str, dict[str, int]] = field(default_factory=dict)
    """For each module, the mask of the functions that each test file runs."""

    def renew(self, test: str, seconds: float, masks: Mapping[str, int]) -> None:
        """Replace the record of one test file."""
        self.seconds[test] = round(seconds, 1)
        for tests in self.modules.values():
            tests.pop(test, None)
        for module, mask in masks.items():
            self.modules.setdefault(module, {})[test] = mask

    def only(self, exists: Callable[[str], bool]) -> "ModuleMap":
        """Return the map without the files that are gone."""
        seconds = {test: took for test, took in self.seconds.items() if exists(test)}
        modules = {
            module: {test: mask for test, mask in tests.items() if test in seconds}
            for module, tests in self.modules.items()
            if exists(module)
        }
        return ModuleMap(seconds, {module: tests for module, tests in modules.items() if tests})

    def expected_seconds(self, tests: Iterable[str]) -> dict[str, float]:
        """Return how long each test file takes. Without a record here, the durations of CI's tiers tell."""
        tiers = durations.recorded().values()

        def in_tiers(test: str) -> float:
            known = [tier[name] for tier in tiers if (name := test.removeprefix("tests/")) in tier]
            return START_S + (sum(known) if known else durations.USUAL_S)

        return {test: self.seconds.get(test) or in_tiers(test) for test in tests}

    def text(self) -> str:
        """Encode the map, with a line for each test file and each module."""
        seconds = dict(sorted(self.seconds.items()))
        numbers = {test: number for number, test in enumerate(seconds)}
        modules = {}
        for module, tests in sorted(self.modules.items()):
            by_mask = defaultdict(list)
            for test, mask in sorted(tests.items()):
                by_mask[mask].append(numbers[test])
            modules[module] = " ".join(f"{mask:x}:{','.join(_ranges(some))}" for mask, some in by_mask.items())
        return json.dumps({"seconds": seconds, "modules": modules}, indent=0) + "\n"


def parse(text: str) -> ModuleMap:
    """Decode a map."""
    content = json.loads(text)
    tests = list(content["seconds"])
    modules = {
        module: {
            tests[number]: int(mask, 16)
            for mask, ranges in (group.split(":") for group in groups.split())
            for number in _numbers(ranges)
        }
        for module, groups in content["modules"].items()
    }
    return ModuleMap(content["seconds"], modules)


def load() -> ModuleMap:
    """Read map.json. Without it, the map is empty."""
    return parse(PATH.read_text()) if PATH.exists() else ModuleMap()


def _ranges(numbers: list[int]) -> Iterator[str]:
    for _, run in groupby(enumerate(numbers), lambda pair: pair[1] - pair[0]):
        first, *others = (number for _, number in run)
        yield f"{first}-{others[-1]}" if others else str(first)


def _numbers(ranges: str) -> Iterator[int]:
    for one in ranges.split(","):
        first, _, last = one.partition("-")
        yield from range(int(first), int(last or first) + 1)


def function_bits(source: str | bytes) -> dict[int, int]:
    """Return the bit of its function for each line of a function's body. A line that has the `def` too is left out."""
    functions = [one for one in ast.walk(ast.parse(source)) if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef)]
    return {  # an inner function comes later, and so replaces the outer one
        line: 1 << number
        for number, function in enumerate(sorted(functions, key=lambda function: function.lineno))
        for line in range(max(function.body[0].lineno, function.lineno + 1), (function.end_lineno or 0) + 1)
    }
