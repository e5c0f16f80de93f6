"""The rules between a topic's settings and other objects: its replicas, and the queues whose dead letters it takes.

Each rule is checked when either side changes (ADR 82). Nodes check requests, and from RULES_LEVEL on the state machine
checks the commands too, so that two changes at the same moment cannot break a rule together. Pure.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace

from penstock.protocol.dead_letter_rules import dead_letter_obstacles
from penstock.raft.metadata.image import PartitionInfo, TopicInfo
from penstock.raft.metadata.queues import QueueInfo
from penstock.raft.metadata.topic_config import TopicConfig, defaults

RULES_LEVEL = 19
"""First feature level at which the state machine applies these rules. Older commands keep the results they had."""

# ---- dead-letter topics


def against_dead_letters(config: TopicConfig) -> str:
    """Say what a topic with these settings does that would lose or refuse dead letters. Return "" if nothing."""
    return next(iter(dead_letter_obstacles(config, compacts=config.compacts).values()), "")


def dead_letter_topic_problem(topic: TopicInfo) -> str | None:
    """Say why no queue can choose this topic for its dead letters, or return None."""
    what = "is internal" if topic.internal else against_dead_letters(topic.config)
    return f"topic {topic.name!r} {what}, so it cannot take dead letters" if what else None


def dead_letter_config_problem(
    queues: Mapping[str, QueueInfo], name: str, former: TopicConfig | None, config: TopicConfig
) -> str | None:
    """Say why a queue forbids these settings of a topic, or return None. `former` is None for a new topic.

    A topic that breaks the rule already may change in other ways. A mirrored one has to follow its source.
    """
    former, what = former or TopicConfig(), against_dead_letters(config)
    if not what or former.compacts or what == against_dead_letters(former) or former.mirror or config.mirror:
        return None
    users = sorted(queue.name for queue in queues.values() if queue.settings.dead_letter_topic == name)
    if not users:
        return None
    more = f" and {len(users) - 1} more" if users[1:] else ""
    return (
        f"topic {name!r} takes the dead letters of queue {users[0]!r}{more}, which a topic that {what} cannot do: "
        "give the queue another dead-letter topic first"
    )


# ---- min_insync_replicas

_HIGHEST_DEFAULT = 2
_CHOSEN = "min_insync_replicas"
_DERIVED = "min_insync_replicas:derived"
"""The entry of TopicConfig.explicit which says that the cluster has raised the setting, and may lower it again."""


def replication_factor(partitions: Iterable[PartitionInfo]) -> int:
    """Return the lowest replica count of the partitions, before (`original`) or after (`settled`) a move."""
    return min(min(len(info.settled), len(info.original)) for info in partitions)


def with_chosen_minimum(config: TopicConfig) -> TopicConfig:
    """Note that a request has set min_insync_replicas, so that it is not taken for a default, and moves leave it alone.

    A restore or a mirror names every setting, so its value is not taken for a choice.
    """
    is_choice = config.min_insync_replicas <= _HIGHEST_DEFAULT and not (config.restoring or config.mirror)
    return replace(config, explicit=config.explicit - {_DERIVED} | ({_CHOSEN} if is_choice else set()))


def has_default_minimum(config: TopicConfig) -> bool:
    """Return whether no request is known to have set min_insync_replicas. Versions up to 0.18 noted only Kafka's."""
    return config.min_insync_replicas <= _HIGHEST_DEFAULT and _CHOSEN not in config.explicit


def with_fixed_minimum(config: TopicConfig, minimum: int) -> TopicConfig:
    """Return the settings with a min_insync_replicas above 1, which moves of partitions leave alone."""
    return replace(config, min_insync_replicas=minimum, explicit=config.explicit - {_DERIVED})


def with_replication_factor(config: TopicConfig, former_factor: int, factor: int) -> TopicConfig:
    """Return a topic's settings after its replication factor has changed.

    A default min_insync_replicas of 1 becomes the default for the new factor, and follows the factor from then on.
    """
    minimum = defaults(factor).min_insync_replicas
    was_default = config.min_insync_replicas == defaults(former_factor).min_insync_replicas == 1
    follows = _DERIVED in config.explicit or (was_default and _CHOSEN not in config.explicit)
    if not follows or minimum == config.min_insync_replicas:
        return config
    return replace(config, min_insync_replicas=minimum, explicit=config.explicit | {_DERIVED})


def fewest_replicas(config: TopicConfig) -> int:
    """Return the lowest number of replicas to which a partition with these settings may move."""
    return 1 if _DERIVED in config.explicit else config.min_insync_replicas


# ---- a replication factor that nobody chose

_AWAITS_REPLICAS = "replication_factor:default"
"""The entry of TopicConfig.explicit which says that the topic has fewer replicas only for lack of machines."""
_OF_KAFKA = "min.insync.replicas"


def awaits_replicas(config: TopicConfig) -> bool:
    """Return whether the controller is to give the topic the default number of replicas."""
    return _AWAITS_REPLICAS in config.explicit


def awaiting_replicas(config: TopicConfig) -> TopicConfig:
    """Mark the settings of a topic. A Kafka client's minimum that was capped to the factor rises with it."""
    minimum = str(config.min_insync_replicas)
    is_capped = config.foreign.get(_OF_KAFKA, minimum) != minimum
    return replace(config, explicit=config.explicit - ({_CHOSEN} if is_capped else set()) | {_AWAITS_REPLICAS})


def with_settled_factor(config: TopicConfig, factor: int) -> TopicConfig:
    """Return the settings without that mark, and with as much of a capped minimum as this factor allows."""
    asked = config.foreign.get(_OF_KAFKA, "")
    if asked.isdecimal() and _CHOSEN not in config.explicit and min(int(asked), factor) > config.min_insync_replicas:
        config = with_fixed_minimum(config, min(int(asked), factor))
    return replace(config, explicit=config.explicit - {_AWAITS_REPLICAS})
