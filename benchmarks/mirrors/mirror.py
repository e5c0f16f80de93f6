"""Measures `penstock mirror`: the speed of the first copy, the lag, and the memory. It needs Java and Maven.

    python -m benchmarks.mirror [--quick] [--parts copy,lag,memory] [--rounds 3] [--path FOLDER]

copy: `backup restore`, the mirror from Kafka, the mirror from Penstock and MirrorMaker 2 take turns at copying the same
batches of random values, in 6 partitions, into one cluster of three nodes. The speed counts from the first records that
the target has committed to the last, so it leaves out every program's start. The aims are 0.7 of the restore's speed,
and more than MirrorMaker's.

MirrorMaker 2 runs in one Connect worker, whose JVM first copies each topic twice to get warm. It has two tasks, acks
`all`, fetches of 4 MiB, batches of 512 KiB and five requests in flight, and translates no offsets. It joins small
batches, while the others keep each batch as it is.

lag: from a record's acknowledgement at the source until a consumer of the target has it. confluent-kafka writes 5,000
records of 1 KiB per second to 10 partitions, for 10 s after 3 s of warm-up. The aim is less than a second for each.

memory: the mirror's peak resident size, for a source of one and of ten times the size, and with 1,000 partitions.
"""

import argparse
import signal
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.mirrors.mirror_clients import DataSet
from benchmarks.mirrors.mirror_sites import KAFKA, MIRROR_MAKER, PENSTOCK, RESTORE, Copy, Sites
from benchmarks.system import UnavailableError
from penstock.cli.bench.machine import interpreter

WAYS = (RESTORE, KAFKA, PENSTOCK, MIRROR_MAKER)
RATE = 5_000
SMALL_MEMORY = "16M"
AIM_OF_RESTORE = 0.7
AIM_LAG_MS = 1_000


class Form(NamedTuple):
    """How much is measured."""

    large_mb: float
    small_mb: float
    rounds: int
    warm_ups: int
    """MirrorMaker 2 copies each data set this often before anything is measured. That warms Kafka's JVM too."""
    lag_s: float
    memory_mb: float
    many_partitions: int


FULL = Form(large_mb=150, small_mb=40, rounds=3, warm_ups=2, lag_s=10, memory_mb=60, many_partitions=1_000)
QUICK = Form(large_mb=60, small_mb=10, rounds=1, warm_ups=1, lag_s=3, memory_mb=20, many_partitions=100)


def first_copies(sites: Sites, form: Form) -> Iterator[str]:
    """Measure and describe the first copies. Each round begins with another way."""
    data_sets = [DataSet("large", 6, form.large_mb, 1024, 250), DataSet("small", 6, form.small_mb, 100, 10)]
    for data in data_sets:
        sites.fill(data)
        sites.spread(data)
    with sites.mirror_maker():
        for data in data_sets * form.warm_ups:
            sites.copy(MIRROR_MAKER, data)
        for data in data_sets:
            copies: dict[str, list[Copy]] = {way: [] for way in WAYS}
            for number in range(form.rounds):
                for turn in range(len(WAYS)):
                    way = WAYS[(number + turn) % len(WAYS)]
                    copies[way].append(sites.copy(way, data))
            yield f"\nfirst copy of {data.megabytes:g} MB in batches of {data.batch_records} x {data.record_bytes} B"
            yield from copy_table(copies)


def copy_table(copies: Mapping[str, Sequence[Copy]]) -> Iterator[str]:
    """Yield a line for each way, with medians. Ratios are taken within a round."""
    yield f"{'':16}{'MB/s':>7}{'whole s':>9}  {'over restore':22}{'over MirrorMaker 2':22}CPU ms/MB"
    for way, runs in copies.items():
        ratios = "".join(f"{_spread(_ratios(runs, copies[other])):22}" for other in (RESTORE, MIRROR_MAKER))
        cpu = ", ".join(f"{name} {median(run.cpu_ms_mb[name] for run in runs):.1f}" for name in runs[0].cpu_ms_mb)
        speed = f"{median(run.mb_s for run in runs):7.1f}{median(run.whole_s for run in runs):9.1f}"
        yield f"{way:16}{speed}  {ratios}{cpu}"
    for way in (KAFKA, PENSTOCK):
        restore, maker = (median(_ratios(copies[way], copies[other])) for other in (RESTORE, MIRROR_MAKER))
        aims = f"{AIM_OF_RESTORE} of the restore {_met(restore >= AIM_OF_RESTORE)}"
        yield f"aims {way}: {aims}, faster than MirrorMaker 2 {_met(maker > 1)}"


def lags(sites: Sites, form: Form) -> Iterator[str]:
    """Measure and describe the lag from each source."""
    yield f"\nlag in ms at {RATE} records/s\n{'':16}{'p50':>7}{'p99':>7}{'max':>7}{'rate':>7}  {'aim':8}cores"
    for way in (KAFKA, PENSTOCK):
        latency, rate, cores = sites.follow(way, RATE, form.lag_s)
        stats = (latency.percentile(50), latency.percentile(99), latency.max_us / 1000, rate)
        is_met = latency.max_us < AIM_LAG_MS * 1000 and rate >= 0.95 * RATE
        used = ", ".join(f"{name} {share:.2f}" for name, share in cores.items())
        yield f"{way:16}{''.join(f'{statistic:7.0f}' for statistic in stats)}  {_met(is_met):8}{used}"


def memory(sites: Sites, form: Form) -> Iterator[str]:
    """Measure and describe the peak of the mirror's memory in first copies from Kafka."""
    yield f"\npeak memory of the mirror\n{'MB':>7}{'partitions':>12}{'--memory':>10}{'MiB':>7}{'MB/s':>7}"
    for data in (
        DataSet("once", 6, form.memory_mb, 1024, 250),
        DataSet("tenfold", 6, 10 * form.memory_mb, 1024, 250),
        DataSet("many", form.many_partitions, form.memory_mb, 1024, 20),
    ):
        sites.fill(data)
        for setting in (SMALL_MEMORY, ""):
            copy = sites.copy(KAFKA, data, [f"--memory={setting}"] if setting else [])
            source = f"{data.megabytes:7g}{data.partitions:12}{setting or 'default':>10}"
            yield f"{source}{copy.peak_bytes / 2**20:7.0f}{copy.mb_s:7.1f}"


PARTS = {"copy": first_copies, "lag": lags, "memory": memory}


def _ratios(runs: Sequence[Copy], others: Sequence[Copy]) -> list[float]:
    return [run.mb_s / other.mb_s for run, other in zip(runs, others, strict=True)]


def _spread(values: Sequence[float]) -> str:
    return f"{median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def _met(is_met: bool) -> str:
    return "met" if is_met else "MISSED"


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="little data and one round: shows only that it runs")
    parser.add_argument("--parts", default=",".join(PARTS), help="comma separated")
    parser.add_argument("--rounds", type=int, choices=range(1, 100), metavar="N", help=f"default: {FULL.rounds}")
    parser.add_argument("--path", type=Path, default=None, help="directory on the disk to measure")
    arguments = parser.parse_args()
    parts = dict.fromkeys(arguments.parts.split(","))
    if unknown := parts.keys() - PARTS.keys():
        parser.error(f"there is no part {', '.join(sorted(unknown))}; there are {', '.join(PARTS)}")
    form = QUICK if arguments.quick else FULL
    form = form._replace(rounds=arguments.rounds or form.rounds)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the nodes are stopped in either case
    print(interpreter(), flush=True)
    with (
        tempfile.TemporaryDirectory(prefix="penstock-bench-", dir=arguments.path) as folder,
        Sites(Path(folder)) as sites,
    ):
        try:
            sites.start()
            for part in parts:
                for line in PARTS[part](sites, form):
                    print(line, flush=True)
        except UnavailableError as error:
            sys.exit(str(error))


if __name__ == "__main__":
    main()
