"""What a node makes durable before it tells anybody of its start."""

from pathlib import Path

import pytest

from penstock.client.local.plan import make_plan, node_config
from penstock.client.local.ports import free_ports
from penstock.node.broker import Broker
from penstock.node.parts.platform import HostPlatform
from penstock.node.parts.subsystem import BrokerStartError
from penstock.node.settings.config import load
from penstock.storage import StoreFullError
from penstock.storage.state_transaction import StateStoreTransaction
from tests.nodes import formatted


async def test_rule_27_a_start_that_cannot_be_recorded_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise StoreFullError("the file system is full")

    cluster = formatted(tmp_path / "cluster", make_plan(free_ports(2)))
    config = tmp_path / "node.toml"
    config.write_text(node_config(cluster.plan, cluster.plan.nodes[0], cluster.data_dir(1)))
    monkeypatch.setattr(StateStoreTransaction, "commit", refuse)
    monkeypatch.setattr(HostPlatform, "catch_signals", lambda *_: None)
    broker = Broker(load(config))
    broker.stop()  # so that it ends if it does start
    with pytest.raises(BrokerStartError, match="cannot record this start: the file system is full; free space"):
        await broker.run()
