"""A wheel is tagged for all Pythons from 3.15 on, whichever built it. So its code must not depend on their headers."""

import re
import sysconfig
from pathlib import Path

import pytest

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
"""Macros whose code is right for 3.15 in the headers of later versions too. Read those before you add one."""


def code_of(file: Path) -> str:
    return re.sub(r"/\*.*?\*/", "", file.read_text(), flags=re.DOTALL)


def test_only_macros_are_used_that_all_headers_agree_on() -> None:
    headers = "".join(file.read_text() for file in Path(sysconfig.get_path("include")).glob("*.h"))
    if not headers:
        pytest.skip("Python's headers are not installed")
    macros = set(re.findall(r"#\s*define\s+(_?Py\w+)", headers))
    used = {name for file in SOURCES for name in re.findall(r"\w+", code_of(file))}
    assert not (used & macros) - set(READ.split())


def test_one_file_includes_pythons_headers() -> None:
    assert [file.name for file in SOURCES if "<Python.h>" in code_of(file)] == ["compiled_abi.h"]
