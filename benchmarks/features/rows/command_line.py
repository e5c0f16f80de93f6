"""Records without schemas from and to files: `penstock produce`, `penstock consume`, and tables."""

import csv
import io
import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow.json
import pyarrow.parquet

from benchmarks.features import inputs
from benchmarks.features.checks import expect
from benchmarks.features.clients import KAFKA, filled, kafka_messages, kafka_send
from benchmarks.features.commands import KCAT, TO_END, expect_lines, kcat, lines_file, penstock
from benchmarks.features.inputs import FIVE_HEADERS, PLAIN, Sent, Shape
from benchmarks.features.results import Aim
from benchmarks.features.row import Row
from benchmarks.features.site import Site, new_name
from penstock import client

RECORDS_PER_PARTITION = 50
type File = Callable[[Site, int], Path]


def _values(site: Site, n: int) -> Path:
    return lines_file(site, "values", n, lambda: (one.value for one in inputs.records(n)))


def _keyed(site: Site, n: int) -> Path:
    return lines_file(site, "keyed", n, lambda: (b"%s\t%s" % (one.key, one.value) for one in inputs.records(n)))


def _csv(site: Site, n: int) -> Path:
    def lines() -> Iterable[bytes]:
        visits, text = inputs.pooled(inputs.visit, n), io.StringIO()
        csv.writer(text).writerows([visits[0], *(visit.values() for visit in visits)])
        return text.getvalue().encode().splitlines()

    return lines_file(site, "visits.csv", n, lines)


def _produce(file: File, options: Sequence[str], site: Site, n: int) -> None:
    topic, path = site.topic(), file(site, n)
    with site.timed():
        penstock(site, "produce", topic, path, *options)
    site.expect_records(topic, n)


def _kcat_produce(file: File, options: Sequence[str], site: Site, n: int) -> None:
    topic, path = site.topic(), file(site, n)
    with site.timed():
        kcat(site, "-P", "-t", topic, *options, "-l", path)
    site.expect_records(topic, n)


def _kafka_produce(file: File, parse: Callable[[Iterable[str]], Iterable[Sent]], site: Site, n: int) -> None:
    topic, path = site.topic(), file(site, n)
    with site.timed(), path.open(encoding="utf-8") as lines:
        kafka_send(site, topic, parse(lines))
    site.expect_records(topic, n)


def _with_key_and_time(lines: Iterable[str]) -> Iterator[Sent]:
    for line in lines:
        visit = json.loads(line)
        yield Sent(line[:-1], visit["visitor"], (), int(datetime.fromisoformat(visit["at"]).timestamp() * 1000))


def _from_csv(lines: Iterable[str]) -> Iterator[Sent]:
    return (Sent(json.dumps(row)) for row in csv.DictReader(lines))


def _consume(shape: Shape, options: Sequence[str], site: Site, n: int) -> None:
    topic = filled(site, n, shape=shape)
    with site.timed():
        output = penstock(site, "consume", topic, *TO_END, *options)
    expect_lines(output, n + ("csv" in options))


def _kcat_consume(shape: Shape, options: Sequence[str], site: Site, n: int) -> None:
    topic = filled(site, n, kafka_send, shape)
    with site.timed():
        output = kcat(site, "-C", "-t", topic, "-c", n, *options)
    expect_lines(output, n)


def _consumes(name: str, n: int, shape: Shape, options: Sequence[str], of_kcat: Sequence[str]) -> Row:
    title = f"`{' '.join(['consume', *options])}`" + (f" with {shape.headers} headers" if shape.headers else "")
    ours, baseline = partial(_consume, shape, options), partial(_kcat_consume, shape, of_kcat)
    return Row(name, title, n, ours, " ".join([KCAT, *of_kcat]), baseline, needs=KCAT)


def _consume_partitions(site: Site, n: int) -> None:
    _consume(Shape(partitions=n), ("--group", new_name("group")), site, RECORDS_PER_PARTITION * n)


def _kcat_partitions(site: Site, n: int) -> None:
    _kcat_consume(Shape(partitions=n), (), site, RECORDS_PER_PARTITION * n)


def _parquet(site: Site, n: int) -> None:
    topic, path = filled(site, n), site.path("visits.parquet")
    with site.timed():
        penstock(site, "consume", topic, "--output", path)
    expect("rows of the file", pyarrow.parquet.read_metadata(path).num_rows, n)


def _kafka_parquet(site: Site, n: int) -> None:
    topic, path = filled(site, n, kafka_send), site.path("visits.parquet")
    with site.timed():
        pyarrow.parquet.write_table(_kafka_table(site, topic, n), path)
    expect("rows of the file", pyarrow.parquet.read_metadata(path).num_rows, n)


def _kafka_table(site: Site, topic: str, n: int) -> Any:
    return pyarrow.json.read_json(io.BytesIO(b"\n".join([one.value() for one in kafka_messages(site, topic, n)])))


def _table(site: Site, n: int) -> None:
    topic = filled(site, n)
    with site.timed():
        table = client.read_table(site.address, topic)
    expect("cities in the table", len(table["city"].drop_null()), n)


def _table_by_kafka(site: Site, n: int) -> None:
    topic = filled(site, n, kafka_send)
    with site.timed():
        table = _kafka_table(site, topic, n)
    expect("cities in the table", len(table["city"].drop_null()), n)


_BY_FIELDS = ("--input", "json", "--key", "visitor", "--timestamp-column", "at")
ROWS = (
    Row(
        "produce-lines", "`produce`", 8_000, partial(_produce, _values, ()),
        KCAT, partial(_kcat_produce, _values, ()), needs=KCAT,
    ),
    Row(
        "produce-keys", "`produce` with keys", 8_000, partial(_produce, _keyed, ("--property", "parse.key=true")),
        f"{KCAT} -K", partial(_kcat_produce, _keyed, ("-K", "\t")), aim=Aim(3), needs=KCAT,
    ),
    Row(
        "produce-json", "`produce --input json`, key and time from fields", 3_000,
        partial(_produce, _values, _BY_FIELDS), f"json, {KAFKA}", partial(_kafka_produce, _values, _with_key_and_time),
    ),
    Row(
        "produce-csv", "`produce --input csv`", 3_000, partial(_produce, _csv, ("--input", "csv")),
        f"csv, json, {KAFKA}", partial(_kafka_produce, _csv, _from_csv),
    ),
    _consumes("consume-values", 15_000, PLAIN, (), ()),
    _consumes("consume-jsonl", 5_000, PLAIN, ("--format", "jsonl"), ("-J",)),
    _consumes("consume-jsonl-5-headers", 3_000, FIVE_HEADERS, ("--format", "jsonl"), ("-J",)),
    _consumes("consume-csv", 5_000, PLAIN, ("--format", "csv"), ("-J",)),
    Row("consume-parquet", "`consume --output` to Parquet", 5_000, _parquet, f"{KAFKA}, pyarrow", _kafka_parquet),
    Row("table-json", "`read_table` of JSON", 15_000, _table, f"{KAFKA}, pyarrow", _table_by_kafka),
    Row(
        "consume-partitions", "`consume --group`, 50 records in each partition", 50, _consume_partitions,
        f"{KCAT}, without a group", _kcat_partitions, unit="partition", needs=KCAT,
    ),
)  # fmt: skip
