"""Which files use a file, as far as their text tells: they import it, name it in a string, or are made from it.

Regular expressions read the whole project in a second or two. They also find the imports of programs that tests keep
in strings. A reference too many costs only time.
"""

import re
import subprocess
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from fnmatch import fnmatchcase
from itertools import filterfalse
from posixpath import basename, dirname, split, splitext

from tests.coverage import ROOT

Users = dict[str, set[str]]
"""For each file, those that use it. All paths are relative to the checkout."""

CHECKS_OF_PAGES = ("tests/docs/test_references.py", "tests/docs/test_site.py")
_PACKAGES = ("storage", "raft", "node", "client", "backup", "mirror", "cli", "testing", "chaos")
"""The top folders that penstock/ links to."""
_NOUNS = "cli/nouns.py"
"""It loads the modules of the commands, which it lists in strings."""
_FROM = re.compile(r"^[ \t]*from ([\w.]+) import (\([^)]*\)|.*)", re.MULTILINE)
_IMPORT = re.compile(r"^[ \t]*import ([\w.]+)", re.MULTILINE)
_QUOTED = re.compile(r"""["'}]([\w*./-]+)(?=["'])""")
_DOTTED = re.compile(r"[ =:](?<!from )(?<!import )((?:tests|penstock|benchmarks|deploy|examples)\.[\w.]*\w)")
_WORDS = re.compile(r'"([\w. ]+)"')
_INCLUDE = re.compile(r'^#include "(.+)"', re.MULTILINE)
_DEFINED = re.compile(r"^(?:def|class) (\w+)", re.MULTILINE)


def project_files() -> list[str]:
    """Return the files of the checkout that git does not ignore, without the links."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout.split("\0")
    return sorted({name for name in names if (ROOT / name).is_file()})


def is_test(file: str) -> bool:
    """Say whether pytest collects this file."""
    return file.startswith("tests/") and fnmatchcase(basename(file), "test_*.py")


def is_helper(file: str) -> bool:
    """Say whether this is Python of the tests that pytest does not find by itself."""
    is_found = is_test(file) or basename(file) in {"conftest.py", "__init__.py"}
    return file.startswith("tests/") and file.endswith(".py") and not is_found


def module_name(file: str) -> str:
    """Return the name under which a file of Python or C is imported."""
    name = splitext(file)[0].removesuffix("/__init__").replace("/", ".")
    if name.partition(".")[0] in _PACKAGES:
        return f"penstock.{name}"
    return name.removeprefix("proto.") if name.startswith("proto.penstock.") else name


class _Index:
    """Finds the files that a text refers to."""

    def __init__(self, files: Collection[str]) -> None:
        self._modules = {module_name(file): file for file in files if file.endswith((".py", ".c"))}
        self._by_name, self._by_suffix = defaultdict(list), defaultdict(list)
        for file in files:
            self._by_name[basename(file)].append(file)
            self._by_suffix[splitext(file)[1]].append(file)

    def imported(self, user: str, text: str) -> Iterator[str]:
        """Yield the modules that a text imports."""
        names = _IMPORT.findall(text)
        for package, members in _FROM.findall(text):
            own_package = module_name(f"{dirname(user)}/__init__.py") if package.startswith(".") else ""
            absolute = f"{own_package}{package}".rstrip(".")
            for member in re.findall(r"(?:^|[(,])\s*(\w+)", re.sub(r"#.*", "", members)):
                names.append(name if (name := f"{absolute}.{member}") in self._modules else absolute)
        yield from (self._modules[name] for name in names if name in self._modules)

    def loaded(self, user: str, text: str) -> Iterator[str]:
        """Yield the modules that a text may load by name: within a command, or from its own package."""
        if user == _NOUNS:
            dotted, relative = [], " ".join(_WORDS.findall(text)).split()
        elif user.startswith("tests/"):
            dotted, relative = _DOTTED.findall(text), _WORDS.findall(text)
        else:
            return
        package = module_name(f"{dirname(user)}/__init__.py")
        names = [*dotted, *(f"{package}.{name}" for name in relative)]
        yield from (self._modules[name] for name in names if name in self._modules)

    def named(self, user: str, text: str) -> Iterator[str]:
        """Yield the files that the strings of a text name: as a module, by the end of their path, or by a pattern."""
        strings = set(_QUOTED.findall(text))
        words = {word for string in strings for word in string.split("/")}
        home = f"{dirname(user)}/"
        for string in strings:
            if "." in string:
                yield from (self._modules[name] for name in (string, f"{string}.__main__") if name in self._modules)
            end = re.sub(r"^(\.*/)+", "", string)
            if "*" not in end:
                namesakes = self._by_name.get(basename(end), ())
                for file in namesakes:
                    is_only_helper = len(namesakes) == 1 and user.startswith("tests/") and file.startswith("tests/")
                    is_near = is_only_helper or file.startswith(home) or basename(dirname(file)) in words
                    if file == end or (file.endswith(f"/{end}") and is_near):
                        yield file
            elif (suffix := splitext(end)[1]) not in {"", ".py"}:
                for file in self._by_suffix.get(suffix, ()):
                    is_near = file.startswith(home) or file.partition("/")[0] in words
                    if is_near and fnmatchcase(file, f"*{end.replace('**/', '')}"):
                        yield file


def users_of(files: set[str], read: Callable[[str], str]) -> Users:
    """Return the users of each file. `read` gives a file's text, which is empty if the file has been deleted."""
    index, users = _Index(files), defaultdict(set)
    sources = defaultdict(list)
    for user in files:
        if user.endswith(".py"):
            sources[dirname(user)].append(user)
            text = read(user)
            is_reader = user.startswith(("tests/", "docs/"))  # the product names pages only in its messages
            # A list of tests does not use them.
            named = filterfalse(is_test, (*index.named(user, text), *index.loaded(user, text)))
            for file in (*index.imported(user, text), *named):
                if file != user and (is_reader or not file.endswith(".md")):
                    users[file].add(user)
    for file in files:
        if is_helper(file) and not users[file]:  # it may be run with all of its folder
            above, folder = split(dirname(file))
            users[file] |= {user for user in sources.get(above, ()) if f'"{folder}"' in read(user)}
        if not file.endswith(".py"):
            users[file] |= set(_further_users(file, files, read, users, sources)) & files
    return dict(users)


def _further_users(
    file: str, files: set[str], read: Callable[[str], str], users: Users, sources: dict[str, list[str]]
) -> Iterator[str]:
    """Yield what uses a file that is not Python without naming it."""
    stem, suffix = splitext(file)
    if suffix == ".md":
        yield from CHECKS_OF_PAGES
    elif suffix == ".proto":
        yield from (f"{stem}_pb2.py", f"{stem}_pb2_grpc.py")
    elif suffix == ".pyi":
        yield from (f"{stem}.py", f"{stem}.c")
    elif suffix == ".h":
        others = (other for other in files if other.endswith((".c", ".h")))
        yield from (other for other in others if basename(file) in _INCLUDE.findall(read(other)))
    elif suffix == ".c" and f"{stem}.pyi" in files:
        # One module imports the compiled one, and others take its functions from there.
        names = _DEFINED.findall(read(f"{stem}.pyi"))
        takers = {user for importer in users[file] for user in users.get(importer, ())}
        yield from (user for user in takers if not set(names).isdisjoint(re.findall(r"\w+", read(user))))
    elif not (file.startswith("tests/") and users[file]):
        # Data belongs to the nearest code above it.
        folder = dirname(file)
        while folder and folder not in sources:
            folder = dirname(folder)
        yield from sources[folder] if folder else ()
        if file.startswith(("deploy/", ".github/")):
            yield from sources.get("tests/deploy", ())
