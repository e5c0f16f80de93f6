"""Opens a mirror's connections to Kafka brokers: does TLS and SASL, checks the cluster id, and diagnoses failures."""

import asyncio
import contextlib

from penstock.mirror.errors import MirrorError, OtherClusterError, SourceUnavailableError
from penstock.mirror.kafka.connection import Connection, ConnectionLostError
from penstock.mirror.kafka.messages import (
    METADATA,
    SASL_AUTHENTICATE,
    SASL_HANDSHAKE,
    ErrorCode,
    ScramClient,
    error_text,
    shown,
)
from penstock.mirror.kafka.oauth import TokenSource
from penstock.mirror.kafka.settings import ConnectionSettings, Password
from penstock.protocol.address import Address

SESSION_SHARE = 0.8
"""After this share of a SASL session's lifetime (KIP-368), a new connection replaces the old one and logs in anew."""
PROBE_TIMEOUT_S = 3.0


class Login:
    """Opens and authenticates the mirror's connections to the brokers of one cluster."""

    def __init__(self, settings: ConnectionSettings) -> None:
        self.cluster_id = ""
        """The cluster id of the first broker. Brokers of other clusters are refused from then on."""
        self._settings = settings
        self._tokens = None if isinstance(settings.sasl, Password | None) else TokenSource(settings.sasl)

    async def connect(self, address: Address) -> Connection:
        """Return a new connection. Raises SourceUnavailableError and MirrorError."""
        try:
            return await self._connect(address)
        except ConnectionLostError as error:
            if self.cluster_id:  # the settings have worked, so this is a broker that stops
                raise
            with contextlib.suppress(SourceUnavailableError, TimeoutError):
                async with asyncio.timeout(PROBE_TIMEOUT_S):
                    await self._find_mismatch(address)
            raise SourceUnavailableError(f"{error}: check the port, and the settings for TLS and SASL") from error

    async def _connect(self, address: Address) -> Connection:
        connection = await Connection.open(address, self._settings.client_id, self._settings.tls)
        try:
            if self._settings.sasl is not None:
                await self._authenticate(connection)
            response = await connection.call(METADATA, {"topics": [], "allow_auto_topic_creation": False})
            self.check_cluster(address, response.cluster_id)
        except BaseException:
            connection.close()
            raise
        return connection

    def check_cluster(self, address: Address, cluster_id: str | None) -> None:
        """Refuse a broker of another cluster."""
        if not cluster_id:
            raise SourceUnavailableError(f"{address}: it tells no cluster id")
        self.cluster_id = self.cluster_id or cluster_id
        if cluster_id != self.cluster_id:
            raise OtherClusterError(f"{address}: it is of cluster {shown(cluster_id)}, not of {shown(self.cluster_id)}")

    async def _find_mismatch(self, address: Address) -> None:
        """Raise MirrorError if the connection was of the wrong kind. Kafka closes such a connection silently.

        No secret is sent.
        """
        client_id, tls = self._settings.client_id, self._settings.tls
        try:
            probe = await Connection.open(address, client_id, tls)
        except ConnectionLostError:
            if tls is None:
                raise
            try:
                (await Connection.open(address, client_id, None)).close()
            except MirrorError:
                return
            advice = "set security.protocol to PLAINTEXT or SASL_PLAINTEXT, or use its port for TLS"
            raise MirrorError(f"{address}: it does not speak TLS: {advice}") from None
        with contextlib.closing(probe):
            if self._settings.sasl is not None or probe.version(SASL_HANDSHAKE) is None:
                return
            offered = (await probe.call(SASL_HANDSHAKE, {"mechanism": ""})).mechanisms
        if offered:
            advice = f"set security.protocol to {'SASL_PLAINTEXT' if tls is None else 'SASL_SSL'}, and sasl.mechanism"
            raise MirrorError(f"{address}: it expects SASL: {advice} to one of {shown(', '.join(offered))}")

    async def _authenticate(self, connection: Connection) -> None:
        sasl = self._settings.sasl
        mechanism = sasl.mechanism if isinstance(sasl, Password) else "OAUTHBEARER"
        await _handshake(connection, mechanism)
        if self._tokens is not None:
            await _show_token(connection, self._tokens)
        elif isinstance(sasl, Password) and mechanism == "PLAIN":
            await _exchange(connection, f"\0{sasl.user}\0{sasl.password}".encode(), _refusal(sasl))
        elif isinstance(sasl, Password):
            await _prove_password(connection, sasl)


async def _handshake(connection: Connection, mechanism: str) -> None:
    response = await connection.call(SASL_HANDSHAKE, {"mechanism": mechanism})
    if response.error_code == ErrorCode.UNSUPPORTED_SASL_MECHANISM and response.mechanisms:
        offered = shown(", ".join(response.mechanisms))
        raise MirrorError(
            f"{connection.address}: it does not offer {mechanism}: set sasl.mechanism to one of {offered}"
        )
    if response.error_code in {ErrorCode.ILLEGAL_SASL_STATE, ErrorCode.UNSUPPORTED_SASL_MECHANISM}:
        advice = "set security.protocol to PLAINTEXT or SSL, or use its port for SASL"
        raise MirrorError(f"{connection.address}: it does not use SASL: {advice}")
    if response.error_code:
        raise SourceUnavailableError(f"{connection.address}: {error_text(response.error_code)}")


def _refusal(sasl: Password) -> str:
    return f"it refused the user {sasl.user!r} or its password, with {sasl.mechanism}"


async def _exchange(connection: Connection, message: bytes, refusal: str) -> bytes:
    """Send a SASL message. The broker's error text is not shown, because it may repeat what was sent."""
    sent_s = asyncio.get_running_loop().time()
    response = await connection.call(SASL_AUTHENTICATE, {"auth_bytes": message})
    if response.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED:
        raise MirrorError(f"{connection.address}: {refusal}")
    if response.error_code:
        raise SourceUnavailableError(f"{connection.address}: {error_text(response.error_code)}")
    if response.session_lifetime_ms > 0:
        connection.expires_s = sent_s + SESSION_SHARE * response.session_lifetime_ms / 1000
    return bytes(response.auth_bytes or b"")


async def _prove_password(connection: Connection, sasl: Password) -> None:
    name = sasl.user.replace("=", "=3D").replace(",", "=2C")  # RFC 5802; the library leaves that to its caller
    scram = ScramClient(name, sasl.password, sasl.mechanism)
    try:
        scram.process_server_first_message(await _exchange(connection, scram.first_message(), _refusal(sasl)))
        scram.process_server_final_message(await _exchange(connection, scram.final_message(), _refusal(sasl)))
    except ValueError, KeyError, OverflowError:
        raise MirrorError(f"{connection.address}: it did not prove that it knows the user's password") from None


async def _show_token(connection: Connection, tokens: TokenSource) -> None:
    refusal = "it refused the OAuth token: check the scope, and the issuer and audience that the broker expects"
    if await _exchange(connection, await tokens.sasl_message(), refusal):  # RFC 7628: only a refusal has content
        tokens.forget()
        raise MirrorError(f"{connection.address}: {refusal}")
