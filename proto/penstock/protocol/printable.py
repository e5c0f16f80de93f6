"""Free text, such as the name of a group or a client, as it may be shown to people."""


def printable(text: str) -> str:
    """Escape control characters. Names of groups and clients are free text, and must not control the terminal."""
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else one.encode("unicode_escape").decode() for one in text)
