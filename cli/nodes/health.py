"""Formats the report of `penstock cluster health`: the problems as a table, and the advice for each. Pure."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from penstock.cli.common.output import OutputTable
from penstock.cli.common.times import duration_text
from penstock.client import BrokerDescription, BrokerUsage, HealthProblem, HealthReport
from penstock.client.errors import RequestTimeoutError, UnavailableError
from penstock.client.local.cluster import DevCluster
from penstock.protocol.address import address_text
from penstock.protocol.health_advice import ADVICE, Advice, advice_for_all, details_of, text_for
from penstock.protocol.health_lines import health_lines


def health_table(problems: Iterable[HealthProblem]) -> OutputTable:
    """Return the lines, each with the time for which the oldest of its problems has lasted."""
    rows = [(line.reason, _age(line.problems), line.text) for line in health_lines(problems)]
    return OutputTable(("reason", "for", "message"), rows)


def _age(problems: Sequence[HealthProblem]) -> str | None:
    oldest = max(problems, key=lambda problem: problem.age_ms or 0)
    return None if oldest.age_ms is None else f"{'> ' * oldest.is_older}{duration_text(oldest.age_ms)}"


# ---- Rewords the report for a local cluster of `penstock dev`, with the addresses and commands that its user knows.

_FENCED, _LOG = "BROKER_FENCED", "dev_log"


def as_dev(report: HealthReport, cluster: DevCluster | None) -> HealthReport:
    """Return the report, with the dev cluster's fenced nodes at the addresses that `penstock dev status` shows."""
    if cluster is None:
        return report
    return replace(report, problems=tuple(_as_dev(problem, cluster) for problem in report.problems))


def _as_dev(problem: HealthProblem, cluster: DevCluster) -> HealthProblem:
    for node in cluster.plan.nodes:
        if problem.reason == _FENCED and f" at {node.client} " in problem.message:
            metadata = {**problem.metadata, _LOG: str(cluster.log_path(node.node_id))}
            details = {name: text.replace(node.client, node.bootstrap) for name, text in problem.details.items()}
            message = problem.message.replace(node.client, node.bootstrap)
            return replace(problem, message=message, metadata=metadata, details=details)
    return problem


def dev_advice(problem: HealthProblem) -> Advice | None:
    """Return the advice for a problem that `as_dev` has changed, or None for any other problem."""
    if _LOG not in problem.metadata:
        return None
    remedy = f"`penstock dev up` starts what does not run. If the node ends again, {problem.metadata[_LOG]} says why"
    return ADVICE[_FENCED]._replace(remedy=remedy)


# ---- Problems that only a client can see: nodes that it cannot reach.


def as_seen_here(
    report: HealthReport,
    usage: Iterable[BrokerUsage],
    more: Sequence[HealthProblem] = (),
    *,
    behind_proxy: bool = False,
) -> HealthReport:
    """Add the problems in `more`, and one for each serving node that does not answer from this machine.

    A fenced node that answers is reported as cut off, not as down. With `behind_proxy`, a node need not answer at its
    own address.
    """
    errors = {str(one.node_id): one.error if behind_proxy else one.address_error or one.error for one in usage}
    problems = []
    for problem in report.problems:
        node_id = problem.metadata.get("node_id", "")
        is_cut_off = problem.reason == _FENCED and node_id in errors and errors[node_id] is None
        text = f"broker {node_id} answers clients, but is fenced: it is starting, or cut off from the controller"
        problems.append(replace(problem, reason="BROKER_CUT_OFF", message=text) if is_cut_off else problem)
    # The nodes that the cluster already reports as fenced or silent.
    known = {one.metadata.get("node_id") for one in report.problems if one.reason in {_FENCED, "BROKER_SILENT"}}
    if all(one.reason != "NO_CONTROLLER" for one in problems):  # without one, dead nodes are not fenced
        for node_id, error in errors.items():
            if isinstance(error, UnavailableError) and node_id not in known:
                text = f"broker {node_id} cannot be reached from here at its address for clients: {error.message}"
                problems.append(HealthProblem("BROKER_UNREACHABLE", text, {"node_id": node_id}))
    problems += more
    return replace(report, healthy=report.healthy and not problems, problems=tuple(problems))


def is_through_tunnel(
    brokers: Iterable[BrokerDescription],
    usage: Iterable[BrokerUsage],
    bootstrap: Collection[str],
    address_map: Mapping[str, str],
) -> bool:
    """Return whether only the bootstrap address answers, so that the nodes are probably not to blame.

    That address may be a node's own, under any name of its host. Then at least two other nodes must fail, none of which
    `bootstrap` names: a single one may well be cut off.
    """
    failed = {one.node_id for one in usage if isinstance(one.address_error or one.error, UnavailableError)}
    advertised = {one.node_id: address_text(one.host, one.port) for one in brokers}
    addresses = {node_id: address_map.get(address, address) for node_id, address in advertised.items()}
    given = {address_map.get(address, address) for address in bootstrap}
    answering = [address for node_id, address in addresses.items() if node_id not in failed]
    if not answering:
        return True
    is_bootstrap = answering[0].rpartition(":")[2] in {address.rpartition(":")[2] for address in given}
    return len(answering) == 1 and is_bootstrap and len(failed) > 1 and given.isdisjoint(map(addresses.get, failed))


def with_unreachable_as_warnings(report: HealthReport) -> HealthReport:
    """Make warnings of the nodes that cannot be reached from here."""
    unreachable = [one for one in report.problems if one.reason == "BROKER_UNREACHABLE"]
    if not unreachable:
        return report
    others = tuple(one for one in report.problems if one not in unreachable)
    return replace(report, healthy=not others, problems=others, warnings=(*report.warnings, *unreachable))


# ---- The advice for each problem.


def advice_lines(problems: Iterable[HealthProblem]) -> Sequence[str]:
    """Return the text for people: each advice once, with the names of its first problem."""
    by_advice: dict[tuple[str, str], list[HealthProblem]] = {}
    for problem in problems:
        if (row := text_for(problem.reason, details_of(problem))) is not None:
            by_advice.setdefault((problem.reason, row.remedy), []).append(problem)
    lines = []
    for (reason, _), alike in by_advice.items():
        if (advice := dev_advice(alike[0]) or advice_for_all(alike)) is not None:
            lines += ["", reason, f"  for clients: {advice.effect}", f"  what helps: {advice.remedy}"]
    return lines


# ---- A cluster without a controller.

MOVED = "If their addresses have changed, `voters` in each node's configuration file must name the new ones."


class NoControllerDiagnosis(NamedTuple):
    """The diagnosis of a cluster without a controller: which nodes are missing, what still works, and what to do."""

    silent: tuple[int, ...]
    """The nodes that do not answer."""
    situation: str
    works: str
    """What clients can still do."""
    first: str
    """What the operator should do first."""

    def lines(self) -> list[str]:
        """Return the text for people."""
        return [self.situation, self.works, self.first]


def without_controller(brokers: Sequence[BrokerDescription], silent: Collection[int]) -> NoControllerDiagnosis:
    """Diagnose a cluster without a controller. `silent` has the ids of the nodes that did not answer."""
    missing = [broker for broker in brokers if broker.node_id in silent]
    voters = [broker.node_id for broker in brokers if broker.voter]
    silent_voters = [node_id for node_id in voters if node_id in silent]
    majority = len(voters) // 2 + 1
    voters_to_start = majority - len(voters) + len(silent_voters)
    situation = "All nodes answer."
    if missing:
        labels = [f"{broker.node_id} ({address_text(broker.host, broker.port)})" for broker in missing]
        is_single = len(labels) == 1
        situation = f"Node{'s' * (not is_single)} {_listed(labels, 'and')} {'does' if is_single else 'do'} not answer."
    if voters_to_start > 0:
        works = (
            "Clients can list and describe topics. They cannot publish, consume or commit, and nothing can be changed, "
            f"until {majority} of the {len(voters)} voters run. Acknowledged records stay on the disks."
        )
        first = f"First: start {_some(silent_voters, voters_to_start)} again, with the data directory as it is. {MOVED}"
    else:
        works = (
            "Enough voters run to elect a controller, which takes a few seconds. Until then nothing can be changed, "
            "and nodes may refuse to publish and consume."
        )
        first = (
            "First: wait, and run this command again. If nothing changes, check that the nodes reach each other at "
            "the addresses of advertise.peer."
        )
    return NoControllerDiagnosis(tuple(broker.node_id for broker in missing), situation, works, first)


def with_advice(error: RequestTimeoutError) -> RequestTimeoutError:
    """Add advice to the error of a call that no node served. A newly started node serves only with a controller."""
    advice = (
        "A node that has just started serves once it has a controller, which a majority of the voters elects.\n"
        f"First: start the nodes that cannot be reached, with the data directories as they are. {MOVED}"
    )
    if "certificate" in error.message or "TLS" in error.message:
        if "expired" not in error.message:
            return error  # it says what to change, and the node runs
        advice = (
            "First: renew or correct the certificate, as docs/security.md describes. Do not restart the nodes: they "
            "read the new files by themselves, and a restart ends the connections that still work."
        )
    return type(error)(error.reason, f"{error.message}\n{advice}", error.metadata)


def _some(nodes: Sequence[int], count: int) -> str:
    names = [str(node_id) for node_id in nodes]
    if count == 1:
        return f"node {_listed(names, 'or')}"
    return f"{'' if count == len(nodes) else f'{count} of the '}nodes {_listed(names, 'and')}"


def _listed(names: Sequence[str], word: str) -> str:
    return names[0] if len(names) == 1 else f"{', '.join(names[:-1])} {word} {names[-1]}"
