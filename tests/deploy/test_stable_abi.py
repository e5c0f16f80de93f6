"""A wheel is tagged for all Pythons from 3.11 on, whichever built it. So its code must not depend on their headers."""

import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests import pythons

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
PARTS = ROOT / "proto/penstock/protocol"
FOLDERS = (PARTS, ROOT / "client", ROOT / "storage", ROOT / "node")
SOURCES = sorted(file for folder in FOLDERS for file in folder.rglob("*.[ch]"))
READ = """
    PyArg_ParseTuple PyBUF_READ PyBytes_Check PyBytes_CheckExact PyDict_Check PyDict_CheckExact PyList_Check
    PyList_CheckExact PyLong_Check PyLong_CheckExact PyMODINIT_FUNC PyModuleDef_HEAD_INIT PyModule_Create PyObject_HEAD
    PyObject_TypeCheck PyTuple_Check PyType_Check Py_CLEAR Py_DECREF Py_False Py_LIMITED_API Py_NewRef Py_None
    Py_TPFLAGS_BASETYPE Py_TPFLAGS_DEFAULT Py_TPFLAGS_HAVE_GC Py_TYPE Py_True Py_UNUSED Py_VISIT Py_XDECREF Py_XNewRef
    Py_mod_exec Py_tp_clear Py_tp_dealloc Py_tp_free Py_tp_members Py_tp_methods Py_tp_new Py_tp_traverse
    PyBUF_SIMPLE Py_BuildValue
"""
"""Macros whose code is right for 3.11 in the headers of later versions too. Read those before you add one."""
USE = """
import sys
from compiled_collected import BatchColumns, BufferMemory
from compiled_records import read_records

one, memory = BatchColumns(), BufferMemory()
one.memory, one.values, one.keys, one.waiters = memory, [], None, []
like = ("topic", 0, 0, 0, None, None, (), 0)

def use():
    one.room = memory.buffer_bytes = memory.used_bytes + 1000
    taken = {one.add(None, b"x", 0, None) for _ in range(100)}
    assert taken == {True, False}
    one.values, one.waiters = [], []
    (record,) = read_records(bytes.fromhex("0a072205") + b"value", 1, like, True)
    assert b"value" in record
    assert read_records(b"", 1, like, True) is read_records(b"\\xff\\xff", 1, like, True) is None

def counts():
    return [sys.getrefcount(each) for each in (None, True, False)]

before = counts()
for _ in range(1000):
    use()
if sys.version_info < (3, 12):  # later they are immortal
    assert all(abs(now - was) < 100 for now, was in zip(counts(), before)), (before, counts())
"""


def code_of(file: Path) -> str:
    return re.sub(r"/\*.*?\*/", "", file.read_text(), flags=re.DOTALL)


def test_only_macros_are_used_that_all_headers_agree_on() -> None:
    headers = "".join(file.read_text() for file in Path(sysconfig.get_path("include")).glob("*.h"))
    if not headers:
        pytest.skip("Python's headers are not installed")
    macros = set(re.findall(r"#\s*define\s+(_?Py\w+)", headers))
    used = {name for file in SOURCES for name in re.findall(r"\w+", code_of(file))}
    assert not (used & macros) - set(READ.split())


def test_no_format_has_a_length() -> None:
    assert not [file.name for file in SOURCES if re.search(r'"[^"\n]*[a-zA-Z]#', code_of(file))]


def test_one_file_includes_pythons_headers() -> None:
    assert [file.name for file in SOURCES if "<Python.h>" in code_of(file)] == ["compiled_abi.h"]


@pytest.mark.nightly
def test_what_the_newest_python_builds_runs_on_the_oldest_and_the_other_way(tmp_path: Path) -> None:
    found = list(pythons.interpreters().values())
    if len(found) < 2 or sys.platform != "linux" or shutil.which("cc") is None:
        pytest.skip("it needs Linux, a C compiler and two versions of Python")
    for builder, user in ((found[-1], found[0]), (found[0], found[-1])):
        ask = [builder, "-c", "import sysconfig; print(sysconfig.get_path('include'))"]
        include = Path(subprocess.check_output(ask, text=True).strip())
        if not (include / "Python.h").exists():
            pytest.skip(f"the headers of {builder} are not installed")
        for source in (file for file in SOURCES if file.suffix == ".c"):
            made = tmp_path / f"{source.stem}.abi3.so"
            subprocess.run(["cc", "-shared", "-fPIC", f"-I{include}", f"-I{PARTS}", source, "-o", made], check=True)
        subprocess.run([user, "-c", USE], cwd=tmp_path, check=True)
