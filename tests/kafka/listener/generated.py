"""The direction that a node does not need, made from the same schemas: requests written and responses read."""

import functools
import importlib
import types

from penstock.node.kafka.schemas import generate, layouts
from penstock.node.kafka.wire import MessageCodec

SCHEMAS = layouts.committed()
MESSAGES = sorted(SCHEMAS)


@functools.cache
def both_ways(name: str) -> MessageCodec:
    """The layouts of a message, such as "FetchRequest", with readers and writers."""
    code = generate.module([(SCHEMAS[name], (generate.READ, generate.WRITE))])
    module = types.ModuleType(f"generated_{name}")
    exec(compile(code, f"<{name}>", "exec"), module.__dict__)
    return module.__dict__[generate.snake(name).upper()]


def committed(name: str) -> MessageCodec:
    """The layouts that the node uses."""
    module = generate.snake(name.removesuffix("Request").removesuffix("Response"))
    found = importlib.import_module(f"penstock.node.kafka.messages.{module}")
    return getattr(found, generate.snake(name).upper())
