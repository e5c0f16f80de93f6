"""Writes tables into one Parquet file, which appears under its name only when it is whole and durable.

A Parquet file has one schema, and a later table may have a wider one. So each run of tables with the same schema goes
into a temporary file. Usually there is one, and it is renamed; otherwise they are copied into one.
"""

import os
from collections.abc import Iterable
from itertools import groupby
from pathlib import Path
from tempfile import TemporaryDirectory

import pyarrow as pa
import pyarrow.parquet as pq

from penstock import _system
from penstock.client.tables.arrow_types import common_schema, with_schema

COMPRESSION = "zstd"


def write_parquet(tables: Iterable[pa.Table], path: Path) -> None:
    """Write one or more tables, holding one in memory at a time. After any exception `path` is as it was before."""
    # The temporary files do not end in .parquet, so no search finds them if the process is killed.
    with TemporaryDirectory(".partial", ".penstock-", path.parent) as folder:
        runs: dict[Path, pa.Schema] = {}
        for schema, run in groupby(tables, lambda table: table.schema):
            temporary = Path(folder, str(len(runs)))
            runs[temporary] = schema
            _write(run, schema, temporary)
        if len(runs) > 1:
            temporary, schema = Path(folder, "whole"), common_schema(list(runs.values()))
            _write((with_schema(table, schema) for run in runs for table in _read(run)), schema, temporary)
        _sync(temporary)
        temporary.replace(path)
    _sync(path.parent)


def _write(tables: Iterable[pa.Table], schema: pa.Schema, path: Path) -> None:
    with path.open("wb") as file, pq.ParquetWriter(file, schema, compression=COMPRESSION) as writer:
        for table in tables:
            writer.write_table(table)


def _read(path: Path) -> Iterable[pa.Table]:
    with path.open("rb") as file:
        reader = pq.ParquetFile(file)
        yield from map(reader.read_row_group, range(reader.num_row_groups))


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        _system.sync_file(descriptor)
    finally:
        os.close(descriptor)
