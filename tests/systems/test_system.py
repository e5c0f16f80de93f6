"""The calls that differ between systems, each with and without the system's help."""

import errno
import fcntl
import os
import random
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import penstock
from penstock import _system

pytestmark = pytest.mark.long

MIB = 1024 * 1024
NOT_EVERYWHERE = re.compile(
    r"""\bos\.(posix_f\w+|f(data)?sync|O_(DIRECT|DSYNC|TMPFILE|PATH|NOATIME)|RWF_\w+|sched_\w+|pidfd_\w+|pipe2|waitid
        |eventfd\w*|memfd_\w+|copy_file_range|splice|getrandom|\w+xattr)\b
    |\b(MADV_\w+|MAP_POPULATE|prlimit|epoll|ru_maxrss|TCP_(KEEPIDLE|QUICKACK|CORK|INFO)|socket\.TCP_USER_TIMEOUT)\b
    |\btime\.CLOCK_BOOTTIME|\bctypes\b|\bsys\.platform\b|["']/(proc|sys|dev/shm)\b""",
    re.VERBOSE,
)


def test_only_one_module_of_the_product_knows_what_differs() -> None:
    """The chaos suite needs Linux."""
    package = Path(penstock.__file__).parent
    folders = [folder for folder in package.iterdir() if folder.is_dir() and folder.name != "chaos"]
    found = {
        f"{file.relative_to(package)}: {match[0]}"
        for folder in folders
        for file in folder.rglob("*.py")
        if (match := NOT_EVERYWHERE.search(file.read_text()))
    }
    assert not found, "use penstock._system"


def failing(number: int) -> Callable[..., None]:
    def fail(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    return fail


@pytest.fixture
def file(tmp_path: Path) -> Iterator[int]:
    descriptor = os.open(tmp_path / "file", os.O_RDWR | os.O_CREAT)
    yield descriptor
    os.close(descriptor)


@pytest.mark.parametrize("number", [errno.EOPNOTSUPP, errno.EINVAL, None], ids=["musl", "ZFS", "macOS"])
@pytest.mark.parametrize(("position", "size"), [(0, 100), (5000, 3 * MIB + 1), (0, MIB), (2 * MIB + 1, 5000)])
def test_allocating_keeps_the_content(
    file: int, monkeypatch: pytest.MonkeyPatch, number: int | None, position: int, size: int
) -> None:
    monkeypatch.setattr(os, "posix_fallocate", failing(number or 0), raising=False)
    if number is None:
        monkeypatch.delattr(os, "posix_fallocate")
    for at in (0, 4999, 5000, 8191, *random.Random(0).sample(range(2 * MIB), 20)):
        os.pwrite(file, b"x", at)
    before = os.pread(file, 4 * MIB, 0)
    _system.allocate(file, position, size)
    assert os.pread(file, 4 * MIB, 0) == before.ljust(position + size, b"\0")


def test_where_the_file_system_cannot_allocate_all_holes_are_written(
    file: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    written, write = set[int](), os.pwrite
    write(file, b"x", 2 * 4096 + 7)
    os.ftruncate(file, 5 * 4096)

    def short_write(descriptor: int, data: bytes, position: int) -> int:
        written.add(position // 4096)
        return write(descriptor, data[:4096], position)

    monkeypatch.setattr(os, "posix_fallocate", failing(errno.EOPNOTSUPP), raising=False)
    monkeypatch.setattr(os, "pwrite", short_write)
    _system.allocate(file, 4096, 300 * 4096)
    assert written == set(range(1, 301)) - {2}


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT, errno.EIO])
def test_a_failure_to_allocate_is_raised(file: int, monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    monkeypatch.setattr(os, "posix_fallocate", failing(number), raising=False)
    with pytest.raises(OSError, match=os.strerror(number)):
        _system.allocate(file, 0, 100)


@pytest.mark.parametrize("sync", [_system.sync_file, _system.sync_data])
def test_on_macos_only_a_file_system_without_full_syncs_gets_a_plain_one(
    file: int, monkeypatch: pytest.MonkeyPatch, sync: Callable[[int], None]
) -> None:
    calls: list[object] = []
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("fsync"))
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", lambda _, command: calls.append(command))
    sync(file)
    monkeypatch.setattr(fcntl, "fcntl", failing(errno.EIO))
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        sync(file)
    monkeypatch.setattr(fcntl, "fcntl", failing(errno.ENOTSUP))
    sync(file)
    assert calls == [51, "fsync"]


@pytest.mark.skipif(not Path("/bin/ps").exists(), reason="ps is not installed")
def test_without_proc_a_process_is_known_again_in_another_time_zone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_system, "_PROC", tmp_path)
    monkeypatch.setenv("TZ", "WEST+8")
    started = _system.process_start(os.getpid())
    monkeypatch.setenv("TZ", "EAST-8")
    assert started
    assert _system.process_start(os.getpid()) == started


@pytest.mark.skipif(not Path("/bin/ps").exists(), reason="ps is not installed")
def test_a_command_line_is_the_same_with_and_without_proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    command = ["cat", "-u", "-"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        process.stdin.write(b"x")
        process.stdout.read(1)
        assert _system.command_line(process.pid) == command
        monkeypatch.setattr(_system, "_PROC", tmp_path)
        assert _system.command_line(process.pid) == command
    assert _system.command_line(process.pid) == []


@pytest.mark.parametrize("platform", ["own", "darwin"])
def test_a_port_is_reserved_once(monkeypatch: pytest.MonkeyPatch, platform: str) -> None:
    if platform != "own":
        monkeypatch.setattr("sys.platform", platform)
    port, mark = next((port, mark) for port in range(19_000, 20_000) if (mark := _system.reserve_port(port)))
    try:
        assert _system.reserve_port(port) is None
    finally:
        os.close(mark)
