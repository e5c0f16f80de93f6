"""Keeps a node that has never started waiting until it is known whether it founds a cluster or joins one."""

import asyncio
import logging
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from penstock.node.founding.decision import Stage, Step, next_step
from penstock.node.founding.disk import format_aside, stage_of
from penstock.node.founding.peers import NoAnswerError, answering, ask
from penstock.node.network.tls.credentials import CertificateFileError, InterNodeTls
from penstock.node.process.log_output import configure_logging
from penstock.node.process.threads import Work, in_thread
from penstock.node.services.rpc.server import ListenError
from penstock.node.settings.config import ConfigError, Endpoint, NodeConfig, load
from penstock.raft.callee import Callee
from penstock.raft.cluster_uuid import UNKNOWN

PAUSE_S = 0.5

_log = logging.getLogger(__name__)


class CannotAskError(Exception):
    """The node's settings, its certificate or its port for peers cannot be used."""


def format_with_peers(
    config_file: Path,
    cluster_id: str,
    non_voters: Mapping[int, Endpoint],
    is_new: Callable[[], bool],
    format_folder: Callable[[bool, Path], None],
) -> None:
    """Return when the disk is formatted and the node may start. Raises CannotAskError, OSError.

    `is_new` says whether the operator expects a new cluster at this moment. `format_folder` gets whether the node
    founds the cluster, and a data directory.
    """
    try:
        config = load(config_file)
        configure_logging(config.log_level, config.node_id, config.log_format)
        asyncio.run(_take_steps(config, cluster_id, non_voters, is_new, format_folder))
    except (ConfigError, CertificateFileError, ListenError) as error:
        raise CannotAskError(str(error)) from error


async def _take_steps(
    config: NodeConfig,
    cluster_id: str,
    non_voters: Mapping[int, Endpoint],
    is_new: Callable[[], bool],
    format_folder: Callable[[bool, Path], None],
) -> None:
    tls = None if config.peer_tls is None else InterNodeTls(config.peer_tls, config.peer_advertise.host)
    named, own_stage = partial(Callee, cluster_id, UNKNOWN), partial(stage_of, config.data_dir)
    addresses = {**non_voters, **config.voters}
    silences: dict[int, str] = {}

    async def stage_at(node_id: int) -> Stage | None:
        try:
            return own_stage() if node_id == config.node_id else await ask(named(node_id), addresses[node_id], tls)
        except NoAnswerError as error:
            silences[node_id] = f"node {node_id} does not answer at {addresses[node_id]}: {error}"
            return None

    nodes, said = sorted({*addresses, config.node_id}), ""
    async with answering(named(config.node_id), config.peer_listen, tls, own_stage):
        while True:
            silences.clear()
            stages = dict(zip(nodes, await asyncio.gather(*map(stage_at, nodes)), strict=True))
            step = next_step(config.node_id, config.voters, stages, is_new=is_new())
            if step in {Step.FOUND, Step.JOIN}:
                is_founder = step is Step.FOUND
                _log.info("no node has started: founding a cluster" if is_founder else "a cluster exists: joining it")
                await in_thread(Work.STORE_FILES, format_aside, config.data_dir, partial(format_folder, is_founder))
            if step in {Step.JOIN, Step.START}:
                return
            if step is Step.WAIT:
                reason = "; ".join(sorted(silences.values())) or _reason_to_wait(stages, is_new=is_new())
                if reason != said:
                    _log.warning("waiting to found or join the cluster: %s", reason)
                said = reason
                await asyncio.sleep(PAUSE_S)


def _reason_to_wait(stages: Mapping[int, Stage | None], *, is_new: bool) -> str:
    if is_new or Stage.FORMATTED in stages.values():
        return "not all voters have formatted their disks yet"
    return (
        "the disks of all nodes are empty, and the time for a new cluster is over. To found one, set a later time "
        "(the chart's newClusterUntil, or PENSTOCK_NEW_CLUSTER_UNTIL), and restart the nodes"
    )
