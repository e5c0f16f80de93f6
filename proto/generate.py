"""Generate the Python stubs beside the .proto files, or with --check lint and compare with the committed ones."""

import re
import subprocess
import sys
import tempfile
from importlib import resources
from pathlib import Path

ROOT = Path(__file__).parent
RECORDED = ROOT.parent / "tests" / "released" / "recorded"
RELEASED = RECORDED / (RECORDED / "releases.txt").read_text().split()[-1] / "messages.binpb"
"""The messages of the latest release, which has all that the earlier ones had."""
GENERATED = ("*_pb2.py", "*_pb2.pyi", "*_pb2_grpc.py", "*_pb2_grpc.pyi")
OLDEST_GRPCIO = "1.80.0"
"""As in pyproject.toml. Stubs refuse a grpcio that is older than their generator, but they need nothing newer."""


def generate(out: Path) -> None:
    """Run protoc for every .proto file into `out`. Files without a service get no *_pb2_grpc."""
    sources = sorted(ROOT.glob("penstock/**/*.proto"))
    services = [path for path in sources if "\nservice " in path.read_text()]
    bin_dir = Path(sys.executable).parent
    standard = resources.files("grpc_tools") / "_proto"
    command = [sys.executable, "-m", "grpc_tools.protoc", f"-I{ROOT}", f"-I{standard}"]
    plugins = [f"--plugin=protoc-gen-{name}={bin_dir / f'protoc-gen-{name}'}" for name in ("mypy", "mypy_grpc")]
    messages = [f"--python_out={out}", f"--mypy_out=quiet:{out}"]
    stubs = [f"--grpc_python_out={out}", f"--mypy_grpc_out=quiet:{out}"]
    subprocess.run([*command, *plugins, *messages, *map(str, sources)], check=True)  # noqa: S603  our own arguments
    subprocess.run([*command, *plugins, *stubs, *map(str, services)], check=True)  # noqa: S603  our own arguments
    for stub in out.rglob("*_pb2_grpc.py"):
        stub.write_text(re.sub(r"(?<=GRPC_GENERATED_VERSION = ')[^']+", OLDEST_GRPCIO, stub.read_text()))


def lint() -> int:
    """Run buf's rules over our files, and compare them with those of the latest release. Return the exit code."""
    buf = str(Path(sys.executable).parent / "buf")
    commands = ([buf, "lint"], [buf, "breaking", "--against", str(RELEASED)])
    return max(subprocess.run(command, check=False, cwd=ROOT).returncode for command in commands)  # noqa: S603


def generated(root: Path) -> dict[str, str]:
    """All generated files below `root` by their relative path."""
    return {str(path.relative_to(root)): path.read_text() for pattern in GENERATED for path in root.rglob(pattern)}


def main() -> int:
    """Return the exit code: 1 when --check found a difference."""
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder)
        generate(out)
        fresh, committed = generated(out), generated(ROOT)
    if "--check" not in sys.argv:
        for name in committed.keys() - fresh.keys():
            (ROOT / name).unlink()
        for name, text in fresh.items():
            (ROOT / name).write_text(text)
        return 0
    stale = sorted(name for name in fresh.keys() | committed.keys() if fresh.get(name) != committed.get(name))
    if stale:
        print("generated stubs differ from the .proto files; run `make proto`:", *stale, sep="\n  ")
    return 1 if stale or lint() else 0


if __name__ == "__main__":
    sys.exit(main())
