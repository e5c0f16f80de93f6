"""kombu knows penstock:// once Penstock is installed, and programs with other brokers notice nothing."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

OTHER_BROKER = """
import importlib.metadata, sys
importlib.metadata.entry_points()  # which imports modules of its own
if sys.argv[1] == "without":
    importlib.metadata.entry_points = lambda **_: []
from celery import Celery
from kombu import matcher, serialization
Celery(broker="memory://").send_task("add")
known = serialization.registry
print(known.name_to_type, known.type_to_name, list(known._encoders), list(known._decoders))
print(sorted(known._disabled_content_types), list(matcher.registry._matchers))
print(*sorted(sys.modules), sep="\\n")
"""


def run(folder: Path, program: str, *arguments: str) -> str:
    variables = {name: value for name, value in os.environ.items() if not name.startswith("CELERY_")}
    return subprocess.check_output([sys.executable, "-c", program, *arguments], cwd=folder, env=variables, text=True)


def test_a_program_with_another_broker_gets_one_module_and_no_serializer(tmp_path: Path) -> None:
    (tmp_path / "penstock.py").write_text("raise SystemExit('a file of the program hides the package')")
    installed, without = (set(run(tmp_path, OTHER_BROKER, how).splitlines()) for how in ("with", "without"))
    assert installed ^ without == {"_penstock_kombu"}


def test_airflow_with_another_broker_works_if_the_client_cannot_be_imported(tmp_path: Path) -> None:
    (tmp_path / "airflow.py").touch()
    (tmp_path / "penstock.py").write_text("print('tried')")
    program = "import airflow, celery; print(celery.Celery(broker='memory://').send_task('add', task_id='sent'))"
    assert run(tmp_path, program).split() == ["tried", "sent"]


def test_kombu_finds_the_transport_without_celery(tmp_path: Path) -> None:
    program = "from kombu import Connection, Queue; print(Connection('penstock://127.0.0.1:1').transport.driver_name)"
    assert run(tmp_path, program) == "penstock\n"
