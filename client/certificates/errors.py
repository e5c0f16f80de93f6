"""The error class for certificates, and the check that the library `cryptography` is installed."""

from importlib.util import find_spec

from penstock._extras import install_command


class CertificateError(Exception):
    """A certificate cannot be made or read. The message says why and what to do."""


def check_installed() -> None:
    """Raise CertificateError unless `cryptography` is installed."""
    if find_spec("cryptography") is None:
        raise CertificateError(
            f"certificates need the library cryptography, which is not installed; run: {install_command('node')}"
        )
