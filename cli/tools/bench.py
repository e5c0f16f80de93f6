"""`penstock bench`: put load on a cluster and measure it."""

import asyncio
import secrets
import signal
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any, TextIO, cast

import typer

from penstock.cli.bench.consumers import Form
from penstock.cli.bench.histogram import LatencyHistogram
from penstock.cli.bench.machine import patient_gc
from penstock.cli.bench.report import PERCENTILES, BenchmarkReport, LatencyMeasurement, Verb, document
from penstock.cli.bench.runner import BenchmarkJob, BenchmarkProgress, BenchmarkRunner, TemporaryTopic
from penstock.cli.bench.workload import BenchmarkPhase, BenchmarkPlan, BenchmarkPlanError
from penstock.cli.common.arguments import ACKS, COMPRESSIONS
from penstock.cli.common.output import EXIT_FAILED, EXIT_INTERRUPTED, EXIT_OK, Cell, OutputTable, say, show
from penstock.cli.settings import Settings, command
from penstock.client.producer.options import MAX_CLIENT_BATCH_BYTES, ProducerOptions
from penstock.protocol.wording import counted

# ---- Shows the progress and the report of a benchmark as text.

MB = 1_000_000
MIB = 1 << 20
BAR_WIDTH = 40


class BenchmarkProgressPrinter:
    """A callback that prints each second's throughput and the p99 latency to standard error, if that is a terminal."""

    def __init__(self) -> None:
        self._is_terminal = sys.stderr.isatty()
        self._before = ("", 0.0, 0, 0)
        """Stage, seconds, records and bytes of the last line."""

    def __call__(self, progress: BenchmarkProgress) -> None:
        """Write a line about the time since the last one."""
        tally = progress.tally
        stage, seconds, records, size = self._before
        if stage != progress.stage or tally.done < records:
            seconds, records, size = 0.0, 0, 0
        self._before = (progress.stage, progress.elapsed_s, tally.done, tally.bytes)
        if not self._is_terminal:
            return
        interval_s = max(1e-9, progress.elapsed_s - seconds)
        text = f"{progress.stage} {progress.elapsed_s:4.0f} s {(tally.done - records) / interval_s:12,.0f} records/s"
        text += f" {(tally.bytes - size) / interval_s / MB:8,.1f} MB/s"
        if tally.latency.count:
            text += f"   p99 {tally.latency.percentile(99):,.1f} ms"
        failed = tally.failed + tally.unknown
        say(text + (f"   {failed:,} failed" if failed else ""))


def parts(report: BenchmarkReport) -> list[OutputTable | str]:
    """Return the report as lines and tables."""
    output: list[OutputTable | str] = [_headline(report), "", OutputTable(("what", "value"), _rows(report))]
    if report.latencies:
        columns = ("latency", "samples", *(f"{name}_ms" for name in PERCENTILES), "max_ms")
        output += ["", OutputTable(columns, [_latency_row(latency) for latency in report.latencies])]
    output += ["", OutputTable(("process", "cpu_s", "cpus", "memory_mib", "note"), _usage_rows(report))]
    if report.latencies and report.latencies[-1].histogram.count:
        last = report.latencies[-1]
        output += ["", OutputTable((f"{last.start} to {last.end}", "samples", "percent", "bar"), _bars(last.histogram))]
    failures = [(reason, count) for reason, count in report.tally.failures.items()]
    failures += [("OUTCOME_UNKNOWN", report.tally.unknown)] if report.tally.unknown else []
    failures += [(f"{reason} in the warm-up", count) for reason, count in report.warmup_failures.items()]
    failures += [("not consumed", report.not_consumed)] if report.not_consumed else []
    return [*output, "", OutputTable(("failed", "records"), failures)] if failures else output


def write_histogram(report: BenchmarkReport, file: TextIO) -> None:
    """Write the last latency's histogram as tab-separated lines, one for each bucket: finer than the table."""
    file.write("up_to_us\tsamples\tpercentile\n")
    if not report.latencies:
        return
    histogram, seen = report.latencies[-1].histogram, 0
    for upper_us, count in histogram.to_json():
        seen += count
        file.write(f"{upper_us}\t{count}\t{100 * seen / histogram.count:.5f}\n")


def _headline(report: BenchmarkReport) -> str:
    plan = report.plan
    where = f"{plan.topic}: {counted(plan.partitions, 'partition')}, {counted(report.replication, 'replica')}"
    if report.verb == "consume":
        return f"consume, {report.form}, {where}"
    pace = "as fast as possible" if plan.rate is None else f"{plan.rate:,g} records/s"
    load = f"{counted(plan.producers, 'producer')}, {plan.record_bytes:,} B records, {pace}"
    return f"{report.verb}, {where}; acks {plan.options.get('acks', 'all')}; {load}"


def _rows(report: BenchmarkReport) -> list[tuple[Cell, ...]]:
    tally = report.tally
    return [
        ("records", f"{tally.done:,}"),
        ("seconds", f"{tally.seconds:,.3f}"),
        ("records/s", f"{report.records_per_s:,.0f}"),
        ("MB/s", f"{report.bytes_per_s / MB:,.2f}"),
    ]


def _latency_row(latency: LatencyMeasurement) -> tuple[Cell, ...]:
    histogram = latency.histogram
    stats = [histogram.percentile(percent) for percent in PERCENTILES.values()] + [histogram.max_us / 1000]
    cells = [f"{statistic:,.2f}" if histogram.count else None for statistic in stats]
    return (f"{latency.start} to {latency.end}", histogram.count, *cells)


def _usage_rows(report: BenchmarkReport) -> list[tuple[Cell, ...]]:
    rows: list[tuple[Cell, ...]] = []
    for use in report.nodes:
        memory = None if use.resident_bytes is None else f"{use.resident_bytes / MIB:,.0f}"
        cpu_s = None if use.cpu_s is None else f"{use.cpu_s:,.2f}"
        rows.append((f"node {use.node_id}", cpu_s, None if use.cpus is None else f"{use.cpus:.2f}", memory, use.note))
    client, memory = report.client, f"{report.client.resident_bytes / MIB:,.0f}"
    return [*rows, ("client", f"{client.cpu_s:,.2f}", f"{report.client_cpus:.2f}", memory, report.interpreter)]


def _bars(histogram: LatencyHistogram) -> list[tuple[Cell, ...]]:
    powers = histogram.powers()
    most = max(count for _, count in powers)
    return [
        (
            f"< {upper_us / 1000:,.3f} ms",
            count,
            f"{100 * count / histogram.count:7.3f}",
            # The double negation rounds up, so that any count above 0 gets a bar.
            "#" * -(-BAR_WIDTH * count // most),
        )
        for upper_us, count in powers
    ]


# ---- The commands and their options.

DEFAULT_PARTITIONS = 6
DEFAULT_SECONDS = 10.0
DEFAULT_FILL = 1_000_000
DEFAULT_RECORD_BYTES = 1024
DEFAULT_BATCH_BYTES = 256 * 1024
DEFAULT_COMPRESSION = "none"
MAX_RATE = 100_000_000
MAX_SECONDS = 7 * 24 * 3600
_FORMS = ("records", "batches")

app = typer.Typer(help="Measure the cluster under load.", no_args_is_help=True, rich_markup_mode=None)

Topic = Annotated[
    str | None,
    typer.Option(help="An existing topic. Default: a new topic, which is deleted at the end."),
]
Partitions = Annotated[int | None, typer.Option(min=1, help="Partitions of the new topic. Default: 6.")]
Replication = Annotated[
    int | None, typer.Option("--replication-factor", min=1, help="Of the new topic. Default: the cluster's default.")
]
Rate = Annotated[
    float | None,
    typer.Option(min=0.01, max=MAX_RATE, help="Records per second, evenly spaced. Default: as fast as possible."),
]
RecordBytes = Annotated[int, typer.Option("--record-bytes", "--record-size", min=1, help="Size of a record's value.")]
Duration = Annotated[
    float | None, typer.Option(min=0.1, max=MAX_SECONDS, metavar="SECONDS", help="How long to measure. Default: 10.")
]
Records = Annotated[
    int | None, typer.Option("--records", "--num-records", min=1, help="Measure this many records instead.")
]
ReadSeconds = Annotated[
    float | None, typer.Option("--duration", min=0.1, max=MAX_SECONDS, metavar="SECONDS", help="Read at most so long.")
]
ReadRecords = Annotated[
    int | None,
    typer.Option(
        "--records",
        "--num-records",
        min=1,
        help="Records to write and read. Default: 1,000,000; with --topic: all that it holds.",
    ),
]
Warmup = Annotated[
    float,
    typer.Option("--warmup", min=0, max=MAX_SECONDS, metavar="SECONDS", help="Time of the same load before measuring."),
]
Acks = Annotated[str, typer.Option("--acks", help="Replicas that must acknowledge a record: all, leader or none.")]
BatchBytes = Annotated[int, typer.Option(min=1, max=MAX_CLIENT_BATCH_BYTES, help="A batch is full at this size.")]
LingerMs = Annotated[float, typer.Option(min=0, max=60_000, help="How long a batch waits for more records.")]
BufferBytes = Annotated[int, typer.Option(min=1024, help="Memory of each producer for unacknowledged records.")]
Compression = Annotated[
    str, typer.Option("--compression", "--compression-codec", help="none, gzip, snappy, lz4 or zstd.")
]
Compressible = Annotated[
    bool, typer.Option("--compressible", help="Use text as values. Default: random bytes, which do not compress.")
]
Producers = Annotated[int, typer.Option(min=1, max=64, help="Number of producers. Several run in separate processes.")]
Keys = Annotated[int, typer.Option(min=0, max=1_000_000, help="Number of different keys, used in turn. 0: no keys.")]
FormOption = Annotated[
    str, typer.Option("--form", help="What the consumer processes: single records, or whole batches.")
]
HistogramFile = Annotated[
    typer.FileTextWrite | None,
    typer.Option("--histogram", lazy=False, help="Write the latency histogram to this file, tab-separated."),
]


@dataclass(frozen=True, slots=True)
class _BenchmarkTopicOptions:
    """The options that name the topic of a benchmark, or describe a temporary one."""

    topic: str | None
    partitions: int | None
    replication_factor: int | None

    def __post_init__(self) -> None:
        if self.topic is not None and (self.partitions or self.replication_factor):
            raise typer.BadParameter(
                "--partitions and --replication-factor apply to a new topic and cannot be used with --topic"
            )

    def fresh(self) -> TemporaryTopic | None:
        """Return the topic to create; None if --topic names an existing one."""
        if self.topic is not None:
            return None
        name = f"bench-{secrets.token_hex(4)}"
        return TemporaryTopic(name, self.partitions or DEFAULT_PARTITIONS, self.replication_factor)


def _producer_options(settings: Settings, acks: str, compression: str, **others: Any) -> ProducerOptions:
    for option, value, choices in (("--acks", acks, ACKS), ("--compression", compression, COMPRESSIONS)):
        if value not in choices:
            raise typer.BadParameter(f"{value!r} is not one of {', '.join(choices)}", param_hint=option)
    timeout_ms = int(settings.timeout_s * 1000)
    options = {"acks": ACKS[acks], "compression": compression, "delivery_timeout_ms": timeout_ms, **others}
    return cast(ProducerOptions, options)  # acks and compression were checked above


def _refuse_given(*options: tuple[str, bool]) -> None:
    if given := [option for option, is_given in options if is_given]:
        raise typer.BadParameter(f"{', '.join(given)} cannot be used with --topic, which is read as it is")


def _measured(duration: float | None, records: int | None) -> BenchmarkPhase:
    return BenchmarkPhase(DEFAULT_SECONDS if duration is None and records is None else duration, records)


_PRODUCE = """Publish records. Measures throughput, and the time until a record is acknowledged.

    \b
    Examples:
      penstock bench produce --rate 5000 --linger-ms 1
      penstock bench produce --record-bytes 100 --records 1000000
    """
_E2E = """Publish records and consume them. Measures the time until a record is consumed.

    \b
    Example: penstock bench e2e --rate 1000 --linger-ms 1
    """


def _sending(verb: Verb, text: str) -> Callable[..., int]:
    """Create the command for `produce` or `e2e`. Both take the same options."""

    def run(  # noqa: PLR0913  the options of the command
        settings: Settings,
        *,
        topic: Topic = None,
        partitions: Partitions = None,
        replication_factor: Replication = None,
        rate: Rate = None,
        duration: Duration = None,
        records: Records = None,
        warmup: Warmup = 2,
        record_bytes: RecordBytes = DEFAULT_RECORD_BYTES,
        keys: Keys = 0,
        compressible: Compressible = False,
        acks: Acks = "all",
        batch_bytes: BatchBytes = DEFAULT_BATCH_BYTES,
        linger_ms: LingerMs = 5,
        compression: Compression = DEFAULT_COMPRESSION,
        buffer_bytes: BufferBytes = 64 * 1024 * 1024,
        producers: Producers = 1,
        histogram: HistogramFile = None,
    ) -> int:
        sizes = {"batch_bytes": batch_bytes, "linger_ms": linger_ms, "buffer_bytes": buffer_bytes}
        options = _producer_options(settings, acks, compression, **sizes)
        fresh = _BenchmarkTopicOptions(topic, partitions, replication_factor).fresh()
        plan = BenchmarkPlan(
            topic=fresh.name if fresh else topic or "",
            partitions=0,
            record_bytes=record_bytes,
            phase=_measured(duration, records),
            rate=rate,
            warmup_s=warmup,
            keys=keys,
            compressible=compressible,
            run_id=secrets.token_hex(8) if verb == "e2e" else "",
            options=options,
            producers=producers,
        )
        return _run(settings, verb, plan, fresh, histogram=histogram)

    run.__doc__ = text
    return run


command(app, "produce", "bootstrap", "timeout", maps_addresses=False)(_sending("produce", _PRODUCE))
command(app, "e2e", "bootstrap", "timeout", maps_addresses=False)(_sending("e2e", _E2E))


@command(app, "consume", "bootstrap", "timeout", maps_addresses=False)
def consume(  # noqa: PLR0913  the options of the command
    settings: Settings,
    *,
    topic: Topic = None,
    partitions: Partitions = None,
    replication_factor: Replication = None,
    duration: ReadSeconds = None,
    records: ReadRecords = None,
    form: FormOption = "records",
    warmup: Warmup = 2,
    record_bytes: RecordBytes = DEFAULT_RECORD_BYTES,
    keys: Keys = 0,
    compressible: Compressible = False,
    batch_bytes: BatchBytes = DEFAULT_BATCH_BYTES,
    compression: Compression = DEFAULT_COMPRESSION,
) -> int:
    """Read a topic once from its start, as fast as possible: an existing topic, or a new one that is filled first.

    \b
    Examples:
      penstock bench consume --record-bytes 100 --form batches
      penstock bench consume --topic orders
    """
    if form not in _FORMS:
        raise typer.BadParameter(f"{form!r} is not one of {', '.join(_FORMS)}", param_hint="--form")
    fresh = _BenchmarkTopicOptions(topic, partitions, replication_factor).fresh()
    if fresh is None:
        _refuse_given(
            ("--record-bytes", record_bytes != DEFAULT_RECORD_BYTES),
            ("--keys", keys > 0),
            ("--compressible", compressible),
            ("--batch-bytes", batch_bytes != DEFAULT_BATCH_BYTES),
            ("--compression", compression != DEFAULT_COMPRESSION),
        )
    plan = BenchmarkPlan(
        topic=fresh.name if fresh else topic or "",
        partitions=0,
        record_bytes=record_bytes,
        phase=BenchmarkPhase(duration, DEFAULT_FILL if fresh and records is None else records),
        warmup_s=warmup,
        keys=keys,
        compressible=compressible,
        options=_producer_options(settings, "all", compression, batch_bytes=batch_bytes),
    )
    return _run(settings, "consume", plan, fresh, form=cast(Form, form))


def _run(
    settings: Settings,
    verb: Verb,
    plan: BenchmarkPlan,
    fresh: TemporaryTopic | None,
    *,
    form: Form = "records",
    histogram: typer.FileTextWrite | None = None,
) -> int:
    if verb != "consume":
        try:
            plan.check()
        except BenchmarkPlanError as error:
            raise typer.BadParameter(str(error)) from error
    job = BenchmarkJob(verb, settings.servers(), settings.timeout_s, plan, fresh, form)
    bench = BenchmarkRunner(job, BenchmarkProgressPrinter(), lambda text: say(f"penstock: {text}"))
    try:
        with patient_gc():
            report = asyncio.run(_until_stopped(settings, bench))
    except asyncio.CancelledError:
        say("penstock: interrupted")
        return EXIT_INTERRUPTED
    show(settings, document(report), *parts(report))
    if histogram is not None:
        write_histogram(report, histogram)
    if report.interrupted:
        say("penstock: interrupted; the results cover the time until then")
        return EXIT_INTERRUPTED
    return EXIT_OK if report.is_complete else EXIT_FAILED


async def _until_stopped(settings: Settings, bench: BenchmarkRunner) -> BenchmarkReport:
    """Run the benchmark. The first signal ends it early, with a report. A second one aborts it."""
    task = cast("asyncio.Task[BenchmarkReport]", asyncio.current_task())

    def stop() -> None:
        if bench.stopped.is_set() or not bench.is_under_way:
            task.cancel()
        else:
            bench.stopped.set()

    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop)
    await settings.check_cluster()
    return await bench.run()
