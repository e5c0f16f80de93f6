"""The benchmarks' clients on real nodes with TLS and access control."""

import shutil
from dataclasses import replace

import pytest

from benchmarks import registry
from benchmarks.client_call import measured
from benchmarks.workloads import workloads
from penstock.client import Admin
from penstock.client.security.credentials import credentials_from
from tests.cluster.conftest import CALM

pytestmark = pytest.mark.nightly

KNOWN = {workload.name: workload for workload in workloads(short=True)}
needs_go = pytest.mark.skipif(shutil.which("go") is None, reason="needs Go")


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    system = registry.system("penstock-tls")
    plan = system.plan()
    system.plan = lambda: replace(plan, limits=CALM)
    try:
        system.start(tmp_path_factory.mktemp("secure"))
        yield system
    finally:
        system.stop()


async def test_the_client_of_secure_nodes_is_no_administrator(secure):
    async with Admin(secure.bootstrap, credentials=credentials_from(secure.client_environment())) as admin:
        identity = await admin.identity()
    assert (identity.user, identity.administrator) == ("benchmark", False)


@needs_go
def test_senders_in_go_write_to_secure_nodes(secure):
    senders = replace(KNOWN["senders-128-keys"], clients=2, warm_seconds=0.0)
    registry.prepare_client(secure.name, senders)
    secure.create(senders)
    assert measured(secure, senders).load.records > 0
