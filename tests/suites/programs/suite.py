"""The programs as a suite: runs them against Kafka and then against Penstock, and judges each one.

Owns build/suites/programs, which keeps the events and logs of the last run against each system.
"""

import shutil
import time
from collections.abc import Iterator, Mapping, Sequence, Set
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from benchmarks.peers.kafka import jars
from benchmarks.system import UnavailableError
from tests.suites import running
from tests.suites.programs import catalogue, kept, processes
from tests.suites.programs.catalogue import Client, Program
from tests.suites.programs.judge import judge
from tests.suites.programs.observations import RESULT, Observation, observe
from tests.suites.programs.playing import play
from tests.suites.programs.system import KAFKA_SETTINGS, NODES, PENSTOCK_LIMITS, System
from tests.suites.results import Outcome, Result

FOLDER = running.FOLDER / "programs"
_Seen = Mapping[str, Set[Observation]]


def run(programs: Sequence[Program] = (), *, with_kafka: bool = True, renew: bool = False) -> list[Result]:
    """Run these programs, or all, and return a result for each. Raises UnavailableError.

    Without Kafka, its kept record is compared. `renew`: write into that record what the programs see on Kafka.
    """
    programs = programs or catalogue.programs()
    FOLDER.mkdir(parents=True, exist_ok=True)
    commands = processes.commands({program.client for program in programs}, FOLDER)
    recorded = kept.parse(kept.FILE.read_text())
    kafka = _observe("kafka", _kafka(FOLDER / "kafka"), programs, commands) if with_kafka else recorded
    if renew:
        recorded = {name: seen for name, seen in recorded.items() if name in map(str, catalogue.programs())} | kafka
        kept.FILE.write_text(kept.text(recorded, jars.kafka_version()))
    penstock = _observe("penstock", _penstock(), programs, commands)
    return [*(_judge(program, penstock, kafka) for program in programs), _check_record(kafka, recorded)]


@contextmanager
def _kafka(folder: Path) -> Iterator[System]:
    try:
        jars.java()
        jars.fetch()
    except UnavailableError as error:
        raise running.UnavailableError(str(error)) from error
    try:
        with running.kafka_cluster(folder, KAFKA_SETTINGS, NODES) as brokers:
            yield System.of_kafka(brokers)
    finally:
        for data in folder.glob("*/data"):
            shutil.rmtree(data)


@contextmanager
def _penstock() -> Iterator[System]:
    with running.cluster(NODES, limits=PENSTOCK_LIMITS) as cluster:
        yield System.of_penstock(cluster)


def _observe(
    name: str,
    starting: AbstractContextManager[System],
    programs: Sequence[Program],
    commands: Mapping[Client, Sequence[str]],
) -> dict[str, frozenset[Observation]]:
    folder, began = FOLDER / name, time.monotonic()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    with starting as system:
        histories = play(system, programs, commands, folder)
    seen = {str(program): observe(program, history) for program, history in histories.items()}
    print(f"  {name}: {len(programs)} programs in {time.monotonic() - began:.0f} s", flush=True)
    for program, observations in seen.items():
        if troubles := sorted(str(one) for one in observations if one.kind != RESULT):
            print(f"    {program}: {'; '.join(troubles)}", flush=True)
    return seen


def _judge(program: Program, penstock: _Seen, kafka: _Seen) -> Result:
    verdict = judge(program, penstock[str(program)], kafka[str(program)])
    for line in verdict.deliberate:
        print(f"  deliberate {program}: {line}")
    return _result(str(program), verdict.faults)


def _check_record(kafka: _Seen, recorded: _Seen) -> Result:
    """Only results are checked: which troubles Kafka gives may differ from run to run."""
    outdated = [
        f"{name} has other results on Kafka now: renew the record"
        for name, seen in kafka.items()
        if name not in recorded or any(one.kind == RESULT for one in seen ^ recorded[name])
    ]
    return _result(kept.FILE.name, outdated)


def _result(test: str, faults: Sequence[str]) -> Result:
    return Result(test, Outcome.FAILED if faults else Outcome.PASSED, "\n".join(faults))
