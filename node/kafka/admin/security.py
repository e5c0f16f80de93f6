"""Kafka's admin APIs for access control: ACLs, and the SCRAM credentials of users."""

import logging
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain, groupby

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.guard.access.acl_filters import is_known_to_kafka, matching, problem_of, problem_of_host
from penstock.node.guard.access.audit import note_refusal
from penstock.node.guard.access.call_rules import CLUSTER, CLUSTER_NAME
from penstock.node.kafka.api import KafkaApi, RequestContext
from penstock.node.kafka.errors import ErrorCode, code_of
from penstock.node.kafka.messages.alter_user_scram_credentials import (
    ALTER_USER_SCRAM_CREDENTIALS_REQUEST,
    ALTER_USER_SCRAM_CREDENTIALS_RESPONSE,
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from penstock.node.kafka.messages.create_acls import (
    CREATE_ACLS_REQUEST,
    CREATE_ACLS_RESPONSE,
    AclCreation,
    AclCreationResult,
    CreateAclsRequest,
    CreateAclsResponse,
)
from penstock.node.kafka.messages.delete_acls import (
    DELETE_ACLS_REQUEST,
    DELETE_ACLS_RESPONSE,
    DeleteAclsFilter,
    DeleteAclsFilterResult,
    DeleteAclsMatchingAcl,
    DeleteAclsRequest,
    DeleteAclsResponse,
)
from penstock.node.kafka.messages.describe_acls import (
    DESCRIBE_ACLS_REQUEST,
    DESCRIBE_ACLS_RESPONSE,
    AclDescription,
    DescribeAclsRequest,
    DescribeAclsResource,
    DescribeAclsResponse,
)
from penstock.node.kafka.messages.describe_user_scram_credentials import (
    DESCRIBE_USER_SCRAM_CREDENTIALS_REQUEST,
    DESCRIBE_USER_SCRAM_CREDENTIALS_RESPONSE,
    CredentialInfo,
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_ACL_CHANGES, MAX_USER_NAME
from penstock.protocol.reasons import Reason
from penstock.protocol.scram import HASHES, MAX_ITERATIONS, MIN_ITERATIONS, proof_of_salted
from penstock.raft.metadata.access import AclInfo, UserInfo
from penstock.v1 import access_service_pb2 as v1

# ---- CreateAcls, DescribeAcls, DeleteAcls
#
# These are the ACLs that gRPC clients see too, except those with a type of resource or an operation that Kafka's
# clients do not know.

_log = logging.getLogger(__name__)

ANY = 1
"""In a filter, this matches any resource type, pattern type, operation or permission."""
MATCH, LITERAL, PREFIXED = 2, 3, 4
"""Pattern types. In a filter, MATCH selects every ACL that applies to the resource with this name."""
DENY, ALLOW = 2, 3
TIMEOUT_S = 30.0
MAX_FILTERS = 1_000


async def create_acls(request: CreateAclsRequest, context: RequestContext) -> CreateAclsResponse:
    """Add ACLs. One that is wrong does not stop the others."""
    acls_or_problems = [acl_of_creation(asked) for asked in request.creations]
    problems = [asked if isinstance(asked, str) else None for asked in acls_or_problems]
    valid = [asked for asked in acls_or_problems if isinstance(asked, AclInfo)]
    code, text = await _change_acls(valid, (), context, are_all_invalid=bool(problems) and not valid)
    if code is ErrorCode.NONE and (
        host_problem := next(filter(None, (problem_of_host(acl.host) for acl in valid)), None)
    ):
        _log.warning("an ACL was added that allows nothing: %s", host_problem)
    return CreateAclsResponse(
        0,
        [
            AclCreationResult(code, text) if problem is None else AclCreationResult(ErrorCode.INVALID_REQUEST, problem)
            for problem in problems
        ],
    )


def acl_of_creation(creation: AclCreation) -> AclInfo | str:
    """Return the ACL, or what is wrong with it."""
    if creation.resource_pattern_type not in {LITERAL, PREFIXED}:
        return f"the pattern of an ACL is LITERAL or PREFIXED, not of type {creation.resource_pattern_type}"
    if creation.permission_type not in {ALLOW, DENY}:
        return f"an ACL allows or denies; its permission type cannot be {creation.permission_type}"
    acl = AclInfo(
        resource_type=creation.resource_type,
        resource_name=creation.resource_name,
        prefixed=creation.resource_pattern_type == PREFIXED,
        principal=creation.principal,
        host=creation.host,
        operation=creation.operation,
        denies=creation.permission_type == DENY,
    )
    if not is_known_to_kafka(acl):
        return f"Kafka's protocol has no operation {acl.operation} on resources of type {acl.resource_type}"
    # Kafka accepts any host. So does Penstock, except in a DENY that could never match and would mislead.
    return problem_of(acl) or (acl.denies and problem_of_host(acl.host)) or acl


async def _change_acls(
    add: Sequence[AclInfo], remove: Sequence[AclInfo], context: RequestContext, *, are_all_invalid: bool = False
) -> tuple[ErrorCode, str | None]:
    """Change ACLs in as many steps as it takes. Return the error code and message."""
    try:
        with context.permissions.changing(CLUSTER, CLUSTER_NAME):
            if are_all_invalid:
                note_refusal(Reason.INVALID_ARGUMENT)
            for start in range(0, max(len(add), len(remove)), MAX_ACL_CHANGES):
                end = start + MAX_ACL_CHANGES
                await context.services.access.changes.alter_acls(add[start:end], remove[start:end], TIMEOUT_S)
    except PenstockError as error:
        return code_of(error), error.message
    return ErrorCode.NONE, None


async def describe_acls(request: DescribeAclsRequest, context: RequestContext) -> DescribeAclsResponse:
    """Show the ACLs that match a filter, by resource."""
    try:
        context.permissions.check_cluster()
        matches = _found(DeleteAclsFilter(*request), context)
    except PenstockError as error:
        return DescribeAclsResponse(0, code_of(error), error.message)
    resources = []
    for (kind, name, prefixed), acls in groupby(matches, lambda acl: acl[:3]):
        descriptions = [AclDescription(acl.principal, acl.host, acl.operation, _permission(acl)) for acl in acls]
        resources.append(DescribeAclsResource(kind, name, PREFIXED if prefixed else LITERAL, descriptions))
    return DescribeAclsResponse(0, ErrorCode.NONE, None, resources)


async def delete_acls(request: DeleteAclsRequest, context: RequestContext) -> DeleteAclsResponse:
    """Delete the ACLs that match the filters. Each filter has its own result."""
    results = [await _delete(asked, context) for asked in request.filters[:MAX_FILTERS]]
    refused = DeleteAclsFilterResult(ErrorCode.INVALID_REQUEST, f"more than {MAX_FILTERS} filters")
    return DeleteAclsResponse(0, results + [refused] * (len(request.filters) - len(results)))


async def _delete(acl_filter: DeleteAclsFilter, context: RequestContext) -> DeleteAclsFilterResult:
    try:
        matches = _found(acl_filter, context) if context.permissions.may(CLUSTER, CLUSTER_NAME) else ()
    except PenstockError as error:
        return DeleteAclsFilterResult(code_of(error), error.message)
    code, text = await _change_acls((), matches, context)
    return DeleteAclsFilterResult(code, text, () if code else [_deleted(acl) for acl in matches])


def _deleted(acl: AclInfo) -> DeleteAclsMatchingAcl:
    pattern = PREFIXED if acl.prefixed else LITERAL
    return DeleteAclsMatchingAcl(
        ErrorCode.NONE,
        None,
        acl.resource_type,
        acl.resource_name,
        pattern,
        acl.principal,
        acl.host,
        acl.operation,
        _permission(acl),
    )


def _found(acl_filter: DeleteAclsFilter, context: RequestContext) -> list[AclInfo]:
    """Return the ACLs that match a Kafka filter, sorted. Raises INVALID_ARGUMENT."""
    return [acl for acl in _matching(context.services.image.access.acls, acl_filter) if is_known_to_kafka(acl)]


def _matching(acls: Iterable[AclInfo], kafka_filter: DeleteAclsFilter) -> list[AclInfo]:
    pattern, permission = kafka_filter.pattern_type_filter, kafka_filter.permission_type
    if pattern not in {ANY, MATCH, LITERAL, PREFIXED} or permission not in {ANY, DENY, ALLOW}:
        text = f"a filter cannot have the pattern type {pattern} or the permission type {permission}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    own_filter = v1.AclFilter(
        operation=_number(kafka_filter.operation),  # type: ignore[arg-type]  # a plain int
        resource_type=_number(kafka_filter.resource_type_filter),  # type: ignore[arg-type]
        principal=kafka_filter.principal_filter,
        host=kafka_filter.host_filter,
        resource_name=kafka_filter.resource_name_filter,
        prefixed=pattern == PREFIXED if pattern in {LITERAL, PREFIXED} else None,
        denies=permission == DENY if permission != ANY else None,
        affecting=pattern == MATCH,
    )
    return matching(acls, own_filter)


def _number(asked: int) -> int:
    """Convert a value of Kafka's filter to ours, in which 0 matches everything."""
    return 0 if asked == ANY else asked


def _permission(acl: AclInfo) -> int:
    return DENY if acl.denies else ALLOW


# ---- SCRAM credentials, for `kafka-configs.sh --entity-type users`
# Clients salt a password before they send it. The node derives its keys, which are all that the cluster stores.

MAX_SALT = 256
MAX_SALTED = 64
"""The maximum size of a salted password, in bytes."""
Wanted = ScramCredentialDeletion | ScramCredentialUpsertion


async def describe_credentials(
    request: DescribeUserScramCredentialsRequest, context: RequestContext
) -> DescribeUserScramCredentialsResponse:
    """List the SCRAM mechanisms of the named users, or of all users that have a password."""
    try:
        context.permissions.check_cluster()
    except PenstockError as error:
        return DescribeUserScramCredentialsResponse(0, code_of(error), error.message)
    users = context.services.image.access.users
    name_counts = Counter(user.name for user in request.users or ())
    names = name_counts or sorted(name for name, user in users.items() if user.scram)
    results = [_described(name, users.get(name), is_twice=name_counts[name] > 1) for name in names]
    return DescribeUserScramCredentialsResponse(0, ErrorCode.NONE, None, results)


def _described(name: str, user: UserInfo | None, *, is_twice: bool) -> DescribeUserScramCredentialsResult:
    if is_twice:
        return DescribeUserScramCredentialsResult(name, ErrorCode.DUPLICATE_RESOURCE, f"user {name!r} is named twice")
    if user is None or not user.scram:
        text = f"no user {name!r} has a password"
        return DescribeUserScramCredentialsResult(name, ErrorCode.RESOURCE_NOT_FOUND, text)
    infos = [CredentialInfo(mechanism, one.iterations) for mechanism, one in sorted(user.scram.items())]
    return DescribeUserScramCredentialsResult(name, ErrorCode.NONE, None, infos)


async def alter_credentials(
    request: AlterUserScramCredentialsRequest, context: RequestContext
) -> AlterUserScramCredentialsResponse:
    """Set and delete passwords. Each user has its own result: all of its changes are made, or none."""
    by_user: dict[str, list[Wanted]] = {}
    every: Iterable[Wanted] = chain(request.deletions, request.upsertions)
    for wanted in every:
        by_user.setdefault(wanted.name, []).append(wanted)
    results = [await _alter(name, changes, context) for name, changes in by_user.items()]
    return AlterUserScramCredentialsResponse(0, results)


async def _alter(name: str, changes: Sequence[Wanted], context: RequestContext) -> AlterUserScramCredentialsResult:
    try:
        with context.permissions.changing(CLUSTER, CLUSTER_NAME):
            code, text = _problem(name, changes, context.services.image.access.users.get(name))
            if code == ErrorCode.NONE:
                await context.services.access.changes.alter_user(_change_user(name, changes), TIMEOUT_S)
            else:
                note_refusal(Reason.INVALID_ARGUMENT)
    except PenstockError as error:
        code, text = code_of(error), error.message
    return AlterUserScramCredentialsResult(name, code, text)


def _problem(name: str, changes: Iterable[Wanted], user: UserInfo | None) -> tuple[ErrorCode, str | None]:
    """Return why a user cannot be changed like this, in the codes of Kafka."""
    if not 0 < len(name) <= MAX_USER_NAME or not name.isprintable() or name != name.strip():
        text = f"a user's name has 1 to {MAX_USER_NAME} printable characters and no space at its ends"
        return ErrorCode.UNACCEPTABLE_CREDENTIAL, text
    mechanisms = [change.mechanism for change in changes]
    if len(set(mechanisms)) < len(mechanisms):
        return ErrorCode.DUPLICATE_RESOURCE, f"user {name!r} has two changes for the same mechanism"
    for change in changes:
        if change.mechanism not in HASHES:
            return ErrorCode.UNSUPPORTED_SASL_MECHANISM, f"SCRAM mechanism {change.mechanism} is unknown"
        if isinstance(change, ScramCredentialDeletion):
            if user is None or change.mechanism not in user.scram:
                return ErrorCode.RESOURCE_NOT_FOUND, f"user {name!r} has no such password"
        elif not MIN_ITERATIONS <= change.iterations <= MAX_ITERATIONS:
            text = f"iterations is {change.iterations}; it must be from {MIN_ITERATIONS} to {MAX_ITERATIONS}"
            return ErrorCode.UNACCEPTABLE_CREDENTIAL, text
        elif not 0 < len(change.salt) <= MAX_SALT or not 0 < len(change.salted_password) <= MAX_SALTED:
            return ErrorCode.UNACCEPTABLE_CREDENTIAL, "the password is empty, or its salt is"
    return ErrorCode.NONE, None


def _change_user(name: str, changes: Iterable[Wanted]) -> metadata.UserChange:
    change = metadata.UserChange(name=name)
    for wanted in changes:
        if isinstance(wanted, ScramCredentialDeletion):
            change.removed_scram.append(wanted.mechanism)
            continue
        proof = proof_of_salted(wanted.salted_password, wanted.mechanism)
        change.put_scram.add(
            mechanism=wanted.mechanism,
            salt=wanted.salt,
            iterations=wanted.iterations,
            stored_key=proof.stored_key,
            server_key=proof.server_key,
        )
    return change


APIS = (
    KafkaApi(29, "DescribeAcls", 1, 3, DESCRIBE_ACLS_REQUEST, DESCRIBE_ACLS_RESPONSE, describe_acls),
    KafkaApi(30, "CreateAcls", 1, 3, CREATE_ACLS_REQUEST, CREATE_ACLS_RESPONSE, create_acls),
    KafkaApi(31, "DeleteAcls", 1, 3, DELETE_ACLS_REQUEST, DELETE_ACLS_RESPONSE, delete_acls),
    KafkaApi(
        50,
        "DescribeUserScramCredentials",
        0,
        0,
        DESCRIBE_USER_SCRAM_CREDENTIALS_REQUEST,
        DESCRIBE_USER_SCRAM_CREDENTIALS_RESPONSE,
        describe_credentials,
    ),
    KafkaApi(
        51,
        "AlterUserScramCredentials",
        0,
        0,
        ALTER_USER_SCRAM_CREDENTIALS_REQUEST,
        ALTER_USER_SCRAM_CREDENTIALS_RESPONSE,
        alter_credentials,
    ),
)
