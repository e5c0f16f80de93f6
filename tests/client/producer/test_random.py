"""Producers and transactions that are used at random, while streams break, and that end in every way.

A record that was taken gets one result, at the latest when `flush` or `close` returns or the program has ended. An
acknowledged one is stored once, unchanged, where it was said, and in its sender's order. A failed one is not stored. A
transaction is whole or absent. A patient end delivers everything. No task or thread is left, and nothing hangs.
"""

import json
import os
import random
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest

from tests.client.producer.random_program import PATIENT_ENDS, Episode

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")
FAULTS = [""] * 30 + ["cut-before", "cut-after", "NOT_LEADER"]


def number_of(value):
    return int(value.split(b" ")[0])


def check_records(episode, said, records):
    results = dict(said["result"])
    assert len(results) == len(said["result"]), "a record has two results"
    assert {number for number, _ in said["taken"]} <= set(results), "a record has no result"
    assert len(records) == len({record.value for record in records}), "a record is stored twice"
    assert all([header.value for header in record.headers] == [b"%d" % number_of(record.value)] for record in records)
    stored = [number_of(record.value) for record in records]
    assert not [number for number in stored if results[number] == "failed"], "a record that has failed is stored"
    for sender in {sender for _, sender in said["taken"]}:
        numbers = [number for number, name in said["taken"] if name == sender and isinstance(results[number], int)]
        assert [number for number in stored if number in numbers] == numbers, "records are lost or out of order"
    if not episode.settings["transactional_id"]:
        assert all(stored[offset] == number for number, offset in results.items() if isinstance(offset, int))
        if episode.end in PATIENT_ENDS:
            assert all(isinstance(result, int) for result in results.values()), "a patient end has given records up"


def check_transactions(said, committed):
    visible = set(map(number_of, committed))
    for transaction in {transaction for _, transaction in said["taken"]}:
        shown = {number in visible for number, name in said["taken"] if name == transaction}
        if [transaction] in said["committed"]:
            assert shown == {True}, "a committed transaction lacks records"
        elif [transaction] in said["committing"]:
            assert len(shown) == 1, "a part of a transaction is visible"
        else:
            assert shown == {False}, "an aborted transaction is visible"


@pytest.mark.parametrize(
    ("first", "count"),
    [
        pytest.param(0, 28, marks=pytest.mark.long),
        *(pytest.param(first, 100, marks=pytest.mark.nightly) for first in range(100, 600, 100)),
    ],
)
def test_whatever_a_program_does(served, first, count):
    cluster, seeds = served.cluster, range(first, first + count)
    for seed in seeds:
        cluster.create(str(seed))
    cluster.faults.extend(random.Random(first).choices(FAULTS, k=100 * count))
    command = [
        sys.executable,
        "-m",
        "tests.client.producer.random_program",
        cluster.bootstrap(),
        str(first),
        str(count),
    ]
    done = subprocess.run(
        command, cwd=Path(__file__).parents[3], capture_output=True, text=True, timeout=400, check=True
    )
    said = defaultdict(lambda: defaultdict(list))
    for seed, what, *details in map(json.loads, done.stdout.splitlines()):
        said[seed][what].append(details)
    for seed in seeds:
        episode = Episode("", seed)
        print(f"seed {seed}: {episode.kind}, {episode.end}, {len(said[seed]['taken'])} records")
        assert said[seed]["problem"] == [], done.stderr
        records = [record for record in cluster.records(episode.topic) if record.headers or record.key is None]
        check_records(episode, said[seed], records)
        if episode.settings["transactional_id"]:
            check_transactions(said[seed], cluster.transactions.committed(episode.topic))
    assert sum(len(said[seed]["taken"]) for seed in seeds) > count
    for sign in ("Exception in", "never retrieved", "Task was destroyed", "a step of closing"):
        assert sign not in done.stderr
