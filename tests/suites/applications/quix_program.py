"""quix_program.py SETTINGS STATE: numbers the orders of each customer with Quix Streams, exactly once.

SETTINGS is a JSON file that `quix.py` writes; STATE is the folder for the state. Runs in an environment of its own.
"""

import json
import sys
from pathlib import Path
from typing import Any

from quixstreams import Application, State
from quixstreams.kafka.configuration import ConnectionConfig
from quixstreams.models import SchemaRegistryClientConfig
from quixstreams.models.serializers.avro import AvroDeserializer, AvroSerializer


def ranked(order: dict[str, Any], state: State) -> dict[str, Any]:
    rank = state.get("orders", 0) + 1
    state.set("orders", rank)
    return {**order, "rank": rank}


def main(settings: dict[str, Any], state: str) -> None:
    registry = SchemaRegistryClientConfig(**settings["registry"])
    application = Application(
        ConnectionConfig.from_librdkafka_dict(settings["kafka"]),
        consumer_group=settings["group"],
        auto_offset_reset="earliest",
        processing_guarantee="exactly-once",
        state_dir=state,
    )
    reader = AvroDeserializer(schema_registry_client_config=registry)
    writer = AvroSerializer(settings["schema"], schema_registry_client_config=registry)
    orders = application.dataframe(application.topic(settings["input"], value_deserializer=reader))
    output = application.topic(settings["output"], value_serializer=writer)
    orders.group_by("customer").apply(ranked, stateful=True).to_topic(output)
    application.run()


if __name__ == "__main__":
    main(json.loads(Path(sys.argv[1]).read_text()), sys.argv[2])
