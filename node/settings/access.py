"""The settings of access control in a node's configuration. Pure."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, get_args

import re2

# ---- names from certificates
#
# Makes a user's name from the subject of its certificate, by rules as in Kafka's ssl.principal.mapping.rules.
#
# A rule is `DEFAULT`, or `RULE:pattern/replacement/` with an optional `L` or `U` at its end for lower or upper case.
# The first rule whose pattern fits the whole subject decides; `$1` is its first group. Patterns are those of RE2.

_RULE = re.compile(r"RULE:((?:[^/\\]|\\.)*)/((?:[^/\\]|\\.)*)/([LU]?)", re.DOTALL)
_GROUP = re.compile(r"\$(\d)")
_ONLY_A_COMMON_NAME = re.compile(r"CN=([^,+=\\\"]+)")


class PrincipalMappingError(ValueError):
    """A rule cannot be read. The message says why."""


def default_name(subject: str) -> str:
    """Return the whole subject, or the common name if there is nothing else."""
    common_name = _ONLY_A_COMMON_NAME.fullmatch(subject)
    return common_name[1] if common_name else subject


def names_by(rules: Sequence[str]) -> Callable[[str], str | None]:
    """Return a function from subjects to names. It returns None if no rule fits. Raises PrincipalMappingError."""
    steps = [_step(rule.strip()) for rule in rules or ("DEFAULT",)]

    def name_of(subject: str) -> str | None:
        return next((name for step in steps if (name := step(subject))), None)

    return name_of


def _step(rule: str) -> Callable[[str], str | None]:
    if rule == "DEFAULT":
        return default_name
    parts = _RULE.fullmatch(rule)
    if parts is None:
        raise PrincipalMappingError(
            f"{rule!r} is neither DEFAULT nor RULE:pattern/replacement/ with an optional L or U"
        )
    options = re2.Options()
    options.log_errors = False
    try:
        pattern = re2.compile(parts[1], options)
    except re2.error:
        raise PrincipalMappingError(f"{rule!r}: the pattern is not a valid RE2 expression") from None
    replacement = parts[2]
    if any(int(group) > pattern.groups for group in _GROUP.findall(replacement)):
        raise PrincipalMappingError(f"{rule!r} uses a group that its pattern does not have")

    def step(subject: str) -> str | None:
        matched = pattern.fullmatch(subject)
        if matched is None:
            return None
        name = _GROUP.sub(lambda group: matched.group(int(group[1])) or "", replacement)
        return {"L": name.lower(), "U": name.upper()}.get(parts[3], name)

    return step


# ---- the settings

Mode = Literal["off", "report", "on"]

MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN", "OAUTHBEARER")


@dataclass(frozen=True, slots=True)
class WebTokenSettings:
    """The issuer, keys and claims of the JSON Web Tokens that are accepted."""

    keys: Path
    """The file with the JSON Web Key Set."""
    issuer: str
    audience: str
    user_claim: str = "sub"
    """The claim with the user's name."""
    audience_claim: str = "aud"
    """The claim that must be or contain `audience`."""
    user_prefix: str = ""
    """A prefix for the names of these users. With "", they are the cluster's own. A node's file must say which."""


@dataclass(frozen=True, slots=True)
class AccessSettings:
    """Who may use a node."""

    mode: Mode = "off"
    """With `report`, everybody may do everything, but what `on` would refuse is written to the audit log."""
    administrators: tuple[str, ...] = ()
    """Users that may do everything, whatever the metadata says."""
    certificate_names: tuple[str, ...] = ()
    """The rules that map certificates to user names. Empty means DEFAULT."""
    audit_log: str = ""
    """File of the audit log, relative to the data directory. Empty: audit.log, if access control is not off."""
    sasl_mechanisms: tuple[str, ...] = MECHANISMS
    """The SASL mechanisms with which Kafka's clients may log in."""
    web_tokens: WebTokenSettings | None = None
    """The settings for JSON Web Tokens, or None if they are not accepted."""
    require_login: bool = False
    """Whether callers without credentials are refused, whatever the ACLs allow."""


def read_settings(
    table: Mapping[str, Any], problem: Callable[[str, str], Exception], folder: Path = Path()
) -> AccessSettings:
    """Read the section `security`. For an invalid setting, raises the exception that `problem(key, text)` returns.

    Relative paths are resolved against `folder`.
    """
    mode = table.get("access_control", "off")
    if mode not in get_args(Mode):
        raise problem("security.access_control", f"is {mode!r}, not one of {', '.join(get_args(Mode))}")
    require_login = table.get("require_login", False)
    if require_login and mode == "off":
        raise problem("security.require_login", 'has no effect without access control: set access_control = "on"')
    for key in ("administrators", "certificate_names"):
        if not all(isinstance(item, str) and item for item in table.get(key, ())):
            raise problem(f"security.{key}", "must be a list of texts that are not empty")
    rules = tuple(table.get("certificate_names", ()))
    try:
        names_by(rules)
    except PrincipalMappingError as error:
        raise problem("security.certificate_names", str(error)) from error
    mechanisms = tuple(table.get("sasl_mechanisms", MECHANISMS))
    for name in mechanisms:
        if name not in MECHANISMS:
            raise problem("security.sasl_mechanisms", f"{name!r} is not one of {', '.join(MECHANISMS)}")
    return AccessSettings(
        mode,
        tuple(table.get("administrators", ())),
        rules,
        table.get("audit_log", ""),
        mechanisms,
        _web_tokens(table["jwt"], problem, folder) if "jwt" in table else None,
        require_login,
    )


def _web_tokens(table: Mapping[str, Any], problem: Callable[[str, str], Exception], folder: Path) -> WebTokenSettings:
    required = ("keys", "issuer", "audience")
    known = (*required, "user_claim", "audience_claim", "user_prefix")
    for key, value in table.items():
        if key not in known:
            raise problem(f"security.jwt.{key}", f"no such setting; known here: {', '.join(known)}")
        if not isinstance(value, str) or not (value or key == "user_prefix"):
            raise problem(f"security.jwt.{key}", f"must be a string that is not empty, not {value!r}")
    for key in required:
        if key not in table:
            raise problem(f"security.jwt.{key}", "is required and missing")
    if "user_prefix" not in table:
        raise problem(
            "security.jwt.user_prefix",
            'is required. With a prefix such as "sso:", the provider\'s alice is the user sso:alice, who needs ACLs of '
            'her own. With "", she is this cluster\'s alice and has all her rights, also those of an administrator',
        )
    return WebTokenSettings(**{**table, "keys": folder / table["keys"]})
