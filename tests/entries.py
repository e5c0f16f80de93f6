"""How lists name tests. An entry is a folder (with `/`), a file, a test, or one case of a test, below `tests/`."""


def is_in(name: str, entries: tuple[str, ...]) -> bool:
    """Say whether a file or a test is one of the entries, or within one."""
    return any(
        name == entry or name.startswith(entry if entry.endswith("/") else (f"{entry}::", f"{entry}["))
        for entry in entries
        if name.startswith(entry)
    )
