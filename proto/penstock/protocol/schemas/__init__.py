"""What a schema means: the rules that the registry and the client share. Pure."""


class SchemaParseError(ValueError):
    """The text is not a valid schema of its format, or exceeds a limit. The message names the location and the rule."""
