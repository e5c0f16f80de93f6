"""Keeps a secret that a command prints from the other users of its machine."""

import os
import stat
import sys


def make_output_private() -> None:
    """If standard output is a file, let only its owner read it. Call this before the secret is written.

    Only the owner can change that. If the file is another user's, as behind `runuser`, standard error gets a warning.
    """
    try:
        descriptor = sys.stdout.fileno()
        mode = os.fstat(descriptor).st_mode
    except AttributeError, OSError:  # it is closed, or is no file of the system
        return
    if os.name != "posix" or not stat.S_ISREG(mode) or not mode & (stat.S_IRWXG | stat.S_IRWXO):
        return
    try:
        os.fchmod(descriptor, mode & stat.S_IRWXU)
    except OSError as error:
        text = f"others may read the file with the token, and its mode cannot be changed ({error.strerror})"
        print(f"warning: {text}: run `chmod 600` on it", file=sys.stderr)
