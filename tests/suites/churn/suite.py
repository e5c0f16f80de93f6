"""The churn as a suite: starts one broker of Kafka and one node of Penstock, plays a plan, and judges each group.

Owns build/suites/churn: a folder with the histories and logs of the last run, and Kafka's history of each plan.
"""

import hashlib
import shutil
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from benchmarks.peers.kafka import jars
from benchmarks.system import UnavailableError
from penstock.client.local.cluster import PENSTOCKD
from tests.suites import running
from tests.suites.churn import judge, settings
from tests.suites.churn.history import History
from tests.suites.churn.plan import PARTITIONS, TOPICS, Group, make_plan
from tests.suites.churn.playing import play
from tests.suites.results import Outcome, Result

SEED = 1
SECONDS = 120
FOLDER = running.FOLDER / "churn"
LAST = FOLDER / "last"
CREATE_TIMEOUT_S = 60.0


def run(
    seed: int = SEED, seconds: int = SECONDS, program: Sequence[str] = PENSTOCKD, *, reuse_kafka: bool = False
) -> list[Result]:
    """Play a plan, print the table, and return a result for each group. Raises UnavailableError.

    `program`: Penstock's server. `reuse_kafka`: do not run Kafka if its history of this plan was kept.
    """
    try:
        jars.require_client()
        jars.java()
        jars.fetch()
    except UnavailableError as error:
        raise running.UnavailableError(str(error)) from error
    plan = make_plan(seed, seconds)
    kept = _kept_history(plan)
    is_reused = reuse_kafka and kept.exists()
    histories = _play(plan, program, with_kafka=not is_reused)
    if is_reused:
        histories["kafka"] = History.parse(kept.read_text())
    else:
        kept.write_text(histories["kafka"].text())
    for system, history in histories.items():
        (LAST / f"{system}.history").write_text(history.text())
    print(f"  seed {seed}, {seconds} s, Kafka {jars.kafka_version()}{' of an earlier run' if is_reused else ''}")
    return _judge(plan, histories["penstock"], histories["kafka"])


def _kept_history(plan: Sequence[Group]) -> Path:
    """Return the file for Kafka's history, which depends on the plan, the settings and Kafka's version."""
    played = f"{plan} {Path(settings.__file__).read_text()} {jars.kafka_version()}"
    return FOLDER / f"kafka-{hashlib.sha256(played.encode()).hexdigest()[:16]}.history"


def _play(plan: Sequence[Group], program: Sequence[str], *, with_kafka: bool) -> dict[str, History]:
    shutil.rmtree(LAST, ignore_errors=True)
    LAST.mkdir(parents=True)
    with ExitStack() as stack:
        systems = {"kafka": stack.enter_context(running.kafka(LAST, settings.BROKER))} if with_kafka else {}
        systems["penstock"] = stack.enter_context(running.cluster(nodes=1, program=program)).bootstrap
        for bootstrap in systems.values():
            _create_topics(bootstrap)
        return play(plan, systems, LAST)


def _create_topics(bootstrap: str) -> None:
    from confluent_kafka.admin import AdminClient, NewTopic  # noqa: PLC0415  the client may not be installed

    admin = AdminClient({"bootstrap.servers": bootstrap})
    topics = [NewTopic(name, partitions, replication_factor=1) for name, partitions in TOPICS.items()]
    for created in admin.create_topics(topics, request_timeout=CREATE_TIMEOUT_S).values():
        created.result()


def _judge(plan: Sequence[Group], penstock: History, kafka: History) -> list[Result]:
    names = [group.name for group in plan]
    found = {
        name: (judge.examine(penstock, name, PARTITIONS), judge.examine(kafka, name, PARTITIONS)) for name in names
    }
    print(judge.table(found), flush=True)
    said = {name: "\n".join(judge.complaints(*both)) for name, both in found.items()}
    return [Result(name, Outcome.FAILED if text else Outcome.PASSED, text) for name, text in said.items()]
