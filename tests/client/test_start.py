"""A program loads only the clients that it names, and loads them where it names them."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

import penstock.client
from tests.client.conftest import ServedCluster
from tests.coverage import probe

pytestmark = pytest.mark.long


def output_of(program: str, *arguments: str) -> list[str]:
    command = [sys.executable, "-c", program, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_type_checkers_and_bundlers_see_the_names_that_programs_get() -> None:
    tree = ast.parse(Path(penstock.client.__file__).read_text())
    (block,) = (node.body for node in tree.body if isinstance(node, ast.If))
    declared: dict[str, object] = {}
    exec(compile(ast.Module(block, []), "declared", "exec"), {}, declared)
    starred: dict[str, object] = {}
    exec("from penstock.client import *", {}, starred)
    assert declared == starred


def test_a_name_that_is_not_there_is_an_attribute_error() -> None:
    for name in ("Prodcuer", "__pycache__", "admin.access", ""):
        with pytest.raises(AttributeError, match=r"module 'penstock\.client' has no attribute"):
            getattr(penstock.client, name)


PRODUCES = """
import asyncio, os, sys
from penstock.client import Producer, blocking

for prefix in sys.argv[2:]:
    print(*(name for name in sys.modules if name.startswith(prefix)), end="")
sys.addaudithook(lambda event, said, write=os.write: event == "import" and write(1, f"late: {said[0]}\\n".encode()))

async def main():
    async with Producer(sys.argv[1]) as producer:
        await (await producer.send("t", b"asyncio"))

left_open = blocking.Producer(sys.argv[1], linger_ms=20_000)
left_open.open()
left_open.send("t", b"at the exit")
asyncio.run(main())
"""


def test_a_producer_loads_no_other_client_and_nothing_after_its_import(
    served: ServedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(probe.JOURNAL, raising=False)  # coverage.py would import modules of its own
    served.cluster.create("t")
    others = [f"penstock.client.{name}" for name in ("admin", "consumer", "cli", "places", "schemas.avro")]
    others += ["sqlite3", "cryptography", "pydantic", "opentelemetry", "typer", "rich"]
    assert output_of(PRODUCES, served.cluster.bootstrap(), *others) == []
    assert {record.value for record in served.cluster.records("t")} == {b"asyncio", b"at the exit"}


FORKS = """
import os, sys, threading
import penstock.client

print("grpc" in sys.modules, set(penstock.client.__all__) <= set(dir(penstock.client)))
imports, forks = threading.Event(), threading.Event()

def pause(event, said):
    if event == "import" and said[0] == "grpc":
        imports.set()
        forks.wait()

sys.addaudithook(pause)
os.register_at_fork(before=forks.set)
threading.Thread(target=lambda: penstock.client.Consumer).start()
imports.wait()
if os.fork() == 0:
    os._exit(0 if "Consumer" in vars(penstock.client) and penstock.client.Admin else 1)
print(os.wait()[1], penstock.client.errors.TlsError.__name__)
print(*(name for name in penstock.client.__all__ if name in vars(penstock.client)))
"""


def test_a_fork_waits_for_the_thread_that_loads_a_name() -> None:
    assert output_of(FORKS) == ["False True", "0 TlsError", "Consumer"]


FIRST_USE_AT_EXIT = """
import atexit, sys
import penstock.client

def last_words():
    penstock.client.Admin, penstock.client.blocking.Consumer
    with penstock.client.blocking.Producer(sys.argv[1]) as producer:
        producer.send("t", b"x")

atexit.register(last_words)
"""


def test_the_first_use_of_a_name_may_be_at_the_exit(served: ServedCluster) -> None:
    served.cluster.create("t")
    output_of(FIRST_USE_AT_EXIT, served.cluster.bootstrap())
    assert [record.value for record in served.cluster.records("t")] == [b"x"]


FREEZES = """
import dataclasses, datetime, sys, freezegun
import penstock.testing.broker
from penstock.client import read_table
from penstock.client.blocking import Producer
@dataclasses.dataclass
class Order:
    day: datetime.date
with freezegun.freeze_time("2020-01-01"):
    pass
print(*{"pyarrow", "cryptography", "fastavro", "opentelemetry"} & sys.modules.keys())
Producer("127.0.0.1:1", value_schema=Order)
"""


def test_a_tool_that_reads_all_modules_loads_no_lazy_import() -> None:
    assert output_of(FREEZES) == [""]


FIRST_USED_WHILE_FROZEN = """
import dataclasses, datetime, freezegun
from penstock.client import Schema
@dataclasses.dataclass
class Order:
    day: datetime.date
    at: datetime.datetime
def round_trip():
    order, schema = Order(datetime.date.today(), datetime.datetime.now(datetime.UTC)), Schema(Order)
    codec = schema.codec("avro")
    print(schema.decoder(codec.schema)(bytes(5) + codec.encode(order)) == order)
for _ in range(2):
    with freezegun.freeze_time("2020-01-01"):
        round_trip()
    round_trip()
"""


def test_times_have_their_schemas_whenever_freezegun_replaces_their_classes() -> None:
    assert output_of(FIRST_USED_WHILE_FROZEN) == ["True"] * 4


def test_each_module_of_the_library_hides_its_lazy_imports() -> None:
    root = Path(__file__).parents[2]
    texts = {path: path.read_text() for top in ("client", "testing", "proto") for path in (root / top).rglob("*.py")}
    assert not [path for path, text in texts.items() if "\nlazy " in text and "\n__dir__ = without_lazy" not in text]
