"""What `penstock cluster health` names, and when the node's certificates end."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from prometheus_client import Metric

from penstock.node.listeners.metrics.families import gauge
from penstock.node.network.tls.files import CertificateFiles
from penstock.v1.cluster_service_pb2 import HealthProblem


def health(problems: Sequence[HealthProblem]) -> Iterator[Metric]:
    """Return how many problems and warnings there are of each reason, and the age of the oldest."""
    counts = Counter(problem.reason for problem in problems)
    ages_ms: Counter[str] = Counter()
    for problem in problems:
        ages_ms[problem.reason] = max(ages_ms[problem.reason], problem.age_ms)
    text = "Problems and warnings of this node; on the controller also those of the cluster"
    yield gauge("penstock_health_problems", text, ("reason",), [((reason,), n) for reason, n in counts.items()])
    rows = [((reason,), age_ms / 1000) for reason, age_ms in ages_ms.items()]
    yield gauge("penstock_health_problem_seconds", "For how long the oldest of them has lasted", ("reason",), rows)


def certificates(files: Iterable[CertificateFiles]) -> Iterator[Metric]:
    """Return the ends of the certificates that are in use."""
    ends = {str(path): one.ends.timestamp() for used in files for path, one in used.in_use().validities.items()}
    rows = [((path,), end_s) for path, end_s in ends.items()]
    yield gauge("penstock_certificate_end_time_seconds", "When a certificate that is in use ends", ("file",), rows)
