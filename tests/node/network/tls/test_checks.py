"""A start refuses only certificates that serve nobody, and a renewal those that are worse than the ones in use."""

import datetime as dt
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa

from penstock.node.cluster.vitals.conditions import of_certificates
from penstock.node.listeners.metrics.families import certificate_metrics
from penstock.node.network.tls import credentials
from penstock.node.network.tls.credentials import CertificateFileError, CertificateFiles, CertificatePaths
from penstock.node.parts.context import read_certificates
from penstock.node.settings.config import load
from tests.access.issuer import CLIENTS, DAY, EXPIRED, NO_SIGNATURES, NOT_BEGUN, SERVERS, Issued, issue
from tests.mutation import SourceMutant

pytestmark = pytest.mark.long

UNKNOWN = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"\x05\x00")
ONLY_VOTER = """
node_id = 1
data_dir = "data"
listen = { client = "127.0.0.1:1", peer = "127.0.0.1:2" }
voters = { 1 = "127.0.0.1:2" }
listeners.outside = { listen.client = "127.0.0.1:3", advertise.client = "10.0.0.2:3" }
security.tls = { certificate = "own.pem", key = "own.pem" }
security.peer_tls = { certificate = "own.pem", key = "own.pem", ca = "root.pem" }
"""


class Folder:
    """A root, an intermediate CA, and a node's certificate with its chain and its key."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.root = issue(path / "root.pem", is_ca=True, days=(-9, 9))
        self.middle = self.authority("middle", self.root)
        self.own = self.renew().path

    def authority(self, name: str, issuer: Issued | None = None, **fields: Any) -> Issued:
        return issue(self.path / f"{name}.pem", issuer, is_ca=True, **{"days": (-9, 9), **fields})

    def renew(self, issuer: Issued | None = None, **fields: Any) -> Issued:
        return issue(self.path / "own.pem", issuer or self.middle, **fields)

    def load(self, *, is_peer: bool) -> CertificateFiles:
        paths = CertificatePaths(self.own, self.own, self.root.path)
        return CertificateFiles(paths, is_peer=is_peer, hosts=["127.0.0.1"])


@pytest.fixture
def folder(tmp_path: Path) -> Folder:
    return Folder(tmp_path)


def reasons(files: CertificateFiles) -> list[str]:
    return [one.reason for one in of_certificates(1, [files.in_use()], dt.datetime.now(dt.UTC))]


def prepend(path: Path, other: Path) -> None:
    path.write_bytes(other.read_bytes() + path.read_bytes())


Change = Callable[[Folder], object]
NEVER: list[tuple[bool, Change, str]] = [
    (False, lambda at: at.renew(key=rsa.generate_private_key(65537, 1024)), "has a key that is too short"),
    (False, lambda at: prepend(at.own, at.middle.path), "begins with the certificate of a CA"),
]
FLAWED: list[tuple[bool, Change, str]] = [
    (False, lambda at: at.renew(extensions=[CLIENTS]), "is not for servers: its extended key usage lacks serverAuth"),
    (True, lambda at: at.renew(extensions=[SERVERS]), "is not for clients: its extended key usage lacks clientAuth"),
    (False, lambda at: at.renew(extensions=[NO_SIGNATURES]), "key usage without digitalSignature"),
    (False, lambda at: at.renew(extensions=[UNKNOWN]), "refused by clients: unhandled critical extension"),
    (False, lambda at: at.renew(at.authority("lower", at.root, extensions=[CLIENTS])), "wrong key usage"),
    (True, lambda at: at.renew(at.authority("lower", at.root, extensions=[SERVERS])), "wrong key usage"),
    (True, lambda at: at.renew(at.authority("other")), "not signed by a CA that is trusted"),
    (True, lambda at: at.renew(at.middle._replace(chain=b"")), "without its intermediate"),
    (True, lambda at: at.authority("other").path.replace(at.root.path), "other nodes that have"),
    (True, lambda at: at.renew(host="10.0.0.1"), "is not valid for 127.0.0.1, at which other nodes call"),
]
WORSE: list[tuple[bool, Change, str]] = [
    (False, lambda at: at.renew(days=EXPIRED), "own.pem expired on"),
    (False, lambda at: at.renew(days=NOT_BEGUN), "own.pem is not valid before"),
    (False, lambda at: at.renew(at.authority("lower", at.root, days=EXPIRED)), "own.pem expired on"),
    (False, lambda at: at.authority("root", key=at.root.key, days=EXPIRED), "root.pem expired on"),
    (True, lambda at: at.renew(at.authority("low", at.authority("up", at.root, days=EXPIRED))), "has expired"),
    (False, lambda at: at.renew(host="10.0.0.1"), "is not valid for the advertised 127.0.0.1"),
    (False, lambda at: at.renew(at.middle._replace(chain=b"")), "lacks the intermediate"),
    (
        False,
        lambda at: at.renew(at.authority("new", at.root)._replace(chain=at.middle.chain)),
        "lacks the intermediate",
    ),
    (False, lambda at: at.renew(at.authority("new", at.root)._replace(chain=b"")), "lacks the intermediate"),
    (
        False,
        lambda at: (prepend(at.root.path, at.middle.path), at.renew(at.middle._replace(chain=b""))),
        "lacks the intermediate",  # grpcio does not complete a chain from `client_ca`
    ),
]


@pytest.mark.parametrize(("is_peer", "change", "told"), NEVER + FLAWED + WORSE)
def test_a_renewal_is_refused_until_it_is_mended(
    folder: Folder, caplog: pytest.LogCaptureFixture, is_peer: bool, change: Change, told: str
) -> None:
    files, root = folder.load(is_peer=is_peer), folder.root.path.read_bytes()
    former = files.current
    change(folder)
    assert files.current is former
    assert told in files.in_use().refusal
    assert reasons(files) == ["CERTIFICATE_UNUSABLE"]
    assert [told in one.labels["why"] for one in next(certificate_metrics([files])).samples] == [True]
    assert caplog.text.count(told) == 1
    folder.root.path.write_bytes(root)
    folder.renew()
    assert files.current is not former
    assert reasons(files) == next(certificate_metrics([files])).samples == []


@pytest.mark.parametrize(("is_peer", "change", "told"), NEVER)
def test_what_can_never_work_ends_a_start(folder: Folder, is_peer: bool, change: Change, told: str) -> None:
    change(folder)
    with pytest.raises(CertificateFileError, match=told):
        folder.load(is_peer=is_peer)


@pytest.mark.parametrize(("is_peer", "change", "told"), FLAWED)
def test_a_start_warns_of_what_only_some_accept(
    folder: Folder, caplog: pytest.LogCaptureFixture, is_peer: bool, change: Change, told: str
) -> None:
    change(folder)
    files = folder.load(is_peer=is_peer)
    (found,) = of_certificates(1, [files.in_use()], dt.datetime.now(dt.UTC))
    assert (found.reason, found.is_problem) == ("CERTIFICATE_UNSUITABLE", False)
    assert told in found.message
    assert told in caplog.text
    assert "only a proxy" not in caplog.text
    former = files.current
    change(folder)
    assert files.current is not former, "a renewal of the same kind loses nothing"


def test_one_flaw_does_not_excuse_another(folder: Folder) -> None:
    folder.renew(extensions=[SERVERS])
    files = folder.load(is_peer=True)
    folder.renew(extensions=[SERVERS], host="10.0.0.1")
    assert "is not valid for 127.0.0.1" in files.in_use().refusal


@pytest.mark.parametrize(("change", "told"), [WORSE[0][1:], WORSE[5][1:], WORSE[6][1:]])
def test_an_expired_client_ca_excuses_nothing_else(folder: Folder, change: Change, told: str) -> None:
    folder.authority("root", key=folder.root.key, days=EXPIRED)
    files = folder.load(is_peer=False)
    change(folder)
    assert told in files.in_use().refusal
    folder.renew()
    assert files.current.certificate == folder.own.read_bytes()


def crossed(at: Folder) -> Issued:
    """Return the root with its expired cross-certificate."""
    return issue(at.path / "root.crt", at.authority("old"), key=at.root.key, is_ca=True, days=EXPIRED)


def with_successor(at: Folder) -> Issued:
    successor = at.authority("middle", at.root, key=at.middle.key, days=(2, 99))
    return at.middle._replace(chain=at.middle.chain + successor.chain)


def with_its_root(at: Folder) -> Issued:
    other = at.authority("other")
    prepend(at.root.path, other.path)
    return other._replace(chain=other.path.read_bytes())


@pytest.mark.parametrize("is_peer", [False, True])
@pytest.mark.parametrize("issuer", [lambda at: at.root, crossed, with_successor, with_its_root])
def test_good_chains_are_taken(folder: Folder, is_peer: bool, issuer: Callable[[Folder], Issued]) -> None:
    paths = CertificatePaths(folder.own, folder.own, folder.root.path if is_peer else None)
    files, signer = CertificateFiles(paths, is_peer=is_peer), issuer(folder)
    for _ in range(2):
        folder.renew(signer)
        assert files.current.certificate == folder.own.read_bytes()
        assert set(reasons(files)) <= {"CERTIFICATE_ENDS"}


def test_a_chain_that_was_mended_stays_whole(folder: Folder) -> None:
    folder.renew(folder.middle._replace(chain=b""))
    files = folder.load(is_peer=False)
    folder.renew()
    assert not files.in_use().refusal
    folder.renew(folder.middle._replace(chain=b""))
    assert "lacks the intermediate" in files.in_use().refusal


@pytest.mark.parametrize("is_peer", [False, True])
def test_a_certificate_may_be_named_like_its_root(folder: Folder, is_peer: bool) -> None:
    issue(folder.path / "root.crt", folder.middle).path.replace(folder.own)
    assert reasons(folder.load(is_peer=is_peer)) == []


def test_valid_cas_of_one_name_keep_their_order(folder: Folder) -> None:
    """Without key identifiers, gRPC tries only the first."""
    days = NOT_BEGUN, EXPIRED, (-1, 99)
    future, expired, new = (issue(folder.path / "root.crt", is_ca=True, days=one).path.read_bytes() for one in days)
    old = folder.root.path.read_bytes()
    folder.root.path.write_bytes(expired + future + old + new)
    assert folder.load(is_peer=False).current.ca == old + new + future + expired


@pytest.mark.parametrize(("is_peer", "change"), [row[:2] for row in WORSE])
def test_a_start_takes_what_may_work_later_or_for_some(folder: Folder, is_peer: bool, change: Change) -> None:
    change(folder)
    assert not folder.load(is_peer=is_peer).in_use().refusal


@pytest.mark.parametrize("days", [EXPIRED, NOT_BEGUN])
def test_one_that_is_not_valid_now_is_a_problem_and_gives_way_to_any(folder: Folder, days: tuple[int, int]) -> None:
    folder.renew(days=days)
    files = folder.load(is_peer=True)
    assert reasons(files) == ["CERTIFICATE_ENDED"]
    former = files.current
    folder.renew(days=(0.01, 1))
    assert files.current is not former


def test_a_renewal_is_taken_when_its_time_has_come(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    files = folder.load(is_peer=False)
    former = files.current
    folder.renew(days=(0.1, 5))
    assert files.in_use().refusal
    later = dt.datetime.now(dt.UTC) + 0.2 * DAY
    monkeypatch.setattr(credentials, "agreed_ms", lambda: int(1000 * later.timestamp()))
    assert not files.in_use().refusal
    assert files.current is not former


def test_behind_a_proxy_the_advertised_name_is_not_needed(folder: Folder) -> None:
    folder.renew(host="10.0.0.1")
    files = folder.load(is_peer=False)
    folder.renew(host="10.0.0.2")
    assert reasons(files) == []


def test_the_only_voter_keeps_its_host_and_named_listeners_theirs(folder: Folder) -> None:
    config = folder.path / "node.toml"
    config.write_text(ONLY_VOTER)
    _, peer_tls = read_certificates(load(config))
    folder.renew(host="10.0.0.1")
    assert "is not valid for 127.0.0.1" in peer_tls.files.in_use().refusal
    folder.renew(host="10.0.0.2")
    tls, _ = read_certificates(load(config))
    folder.renew()
    assert "is not valid for the advertised 10.0.0.2" in tls.files.in_use().refusal


def test_an_ended_ca_at_the_end_of_a_chain_is_a_warning(folder: Folder) -> None:
    files = folder.load(is_peer=True)
    folder.own.write_bytes(folder.own.read_bytes() + crossed(folder).chain)
    (found,) = of_certificates(1, [files.in_use()], dt.datetime.now(dt.UTC))
    assert not found.is_problem
    assert found.message.startswith(f"certificate number 3 in {folder.own} of broker 1 ended on")


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_each_step_of_replacing_a_ca_works(folder: Folder, order: tuple[int, ...]) -> None:
    """Certificate and key are replaced one by one."""
    key = folder.path / "key.pem"
    key.write_bytes(folder.own.read_bytes())
    files = CertificateFiles(CertificatePaths(folder.own, key, folder.root.path), is_peer=True, hosts=["127.0.0.1"])
    new = folder.authority("new")
    prepend(folder.root.path, new.path)
    assert files.current.ca.count(b"BEGIN") == 2
    renewed = issue(folder.path / "renewed.pem", new).path.read_bytes()
    for at in order:
        (folder.own, key)[at].write_bytes(renewed)
        assert bool(files.in_use().refusal) == (at == order[0])
    assert files.current.certificate == renewed
    new.path.replace(folder.root.path)
    assert files.current.ca == folder.root.path.read_bytes()


@pytest.mark.parametrize(
    ("row", "name", "text", "substitute"),
    [
        (FLAWED[0], "_loss", "flaw not in former.flaws", "False"),
        (FLAWED[-1], "_try", "self._hosts - hosts", "()"),
        (WORSE[0], "_consider", "self._newly_invalid(offered) or ", ""),
        (WORSE[4], "_loss", "if self._is_peer and", "if False and"),
        (WORSE[5], "_consider", " or self._loss(offered)", ""),
        (WORSE[8], "_loss", "if not self._is_peer and", "if False and"),
    ],
)
def test_a_broken_rule_is_noticed(
    folder: Folder, request: pytest.FixtureRequest, row: tuple[bool, Change, str], name: str, text: str, substitute: str
) -> None:
    mutant = SourceMutant(test_a_renewal_is_refused_until_it_is_mended, CertificateFiles, name, text, substitute)
    mutant.check(folder, request.getfixturevalue("caplog"), *row)
