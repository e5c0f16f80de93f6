"""A Kafka cluster as the source of a mirror.

This package uses kafka-python for the messages and SCRAM, but not for connections. kafka-python has only one per
broker, on which a waiting Fetch would block all other requests. It also does not check which cluster is behind an
address, and it logs the bytes of passwords.
"""

from importlib.util import find_spec
from pathlib import Path

from penstock._extras import install_command
from penstock.mirror.errors import MirrorError
from penstock.mirror.kafka.properties_file import PropertiesFile
lazy from penstock.mirror.kafka.settings import read_settings
lazy from penstock.mirror.kafka.source import KafkaSource


async def open_kafka_source(
    bootstrap: str, properties: Path | PropertiesFile | None, *, unverified: bool = False
) -> KafkaSource:
    """Connect to a Kafka cluster. Raises SourceUnavailableError, and MirrorError if a retry would not help.

    `bootstrap` has addresses separated by commas; if it is empty, the file's are used. `properties` is the file that
    Kafka's tools take with --command-config. `unverified` accepts Kafka before 3.1. Divergence (rule 61 of
    docs/internals/replication-rules.md) is then detected only as far as the source reports topic ids and leader epochs.
    """
    if find_spec("kafka") is None or find_spec("cryptography") is None:
        raise MirrorError(f"a mirror of Kafka needs libraries that are not installed: {install_command('kafka')}")
    return await KafkaSource.open(read_settings(bootstrap, properties), unverified=unverified)
