"""However a program ends, its producer delivers each record once, or says how many it gives up."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from penstock.client import blocking
from tests.client.conftest import ServedCluster

pytestmark = pytest.mark.long

PROJECT = Path(__file__).parents[2]
ALL = [b"%d" % number for number in range(100)]


def run(served: ServedCluster, name: str, *host: str) -> subprocess.CompletedProcess[str]:
    """Run a program of `exiting_program`."""
    served.cluster.create(name)
    command = [sys.executable, "-m", "tests.client.exiting_program", served.cluster.bootstrap(), name, *host]
    return subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, timeout=280, check=False)


def warnings_of(done: subprocess.CompletedProcess[str]) -> list[str]:
    return [line for line in done.stderr.splitlines() if line.startswith("a producer")]


@pytest.mark.parametrize(
    ("name", "code"),
    [
        ("exit_3_in_with", 3),
        ("uncaught_in_with", 1),
        ("ctrl_c_in_with", -signal.SIGINT),
        ("ctrl_c_in_the_close", -signal.SIGINT),
        ("async_uncaught_in_with", 1),
        ("async_ctrl_c_in_with", -signal.SIGINT),
        ("async_ctrl_c_in_the_close", -signal.SIGINT),
        ("async_sigterm_cancels", 0),
        ("late_atexit", 0),
        ("child_with_late_thread", 0),
        ("async_sigterm_handler", 0),
        *{
            "sigterm_handler": 0,
            "exit_of_typer": 3,
            "async_exit_of_click": 0,
            "never_closed": 0,
            "uncaught": 1,
            "late_thread": 0,
            "thread_pool": 0,
            "exit_in_callback": 0,
            "child_spawn": 0,
            "child_forkserver": 0,
            "pool": 0,
            "pool_with_thread": 0,
            "terminated_in_a_wait": 0,
            "pool_with_handler": 0,
            "ctrl_c_at_the_end_of_a_child": 0,
            "ctrl_c_while_a_child_waits_for_its_queue": 0,
            "child_that_spawns": 0,
            "used_at_import_in_forkserver": 0,
            "used_at_import_in_pool": 0,
            "process_pool": 0,
            "fork_with_records": 0,
            "async_exit_in_with": 0,
            "async_exit_during_close": 0,
            "async_exit_in_task_groups": 0,
            "async_opened_again_after_exit": 0,
            "async_closed_again_after_exit": 0,
            "async_all_cancelled_after_exit": 0,
            "async_exit_beside_the_block": 0,
            "async_exit_of_a_groups_task": 0,
            "async_close_with_a_timeout_of_its_own": 0,
            "second_close_before_a_hard_exit": 0,
            "async_uncaught": 1,
            "async_loop_left": 0,
            "async_loop_left_by_an_exit": 0,
            "async_exit_with_a_wrapped_loop": 0,
            "async_loop_in_daemon_thread": 0,
        }.items(),
    ],
)
def test_the_records_arrive_once(served: ServedCluster, name: str, code: int) -> None:
    done = run(served, name)
    assert (done.returncode, warnings_of(done)) == (code, []), done.stderr
    assert [record.value for record in served.cluster.records(name)] == ALL


@pytest.mark.parametrize(
    ("name", "host"),
    [
        ("sigterm_handler", "eventlet"),
        ("fork_with_records", "gevent"),
        ("second_close_before_a_hard_exit", "eventlet"),
        ("second_close_in_the_hub", "gevent"),
    ],
)
def test_the_same_in_greenlets(served: ServedCluster, name: str, host: str) -> None:
    done = run(served, name, host)
    assert (done.returncode, warnings_of(done)) == (0, []), done.stderr
    assert [record.value for record in served.cluster.records(name)] == ALL


@pytest.mark.parametrize(
    ("name", "records", "why"),
    [
        ("uncaught_without_answers", 100, "ValueError ended the producer's block, and no leader answered for 0.1 s"),
        ("async_ctrl_c_without_answers", 100, "CancelledError ended the producer's block, and no leader answered"),
        ("second_ctrl_c", 100, "its wait for the cluster was interrupted"),
        ("two_ctrl_c_in_the_close", 100, "its wait for the cluster was interrupted"),
        ("async_second_ctrl_c", 100, "its wait for the cluster was interrupted"),
        ("cluster_away", 100, "the program ended, and waited 0.1 s for the cluster"),
        ("async_results_awaited_after_exit", 100, "the program ended"),
        ("stuck_callback", 100, "the program ended before the producer had closed"),
        ("async_cancelled_again_and_again", 100, "the program ended"),
        ("async_second_exit", 100, "the program ended, and the producer's event loop did not run any more"),
        ("async_loop_closed", 100, "the program ended, and the producer's event loop did not run any more"),
    ],
)
def test_one_warning_says_how_many_were_given_up_and_why(
    served: ServedCluster, name: str, records: int, why: str
) -> None:
    served.cluster.hold_answers = True
    done = run(served, name)
    (warning,) = warnings_of(done)
    assert warning.startswith(f"a producer gave up {records} records that nobody waited for")
    assert why in warning
    assert "never retrieved" not in done.stderr


@pytest.mark.parametrize(
    ("name", "why"), [("open_transaction", "the program ended"), ("exit_in_transaction", "SystemExit ended its block")]
)
def test_an_exit_aborts_the_open_transaction(served: ServedCluster, name: str, why: str) -> None:
    done = run(served, name)
    assert (done.returncode, done.stderr) == (0, f"a producer aborted its open transaction with 100 records: {why}\n")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        producer.send(name, b"after it")
    with blocking.Consumer(served.cluster.bootstrap(), topics=name, isolation="read_committed") as consumer:
        assert next(iter(consumer)).value == b"after it"


def test_ctrl_c_in_a_wait_has_a_short_traceback(served: ServedCluster) -> None:
    done = run(served, "ctrl_c_in_a_wait")
    assert done.stderr.endswith("KeyboardInterrupt\n")
    assert "threading.py" not in done.stderr
    assert "concurrent" not in done.stderr
