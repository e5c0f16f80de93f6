"""Generates the blocking methods that only wait for their asyncio twins: `make blocking`.

- `admin.py` and `keyed_topic.py` are generated as a whole. Each method runs that of an asyncio client on the background
  thread.
- The blocking Consumer wraps no asyncio one: both work on a ConsumerRuntime. Each public coroutine that is not written
  by hand in `consumer.py` is copied below MARKER, with a wait for the background thread in place of each `await`.

The result is committed, so editors and type checkers see arguments and docstrings. This script reads the client as text
and imports nothing of it, so it also runs when the generated code is broken. With `--check` it writes nothing.
"""

import ast
import re
import subprocess
import sys
from pathlib import Path

CLIENT = Path(__file__).resolve().parents[1]
MARKER = "    # -- generated from the asyncio Consumer by `make blocking`: do not edit the rest of this class\n"
ADMIN = '''"""The blocking admin client, generated from the asyncio one by `make blocking`: do not edit."""

{imports}
from penstock.client.admin import admin as _admin
from penstock.client.blocking.base import BlockingClient


class Admin(BlockingClient):
    """The blocking admin client. Use it in `with`. Threads may share it. See penstock.client.Admin."""

{constructor}
        super().__init__()
        self._note_settings(bootstrap, credentials, address_map)
        self._inner = _admin.Admin({settings})

{methods}
'''
KEYED_TOPIC = '''"""The blocking client for keys, generated from the asyncio one by `make blocking`: do not edit."""

{imports}
from collections.abc import Iterator
from penstock.client.blocking.base import BlockingClient
from penstock.client.keyed import topic as _topic


class KeyedTopic[V = bytes, K = bytes](BlockingClient):
    """The blocking client that reads and writes by key. Use it in `with`. Threads may share it.

    See penstock.client.KeyedTopic.
    """

{constructor}
        super().__init__()
        self._note_settings(bootstrap, credentials, address_map)
        self._inner: _topic.KeyedTopic[V, K] = _topic.KeyedTopic({settings})

{methods}
'''
OPEN_AND_CLOSE = '''    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def open(self) -> None:
        """Open the client. It starts with the first call, in the process that makes it."""
        self._start_later(self._inner.open)

    def close(self) -> None:
        """Close the connections."""
        self._stop_after(self._inner.close)'''

_LIFECYCLE = ("open", "close")
Method = ast.FunctionDef | ast.AsyncFunctionDef


def wrapping_module(template: str, source: str, owner: str) -> str:
    """Return the module of a blocking client that wraps the asyncio class `owner`, given that one's module."""
    methods = _methods(source, owner)
    public = [method for name, method in methods.items() if _is_public_coroutine(method) and name not in _LIFECYCLE]
    return template.format(
        imports=_imports(source),
        constructor=_head(source, methods["__init__"]),
        settings=_arguments(methods["__init__"]),
        methods="\n\n".join([OPEN_AND_CLOSE, *(_forwarding(source, method) for method in public)]),
    )


def _forwarding(source: str, method: Method) -> str:
    """Return a method that waits for its asyncio twin. A generator is copied, and waits once for each of its pages."""
    if any(isinstance(node, ast.Yield) for node in ast.walk(method)):
        copy = _without_await(source, method).replace("AsyncIterator", "Iterator")
        copy = re.sub(r"for (\w+) in (\w+):\s+yield \1", r"yield from \2", copy)
        return re.sub(r"self\._run\(self\.(.*)", r"self._run(self._inner.\1  # noqa: SLF001 - of its twin", copy)
    gives_none = isinstance(method.returns, ast.Constant) and method.returns.value is None
    call = f"self._run(self._inner.{method.name}({_arguments(method)}))"
    return f"{_head(source, method)}\n        {'' if gives_none else 'return '}{call}"


def blocking_consumer(source: str, present: str) -> str:
    """Return the module of the blocking Consumer, given that of the asyncio one and its `present` text."""
    by_hand, rest = present.split(MARKER)
    after_class = rest.partition("\n\n\n")[2]
    written = _methods(by_hand, "Consumer")
    copies = [
        _without_await(source, method)
        for name, method in _methods(source, "Consumer").items()
        if _is_public_coroutine(method) and name not in written
    ]
    return "\n\n".join([by_hand + MARKER, *copies, after_class])


def _methods(source: str, owner: str) -> dict[str, Method]:
    (found,) = (node for node in ast.parse(source).body if isinstance(node, ast.ClassDef) and node.name == owner)
    return {node.name: node for node in found.body if isinstance(node, Method)}


def _is_public_coroutine(method: Method) -> bool:
    return isinstance(method, ast.AsyncFunctionDef) and not method.name.startswith("_")


def _imports(source: str) -> str:
    """Return all imports. Ruff removes those that no signature needs."""
    nodes = ast.parse(source).body
    return "\n".join(ast.unparse(node) for node in nodes if isinstance(node, ast.Import | ast.ImportFrom))


def _head(source: str, method: Method) -> str:
    """Return the signature without `async`, and the docstring."""
    first = method.body[0]
    end = first.end_lineno if ast.get_docstring(method) else first.lineno - 1
    return "\n".join(source.splitlines()[method.lineno - 1 : end]).replace("async def", "def", 1)


def _arguments(method: Method) -> str:
    """Return the arguments of a call that passes on all parameters but `self`."""
    given = method.args
    arguments = [one.arg for one in (*given.posonlyargs, *given.args)][1:]
    arguments += [f"*{given.vararg.arg}"] if given.vararg else []
    arguments += [f"{one.arg}={one.arg}" for one in given.kwonlyargs]
    arguments += [f"**{given.kwarg.arg}"] if given.kwarg else []
    return ", ".join(arguments)


def _without_await(source: str, method: Method) -> str:
    """Return a copy of the method that blocks wherever it awaits."""
    text = "\n".join(source.splitlines()[method.lineno - 1 : method.end_lineno]).replace("async def", "def", 1)
    for node in ast.walk(method):
        if isinstance(node, ast.Await):
            awaited = ast.get_source_segment(source, node.value) or ""
            text = text.replace(f"await {awaited}", awaited if _blocks(node.value) else f"self._run({awaited})")
    return text


def _blocks(call: ast.expr) -> bool:
    """Return whether this calls a public method of the client itself, whose blocking twin needs no further wait."""
    match call:
        case ast.Call(func=ast.Attribute(value=ast.Name(id="self"), attr=name)):
            return not name.startswith("_")
    return False


def _formatted(text: str, path: Path) -> str:
    text = re.sub(r"  # noqa: ASYNC109 .*", "", text)  # that rule is for coroutines
    for step in (["check", "--fix-only", "--select", "I,F401"], ["format"]):
        command = [sys.executable, "-m", "ruff", *step, "--quiet", "--stdin-filename", str(path)]
        text = subprocess.check_output(command, input=text, text=True, cwd=CLIENT.parent)  # noqa: S603 - no outside input
    return text


def main() -> None:
    """Write the files that are out of date. With `--check`, fail if there is one."""
    admin, consumer = CLIENT / "blocking/admin.py", CLIENT / "blocking/consumer.py"
    keyed = CLIENT / "blocking/keyed_topic.py"
    texts = {
        admin: wrapping_module(ADMIN, (CLIENT / "admin/admin.py").read_text(), "Admin"),
        keyed: wrapping_module(KEYED_TOPIC, (CLIENT / "keyed/topic.py").read_text(), "KeyedTopic"),
        consumer: blocking_consumer((CLIENT / "consumer/consumer.py").read_text(), consumer.read_text()),
    }
    for path, text in texts.items():
        wanted = _formatted(text, path)
        if not path.exists() or path.read_text() != wanted:
            if "--check" in sys.argv[1:]:
                sys.exit(f"{path.relative_to(CLIENT.parent)} is out of date: run `make blocking`")
            path.write_text(wanted)


if __name__ == "__main__":
    main()
