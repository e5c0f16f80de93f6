"""Adds up the records of all test files, and reports what they leave out. coverage.py says what there is to reach."""

import configparser
import json
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatch
from itertools import groupby
from pathlib import Path
from typing import Any

import coverage

from tests.coverage import ROOT, probe
from tests.coverage.files import module_name
from tests.coverage.records import Arcs, Record

SIMULATION = re.compile(r"^tests/simulation/|world\.py$|/replication/test_moving\.py$")
"""The test files that run simulations. Some worlds stand beside the tests of their core."""
DIVIDED = ("node", "client")
"""The folders whose subfolders have figures of their own."""
BESIDE_THE_PRODUCT = ("benchmarks", "deploy", "examples", "docs")
COUNTS = ("covered_lines", "num_statements", "covered_branches", "num_branches")

Analysis = dict[str, Any]
"""Of one module, as in the JSON report of coverage.py."""


@dataclass
class Totals:
    """What the test files have reached together."""

    reached: Arcs = field(default_factory=lambda: defaultdict(set))
    simulated: Arcs = field(default_factory=lambda: defaultdict(set))
    seconds: dict[str, float] = field(default_factory=dict)
    outdated: set[str] = field(default_factory=set)
    """The test files that ran a module which has changed since. Their arcs in that module are left out."""
    _again: Arcs = field(default_factory=lambda: defaultdict(set))
    _first: dict[str, Arcs] = field(default_factory=dict)

    def add(self, file: str, records: Iterable[Record], checksum: Callable[[str], int | None]) -> None:
        """Add the records of one test file."""
        own: Arcs = defaultdict(set)
        for record in records:
            self.seconds[file] = max(record.seconds, self.seconds.get(file, 0))
            for module, arcs in record.arcs.items():
                if record.checksums[module] == checksum(module):
                    own[module].update(arcs.split(","))
                elif module in record.used:
                    self.outdated.add(file)
        self._first[file] = {module: new for module, arcs in own.items() if (new := arcs - self.reached[module])}
        for module, arcs in own.items():
            self._again[module] |= arcs & self.reached[module]
            self.reached[module] |= arcs
            if SIMULATION.search(file):
                self.simulated[module] |= arcs

    def only_by(self, file: str) -> Counter[str]:
        """Count, by module, the arcs that no other test file reaches."""
        return +Counter({module: len(arcs - self._again[module]) for module, arcs in self._first[file].items()})


def measured(files: Iterable[str]) -> list[str]:
    """Return the modules among these files that the probe measures."""
    folders = tuple(f"{folder}/" for folder in probe.FOLDERS)
    modules = (file for file in files if file.endswith(".py") and file.startswith(folders))
    return sorted(module for module in modules if not any(fnmatch(module, pattern) for pattern in probe.GENERATED))


def cores(modules: Iterable[str]) -> list[str]:
    """Return the pure cores among the modules. .importlinter lists them."""
    contracts = configparser.ConfigParser()
    contracts.read(ROOT / ".importlinter")
    names = tuple(f"{name}." for name in contracts["importlinter:contract:pure"]["source_modules"].split())
    return [module for module in modules if f"{module_name(module)}.".startswith(names)]


def analyse(arcs: Arcs, modules: Collection[str], data_file: Path) -> dict[str, Analysis]:
    """Write the arcs as a data file of coverage.py, and let it compare them with the source of the modules."""
    measurement = coverage.Coverage(data_file=str(data_file), config_file=False, branch=True)
    measurement.erase()
    pairs = {str(ROOT / module): [_pair(arc) for arc in arcs.get(module, ())] for module in modules}
    measurement.get_data().add_arcs(pairs)
    measurement.get_data().touch_files(pairs)
    report = data_file.with_suffix(".json")
    measurement.json_report(list(pairs), outfile=str(report))
    found = json.loads(report.read_text())["files"]
    return {str(Path(name).resolve().relative_to(ROOT)): analysis for name, analysis in sorted(found.items())}


def _pair(arc: str) -> tuple[int, int]:
    start, end = arc.split()
    return int(start), int(end)


def unreached(module: str, source: str, analysis: Analysis) -> Iterator[str]:
    """Yield a line for each stretch of statements that never runs, and for each other branch that is never taken."""
    missing = set(analysis["missing_lines"])
    functions = {
        line: name
        for name, function in analysis["functions"].items()
        for line in (*function["executed_lines"], *function["missing_lines"])
    }
    findings = []
    statements = sorted({*missing, *analysis["executed_lines"]})
    for (is_missing, _), lines in groupby(statements, lambda line: (line in missing, functions.get(line))):
        first, *others = lines
        if is_missing:
            findings.append((first, f"never runs, to line {others[-1]}" if others else "never runs"))
    for start, end in analysis["missing_branches"]:
        if start not in missing and end not in missing:
            findings.append((start, f"never goes to line {end}" if end > 0 else "never goes to the exit"))
    text = source.split("\n")
    for line, what in sorted(findings):
        yield f"{module}:{line}: {functions.get(line) or '<module>'}: {what}: {text[line - 1].strip()}\n"


def figures(analyses: Mapping[str, Analysis]) -> str:
    """Return a table of the statements and branches that are reached, by folder."""
    rows: dict[str, Counter[str]] = defaultdict(Counter)
    product: Counter[str] = Counter()
    for module, analysis in analyses.items():
        top, *below = Path(module).parent.parts
        counts = {name: analysis["summary"][name] for name in COUNTS}
        for folder in {top, f"{top}/{below[0]}" if top in DIVIDED and below else top}:
            rows[folder].update(counts)
        if top not in BESIDE_THE_PRODUCT:
            product.update(counts)
    lines = [f"{'':24}{'statements':>10}{'missed':>8}{'reached':>9}{'branches':>12}{'missed':>8}{'reached':>9}"]
    for folder, counts in [*sorted(rows.items()), ("the package", product)]:
        run, statements, taken, branches = (counts[name] for name in COUNTS)
        name = f"  {folder}" if "/" in folder else folder
        lines.append(f"{name:24}{statements:10}{_missed(run, statements)}{branches:12}{_missed(taken, branches)}")
    return "\n".join(lines) + "\n"


def _missed(reached: int, total: int) -> str:
    return f"{total - reached:8}{reached / total if total else 1:9.1%}"


def by_test_file(totals: Totals) -> Iterator[str]:
    """Yield a line for each test file, the slowest first, with the arcs that only it reaches."""
    yield "seconds  arcs that no other file reaches, and the modules with most of them\n"
    for file in sorted(totals.seconds, key=lambda file: -totals.seconds[file]):
        alone = totals.only_by(file)
        modules = ", ".join(f"{module} {count}" for module, count in alone.most_common(3))
        yield f"{totals.seconds[file]:7.0f} {alone.total():5}  {file}  {modules}".rstrip() + "\n"


def write(totals: Totals, files: Iterable[str], folder: Path) -> str:
    """Write the reports on the modules among these files. Return the figures."""
    modules = measured(files)
    everything = analyse(totals.reached, modules, folder / "all.coverage")
    simulated = analyse(totals.simulated, cores(modules), folder / "simulated.coverage")
    for name, analyses in {"unreached.txt": everything, "unsimulated.txt": simulated}.items():
        with (folder / name).open("w") as report:
            for module, analysis in analyses.items():
                report.writelines(unreached(module, (ROOT / module).read_text(), analysis))
    (folder / "test-files.txt").write_text("".join(by_test_file(totals)))
    tables = f"All tests:\n{figures(everything)}\nThe cores, in simulations alone:\n{figures(simulated)}"
    (folder / "figures.txt").write_text(tables)
    return tables
