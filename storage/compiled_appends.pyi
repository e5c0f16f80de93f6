from typing import Any

def prepare_append(
    row: object, leader_epoch: int, batches: object, changed: object, cache: object, tools: object, /
) -> Any: ...
