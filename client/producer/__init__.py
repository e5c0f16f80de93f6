"""The producer: batching, sending, retries and deliveries."""

from typing import TYPE_CHECKING

from penstock.client.lazy import on_demand

if TYPE_CHECKING:
    from penstock.client.producer.producer import FLUSH_AT_CLOSE_S as FLUSH_AT_CLOSE_S  # re-exported
    from penstock.client.producer.producer import Producer
else:
    __getattr__, __dir__ = on_demand(globals(), {"Producer": "producer", "FLUSH_AT_CLOSE_S": "producer"})

__all__ = ["Producer"]
