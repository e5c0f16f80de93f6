"""The node's log: one line for each event, in either format."""

import json
import logging
import re
import threading

import pytest

from penstock.node.process.log_output import configure_logging


@pytest.fixture(autouse=True)
def _restored():
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)


def _events() -> None:
    log = logging.getLogger("penstock.test")
    log.debug("hidden")
    log.warning('topic "%s"\nwas deleted', "größe")
    try:
        {}["lost"]
    except KeyError:
        log.exception("failed")


def test_json(capsys: pytest.CaptureFixture) -> None:
    configure_logging("info", 3, "json")
    _events()
    first, second = map(json.loads, capsys.readouterr().err.splitlines())
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", first.pop("time"))
    assert first == {
        "level": "WARNING",
        "node": 3,
        "logger": "penstock.test",
        "message": 'topic "größe"\nwas deleted',
    }
    assert second["exception"].endswith("KeyError: 'lost'")


def test_logfmt(capsys: pytest.CaptureFixture) -> None:
    configure_logging("info", 3)
    _events()
    line, error, *trace = capsys.readouterr().err.splitlines()
    assert re.fullmatch(
        r"time=\S+Z level=WARNING node=3 logger=penstock\.test "
        r'msg="topic \\"größe\\"\\nwas deleted"',
        line,
    )
    assert error.endswith('msg="failed"')
    assert trace[-1] == "KeyError: 'lost'"


def test_warnings_of_many_partitions_are_folded(capsys: pytest.CaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.node.process.log_output.FOLD_S", 3600.0)
    configure_logging("info", 3)
    for index in range(3):
        logging.getLogger("penstock.test").warning("partition %s: append failed", index)
    (timer,) = [thread for thread in threading.enumerate() if getattr(thread, "interval", None) == 3600.0]
    timer.cancel()
    timer.function()
    first, second = capsys.readouterr().err.splitlines()
    assert first.endswith('msg="partition 0: append failed"')
    assert second.endswith('about 2 partitions; the last: partition 2: append failed"')


@pytest.mark.parametrize("log_format", ["logfmt", "json"])
def test_the_log_has_no_control_characters(capsys: pytest.CaptureFixture, log_format: str) -> None:
    configure_logging("info", 3, log_format)
    logging.getLogger("penstock.test").error("client %s", "a\x1b\x9bz", exc_info=ValueError("b\x1b\x9bz"))
    written = capsys.readouterr().err
    assert r"client a\u001b\u009bz" in written
    assert r"ValueError: b\u001b\u009bz" in written
