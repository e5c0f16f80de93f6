"""Measures the processor time of pruning where short-lived topics keep every backup. It needs no cluster.

    python -m benchmarks.pruning [--backups 2016 20160] [--topics 5] [--path FOLDER]

A service has made a backup every five minutes. Each has the lasting topics, and one topic with a record that no other
backup has. The options are those of the shipped service, with as many days as the backups span. "decision" is `expiry`
alone. "whole" also lists, reads and checks the manifests in a folder.
"""

import argparse
import asyncio
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from penstock.backup.create.prune_job import prune_all
from penstock.backup.formats import backup_format
from penstock.backup.formats.backup_format import BackupManifest, PartitionBackup, TopicBackup
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans.backup_plan import DAY_MS
from penstock.backup.plans.expiry import KeptBackups, expiry, outline_of

EVERY_MS = 300_000
FIRST_MS = 20_000 * DAY_MS


def manifests(backups: int, topics: int) -> Iterator[BackupManifest]:
    """Yield the service's manifests, the oldest first."""
    names = list[str]()
    for run in range(backups):
        created_ms = FIRST_MS + run * EVERY_MS
        saved = (*(_topic(f"orders-{number}", run + 1) for number in range(topics)), _topic(f"test-{run}", 1))
        name, earlier = backup_format.name_at(created_ms), tuple(names[-backup_format.MAX_EARLIER :])
        yield BackupManifest(name, created_ms, "c", "m", saved, (), clusters=("c",), omitted=(), earlier=earlier)
        names.append(name)


def _topic(name: str, records: int) -> TopicBackup:
    return TopicBackup(name, name.encode().hex(), 1, {}, (PartitionBackup(0, records, ()),))


def _measure(folder: Path, backups: int, topics: int) -> str:
    kept, outlines = KeptBackups(3, days=max(14, backups * EVERY_MS // DAY_MS + 1), hours=24), []
    (folder / backup_format.FOLDER).mkdir()
    for manifest in manifests(backups, topics):
        (folder / backup_format.path_of(manifest.name)).write_bytes(backup_format.encode_manifest(manifest))
        outlines.append(outline_of(manifest))
    began_s = time.process_time()
    staying = backups - len(expiry(outlines, kept).expired)
    decided_s = time.process_time()
    asyncio.run(prune_all(BackupRepository(str(folder)), None, kept, FIRST_MS, validate_only=False))
    whole_s = time.process_time() - decided_s
    return f"| {backups:,} | {topics:,} | {staying:,} | {decided_s - began_s:.2f} | {whole_s:.2f} |"


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark, and print its statistics."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--backups", type=int, nargs="+", default=[2_016, 20_160])
    parser.add_argument("--topics", type=int, default=5, help="the number of lasting topics")
    parser.add_argument("--path", type=Path, help="the folder for the backups")
    options = parser.parse_args(arguments)
    print("| backups | lasting topics | kept | decision, s | whole, s |\n| ---: | ---: | ---: | ---: | ---: |")
    for backups in options.backups:
        with tempfile.TemporaryDirectory(dir=options.path) as folder:
            print(_measure(Path(folder), backups, options.topics), flush=True)


if __name__ == "__main__":
    main()
