"""The life of two secured sites, with the commands of the manual: a loss, the way back, and a planned switch.

The team's programs are runs of the command line. They keep the first site's `ca.pem`, and one file with their token.
"""

import contextlib
import json
import re
import shutil
import signal
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.docs.repository import ROOT
from tests.docs.sites import NODE, OWN, Site, blocks, filled, swapped
from tests.waiting import wait_until

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timeout(900),
    pytest.mark.skipif(None in map(shutil.which, ("bash", "ps")), reason="the pages are typed into bash, with ps"),
]

START, SERVICES, SECOND_SITE = "operations/start.md", "operations/deployment.md", "second-site.md"
MIRROR, BACKUP = "penstock-mirror@standby", "penstock-backup"
TOPIC = "shop.orders"
READERS = ("--group shop.billing --from-beginning", "--queue shop.packing")
PARTITIONS, ORDERS = 3, 12
"""Each time, the team writes so many orders, and spreads them over the partitions by their keys."""


class Team:
    """A producer, a group and a queue, with all that they have written and got."""

    def __init__(self, home: Site) -> None:
        self._home = home
        self._revoked: list[str] = []
        self.acknowledged: list[str] = []
        self.got: dict[str, list[str]] = {reader: [] for reader in READERS}

    def command(self, words: str, site: Site, token: str = "shop.token") -> str:
        return f"penstock {words} --bootstrap-server {site.address} --tls-ca tls/ca.pem --token-file {token}"

    def write(self, site: Site) -> list[str]:
        orders = [f"order-{len(self.acknowledged) + number}" for number in range(ORDERS)]
        produce = self.command(f"produce {TOPIC} --property parse.key=true --property key.separator=,", site)
        self._home.run(f"printf '%s\\n' {' '.join(f'{one},{one}' for one in orders)} | {produce}")
        self.acknowledged += orders
        return orders

    def work(self, site: Site) -> list[list[str]]:
        """Let the group and the queue take all that waits. Return what each has got."""
        got = [self._consume(reader, site) for reader in READERS]
        for reader, orders in zip(READERS, got, strict=True):
            self.got[reader] += orders
        return got

    def stored(self, site: Site) -> list[str]:
        return self._consume("--from-beginning", site)

    def answer(self, words: str, site: Site, token: str = "shop.token") -> str:
        return self._home.ask(f"echo late | {self.command(words, site, token)}")

    def replace_token(self, site: Site) -> None:
        self._revoked.append(replace_token(site, "shop", "../site-a/shop.token", "../site-a/sent.token"))

    def check_revoked(self, site: Site) -> None:
        for token in self._revoked:
            (self._home.folders[OWN] / "revoked.token").write_text(token)
            assert "the token is not valid" in self.answer("topic list", site, "revoked.token")

    def _consume(self, options: str, site: Site) -> list[str]:
        return sorted(self._home.run(self.command(f"consume {TOPIC} {options} --exit-at-end", site)).split())


@pytest.fixture
def sites(tmp_path: Path) -> Iterator[tuple[Site, Site]]:
    with contextlib.ExitStack() as stack:
        known: dict[str, Site] = {}
        yield Site(tmp_path, "site-a", known, stack), Site(tmp_path, "site-b", known, stack)
        for site in known.values():  # for the report of a failure
            print(*(f"{site.name}, {name}:\n{log[-3_000:]}" for name, log in site.logs().items()), sep="\n")


def test_a_team_keeps_its_records_and_credentials_through_a_lost_site_and_back(sites: tuple[Site, Site]) -> None:
    a, b = sites
    team = Team(a)
    set_up(a, b)
    first = team.write(a)
    assert team.work(a) == [sorted(first)] * 2

    replace_services_tokens(a, b)
    team.replace_token(a)
    team.write(a)
    wait_protected(a, b)
    protected = {*team.acknowledged}

    ends, last = lose(a, b, team)
    assert team.stored(b) == sorted({*team.acknowledged} - {*last})
    team.check_revoked(b)
    team.write(b)
    team.work(b)
    assert [{*got} for got in team.got.values()] == [{*team.acknowledged} - {*last}] * 2
    team.replace_token(b)
    start_backups(b)
    wait_for_backup(b)

    assert come_back(a, ends) == sorted(last)
    assert protected <= {*restored(a)} <= {*team.acknowledged}
    mirror_back(a)
    waiting = team.write(b)
    switch_back(a, b)
    assert "may not" in team.answer(f"produce {TOPIC}", b)
    waiting += team.write(a)
    assert team.work(a) == [sorted(waiting)] * 2
    assert team.stored(a) == sorted({*team.acknowledged} - {*last})
    team.check_revoked(a)
    check_no_secret_is_logged(a, b)


def set_up(a: Site, b: Site) -> None:
    """Start both sites, the backups and the mirror. Only then does the team create its topic."""
    a.start()
    (one_ca,) = blocks(SECOND_SITE, "One CA for both sites")
    b.follow(one_ca)
    b.start()
    add_team, create_topic, _ = blocks(START, "6. Add a team")
    a.follow(add_team)

    start_backups(a)

    (rights,) = blocks(SECOND_SITE, "Rights")
    a.follow(rights)
    b.follow(rights)
    source, variables, service = blocks(SECOND_SITE, "Start the mirror")
    b.follow(source)
    b.follow(variables, NODE)
    b.follow(service, NODE)
    wait_for_tokens(a, b, "shop")
    a.follow(create_topic)


def start_backups(site: Site) -> None:
    token, variables, folder, service = blocks(SERVICES, "The backup service")
    site.follow(token)
    for step in (filled(variables, {"--every 5m": "--every 5s"}), folder, service):
        site.follow(step, NODE)


def wait_for_backup(site: Site) -> None:
    """Wait for a backup that begins from now on."""
    now = f"{datetime.now(UTC):%Y-%m-%dT%H-%M-%S.%f}"
    wait_until(
        lambda: site.logs()[BACKUP],
        lambda log: any(name > now for name in re.findall(r"^backup (\S+):", log, re.MULTILINE)),
        what=f"a backup at {site.name}",
    )


def token_ids(site: Site, user: str) -> list[str]:
    return re.findall(r"\b[0-9a-f]{16}\b", site.ask(f"penstock user token list {user}"))


def wait_for_tokens(source: Site, target: Site, user: str) -> None:
    wanted = token_ids(source, user)
    assert wanted
    wait_until(lambda: token_ids(target, user), wanted.__eq__, what=f"the tokens of {user} at {target.name}")


def replace_token(site: Site, user: str, file: str, destination: str) -> str:
    """Replace a token at this site as the page does the backup's. Return the old one."""
    replace, revoke = blocks(SERVICES, "Replace a service's token")
    old = site.run(f"cat {file}").strip()
    site.follow(filled(replace, {"backup.token": file, "backup": user, "root@10.0.0.1:/etc/penstock/": destination}))
    site.follow(filled(revoke, {"ID": f"{old.split('_')[1]} --yes"}))
    return old


def replace_services_tokens(a: Site, b: Site) -> None:
    replace_token(a, "backup", "backup.token", "root@site-a:/etc/penstock/")
    replace_token(a, "mirror-reader", "reader.token", "root@site-b:/etc/penstock/")
    replace_token(b, "mirror", "mirror.token", "root@site-b:/etc/penstock/")


def wait_protected(a: Site, b: Site) -> None:
    """Wait until the mirror and a backup have all that is written, and `status` has nothing against the team."""
    wait_for_backup(a)
    wait_for_tokens(a, b, "shop")
    wait_following(b)
    (watch,) = blocks(SECOND_SITE, "Watch")
    b.follow(watch)
    wait_for_verdict(b)


def restored(site: Site) -> list[str]:
    """Return the orders in the service's latest backup."""
    site.run(f"penstock backup restore ../root@site-a/backups/main --rename {TOPIC}=saved --skip-groups '*'")
    return site.run("penstock consume saved --from-beginning --exit-at-end").split()


def wait_for_verdict(target: Site) -> None:
    (verdict,) = re.findall(r"`status` must say `(.*?)`", (ROOT / "docs" / SECOND_SITE).read_text())
    wait_until(lambda: target.ask("penstock mirror status"), lambda said: verdict in said)


def wait_following(target: Site) -> None:
    wait_until(lambda: target.ask("penstock mirror status"), lambda said: TOPIC in said and "following" in said)
    target.run("penstock mirror status --wait")


def lose(a: Site, b: Site, team: Team) -> tuple[dict[int, int], list[str]]:
    """Kill the first site, and promote the second. Return each partition's `end`, and the orders that it lacks."""
    b.signal(MIRROR, signal.SIGSTOP)
    team.write(a)  # a fetch that waits at the source may still bring these
    last = team.write(a)
    a.signal("penstock", signal.SIGKILL)
    a.signal(BACKUP, signal.SIGKILL)
    b.signal(MIRROR, signal.SIGCONT)
    promote, _ = blocks(SECOND_SITE, "A lost site")
    b.follow(filled(promote, {"--force": "--force --yes --format json > promoted.json"}))
    rows = json.loads((b.folders[OWN] / "promoted.json").read_text())["partitions"]
    missing = sorted({*team.acknowledged} - {*team.stored(b)})
    assert {*last} <= {*missing} <= {*team.acknowledged[-2 * ORDERS :]}
    return {row["partition"]: row["end"] for row in rows}, missing


def come_back(a: Site, ends: dict[int, int]) -> list[str]:
    """Start the first site again. Return the orders that the page's command saves from it."""
    a.run("systemctl start penstock", NODE)
    a.follow(blocks(START, "5. Log in")[-1])
    _, save = blocks(SECOND_SITE, "A lost site")
    assert len(ends) == PARTITIONS
    for partition, end in ends.items():
        place = {"--partition 0": f"--partition {partition}", "--offset 12": f"--offset {end}"}
        a.follow(filled(save, place | {"$ ": "", "orders": TOPIC, "lost-0": f"lost-{partition}"}))
    lines = [line for file in a.folders[OWN].glob("lost-*.jsonl") for line in file.read_text().splitlines()]
    return sorted(json.loads(line)["value"] for line in lines)


def mirror_back(a: Site) -> None:
    delete, source = blocks(SECOND_SITE, "The way back")
    a.follow(filled(delete, {TOPIC: f"{TOPIC} --yes"}))
    a.follow(source)
    _, variables, service = blocks(SECOND_SITE, "Start the mirror")
    a.follow(swapped(variables), NODE)
    a.follow(service, NODE)
    wait_following(a)


def switch_back(a: Site, b: Site) -> None:
    """Follow the planned switch with the sites swapped. Each block is typed at the site that was named last."""
    wait_for_verdict(a)
    site = None
    for step in blocks(SECOND_SITE, "A planned switch"):
        for name in re.findall(r"At `(site-[ab])`", step.before):
            site = {"site-a": b, "site-b": a}[name]
        assert site is not None
        site.follow(swapped(step._replace(text=re.sub(r"acl remove .*", r"\g<0> --yes", step.text))))


def check_no_secret_is_logged(*sites: Site) -> None:
    secrets = [file.read_text().strip()[-32:] for site in sites for file in site.folders[OWN].glob("*.token")]
    logs = "".join(log for site in sites for log in site.logs().values())
    assert secrets
    assert not [secret for secret in secrets if secret in logs]
