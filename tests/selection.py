"""Chooses the tests of a run, and their order.

A run takes one tier (tiers.py), or all tiers for one subject (subjects.py). An option that names a tier also limits
whatever else the command selects. Without such an option:

- A command that selects nothing runs the first tier.
- A file or a test that is named runs whole, whatever its tiers.
- A folder, -k, -m and --last-failed choose among the tests of continuous integration, the first and the long ones.
  If they select only nightly tests, those run: no command silently runs nothing.
"""

import functools
import os
from pathlib import Path
from typing import Any

import pytest

from tests import durations, nodes, scheduling, sharing, subjects, tiers
from tests.systems import needs

TESTS = Path(__file__).parent
LONG_TIMEOUT_S = 900
"""Of a long test without one of its own. A busy machine takes ten times as long as an idle one."""
CHOICES = ("quick", "first", "long", "nightly", "properties", "subject", "all_tiers")
"""The options of which a run takes one at most."""
WHOLE_COLLECTION = pytest.StashKey[dict[str, str]]()
"""The mark that decides the tier of every test that there is, if this run has imported all files."""
WITH_PROCESSES = (
    "access/", "benchmarks/", "chaos/", "cli/", "mirror/kafka/", "cluster/", "console/", "deploy/",
    "docs/", "floods/", "kafka/", "released/", "schemas/", "suites/", "systems/",
)  # fmt: skip
"""Folders whose tests often start nodes or other programs. No test there is in the first tier for lack of a mark."""


def _shard(text: str) -> tuple[int, int]:
    shard, _, count = text.partition("/")
    if not (shard.isdecimal() and count.isdecimal() and 1 <= int(shard) <= int(count)):
        raise pytest.UsageError(f"--shard takes K/N with K from 1 to N, such as 2/3, and not {text!r}")
    return int(shard), int(count)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that choose tests."""
    add = parser.getgroup("penstock").addoption
    add("--quick", action="store_true", help="run only a few tests of each layer (make test-quick)")
    add("--first", action="store_true", help="run the tests of `make test`, and only those")
    add("--long", action="store_true", help="run the long tests, and only those (make test-long)")
    add("--nightly", action="store_true", help="run the tests that CI leaves out, and only those (make test-nightly)")
    add("--properties", action="store_true", help="run the property tests of all tiers (make test-properties)")
    add("--subject", choices=subjects.SUBJECTS, help="run one subject's tests of all tiers (make test-subject)")
    add("--all-tiers", action="store_true", help="run all that is selected, whatever its tier (make repeat)")
    add("--shard", type=_shard, metavar="K/N", help="run only one of N parts that take about equally long")
    add("--record-durations", action="store_true", help="write the durations of this tier into tests/durations.json")


def pytest_configure(config: pytest.Config) -> None:
    """Refuse options that contradict each other, and lower the priority of the process that only computes."""
    chosen = [name for name in CHOICES if config.getoption(name)]
    if len(chosen) > 1:
        raise pytest.UsageError(f"use only one of --{' and --'.join(chosen).replace('_', '-')}")
    if config.option.record_durations and not chosen:
        config.option.first = True
    worker = getattr(config, "workerinput", {}).get("workerid")
    if config.option.record_durations and worker is None:
        if set(chosen) - set(tiers.TIERS) or _has_filter(config) or any("::" in name for name in config.args):
            raise pytest.UsageError("--record-durations needs whole files of one tier")
        config.pluginmanager.register(durations.Recorder(_tier(config)))
    if _is_long_run(config) and worker == scheduling.BACKGROUND:
        os.nice(scheduling.NICENESS)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> scheduling.LongScheduling | None:
    """See tests.scheduling."""
    is_by_file = config.option.dist == "loadfile"
    return scheduling.LongScheduling(config, log) if is_by_file and _is_long_run(config) else None


def pytest_report_header(config: pytest.Config) -> str:
    """Say which tests run."""
    if config.option.subject:
        return f"tests: those of the subject {config.option.subject}"
    if config.option.properties:
        return "tests: only the property tests"
    if config.option.all_tiers:
        return "tests: those of all tiers"
    if chosen := [name for name in CHOICES if config.getoption(name)]:
        return f"tests: only the {chosen[0]} ones"
    if _is_selection(config):
        return "tests: named files run whole; folders and filters leave nightly tests out, unless they select no others"
    return "tests: a first proof of each part; `make test-long` and `make test-nightly` run the others"


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import files of which no test will run."""
    if not collection_path.match("test_*.py"):
        return None
    file = _file(collection_path)
    if config.option.shard and file not in _files_of_shard(*config.option.shard, _tiers(config)):
        return True
    if _tiers(config) != ("first",):
        return None
    return None if tiers.is_needed(collection_path.read_text(encoding="utf-8"), quick=config.option.quick) else True


def pytest_itemcollected(item: pytest.Item) -> None:
    """Note the tier of each test, if all are collected."""
    config = item.config
    if config.option.long and config.option.shard in {None, (1, 1)} and not _names_paths(config):
        config.stash.setdefault(WHOLE_COLLECTION, {})[_name(item)] = tiers.mark_of(item) or "first"


@pytest.hookimpl(trylast=True)  # after -k and -m have made their choice
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep the tests that the options ask for. The slowest files begin, so that no process ends alone with one."""
    chosen, left_out = [], []
    for item in items:
        if tiers.tier_of(item) != "first" and item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(LONG_TIMEOUT_S))
        if why := needs.why_not_here(_name(item)):
            item.add_marker(pytest.mark.skip(reason=why))
        (chosen if _is_wanted(config, item) else left_out).append(item)
    if not chosen and not any(map(config.getoption, CHOICES)):
        chosen, left_out = left_out, chosen
    slowest_first = durations.expected({_file(item.path) for item in chosen}, _tiers(config))
    turns = {file: turn for turn, file in enumerate(slowest_first)}
    if not _is_shuffled(config):
        # Tests with clusters of their own come last in their file, so that the shared one is started only once.
        chosen.sort(key=lambda item: (turns[_file(item.path)], sharing.has_own_cluster(item)))
    items[:] = chosen
    config.hook.pytest_deselected(items=left_out)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Keep a test on real nodes from getting into `make test` because its mark was forgotten."""
    if _lacks_a_tier(item):
        pytest.fail(
            "this test may start nodes or other programs, so it needs a tier: add `pytestmark = pytest.mark.long` to "
            "its file, or mark it `first` if `make test` is to run it (CONTRIBUTING.md, Which tests run)",
            pytrace=False,
        )


def _lacks_a_tier(item: pytest.Item) -> bool:
    if tiers.mark_of(item) or not item.path.match("test_*.py"):  # `make suites` names other files
        return False
    imported = vars(item.module).values()
    has_nodes = "start_cluster" in item.fixturenames or any(
        one is nodes.running or one is nodes.fresh_cluster for one in imported
    )
    return has_nodes or tiers.is_in(_file(item.path), WITH_PROCESSES)


def _is_wanted(config: pytest.Config, item: pytest.Item) -> bool:
    option, tier = config.option, tiers.tier_of(item)
    if option.all_tiers:
        return True
    if option.subject:
        return option.subject in subjects.of(_name(item), tier)
    if option.properties:
        return item.get_closest_marker("hypothesis") is not None
    if option.quick:
        return tiers.mark_of(item) == "quick"
    if _is_selection(config):
        return tier != "nightly" or item.path.resolve() in _named_paths(config)
    return tier == _tier(config)


@functools.cache
def _files_of_shard(shard: int, count: int, names: tuple[str, ...]) -> frozenset[str]:
    """Whole files go into a shard, since the tests of a file may share a cluster."""
    seconds = durations.expected(map(_file, TESTS.rglob("test_*.py")), names)
    return frozenset(durations.shards(seconds, count)[shard - 1])


def _tier(config: pytest.Config) -> str:
    return "nightly" if config.option.nightly else "long" if config.option.long else "first"


def _tiers(config: pytest.Config) -> tuple[str, ...]:
    is_of_all = config.option.subject or config.option.properties or config.option.all_tiers
    return tiers.TIERS if is_of_all or _is_selection(config) else (_tier(config),)


def _is_shuffled(config: pytest.Config) -> bool:
    """Say whether pytest-random-order has been asked for an order. It marks the seed that nobody has given."""
    seed = config.getoption("random_order_seed", "default:")
    return bool(config.getoption("random_order_enabled", default=False)) or not seed.startswith("default:")


def _is_long_run(config: pytest.Config) -> bool:
    return bool(config.option.long or config.option.nightly or config.option.subject)


def _has_filter(config: pytest.Config) -> bool:
    return any(config.getoption(name, None) for name in ("keyword", "markexpr", "lf"))


def _is_selection(config: pytest.Config) -> bool:
    """Say whether the command asks for certain tests, and leaves their tier open."""
    return (_has_filter(config) or _names_paths(config)) and not any(map(config.getoption, CHOICES))


@functools.cache
def _names_paths(config: pytest.Config) -> bool:
    return not _named_paths(config) <= {TESTS.resolve(), TESTS.resolve().parent}


@functools.cache
def _named_paths(config: pytest.Config) -> frozenset[Path]:
    """Return the folders and files of the command, also the files of the tests that it names."""
    return frozenset((config.invocation_params.dir / name.partition("::")[0]).resolve() for name in config.args)


def _name(item: pytest.Item) -> str:
    return f"{_file(item.path)}::{item.nodeid.partition('::')[2]}"


@functools.cache
def _file(path: Path) -> str:
    """Name a file as the entries of `tiers.is_in` do."""
    return path.relative_to(TESTS).as_posix() if path.is_relative_to(TESTS) else ""
