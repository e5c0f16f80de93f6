"""The producer: batching, sending, retries and deliveries."""

from typing import TYPE_CHECKING

from penstock.client.lazy import on_demand

if TYPE_CHECKING:
    from penstock.client.producer.producer import Producer
else:
    __getattr__, __dir__ = on_demand(globals(), {"Producer": "producer"})

__all__ = ["Producer"]
