"""One instance of the processor: a process that is started, killed, and started again under the same name."""

import asyncio
import subprocess
import sys
from pathlib import Path

from penstock.client import Admin, PenstockError, TransactionDescription

PROCESSOR = Path(__file__).with_name("processor.py")
COUNTING_TIMEOUT_S = 180.0
POLL_S = 0.05


class Instance:
    """One process of the processor. Its output is appended to the file `name`.log in `home`."""

    def __init__(self, name: str, admin: Admin, bootstrap: str, home: Path) -> None:
        self.name = name
        self._admin = admin
        self._bootstrap = bootstrap
        self._log = home / f"{name}.log"
        self._process: subprocess.Popen[bytes] | None = None
        self._former = ""

    async def start(self) -> None:
        """Start the process."""
        former = await self._describe()
        self._former = "" if former is None else former.instance_id
        program = [sys.executable, str(PROCESSOR), self._bootstrap, self.name]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(program, stdout=log, stderr=log)  # noqa: ASYNC220, S603 - quick, and ours

    async def counting(self) -> None:
        """Return when the process has ended a transaction. Raises TimeoutError, and RuntimeError if it has stopped."""
        begin: int | None = None
        async with asyncio.timeout(COUNTING_TIMEOUT_S):
            while True:
                found = await self._describe()
                if found is not None and found.instance_id != self._former:
                    epoch = found.summary.producer_epoch  # each end of a transaction raises it
                    begin = epoch if begin is None else begin
                    if epoch != begin:
                        return
                self._check_running()
                await asyncio.sleep(POLL_S)

    async def ended(self) -> int:
        """Return how many transactions this name has ended. Each start, except the first, counts as one."""
        try:
            return (await self._admin.describe_transaction(self.name)).summary.producer_epoch
        except PenstockError as error:
            if error.reason.name == "UNKNOWN_TRANSACTIONAL_ID":  # killed before its first transaction
                return 0
            raise

    def kill(self) -> None:
        """Kill the process with SIGKILL. Raises RuntimeError if it had stopped by itself."""
        self._check_running()
        self.end()

    def end(self) -> None:
        """Kill the process, if there is one."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    async def _describe(self) -> TransactionDescription | None:
        try:
            return await self._admin.describe_transaction(self.name)
        except PenstockError:  # not used yet, or its coordinator is moving
            return None

    def _check_running(self) -> None:
        if self._process is not None and self._process.poll() is not None:
            raise RuntimeError(f"{self.name} stopped by itself, with exit code {self._process.returncode}: {self._log}")
