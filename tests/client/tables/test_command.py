"""`penstock consume --output`, and programs without the extra."""

import errno
import json
import signal
import subprocess
import sys

import pyarrow.parquet as pq
import pytest

from penstock.cli import run
from penstock.cli.records import consume_parquet
from tests.client.tables.samples import send

pytestmark = pytest.mark.long


@pytest.fixture
def consume(penstock_broker, penstock_topic, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    send(penstock_broker.bootstrap, penstock_topic, range(3), key=b"k")
    return lambda line: run(["consume", penstock_topic, "--bootstrap-server", penstock_broker.bootstrap, *line.split()])


@pytest.mark.parametrize(
    ("options", "expected"),
    [("", [0, 1, 2]), ("--latest", [2]), ("--max-records 2", [0, 1]), ("--partition 0 --offset 1 --until 2", [1])],
)
def test_the_file_has_the_range(consume, capsys, options, expected):
    assert consume(f"--output t.parquet --format json {options}") == 0
    assert json.loads(capsys.readouterr().out) == {"file": "t.parquet", "records": len(expected), "undecoded": 0}
    assert pq.read_table("t.parquet")["n"].to_pylist() == expected


def test_the_type_of_a_column_can_be_declared(consume):
    assert consume("--output t.parquet --column n=decimal(5,2) --column absent=date") == 0
    table = pq.read_table("t.parquet")
    assert (list(map(str, table["n"].to_pylist())), table["absent"].type) == (["0.00", "1.00", "2.00"], "date32")


def test_undecoded_records_are_counted_and_an_empty_range_is_a_file(consume, capsys):
    assert consume("--output t.parquet --value-format schema") == 0
    assert "wrote 3 records to t.parquet; 3 could not be decoded" in capsys.readouterr().out
    assert consume("--output t.parquet --offset latest") == 0
    assert len(pq.read_table("t.parquet")) == 0


def test_a_range_of_time_is_exact_in_text_too(penstock_broker, penstock_topic, capfd):
    at = penstock_broker.bootstrap
    for second in (1, 2, 9, 3, 1, 5, 4):
        send(at, penstock_topic, [second], timestamp_ms=second * 1000)
    for options, expected in [
        ("--until @5000", [2, 3, 4]),
        ("--until @5000 --max-records 2", [2, 3]),
        ("--exit-at-end", [2, 9, 3, 5, 4]),
    ]:
        assert run(["consume", penstock_topic, "--bootstrap-server", at, "--offset", "@2000", *options.split()]) == 0
        said = capfd.readouterr()
        assert ([json.loads(line)["n"] for line in said.out.splitlines()], said.err) == (expected, "")


def fill_the_disk():
    raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize(
    ("fault", "text"),
    [
        (lambda: signal.raise_signal(signal.SIGTERM), "t.parquet was not written"),
        (fill_the_disk, "No space left"),
    ],
)
def test_a_run_that_ends_early_leaves_the_former_file(consume, tmp_path, monkeypatch, capfd, fault, text):
    def pieces(*arguments, read=consume_parquet.read_pieces, **options):
        yield from read(*arguments, **options)
        fault()

    monkeypatch.setattr(consume_parquet, "read_pieces", pieces)
    (tmp_path / "t.parquet").write_text("former")
    assert consume("--output t.parquet") == (1 if fault is fill_the_disk else 130)
    assert text in capfd.readouterr().err
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"t.parquet": "former"}


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("--output t.csv", "ends in .parquet"),
        ("--output t.parquet --group g", "--group cannot be used with --output"),
        ("--output t.parquet other", "several topics cannot"),
        ("--output t.parquet --isolation read_uncommitted", "read_uncommitted cannot"),
        ("--output t.parquet --format csv", "--format csv cannot"),
        ("--output t.parquet --column n", "not like price=float64"),
        ("--output t.parquet --column n=money", "cannot have the type"),
        ("--latest", "--latest can be used with --output only"),
    ],
)
def test_options_that_do_not_apply_are_refused(consume, capsys, line, text):
    assert consume(line) == 2
    assert text in capsys.readouterr().err


WITHOUT_THE_EXTRA = """
import sys
sys.modules["pyarrow"] = None
from penstock.cli import run
import penstock.cli.records.consume
assert not [name for name in sys.modules if "tables" in name and name.startswith("penstock")]
from penstock.client import *
try:
    read_table("127.0.0.1:1", "t")
except ImportError as error:
    print(error, flush=True)
sys.exit(run(["consume", "t", "--output", "t.parquet"]))
"""


def test_without_the_extra_the_error_names_it(tmp_path):
    command = [sys.executable, "-c", WITHOUT_THE_EXTRA]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=tmp_path)
    text = "reading tables needs pyarrow, which is not installed: pip install '/path/to/penstock[tables]'\n"
    assert (done.returncode, done.stdout, done.stderr) == (1, text, f"penstock: {text}")
