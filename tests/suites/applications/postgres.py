"""A PostgreSQL server on loopback, with logical replication, in a temporary folder."""

import os
import pwd
import secrets
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from penstock.client.local.ports import free_ports
from tests.suites import running
from tests.suites.applications.harness import Harness, Program, StalledError

DEBIAN = Path("/usr/lib/postgresql")
"""Has a folder for each major version, whose programs are not in PATH."""
PROGRAMS = ("initdb", "postgres", "psql")
USER = "postgres"
COMMAND_TIMEOUT_S = 120.0


def find_programs() -> Path:
    """Return the folder with PostgreSQL's programs. Raises UnavailableError."""
    in_path = [Path(found).resolve().parent for found in [shutil.which("initdb")] if found]
    newest_first = sorted(DEBIAN.glob("[0-9][0-9]/bin"), reverse=True)
    for folder in (*in_path, *newest_first):
        if all((folder / name).exists() for name in PROGRAMS):
            return folder
    raise running.UnavailableError(
        f"PostgreSQL's programs ({', '.join(PROGRAMS)}) are neither in PATH nor in {DEBIAN}; "
        "install its server (Debian: postgresql)"
    )


class Postgres:
    """The server, and a session that takes statements without making the caller wait. Both end with the harness."""

    def __init__(self, harness: Harness, programs: Path) -> None:
        """Start it. Raises StalledError."""
        (self.port,) = free_ports(1)
        self.password = secrets.token_hex(16)
        self._environment = {**os.environ, "PGPASSWORD": self.password, "LC_ALL": "C"}
        self._psql = [
            str(programs / "psql"), "--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1",
            "--host=127.0.0.1", f"--port={self.port}", f"--username={USER}", "--dbname=postgres",
        ]  # fmt: skip
        self._start_server(harness, programs)
        harness.wait("postgres.starts", self._refusal)
        self._session = harness.start("psql", self._psql, env=self._environment, stdin=subprocess.PIPE, bufsize=0)

    def _start_server(self, harness: Harness, programs: Path) -> None:
        # Not in the harness's folder, which another user may be unable to reach.
        home = Path(harness.enter_context(tempfile.TemporaryDirectory(prefix="penstock-postgres-")))
        (home / "password").write_text(self.password)
        options: dict[str, Any] = {"cwd": home, "env": self._environment}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            nobody = pwd.getpwnam("nobody")
            options |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            for path in (home, home / "password"):
                os.chown(path, nobody.pw_uid, nobody.pw_gid)
        initdb = [
            str(programs / "initdb"), "--pgdata=data", f"--username={USER}", "--pwfile=password",
            "--auth=scram-sha-256", "--encoding=UTF8", "--no-sync",
        ]  # fmt: skip
        done = subprocess.run(initdb, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False, **options)
        if done.returncode:
            raise StalledError("postgres.starts", [*done.stderr.splitlines(), f"initdb ended with {done.returncode}"])
        server = [
            str(programs / "postgres"), "-D", "data", f"--port={self.port}", "--listen_addresses=127.0.0.1",
            "--unix_socket_directories=", "--wal_level=logical", "--fsync=off",
        ]  # fmt: skip
        # SIGQUIT is its immediate shutdown. After SIGKILL its children and its shared memory would stay.
        harness.watch(Program(server, harness.folder / "postgres.log", signal.SIGQUIT, **options))

    def query(self, sql: str) -> list[str]:
        """Run statements and return the rows, with | between the columns. Raises StalledError."""
        done = self._ask(sql)
        if done.returncode:
            raise StalledError("postgres.query", [*done.stderr.splitlines(), sql])
        return done.stdout.splitlines()

    def submit(self, sql: str) -> None:
        """Have statements run after those submitted before. An error ends the session, which the harness notices."""
        assert self._session.process.stdin is not None
        self._session.process.stdin.write(f"{sql}\n".encode())

    def _refusal(self) -> list[str]:
        return self._ask("select 1").stderr.splitlines()

    def _ask(self, sql: str) -> subprocess.CompletedProcess[str]:
        command = [*self._psql, f"--command={sql}"]
        return subprocess.run(
            command, env=self._environment, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
        )
