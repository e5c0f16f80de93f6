"""kafka-python's integration tests, from its source package, in the version that our own tests use."""

import shutil
from pathlib import Path

from tests.suites import running
from tests.suites.results import Result

NEEDED = ("lz4==4.4.5", "pytest-mock==3.17.0", "pytest-timeout", "python-snappy==0.7.3", "zstandard==0.26.0")
"""What the tests need beside pytest. The other versions are in our own lock."""
PLUGIN = Path(__file__).with_name("kafka_python_plugin.py")
KAFKA_VERSION = "4.0"
"""The tests make their clients expect the APIs of this Kafka, in its versions. We offer all that they use."""
SERVICE = """
class ExternalService:
    def __init__(self, host, port): pass
    def stop(self): pass

SpawnedService = None
"""
"""Stands for a module that the source package lacks. It starts brokers, and has nothing to do for one that runs."""


def run() -> list[Result]:
    """Run the tests. Raises UnavailableError."""
    source = _source()
    python = running.environment(source, "pytest", "crc32c", *NEEDED, str(source))
    shutil.copy(PLUGIN, source)
    with running.cluster(nodes=1) as cluster:
        settings = {
            "KAFKA_URI": f"kafka://{cluster.bootstrap}",
            "KAFKA_VERSION": KAFKA_VERSION,
            "KAFKA_ROOT": str(source),  # must exist, and is not used
        }
        return running.pytest("kafka-python", python, source, ["test/integration", "-p", PLUGIN.stem], settings)


def _source() -> Path:
    """Fetch the source package, and add what it lacks."""
    source = running.source("kafka-python")
    (source / "test" / "__init__.py").touch()
    (source / "test" / "service.py").write_text(SERVICE)
    return source
