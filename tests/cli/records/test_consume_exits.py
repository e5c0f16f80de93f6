"""`penstock consume` with an end exits with 0 only if it has reached it."""

import signal
import subprocess
import sys

import pytest

from penstock.cli.records import consume
from penstock.client.blocking import Admin, Producer
from penstock.client.consumer.end_offsets import EndOffsetTracker
from tests.commands import Commands, command_line

pytestmark = pytest.mark.long

RECORDS = 12_000
"""More than two polls, and more than a pipe holds."""


@pytest.fixture(scope="module")
def topic(penstock_broker):
    name = penstock_broker.new_topic()
    with Producer(penstock_broker.bootstrap) as producer:
        for number in range(RECORDS):
            producer.send(name, b"%099d" % number)
    return name


@pytest.mark.parametrize(
    ("line", "stop", "code"),
    [
        ("--exit-at-end", signal.SIGINT, 130),
        ("--until latest", signal.SIGTERM, 130),
        ("--from-beginning --max-messages 99999", signal.SIGTERM, 130),
        ("--exit-at-end --group {}", signal.SIGINT, 130),
        ("--exit-at-end --queue {}", signal.SIGTERM, 130),
        ("--max-records 99999 --queue {}", signal.SIGINT, 130),
        ("--exit-at-end", None, 141),
        ("--exit-at-end --group {}", None, 141),
        ("--exit-at-end --queue {}", None, 141),
        ("--from-beginning --group {}", signal.SIGTERM, 0),
        ("--queue {}", signal.SIGTERM, 0),
    ],
)
def test_a_signal_or_a_closed_pipe_before_the_end(penstock_broker, topic, penstock_topic, line, stop, code):
    words = command_line("consume", topic, "-b", penstock_broker.bootstrap, *line.format(penstock_topic).split())
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0) as process:
        try:
            assert process.stdout.read(1) == b"0"
            if stop is None:
                process.stdout.close()
            else:
                process.send_signal(stop)
            _, err = process.communicate(timeout=120)
        finally:
            process.kill()
    assert (process.returncode, err) == (code, b"penstock: stopped before the end\n" if code == 130 else b"")


def test_a_new_group_with_an_end_begins_at_the_start(penstock_broker, topic, capfd):
    shell, line = Commands(capfd, penstock_broker.bootstrap), ("consume", topic, "--group", topic, "--exit-at-end")
    assert [len(shell.run(*line).out.split()) for _ in range(2)] == [RECORDS, 0]


def test_a_group_fails_if_its_topic_is_deleted(penstock_broker, penstock_topic, capfd, monkeypatch):
    async def delete_once(consumer, ends):
        if consumer.assignment() and not deleted:
            with Admin(penstock_broker.bootstrap) as admin:
                deleted.append(admin.delete_topic(penstock_topic))
        return False

    deleted = []
    monkeypatch.setattr(consume, "_at_end", delete_once)
    shell = Commands(capfd, penstock_broker.bootstrap)
    done = shell.run("consume", penstock_topic, "--group", penstock_topic, "--exit-at-end", code=1)
    assert "was deleted while it was read" in done.err


@pytest.mark.parametrize("line", ["--group {} --from-beginning", "--queue {}"])
def test_an_unbuffered_output_that_takes_only_a_part_fails(penstock_broker, topic, penstock_topic, tmp_path, line):
    program = (
        "import resource, runpy; resource.setrlimit(resource.RLIMIT_FSIZE, (150, 150)); "
        "runpy.run_module('penstock', run_name='__main__')"
    )
    words = [
        "consume",
        topic,
        "--max-records",
        "2",
        *line.format(penstock_topic).split(),
        "-b",
        penstock_broker.bootstrap,
    ]
    with (tmp_path / "out").open("wb") as out:
        done = subprocess.run(
            [sys.executable, "-uBc", program, *words], stdout=out, stderr=subprocess.PIPE, timeout=120, check=False
        )
    assert (done.returncode, done.stderr) == (1, b"penstock: the output cannot be written: File too large\n")
    if "--group" in words:
        with Admin(penstock_broker.bootstrap) as admin:
            assert all(one.offset < 2 for one in admin.group_offsets(penstock_topic).values())


def test_a_file_is_not_written_if_compaction_has_passed_the_reader(
    penstock_broker, penstock_topic, capfd, monkeypatch, tmp_path
):
    monkeypatch.setattr(EndOffsetTracker, "doubts", lambda *_, **__: ["keys may be missing"])
    shell = Commands(capfd, penstock_broker.bootstrap)
    done = shell.run("consume", penstock_topic, "--output", tmp_path / "t.parquet", code=10)
    assert "keys may be missing" in done.err
    assert not list(tmp_path.iterdir())
