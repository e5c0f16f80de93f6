"""Gives a forked process a gRPC that works, by loading a second copy of its extension module (ADR 96).

All of gRPC's state is in that one library: its threads, locks, pollers and connections. The child inherits the state
without the threads. A copy of the file is another library to the loader, so it starts with a state of its own.

The inherited copy is never changed, called or unloaded. Objects that it has made do not work with the new one.
"""

import os
import sys
from importlib.machinery import ExtensionFileLoader
from importlib.util import module_from_spec, spec_from_file_location
from itertools import count
from pathlib import Path
from types import ModuleType

import grpc

from penstock import _system

EXTENSION = "grpc._cython.cygrpc"
_inherited: list[ModuleType] = []
"""The copies of this process's ancestors."""
_copies = count(1)


def load() -> None:
    """Load a new copy, and let the package `grpc` use it from now on. Raises OSError and ImportError."""
    former = sys.modules[EXTENSION]
    content = Path(former.__file__ or "").read_bytes()
    if b"libgrpc." in content:
        raise ImportError("this build of grpcio keeps its state in a shared library, unlike those on PyPI")
    with _system.private_file(content) as path:
        # The loader knows a library by its path too, and an ancestor's copy may have had the same one.
        folder, name = os.path.split(path)
        copy = _imported(f"{folder}/{'./' * next(_copies)}{name}")
    copy.__file__ = former.__file__
    _inherited.append(former)
    _rebind(former, copy)


def is_inherited(credentials: grpc.ChannelCredentials) -> bool:
    """Return whether an earlier copy has made these credentials."""
    made = getattr(credentials, "_credentials", None)
    return any(isinstance(made, former.ChannelCredentials) for former in _inherited)


def _imported(path: str) -> ModuleType:
    loader = ExtensionFileLoader(EXTENSION, path)
    spec = spec_from_file_location(EXTENSION, path, loader=loader)
    if spec is None:
        raise ImportError(f"{path} cannot be imported")
    copy = module_from_spec(spec)
    loader.exec_module(copy)
    return copy


def _rebind(former: ModuleType, copy: ModuleType) -> None:
    """Replace the extension, and what was imported from it, in all modules of the package."""
    own = {name: value for name, value in vars(former).items() if getattr(value, "__module__", None) == EXTENSION}
    successors = {id(value): getattr(copy, name, value) for name, value in own.items()} | {id(former): copy}
    sys.modules[EXTENSION] = copy
    for module_name, module in sys.modules.copy().items():
        if module_name.partition(".")[0] == "grpc" and module is not copy:
            names = vars(module)
            names.update({name: successors[id(value)] for name, value in names.items() if id(value) in successors})
