"""Builds the binding to nghttp2 and the module for signals, and notes the commit. All else is in pyproject.toml.

The modules are optional: without a compiler, or with PENSTOCK_PURE=1, the package has only Python.
With PENSTOCK_REQUIRE_COMPILED=1, the build fails if one of them cannot be built.
"""

import os
import platform
import runpy
import sysconfig
import tempfile
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

STABLE_ABI = "cp315"
"""One wheel serves this version of CPython and all later ones."""
PARTS = "proto/penstock/protocol"
"""Has what the compiled modules have in common."""
HEADERS = [f"{PARTS}/compiled_abi.h", "proto/penstock/protocol/http2/nghttp2_abi.h"]
PACKAGE = Path(__file__).resolve().parent / "penstock"


def note_commit(tree: str) -> None:
    """Write the commit into the package of a tree that is being built."""
    build = runpy.run_path(str(PACKAGE / "_build.py"))
    stamp = Path(tree, "penstock", build["STAMP"])
    commit = build["commit_of"](str(PACKAGE))
    stamp.unlink(missing_ok=True)  # it may be a hard link to a source
    stamp.write_text(commit)


class BuildWithCommit(build_py):
    """For wheels."""

    def run(self) -> None:
        """Copy the sources. An editable installation reads the commit from its checkout."""
        super().run()
        if not self.editable_mode:
            note_commit(self.build_lib)


class BuildAsC23(build_ext):
    """Compiles the modules as C23."""

    def build_extension(self, ext: Extension) -> None:
        """Compile a module."""
        ext.extra_compile_args = ["-std=c23"]
        super().build_extension(ext)


class SourcesWithCommit(sdist):
    """For sdists, which have no repository."""

    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        """Copy the sources."""
        super().make_release_tree(base_dir, files)
        note_commit(base_dir)


def is_set(variable: str) -> bool:
    """Return whether a switch in the environment is on."""
    return os.environ.get(variable, "") not in ("", "0")


commands = {"build_ext": BuildAsC23, "build_py": BuildWithCommit, "sdist": SourcesWithCommit}
required = is_set("PENSTOCK_REQUIRE_COMPILED")
pure = (
    is_set("PENSTOCK_PURE")
    or platform.python_implementation() != "CPython"
    or sysconfig.get_config_var("Py_GIL_DISABLED") == 1  # has no stable ABI
)
compiled = [
    Extension(name, [source], [PARTS], depends=HEADERS, py_limited_api=True, optional=not required)
    for name, source in {
        "penstock.protocol.http2.compiled_session": "proto/penstock/protocol/http2/compiled_session.c",
        "penstock.client.compiled_signals": "client/compiled_signals.c",
    }.items()
]
if pure and required:
    raise SystemExit("PENSTOCK_REQUIRE_COMPILED is set, but compiling needs CPython with the GIL, and no PENSTOCK_PURE")
# In the usual folder `build`, setuptools keeps what an earlier build has left, if it is newer than its source or has
# none. An installation would then have the code of another version.
with tempfile.TemporaryDirectory() as folder:
    options = {"build": {"build_base": folder}}
    if pure:
        setup(cmdclass=commands, options=options)
    else:
        options["bdist_wheel"] = {"py_limited_api": STABLE_ABI}
        setup(cmdclass=commands, options=options, ext_modules=compiled)
