"""The lines of `penstock cluster health`."""

from dataclasses import replace

from penstock.client import HealthProblem
from penstock.client.cli.nodes.health import health_rows, health_table


def of_partition(topic: str, partition: int, text: str, reason: str = "UNDER_REPLICATED") -> HealthProblem:
    where = {"topic": topic, "partition": str(partition)}
    return HealthProblem(reason, f"partition {partition} of {topic!r} {text}", where)


def test_one_dead_node_is_a_few_lines_however_many_partitions_it_has() -> None:
    lacks = "is not in sync on brokers [3]; [3] are down"
    problems = [HealthProblem("BROKER_FENCED", "broker 3 is fenced", {"node_id": "3"})]
    problems += [of_partition(f"t{topic}", index, lacks) for topic in range(40) for index in range(12)]
    problems.append(of_partition("t7", 12, "has no leader; ISR [], ELR [3]", "OFFLINE_PARTITION"))
    assert health_rows(problems) == [
        ("BROKER_FENCED", "broker 3 is fenced"),
        (
            "UNDER_REPLICATED",
            "480 partitions of 't0', 't1', 't2' and 37 more topics are not in sync on brokers [3]; [3] are down",
        ),
        ("OFFLINE_PARTITION", "partition 12 of 't7' has no leader; ISR [], ELR [3]"),
    ]


def test_what_differs_has_lines_of_its_own() -> None:
    problems = [
        of_partition("t", index, f"refuses writes: only brokers [{index % 2}] are in sync") for index in range(3)
    ]
    assert health_rows(problems) == [
        ("UNDER_REPLICATED", "2 partitions of 't' refuse writes: only brokers [0] are in sync"),
        ("UNDER_REPLICATED", "partition 1 of 't' refuses writes: only brokers [1] are in sync"),
    ]


def test_messages_of_newer_nodes_stay_as_they_are() -> None:
    problems = [HealthProblem("NEW", "something", {"topic": "t", "partition": "1"}), HealthProblem("NEW", "else", {})]
    assert health_rows(problems) == [("NEW", "something"), ("NEW", "else")]


def test_a_line_is_as_old_as_its_oldest_problem() -> None:
    problems = [replace(of_partition("t", index, "is not in sync"), age_ms=index * 90_000) for index in range(3)]
    problems += [HealthProblem("BROKER_FENCED", "fenced", {}, 4_000, is_older=True), HealthProblem("NEW", "else", {})]
    assert [row[1] for row in health_table(problems).rows] == ["3.0 min", "> 4.0 s", None]
