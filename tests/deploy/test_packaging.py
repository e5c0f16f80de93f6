"""Wheel and sdist hold everything, although the packages are symbolic links in the checkout."""

import os
import shutil
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from penstock import __version__
from tests import pythons
from tests.ports import base_port

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
LINKS = {link.name: link.resolve() for link in (ROOT / "penstock").iterdir() if link.is_symlink()}
COMMIT = "0123abcd"
SHIPPED = (".py", ".pyi", ".proto", "py.typed", ".html", ".js", ".css", ".svg", ".c", ".h")
CIBUILDWHEEL = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["cibuildwheel"]
CHECK = CIBUILDWHEEL["test-command"][-1].removeprefix("python {package}/")

needs_compiler = pytest.mark.skipif(shutil.which("cc") is None, reason="no C compiler")


def build(tree: Path, kind: str, out: Path, **environment: str) -> Path:
    """Run the build backend in a source tree, as pip would."""
    call = f"import setuptools.build_meta as backend; backend.build_{kind}({str(out)!r})"
    command = [sys.executable, "-W", "ignore", "-c", call]
    subprocess.run(command, cwd=tree, env=os.environ | environment, check=True, capture_output=True, timeout=280)
    (made,) = out.iterdir()
    return made


def sources() -> Iterator[str]:
    """Everything below penstock/ that a wheel must hold, by its path in it."""
    yield from ("penstock/__init__.py", "penstock/py.typed")
    for name, folder in LINKS.items():
        for path in folder.rglob("*"):
            if path.name.endswith(SHIPPED) and "__pycache__" not in path.parts:
                yield f"penstock/{name}/{path.relative_to(folder)}"


@pytest.fixture(scope="module")
def tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of what the build needs, links kept, without what earlier builds left."""
    copy = tmp_path_factory.mktemp("tree")
    ignore = shutil.ignore_patterns("__pycache__", "*.egg-info", "*.so")
    for name in ("penstock", *{folder.relative_to(ROOT).parts[0] for folder in LINKS.values()}):
        shutil.copytree(ROOT / name, copy / name, symlinks=True, ignore=ignore)
    for name in ("pyproject.toml", "setup.py", "_penstock_kombu.py", "MANIFEST.in", "README.md", "LICENSE", CHECK):
        (copy / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, copy / name)
    (copy / ".git").mkdir()
    (copy / ".git" / "HEAD").write_text(COMMIT * 5)
    return copy


@pytest.fixture(scope="module")
def wheel(tree: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(tree, "wheel", tmp_path_factory.mktemp("wheel"))


def contents(wheel: Path) -> set[str]:
    with zipfile.ZipFile(wheel) as archive:
        return set(archive.namelist())


def compiled(wheel: Path) -> set[str]:
    return {name for name in contents(wheel) if name.endswith((".so", ".pyd"))}


def test_the_wheel_holds_every_package_and_nothing_else(wheel: Path) -> None:
    held = contents(wheel)
    assert not set(sources()) - held
    others = {name for name in held if not name.startswith("penstock/") and ".dist-info/" not in name}
    assert others == {"_penstock_kombu.py"}
    assert {"penstock/v1/record_pb2.py", "penstock/v1/record.proto", "penstock/py.typed"} <= held


def test_the_wheel_declares_its_programs_and_its_license(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        (name,) = [name for name in archive.namelist() if name.endswith("entry_points.txt")]
        programs = archive.read(name).decode()
    assert "penstock = penstock.__main__:main" in programs
    assert "penstockd = penstock.node.main:main" in programs
    assert "penstock-chaos = penstock.chaos.__main__:main" in programs
    assert "[kombu.serializers]\nyaml = _penstock_kombu:NO_SERIALIZER" in programs
    (only,) = [name for name in contents(wheel) if name.endswith(("LICENSE", "NOTICE"))]
    assert only.endswith(".dist-info/licenses/LICENSE")


@pytest.mark.nightly
def test_a_wheel_built_from_the_sdist_is_the_same(tree: Path, wheel: Path, tmp_path: Path) -> None:
    (tmp_path / "sdist").mkdir()
    (tmp_path / "wheel").mkdir()
    with tarfile.open(build(tree, "sdist", tmp_path / "sdist")) as archive:
        archive.extractall(tmp_path / "source", filter="data")
    (source,) = (tmp_path / "source").iterdir()
    assert (source / CHECK).is_file()
    again = build(source, "wheel", tmp_path / "wheel")
    assert contents(again) == contents(wheel)
    assert version_in(again, tmp_path / "installed") == f"penstock {__version__} (commit {COMMIT})"


def version_in(wheel: Path, folder: Path) -> str:
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(folder)
    command = [sys.executable, "-S", "-m", "penstock", "--version"]
    return subprocess.run(command, cwd=folder, check=True, capture_output=True, text=True, timeout=280).stdout.strip()


def test_the_wheel_knows_its_commit(wheel: Path, tmp_path: Path) -> None:
    assert version_in(wheel, tmp_path) == f"penstock {__version__} (commit {COMMIT})"
    (tmp_path / "penstock" / "COMMIT").write_text("")
    command = [sys.executable, "-S", "-m", "penstock", "--version"]
    assert subprocess.check_output(command, cwd=tmp_path, text=True, timeout=280) == f"penstock {__version__}\n"


@needs_compiler
def test_one_wheel_has_the_compiled_code_for_all_pythons(wheel: Path) -> None:
    assert "-cp315-abi3-" in wheel.name
    written = {Path(name).stem for name in contents(wheel) if name.endswith(".c") and "/compiled_" in name}
    assert {Path(name).name.partition(".abi3")[0] for name in compiled(wheel)} == written


@needs_compiler
def test_another_python_imports_the_wheels_modules(wheel: Path, tmp_path: Path) -> None:
    others = [python for minor, python in pythons.interpreters().items() if minor > sys.version_info.minor]
    if not others:
        pytest.skip("it needs a later version of Python")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path)
    modules = [tmp_path / name for name in compiled(wheel)]
    # Without their packages, whose dependencies the other Python lacks.
    code = f"import sys; sys.path += {[str(module.parent) for module in modules]}; import "
    code += ", ".join(module.name.partition(".")[0] for module in modules)
    for python in others:
        subprocess.run([python, "-I", "-c", code], check=True, timeout=280)


def test_a_wheel_without_compiled_code_has_all_the_rest(tree: Path, wheel: Path, tmp_path: Path) -> None:
    copy = shutil.copytree(tree, tmp_path / "tree", symlinks=True, ignore=shutil.ignore_patterns("build", "*.egg-info"))
    (tmp_path / "out").mkdir()
    pure = build(copy, "wheel", tmp_path / "out", PENSTOCK_PURE="1")
    assert pure.name.endswith("-py3-none-any.whl")
    assert contents(pure) == contents(wheel) - compiled(wheel)


def test_a_build_takes_nothing_from_an_earlier_one_and_leaves_nothing_for_the_next(tree: Path, tmp_path: Path) -> None:
    """pip builds in the folder of the sources, where operators unpack the next version, or the former one again."""
    copy = shutil.copytree(tree, tmp_path / "tree", symlinks=True, ignore=shutil.ignore_patterns("build", "*.egg-info"))
    earlier = copy / "build" / "lib" / "penstock"
    earlier.mkdir(parents=True)
    (earlier / "__init__.py").write_text('__version__ = "0.0.0"')  # newer than its source
    (earlier / "removed.py").touch()
    left = set((copy / "build").rglob("*"))
    (tmp_path / "out").mkdir()
    again = build(copy, "wheel", tmp_path / "out", PENSTOCK_PURE="1")
    assert version_in(again, tmp_path / "installed") == f"penstock {__version__} (commit {COMMIT})"
    assert "penstock/removed.py" not in contents(again)
    assert set((copy / "build").rglob("*")) == left


def compile_without_a_compiler(tree: Path, out: Path, **environment: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "setup.py", "build_ext", "--build-lib", str(out / "lib"), "--build-temp", str(out)]
    environment = os.environ | {"CC": "no-compiler"} | environment
    return subprocess.run(command, cwd=tree, env=environment, check=False, capture_output=True, text=True, timeout=280)


def test_without_a_compiler_the_build_goes_on(tree: Path, tmp_path: Path) -> None:
    done = compile_without_a_compiler(tree, tmp_path)
    assert done.returncode == 0, done.stderr
    assert "no-compiler" in done.stderr
    assert not list(tmp_path.rglob("*.so"))


@pytest.mark.parametrize(("pure", "cause"), [("0", "no-compiler"), ("1", "PENSTOCK_REQUIRE_COMPILED is set")])
def test_the_build_for_a_release_leaves_out_no_module(tree: Path, tmp_path: Path, pure: str, cause: str) -> None:
    done = compile_without_a_compiler(tree, tmp_path, **CIBUILDWHEEL["environment"], PENSTOCK_PURE=pure)
    assert done.returncode == 1
    assert cause in done.stderr


def test_the_base_install_alone_runs_the_command_line(wheel: Path, tmp_path: Path) -> None:
    """The client and the CLI import nothing of the server's extras."""
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path)
    refused = "pysyncobj lmdb uvloop prometheus_client grpc_health grpc_reflection toxiproxy pytest hypothesis"
    refused += " fastavro pydantic jsonschema jsonschema_rs"
    code = (
        "import sys\n"
        f"for name in {refused.split()!r}: sys.modules[name] = None\n"
        f"sys.path.insert(0, {str(tmp_path)!r})\n"
        "import penstock, penstock.client.blocking\n"
        f"assert penstock.__file__.startswith({str(tmp_path)!r}), penstock.__file__\n"
        "from penstock.client import *\n"
        "from penstock.client.blocking import *\n"
        "from penstock.cli import app, run\n"  # the help alone loads no command
        "sys.exit(run(['--help']))\n"
    )
    done = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, check=False, capture_output=True, timeout=280)
    assert done.returncode == 0, done.stderr.decode()
    assert b"Usage: penstock" in done.stdout


def check(folder: Path) -> subprocess.CompletedProcess[str]:
    """Run the program that cibuildwheel tests with, on the package in a folder."""
    command = [sys.executable, str(ROOT / CHECK), "--base-port", str(base_port())]
    environment = os.environ | {"PYTHONPATH": str(folder)}
    return subprocess.run(command, cwd=folder, env=environment, check=False, capture_output=True, text=True)


@needs_compiler
def test_the_wheel_alone_runs_a_node_and_fails_its_check_without_a_module(wheel: Path, tmp_path: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path)
    done = check(tmp_path)
    assert done.returncode == 0, done.stderr
    assert all(f"loaded {tmp_path / name}" in done.stdout for name in compiled(wheel))
    next(tmp_path.glob("penstock/protocol/http2/compiled_session.*.so")).unlink()
    done = check(tmp_path)
    assert done.returncode == 1
    assert "No module named 'penstock.protocol.http2.compiled_session'" in done.stderr


def test_without_its_dependencies_the_chaos_suite_says_what_to_install() -> None:
    code = "import sys; sys.modules['toxiproxy'] = None; from penstock.chaos.__main__ import main; main()"
    done = subprocess.run([sys.executable, "-c", code], check=False, capture_output=True, text=True, timeout=280)
    assert done.returncode == 1
    assert done.stderr.strip().endswith("are not installed (toxiproxy): pip install '/path/to/penstock[node,chaos]'")


def test_every_requirement_has_a_locked_version_within_its_range() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    texts = [*project["dependencies"], *(text for extra in project["optional-dependencies"].values() for text in extra)]
    lines = [line.partition("#")[0].strip() for line in (ROOT / "requirements.lock").read_text().splitlines()]
    locked: dict[str, list[str]] = {}
    for pin in (Requirement(line) for line in lines if line):
        locked.setdefault(canonicalize_name(pin.name), []).append(str(pin.specifier).removeprefix("=="))
    for required in (Requirement(text) for text in texts):
        if required.name != "penstock":
            versions = locked.get(canonicalize_name(required.name))
            assert versions, f"{required} is not locked: run `make lock`"
            assert all(version in required.specifier for version in versions), f"{required}: run `make lock`"
