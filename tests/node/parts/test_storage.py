"""What a node records in its store when it starts."""

import contextlib
import random
from pathlib import Path
from types import SimpleNamespace

import pytest

from penstock.node.parts.platform import HostPlatform
from penstock.node.parts.storage import StorageSubsystem
from penstock.node.parts.subsystem import BrokerStartError
from penstock.storage import Committer, Store
from tests.simulation.store.volume import Volume
from tests.storage.support import formatted, options


def test_rule_27_a_node_does_not_start_with_a_start_id_that_its_store_lacks(tmp_path: Path) -> None:
    """After its next start, the controller would take the store for an old copy."""
    volume = Volume(formatted(tmp_path / "store"), random.Random(0))
    node = SimpleNamespace(config=SimpleNamespace(node_id=1, data_dir=tmp_path), platform=HostPlatform())
    with contextlib.ExitStack() as stack:
        volume.mount()
        stack.callback(volume.unmount)
        store = stack.enter_context(contextlib.closing(Store.open(volume.path, options(ballast_bytes=0))))
        volume.is_full = volume.is_exhausted = True
        with pytest.raises(BrokerStartError, match="cannot record this start"):
            StorageSubsystem(node, store, Committer(store), print)
        assert store.start_ids() == ()
