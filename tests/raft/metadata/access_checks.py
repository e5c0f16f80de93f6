"""What holds for users and ACLs in every image."""

from penstock.protocol.limits import MAX_ACLS, MAX_USERS
from penstock.raft.metadata.access import AccessControlImage


def check_table(table: AccessControlImage) -> None:
    """Each token has one user, and the limits hold."""
    assert len(table.users) <= MAX_USERS
    assert len(table.acls) <= MAX_ACLS
    owners = {token_id: name for name, user in table.users.items() for token_id in user.tokens}
    assert owners == dict(table.token_users)
    for name, user in table.users.items():
        assert user.name == name
        assert list(user.roles) == sorted(set(user.roles))
        assert all(token.token_id == token_id for token_id, token in user.tokens.items())
        assert all(scram.mechanism == mechanism for mechanism, scram in user.scram.items())
