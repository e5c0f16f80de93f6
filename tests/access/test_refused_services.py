"""A backup service or a mirror whose credentials are refused, on real nodes: what is said, and that it goes on."""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.client.security.credentials import credentials_from
from tests.access.test_logins_required import typed
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.long


class Site:
    """A secured cluster, its administrator, and a folder for the files of services."""

    def __init__(self, cluster: DevCluster, admin: blocking.Admin, folder: Path) -> None:
        self.cluster, self.admin, self.folder = cluster, admin, folder

    def type(self, line: str) -> None:
        assert typed(self.cluster, line) == 0

    def mount(self, user: str, text: str | None = None) -> Path:
        """Put a new token, or a text, behind a symbolic link that is replaced, as Kubernetes does."""
        content = self.folder / f"{user}-{len([*self.folder.iterdir()])}"
        content.write_text(self.admin.create_token(user).token if text is None else text)
        (self.folder / "link").symlink_to(content)
        return (self.folder / "link").replace(self.folder / f"{user}.token")

    def revoke(self, user: str, token: str) -> None:
        self.admin.revoke_token(token.split("_")[1], user)

    def warnings(self) -> dict[str, str]:
        return {
            one.reason: one.message for one in self.admin.health().warnings if re.match("BACKUP|MIRROR", one.reason)
        }

    def warning(self, reason: str, part: str) -> str:
        return wait_until(self.warnings, lambda found: part in found.get(reason, ""))[reason]

    def follow(self, message: str, user: str) -> None:
        """Do what a message advises."""
        for command in re.findall("`penstock (.*?)`", message):
            if command == f"user token create {user}":
                self.mount(user)
            else:
                self.type(" ".join(shlex.split(command)))

    @contextmanager
    def service(self, line: str, **variables: object) -> Iterator[Path]:
        """Run a command, and return the file of its output."""
        given = {**self.cluster.client_environment, "PENSTOCK_BOOTSTRAP": self.cluster.bootstrap, **variables}
        environment, log = os.environ | {name: str(value) for name, value in given.items()}, self.folder / "log"
        with log.open("w") as file:
            command = [sys.executable, "-m", "penstock", *line.split()]
            process = subprocess.Popen(command, env=environment, stdout=file, stderr=file)
        try:
            yield log
            assert process.poll() is None
            assert not re.search(r"penstock_[0-9a-f]{16}_", log.read_text() + json.dumps(self.warnings()))
        finally:
            process.kill()
            process.wait()
            print(log.read_text())


def logged(log: Path, part: str, count: int = 1) -> None:
    wait_until(log.read_text, lambda text: text.count(part) >= count)


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Site]:
    plan = make_plan(free_ports(2 * getattr(request, "param", 1)), secure=True)
    with running(formatted(tmp_path / "nodes", plan)) as cluster:
        credentials = credentials_from(cluster.client_environment)
        with blocking.Admin(cluster.bootstrap, credentials=credentials, timeout_ms=60_000) as admin:
            yield Site(cluster, admin, tmp_path)


def test_health_names_a_revoked_token_of_backups_at_once_and_a_new_file_ends_that_without_a_backup(site: Site) -> None:
    site.type("user create saver --administrator")
    file = site.mount("saver")
    with site.service(f"backup create {site.folder}/backups --every 6h", PENSTOCK_TOKEN_FILE=file) as log:
        logged(log, "written")
        site.revoke("saver", file.read_text())
        message = site.warning("BACKUP_FAILED", "the token of user 'saver' with which it last reported was revoked")
        site.mount("saver", "")
        logged(log, f"the token in {file} is empty")
        site.follow(message, "saver")
        logged(log, "the cluster accepts this service again")
        wait_until(site.warnings, lambda found: not found)
        site.type("user delete saver --yes")
        site.follow(site.warning("BACKUP_FAILED", "its user 'saver' was deleted"), "saver")
        wait_until(site.warnings, lambda found: not found)
        assert log.read_text().count("written") == 1


def test_a_refused_backup_is_made_when_the_file_is_renewed(site: Site) -> None:
    site.type("user create saver --administrator")
    file = site.mount("saver", "penstock_wrong")
    with site.service(f"backup create {site.folder}/backups --every 6h", PENSTOCK_TOKEN_FILE=file) as log:
        logged(log, f"into {file}; the service then goes on by itself")
        assert site.warnings() == {}
        site.mount("saver")
        logged(log, "written")
        assert log.read_text().count("refuses") == 1


@pytest.mark.nightly
@pytest.mark.parametrize("site", [3], indirect=True)
def test_all_nodes_know_the_cause_after_a_restart_until_the_service_is_unregistered(site: Site) -> None:
    site.type("user create saver --administrator")
    token = site.admin.create_token("saver").token
    with site.service(f"backup create {site.folder}/backups --every 6h", PENSTOCK_TOKEN=token) as log:
        logged(log, "written")
        site.revoke("saver", token)
        logged(log, "the variable PENSTOCK_TOKEN, so only a restart helps")
    site.cluster.stop()
    site.cluster.start()
    site.cluster.wait_serving()
    credentials = credentials_from(site.cluster.client_environment)
    for address in site.cluster.bootstrap.split(","):
        with blocking.Admin(address, credentials=credentials, timeout_ms=60_000) as admin:
            Site(site.cluster, admin, site.folder).warning("BACKUP_FAILED", "was revoked")
    site.type(f"backup unregister {site.folder}/backups")
    wait_until(site.warnings, lambda found: not found)


@contextmanager
def mirror(site: Site) -> Iterator[Path]:
    """Run a mirror within the cluster, with one user for each side, and wait until it follows."""
    site.type("topic create orders --partitions 1")
    site.type("acl add reader --read topic:* --describe group:* --read subject:* --describe cluster")
    site.type("acl add copier --all topic:* --all group:* --alter cluster")
    source = {f"PENSTOCK_MIRROR_FROM_{name[9:]}": value for name, value in site.cluster.client_environment.items()}
    files = {"PENSTOCK_TOKEN_FILE": site.mount("copier"), "PENSTOCK_MIRROR_FROM_TOKEN_FILE": site.mount("reader")}
    line = f"mirror run --from {site.cluster.bootstrap} --topics orders --rename orders=copy"
    with site.service(line, **source, **files) as log:
        logged(log, "following")
        wait_until(lambda: typed(site.cluster, "mirror status") == 0)
        yield log


@pytest.mark.nightly
def test_a_mirror_logs_each_side_once_with_its_file_and_goes_on(site: Site) -> None:
    with mirror(site) as log:
        for side, user in (("source", "reader"), ("target", "copier")):
            file = site.folder / f"{user}.token"
            site.revoke(user, file.read_text())
            logged(log, f"into {file}; the service then goes on by itself")
            if side == "source":
                # A copy is incomplete only when it is a minute behind.
                wait_until(site.warnings, lambda found: "Make a token at the source" in str(found), timeout_s=150)
            site.mount(user)
            logged(log, f"the {side} accepts this service again")
            assert log.read_text().count(f"the {side} refuses this service") == 1
        wait_until(site.warnings, lambda found: not found)


@pytest.mark.nightly
@pytest.mark.parametrize("site", [3], indirect=True)
def test_health_and_status_say_why_the_target_refuses_a_mirror(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    with mirror(site):
        site.revoke("copier", (site.folder / "copier.token").read_text())
        site.type("acl remove copier --alter cluster --yes")
        message = site.warning("MIRROR_NOT_RUNNING", "this cluster refuses the mirror: the token of user 'copier'")
        capsys.readouterr()
        typed(site.cluster, "mirror status")
        assert message.partition("; ")[2] in capsys.readouterr().out
        site.follow(message, "copier")
        wait_until(site.warnings, lambda found: not found)
        wait_until(lambda: typed(site.cluster, "mirror status") == 0)
