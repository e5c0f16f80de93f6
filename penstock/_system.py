"""Wraps the system calls that differ between Linux with glibc, Linux with musl, and macOS (ADR 50).

No other module of the product uses a call that one of these lacks. Each call is looked up when it is needed, so that
tests can take it away or make it fail. Clients import this too, so it uses only the standard library.
"""

import contextlib
import ctypes
import errno
import mmap
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

if os.name == "posix":
    import fcntl
    import resource

_RWF_NOWAIT = 8
OPEN_FILES = 10_240
"""What `raise_open_files_limit` asks for. Every version of macOS allows this many."""
THREAD_STACK_BYTES = 8 * 1024 * 1024
"""The stack size of new threads under musl. It equals glibc's default."""
PARENT_POLL_S = 0.1
_NOT_OFFERED = (errno.EOPNOTSUPP, errno.ENOTSUP, errno.EINVAL, errno.ENOSYS, errno.ENOTTY)
"""The error numbers with which a file system reports that it does not support a call."""
_ZEROS = bytes(4096)
_CHUNK_BYTES = 256 * len(_ZEROS)
_KEEP_SIZE, _PUNCH_HOLE = 1, 2
_PR_SET_PDEATHSIG = 1
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
_ARENA_BYTES = 64 * 1024 * 1024
_SIGACTION_BYTES = 256
"""Enough bytes for a `struct sigaction` of any system. That of glibc has 152 bytes."""
_PROC = Path("/proc")
_STATE, _USER_TICKS, _SYSTEM_TICKS, _THREADS, _START_TICKS, _VIRTUAL_BYTES, _RESIDENT_PAGES = 0, 11, 12, 17, 19, 20, 21
"""The positions of fields in a process's `stat` after the program's name (proc_pid_stat(5))."""
_ESTABLISHED = b"01"


@cache
def _c_function(name: str) -> Any:
    """Return a function of the C library, or None."""
    return getattr(ctypes.CDLL(None, use_errno=True), name, None)


# ---- files


def sync_file(descriptor: int) -> None:
    """Make a file durable, or the names in a directory. Raises OSError."""
    if not flush_drive(descriptor):
        os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Make the content and length of a file durable; perhaps not its times. Raises OSError."""
    if not flush_drive(descriptor):
        getattr(os, "fdatasync", os.fsync)(descriptor)


def flush_drive(descriptor: int) -> bool:
    """On macOS, sync a file and flush its drive's cache. There, fsync and O_DSYNC leave the data in that cache.

    Return False, and do nothing, on other systems and on file systems without this call. Raises OSError.
    """
    command = getattr(fcntl, "F_FULLFSYNC", None) if os.name == "posix" else None
    if command is None:
        return False
    try:
        fcntl.fcntl(descriptor, command)
    except OSError as error:
        if error.errno not in _NOT_OFFERED:
            raise
        return False
    return True


def allocate(descriptor: int, position: int, size: int) -> None:
    """Allocate disk blocks for a range of a file, extending the file if needed. Its content stays. Raises OSError.

    The descriptor must be open for reading and writing, without O_DIRECT. Nobody else may write the range meanwhile.
    On macOS only the length is set: its file system takes new blocks for every write, so none could be kept for later.
    """
    if not hasattr(os, "posix_fallocate"):
        if os.fstat(descriptor).st_size < position + size:
            os.ftruncate(descriptor, position + size)
        return
    try:
        os.posix_fallocate(descriptor, position, size)
    except OSError as error:  # where the file system cannot allocate, glibc writes by itself, and musl does not
        if error.errno in (errno.ENOSPC, errno.EDQUOT) and position < (held := _held_bytes(descriptor)):
            if held < position + size:  # XFS wants free space even for the part of a range that has its blocks
                allocate(descriptor, held, position + size - held)
            return
        if error.errno not in _NOT_OFFERED:
            raise
        for start in range(position, position + size, _CHUNK_BYTES):
            _write_zeros(descriptor, start, min(_CHUNK_BYTES, position + size - start))


def _held_bytes(descriptor: int) -> int:
    """Return up to where a file has blocks, given that it was written and allocated from its beginning on."""
    stats = os.fstat(descriptor)
    return min(stats.st_size, stats.st_blocks * 512)


def _write_zeros(descriptor: int, position: int, size: int) -> None:
    """Write zeros to the parts of a range that lie beyond the file's end or read as zeros: they may be holes."""
    for start, end in _zero_ranges(os.pread(descriptor, size, position).ljust(size, b"\0"), position):
        done = start
        while done < end:
            done += os.pwrite(descriptor, bytes(end - done), done)


def _zero_ranges(content: bytes, position: int) -> Iterator[tuple[int, int]]:
    """Yield the file ranges of the all-zero blocks in `content`, which was read at `position`."""
    start, end = position, position + len(content)
    for block in range(position - position % len(_ZEROS), end, len(_ZEROS)):
        if not _ZEROS.startswith(content[max(0, block - position) : block + len(_ZEROS) - position]):
            yield start, block
            start = block + len(_ZEROS)
    yield start, end


def punch_hole(descriptor: int, position: int, size: int) -> None:
    """Give a range of a file back to the file system. It then reads as zeros. Only on Linux. Raises OSError."""
    fallocate = _c_function("fallocate64") or _c_function("fallocate")  # musl's offsets always have 64 bits
    if fallocate is None:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    while fallocate(descriptor, _KEEP_SIZE | _PUNCH_HOLE, ctypes.c_int64(position), ctypes.c_int64(size)):
        if (number := ctypes.get_errno()) != errno.EINTR:
            raise OSError(number, os.strerror(number))


def drop_cached(descriptor: int, position: int = 0) -> None:
    """Drop a file's clean pages from the page cache, from a position on. Only on Linux. Raises OSError."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, position, 0, os.POSIX_FADV_DONTNEED)


def read_cached(descriptor: int, position: int, size: int) -> bytes | None:
    """Read bytes of a file if all are in the page cache. Return None otherwise, and where the system cannot tell."""
    read = _preadv2()
    if read is None:
        return None
    buffer = ctypes.create_string_buffer(size)
    vector = struct.pack("PN", ctypes.addressof(buffer), size)
    return buffer.raw if read(descriptor, vector, 1, position, _RWF_NOWAIT) == size else None


@cache
def _preadv2() -> Any:
    """Return the C function, which many builds of Python do not offer. It keeps the interpreter, as it never waits."""
    is_known = sys.platform == "linux" and ctypes.sizeof(ctypes.c_long) == ctypes.sizeof(ctypes.c_int64)
    read = getattr(ctypes.PyDLL(None), "preadv2", None) if is_known else None
    if read is not None:
        read.argtypes = (ctypes.c_int, ctypes.c_char_p, ctypes.c_int, ctypes.c_long, ctypes.c_int)
        read.restype = ctypes.c_ssize_t
    return read


def direct_flag() -> int:
    """Return the flag of `os.open` for writes that bypass the page cache. 0: there is none."""
    return getattr(os, "O_DIRECT", 0)


@contextlib.contextmanager
def private_file(content: bytes) -> Iterator[str]:
    """Yield the name of a file that only this user can read. On Linux it is never on a disk. Raises OSError."""
    open_files = _PROC / "self/fd"
    in_memory = hasattr(os, "memfd_create") and open_files.is_dir()
    with open(os.memfd_create("penstock"), "wb") if in_memory else tempfile.NamedTemporaryFile() as file:
        file.write(content)
        file.flush()
        yield str(open_files / str(file.fileno())) if in_memory else file.name


def raise_open_files_limit() -> None:
    """Raise the soft limit on open files to OPEN_FILES, as far as the hard limit allows. macOS defaults to 256."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(OPEN_FILES, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def shared_library_names(name: str, abi_version: int) -> tuple[str, ...]:
    """Return the names under which to try loading a library. The macOS loader does not search Homebrew's folders."""
    if sys.platform == "darwin":
        return tuple(
            f"{folder}lib{name}.{abi_version}.dylib" for folder in ("", "/opt/homebrew/lib/", "/usr/local/lib/")
        )
    return (f"lib{name}.so.{abi_version}",)


# ---- memory


def prefer_huge_pages(memory: mmap.mmap) -> None:
    """Ask for huge pages, where there are any."""
    if hasattr(mmap, "MADV_HUGEPAGE"):
        with contextlib.suppress(OSError):
            memory.madvise(mmap.MADV_HUGEPAGE)


def keep_freed_memory(buffer_bytes: int, total_bytes: int) -> None:
    """Let malloc reuse buffers up to a size, instead of mapping and unmapping each. Only with glibc."""
    if (mallopt := _c_function("mallopt")) is not None:
        mallopt(_M_MMAP_THRESHOLD, buffer_bytes)
        mallopt(_M_TRIM_THRESHOLD, total_bytes)


def address_space_share(wanted_bytes: int) -> int:
    """Return `wanted_bytes`, but at most a sixteenth of this process's address space (`ulimit -v`)."""
    limit = resource.getrlimit(resource.RLIMIT_AS)[0]
    return wanted_bytes if limit == resource.RLIM_INFINITY else min(wanted_bytes, limit // 16)


def limit_arenas() -> None:
    """Keep glibc from using up a small address space: it reserves an arena for each thread, up to 8 for each core."""
    usual = 8 * (os.cpu_count() or 1)
    fitting = address_space_share(usual * _ARENA_BYTES) // _ARENA_BYTES
    if fitting < usual and (mallopt := _c_function("mallopt")) is not None:
        mallopt(_M_ARENA_MAX, max(1, fitting))


def enlarge_thread_stacks() -> None:
    """Give new threads enough stack for Python's recursion limit. With musl's 128 KiB, the process would crash."""
    if sys.platform == "linux" and _c_function("gnu_get_libc_version") is None:
        threading.stack_size(THREAD_STACK_BYTES)


def resident_bytes() -> int:
    """Return the resident memory of this process on Linux, and its maximum so far on other systems."""
    try:
        return int((_PROC / "self/statm").read_text().split()[1]) * mmap.PAGESIZE
    except OSError:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


# ---- processes


class ProcessStats(NamedTuple):
    """What Linux tells about this process."""

    cpu_s: float
    resident_bytes: int
    virtual_bytes: int
    started_s: float
    """Unix time."""


def process_stats() -> ProcessStats | None:
    """Return this process's usage, or None outside Linux. Reads only /proc/self, as systemd may hide the rest."""
    stat = _stat("self")
    if stat is None:
        return None
    ticks_per_s = os.sysconf("SC_CLK_TCK")
    return ProcessStats(
        (int(stat[_USER_TICKS]) + int(stat[_SYSTEM_TICKS])) / ticks_per_s,
        int(stat[_RESIDENT_PAGES]) * mmap.PAGESIZE,
        int(stat[_VIRTUAL_BYTES]),
        _boot_s() + int(stat[_START_TICKS]) / ticks_per_s,
    )


def _stat(process: int | str) -> list[bytes] | None:
    try:
        return (_PROC / f"{process}/stat").read_bytes().rpartition(b")")[2].split()  # the name may have spaces
    except OSError:
        return None


@cache
def _boot_s() -> float:
    """Return the Unix time at which the machine started. It is cached, so that the process's start time is stable."""
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)


def process_start(pid: int) -> str | None:
    """Return a text that is different for every process that ever has this pid; None if no process runs.

    A zombie counts as running while it still has threads: a thread that was killed while it waits for a disk keeps the
    process's files open.
    """
    if not (_PROC / "self/stat").exists():
        return _process_start_by_ps(pid)
    stat = _stat(pid)
    if not stat or (stat[_STATE] in (b"Z", b"X") and int(stat[_THREADS]) <= 1):
        return None
    try:
        return f"{(_PROC / 'sys/kernel/random/boot_id').read_text().strip()}:{int(stat[_START_TICKS])}"
    except OSError:
        return None


def _process_start_by_ps(pid: int) -> str | None:
    command = ["/bin/ps", "-o", "stat=", "-o", "lstart=", "-p", str(pid)]
    environment = {"LC_ALL": "C", "TZ": "UTC"}  # the text must not depend on the caller's locale or time zone
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)  # noqa: S603  fixed command
    state, _, started = result.stdout.strip().partition(" ")
    return None if not state or state.startswith("Z") else started.strip()


def command_line(pid: int) -> list[str]:
    """Return the arguments of a process, its program first; none if they are unknown. `ps` splits them at spaces."""
    try:
        if (_PROC / "self/stat").exists():
            return os.fsdecode((_PROC / f"{pid}/cmdline").read_bytes()).split("\0")[:-1]
        command = ["/bin/ps", "-ww", "-o", "args=", "-p", str(pid)]
        return os.fsdecode(subprocess.run(command, capture_output=True, check=False).stdout).split()  # noqa: S603  fixed command
    except OSError:
        return []


def signal_process(pid: int, started: str, number: signal.Signals) -> bool:
    """Signal a process if it still has this `process_start`, and say whether it had.

    With Linux's pidfd, the pid cannot be reused in between.
    """
    with contextlib.ExitStack() as closing, contextlib.suppress(ProcessLookupError):
        handle = None
        with contextlib.suppress(AttributeError, OSError):  # also a kernel or a sandbox without pidfds
            handle = os.pidfd_open(pid)
            closing.callback(os.close, handle)
        if process_start(pid) != started:
            return False
        if handle is None:
            os.kill(pid, number)
        else:
            signal.pidfd_send_signal(handle, number)
        return True
    return False


def never_free(kept: object) -> None:
    """Keep an object even in the interpreter's last collection."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(kept))


def function_address(name: str) -> int | None:
    """Return the address of a C function that this process's program or one of its libraries exports."""
    return ctypes.cast(_c_function(name), ctypes.c_void_p).value


def signal_handler_address(number: int) -> int | None:
    """Return the address of the C function that handles a signal. `signal.getsignal` knows only Python's handlers."""
    handler_of = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.c_int)(("PyOS_getsig", ctypes.pythonapi))
    address: int | None = handler_of(number)
    return address


def set_python_handler(number: int, handler: Callable[..., object]) -> None:
    """Replace a signal's handler in Python, and nothing else. Raises ValueError outside of the main thread.

    `signal.signal` alone would also undo `signal.siginterrupt`, and remove a handler in C, such as faulthandler's.
    """
    if os.name != "posix":
        signal.signal(number, handler)
        return
    sigaction, action = _c_function("sigaction"), ctypes.create_string_buffer(_SIGACTION_BYTES)
    sigaction(number, None, action)
    signal.signal(number, handler)
    sigaction(number, action, None)


def restore_default_action(number: int) -> None:
    """Let a signal have its default effect from now on. Unlike `signal.signal`, this works in any thread."""
    set_handler = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.c_int, ctypes.c_void_p)(("PyOS_setsig", ctypes.pythonapi))
    set_handler(number, signal.SIG_DFL)


def end_with_parent(parent: int | None = None) -> None:
    """Let this process be killed when the one that started it has ended.

    `parent` is the parent's pid. Without it, a parent that has ended before this call is not noticed.
    """
    parent = parent or os.getppid()
    if (prctl := _c_function("prctl")) is not None:
        prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    else:
        threading.Thread(target=_watch_parent, args=(parent,), daemon=True).start()
    if os.getppid() != parent:
        os.kill(os.getpid(), signal.SIGKILL)


def _watch_parent(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(PARENT_POLL_S)
    os.kill(os.getpid(), signal.SIGKILL)


# ---- sockets


def limit_unacknowledged(connection: socket.socket, timeout_ms: int) -> None:
    """Have a connection end when what it has sent is not acknowledged in time. Only Linux can. Raises OSError."""
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)


def probe_when_silent(connection: socket.socket, silent_s: int) -> None:
    """Turn on TCP's keepalive, after `silent_s` where that can be set. Raises OSError."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if hasattr(socket, "TCP_KEEPIDLE"):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, silent_s)


def peer_has_closed(connection: socket.socket) -> bool:
    """Whether the other side has closed a connection that has unread data. Only Linux tells."""
    if not hasattr(select, "POLLRDHUP"):
        return False
    poller = select.poll()
    poller.register(connection, select.POLLRDHUP)
    return bool(poller.poll(0))


def established_by_port() -> Counter[int] | None:
    """Count the TCP connections of each local port. None: the system does not tell."""
    files = [path for name in ("tcp", "tcp6") if (path := _PROC / "self/net" / name).exists()]
    # Column 1 is the local address, as hexadecimal HOST:PORT, and column 3 the connection's state.
    rows = (line.split(None, 4) for path in files for line in path.read_bytes().splitlines()[1:])
    counts = Counter(int(row[1].rpartition(b":")[2], 16) for row in rows if row[3] == _ESTABLISHED)
    return counts if files else None


def is_listened_on(host: str, port: int) -> bool:
    """Whether a program listens on a TCP port of an IPv4 address, or on that port of the wildcard address."""
    # macOS lets a socket with SO_REUSEADDR take one address away from a program that listens on all.
    for address in (host,) if sys.platform == "linux" else (host, ""):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((address, port))
            except OSError:
                return True
    return False


def reserve_port(port: int) -> int | None:
    """Reserve a TCP port number among the programs that call this. Return None if it is already reserved.

    Otherwise return a descriptor. The reservation needs no file, and ends when the descriptor is closed. It is a Unix
    socket with an abstract name on Linux, and the UDP port of the same number elsewhere.
    """
    is_linux = sys.platform == "linux"
    with socket.socket(socket.AF_UNIX) if is_linux else socket.socket(type=socket.SOCK_DGRAM) as reservation:
        try:
            reservation.bind(f"\0penstock-port-{port}" if is_linux else ("127.0.0.1", port))
        except OSError:
            return None
        return reservation.detach()


class _Timespec(ctypes.Structure):
    _fields_ = (("seconds", ctypes.c_long), ("nanoseconds", ctypes.c_long))


@cache
def _clock_gettime() -> Any:
    with contextlib.suppress(OSError, TypeError, AttributeError):  # there is no such C library
        return ctypes.PyDLL(None).clock_gettime
    return None


def real_monotonic_s() -> float:
    """Return the real time.monotonic(), even if freezegun has stopped it."""
    return time.clock_gettime(time.CLOCK_MONOTONIC) if hasattr(time, "CLOCK_MONOTONIC") else time.monotonic()


def real_wall_s() -> float:
    """Return the wall time from the C library, as gRPC sees it, even if the library time-machine mocks `time`."""
    now, clock_gettime = _Timespec(), _clock_gettime()
    if clock_gettime is None or clock_gettime(time.CLOCK_REALTIME, ctypes.byref(now)) != 0:
        return time.time()
    return float(now.seconds + now.nanoseconds / 1e9)
