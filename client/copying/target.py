"""Finds or creates the topic that a copy is written to."""

from typing import NamedTuple

from penstock.client.admin import Admin
from penstock.client.admin.descriptions import TopicConfig, TopicDescription
from penstock.client.errors import InvalidRequestError, UnknownTopicError
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason

LATER = ("timestamp_type", "timestamp_before_max_ms", "key_schema_validation", "value_schema_validation")
"""Settings that would change or refuse old records. They are set after copying. Schemas are registered for a topic."""


class Target(NamedTuple):
    """Where a copy is written."""

    topic: TopicDescription
    is_new: bool
    notes: tuple[str, ...] = ()
    """What the user should know."""


async def find_target(
    admin: Admin, source: TopicDescription, name: str, partitions: int | None, *, validate_only: bool
) -> Target:
    """Return the topic `name`. If it does not exist, create it with the settings of `source`.

    Raises InvalidRequestError if it exists with another number of partitions than wanted.
    """
    try:
        found = await admin.describe_topic(name)
    except UnknownTopicError:
        return await _create(admin, source, name, partitions, validate_only=validate_only)
    if partitions not in (None, len(found.partitions)):
        text = f"topic {name!r} exists, and has {len(found.partitions)} partitions instead of {partitions}"
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)
    return Target(found, is_new=False)


async def _create(
    admin: Admin, source: TopicDescription, name: str, partitions: int | None, *, validate_only: bool
) -> Target:
    config = {setting: getattr(source.config, setting) for setting in TopicConfig.__dataclass_fields__}
    later = {setting: config.pop(setting) for setting in LATER if setting in config}
    created = await admin.create_topic(
        name, partitions or len(source.partitions), source.replication_factor, config, validate_only=validate_only
    )
    changed = [f"--config {setting}={value}" for setting, value in later.items()
               if value != getattr(created.config, setting)]  # fmt: skip
    text = f"some settings of {source.name} would change or refuse old records. Set them when the copy is complete: "
    text += command_line("penstock topic alter", name, options=" ".join(changed))
    return Target(created, is_new=True, notes=(text,) if changed else ())
