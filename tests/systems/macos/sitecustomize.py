"""Makes Python on Linux look like Python on macOS. With this folder in PYTHONPATH, every process imports it first.

It takes away what Python's manual offers only on Linux, /proc, /sys, /dev/shm and the C library's own functions, and
sets the limit of open files to 256. It adds F_FULLFSYNC and F_GETPATH, and gives ru_maxrss in bytes. The kernel and
compiled code stay Linux's.
With SYNCS_FILE set, the path of each F_FULLFSYNC is appended to that file.
"""

import errno
import fcntl
import mmap
import os
import resource
import select
import selectors
import signal
import socket
import sys
import sysconfig
import time
import types
from collections.abc import Callable
from typing import Any

LACKING = {
    os: (
        *("posix_fallocate", "posix_fadvise", "POSIX_FADV_", "fdatasync", "O_DIRECT$", "O_TMPFILE", "O_PATH", "RWF_"),
        *("O_NOATIME", "pidfd_", "P_PIDFD", "sched_getaffinity", "sched_setaffinity", "pipe2", "waitid", "eventfd"),
        *("memfd_", "copy_file_range", "splice", "getrandom", "getxattr", "setxattr", "listxattr", "removexattr"),
        *("unshare", "setns", "timerfd_", "getresuid", "setresuid"),
    ),
    mmap: ("MADV_HUGEPAGE", "MADV_NOHUGEPAGE", "MADV_DONTFORK", "MADV_DONTDUMP", "MADV_REMOVE", "MAP_POPULATE"),
    fcntl: ("F_GETPIPE_SZ", "F_SETPIPE_SZ", "F_ADD_SEALS", "FICLONE"),
    resource: ("prlimit", "RUSAGE_THREAD"),
    select: ("epoll", "EPOLL"),
    signal: ("pidfd_send_signal", "sigtimedwait", "sigwaitinfo", "SIGRT", "SIGPWR"),
    socket: ("TCP_KEEPIDLE", "TCP_USER_TIMEOUT", "TCP_QUICKACK", "TCP_CORK", "TCP_INFO", "SO_PEERCRED", "MSG_MORE"),
    time: ("CLOCK_BOOTTIME", "CLOCK_TAI", "pthread_getcpuclockid"),
}
"""Beginnings of names. `$` is the end."""
FUNCTIONS = ("prctl", "mallopt", "malloc_trim", "fallocate", "fallocate64", "gnu_get_libc_version", "mount", "umount2")
FOLDERS = ("/proc/", "/sys/", "/dev/shm/")
F_GETPATH, F_FULLFSYNC = 50, 51
_fcntl, _fsync, _readlink, _getrusage = fcntl.fcntl, os.fsync, os.readlink, resource.getrusage


def _check_path(path: object) -> None:
    if isinstance(path, str | bytes | os.PathLike) and f"{os.fsdecode(path)}/".startswith(FOLDERS):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir"):
        _check_path(arguments[0])
    elif event == "ctypes.dlsym" and arguments[1] in FUNCTIONS:
        raise AttributeError(arguments[1])
    elif event in ("socket.bind", "socket.connect"):
        address = arguments[1]
        if isinstance(address, str) and address.startswith("\0"):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
        if isinstance(address, tuple) and str(address[0]).startswith("127.") and address[0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))


class _Checked:
    """A function of `os` that has no event for `_audit`. Like the real one, it does not become a method."""

    def __init__(self, real: Callable[..., Any]) -> None:
        self._real = real

    def __call__(self, path: object, *arguments: Any, **options: Any) -> Any:
        try:
            _check_path(path)
        except FileNotFoundError:
            path = "/no such file"
        return self._real(path, *arguments, **options)


def _mac_fcntl(descriptor: int, command: int, argument: Any = 0) -> Any:
    if command not in (F_GETPATH, F_FULLFSYNC):
        return _fcntl(descriptor, command, argument)
    path = _readlink(f"/proc/self/fd/{descriptor}")
    if command == F_GETPATH:
        return os.fsencode(path).ljust(len(argument), b"\0")
    if "SYNCS_FILE" in os.environ:
        with open(os.environ["SYNCS_FILE"], "a") as syncs:
            print(path, file=syncs)
    return _fsync(descriptor)


def _mac_getrusage(who: int) -> resource.struct_rusage:
    user_s, system_s, most_kib, *rest = _getrusage(who)
    return resource.struct_rusage((user_s, system_s, most_kib * 1024, *rest))


def _imitate() -> None:
    for module, beginnings in LACKING.items():
        for name in [name for name in vars(module) if f"{name}$".startswith(beginnings)]:
            delattr(module, name)
            if name in getattr(module, "__all__", ()):
                module.__all__.remove(name)
    # It was defined with sched_getaffinity.
    os.process_cpu_count = os.cpu_count
    selectors.DefaultSelector = selectors.PollSelector  # it was imported with epoll
    for name in ("stat", "lstat", "readlink", "access"):
        real, checked = getattr(os, name), _Checked(getattr(os, name))
        setattr(os, name, checked)
        for supporting in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
            supporting |= {checked} if real in supporting else set()  # noqa: PLW2901  in place
    vars(fcntl).update(fcntl=_mac_fcntl, F_GETPATH=F_GETPATH, F_FULLFSYNC=F_FULLFSYNC)
    resource.getrusage = _mac_getrusage
    if "IMITATING_MACOS" not in os.environ:  # later processes inherit it
        os.environ["IMITATING_MACOS"] = "1"
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    sysconfig.get_config_vars()  # read from a module with the platform in its name
    sys.modules["_scproxy"] = types.ModuleType("_scproxy")  # urllib asks it for the system's proxies
    vars(sys.modules["_scproxy"]).update(_get_proxies=dict, _get_proxy_settings=lambda: {"exclude_simple": False})
    sys.platform = "darwin"
    sys.addaudithook(_audit)


_imitate()
