"""The configuration of Sphinx, which `build` runs on the sources from `pages`."""

import inspect
import re
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

from sphinx.application import Sphinx
from sphinx.pycode import ModuleAnalyzer

from penstock import __version__

project = "Penstock"
release = __version__
extensions = ["myst_parser", "sphinx.ext.autodoc"]
myst_heading_anchors = 6  # as GitHub names them
smartquotes = False  # it would make a dash of an option's two hyphens
highlight_language = "text"
# Examples leave things out with an ellipsis, and the report of the benchmarks skips a level of headings.
suppress_warnings = ["misc.highlighting_failure", "myst.header"]

default_role = "literal"  # docstrings write code as Markdown does
autodoc_default_options = {"members": True, "undoc-members": True, "show-inheritance": True}
autodoc_default_options["inherited-members"] = "BaseException,tuple,int,str,dict,Enum"  # type: ignore[assignment]  # of all classes but these
autodoc_member_order = "groupwise"
autodoc_preserve_defaults = True
add_module_names = False
python_use_unqualified_type_names = True
maximum_signature_line_length = 100
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"Penstock {release}"
html_static_path = ["static"]
html_css_files = ["manual.css"]
html_search_scorer = str(Path(__file__).with_name("scorer.js"))
html_copy_source = False
html_use_index = False
html_show_copyright = False


def add_diagrams(app: Sphinx, _name: str, _template: str, context: dict[str, Any], _tree: object) -> None:
    """Load Mermaid, which is large, only on pages that have a diagram."""
    if '<pre class="mermaid">' in context.get("body", ""):
        app.add_js_file(app.config.mermaid)
        app.add_js_file("diagrams.js")


def add_aliases(_app: Sphinx, _name: str, source: list[str]) -> None:
    """Add the constants and type aliases that a module exports. Autodoc leaves out those that it has imported."""
    for module in map(import_module, re.findall(r"^\.\. automodule:: (\S+)$", source[0], re.MULTILINE)):
        for name in module.__all__:
            value = getattr(module, name)
            if not (inspect.isclass(value) or inspect.isfunction(value)):
                shown = re.sub(r"\b(?:[a-z_]+\.)+", "", repr(value))
                lines = [f".. py:data:: {name}", f":value: {shown}", "", *_docstring(name, value)]
                source[0] += "\n" + "\n   ".join(lines) + "\n"


def _docstring(name: str, value: object) -> list[str]:
    """Return the lines below a variable, in whichever module defines it."""
    for path, module in list(sys.modules.items()):
        has_it = path.startswith("penstock.") and vars(module).get(name) is value
        if has_it and (lines := ModuleAnalyzer.for_module(path).find_attr_docs().get(("", name))):
            return lines
    return []


def tidy_docstring(*event: Any) -> None:
    """Drop what Python writes for a named tuple's fields, and link the names of the asyncio client."""
    lines = event[-1]
    kept = [line for line in lines if not line.startswith("Alias for field number")]
    lines[:] = [re.sub(r"(?<=See )penstock\.client(\.\w+)+", r":py:obj:`\g<0>`", line) for line in kept]


def setup(app: Sphinx) -> None:
    """Sphinx calls this."""
    app.add_config_value("mermaid", "", "html")
    app.connect("html-page-context", add_diagrams)
    app.connect("autodoc-process-docstring", tidy_docstring)
    app.connect("source-read", add_aliases)
