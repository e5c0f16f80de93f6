"""What a service logs when a cluster refuses its credentials: once, then rarely, and when they are accepted again.

The lines name files and variables, and never their content.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Mapping

from penstock.cli.common.output import say
from penstock.client.errors import TlsError
from penstock.client.security.credentials import credentials_from, file_stamps
from penstock.client.security.settings import SYSTEM, CredentialSettings, settings_from
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

CHECK_S = 10.0
"""How often `RefusalLog.watch` tries the credentials."""
REPEAT_S = 3_600.0
"""A refusal that lasts is logged again after this time."""
_GOES_ON = "the service then goes on by itself"


def advice_for(error: PenstockError, settings: CredentialSettings, prefix: str) -> str:
    """Say what to do about a refusal, or return "" for another error. `prefix` begins the variables' names. Pure."""
    if error.reason is Reason.ACCESS_DENIED:
        return f"Give the right back there with `penstock acl add` or `penstock user alter`; {_GOES_ON}"
    if isinstance(error, TlsError) or "tls" in error.metadata:
        files = [one for one in (settings.ca, settings.certificate, settings.key) if one not in {"", SYSTEM}]
        return f"If a certificate or a CA has changed, renew {' or '.join(files)}; {_GOES_ON}" if files else ""
    if error.reason is not Reason.UNAUTHENTICATED:
        return ""
    new = "a new token from `penstock user token create USER` of that cluster"
    if settings.token_file:
        return f"Write {new} into {settings.token_file}; {_GOES_ON}"
    if settings.token:
        return (
            f"The token is in the variable {prefix}TOKEN, so only a restart helps, with {new}. In a file that "
            f"{prefix}TOKEN_FILE names, a token can be renewed without a restart"
        )
    if settings.certificate:
        return f"Renew {settings.certificate}; {_GOES_ON}"
    return f"Start the service again with {prefix}TOKEN_FILE, which names a file with {new}"


class RefusalLog:
    """The log of the refusals by one cluster, which `side` names, as in "the source".

    `environment` has the credentials under the names of a client's variables. The operator knows these variables with
    `prefix` in place of PENSTOCK_, and `reword` adapts the messages of errors to that.
    """

    def __init__(
        self, side: str, environment: Mapping[str, str], prefix: str = "PENSTOCK_", reword: Callable[[str], str] = str
    ) -> None:
        self._side, self._environment, self._prefix, self._reword = side, environment, prefix, reword
        self._advice, self._said_s = "", -math.inf

    @property
    def is_refused(self) -> bool:
        """Whether the credentials were refused, and have not been accepted since."""
        return bool(self._advice)

    def stamps(self) -> object:
        """Return a value that changes whenever a file of the credentials does, also behind symbolic links."""
        try:
            return file_stamps(settings_from(self._environment) or CredentialSettings())
        except PenstockError:  # the variables contradict each other, which no file can mend
            return None

    def failed(self, error: Exception) -> bool:
        """Return whether an error is due to the credentials. If so, it is logged, unless that was done lately."""
        if not isinstance(error, PenstockError):
            return False
        try:
            credentials_from(self._environment)
        except PenstockError as unusable:
            mend = f"Mend that; if it is a file, {_GOES_ON}"
            self._say(f"the credentials for {self._side} cannot be used: {self._reword(unusable.message)}", mend)
            return True
        if advice := advice_for(error, settings_from(self._environment) or CredentialSettings(), self._prefix):
            self._say(f"{self._side} refuses this service: {self._reword(error.message)}", advice)
        return bool(advice)

    def accepted(self) -> None:
        """Note that the credentials work, and log that if they were refused."""
        if self._advice:
            say(f"{self._side} accepts this service again")
        self._advice = ""

    async def check(self, call: Callable[[], Awaitable[object]]) -> bool:
        """Try the credentials with a call, and log what has changed. Return whether the call has succeeded."""
        try:
            await call()
        except PenstockError as error:
            self.failed(error)
            return False
        self.accepted()
        return True

    async def watch(self, call: Callable[[], Awaitable[object]]) -> None:
        """Check the credentials until cancelled. `call` opens a new connection, as only that shows a certificate."""
        while True:
            await asyncio.sleep(CHECK_S)
            await self.check(call)

    def _say(self, what: str, advice: str) -> None:
        now_s = time.monotonic()
        if advice != self._advice or now_s >= self._said_s + REPEAT_S:
            say(f"penstock: {what.removesuffix('.')}. {advice}")
            self._advice, self._said_s = advice, now_s
