"""Names an ACL in reports. Pure."""

from penstock.client.admin.access import Acl
from penstock.protocol.printable import command_line, shell_word

ANYONE, ANONYMOUS = "User:*", "User:ANONYMOUS"


def acl_text(acl: Acl) -> str:
    """Return a phrase such as "allows 'User:alice' READ on topic 'orders'"."""
    resource = f"{acl.resource_type} {acl.resource_name + '*' * acl.prefixed!r}"
    host = "" if acl.host == "*" else f" from {acl.host!r}"
    return f"{'denies' if acl.denies else 'allows'} {acl.principal!r} {acl.operation.upper()} on {resource}{host}"


def kept_note(denial: Acl) -> str:
    """Return the sentence about a denial that a topic gets from the topic that it is made from."""
    return f"as for its source, an ACL {acl_text(denial)}. If that is not wanted, use `penstock acl remove`"


def acl_command_line(verb: str, acl: Acl) -> str:
    """Return the command `penstock acl add` or `penstock acl remove` for an ACL."""
    resource = f"{acl.resource_type.replace('_', '-')}:{acl.resource_name}{'*' * acl.prefixed}"
    options = f"{'--deny ' * acl.denies}--{acl.operation.replace('_', '-')} "
    options += "cluster" if acl.resource_type == "cluster" else shell_word(resource)
    options += "" if acl.host == "*" else f" --host {shell_word(acl.host)}"
    return command_line(f"penstock acl {verb}", acl.principal, options=options)
