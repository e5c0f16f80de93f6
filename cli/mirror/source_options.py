"""The options of `penstock mirror` that name the source (the cluster to copy from), and their environment variables.

The source has its own credentials. The target's credentials are never sent to the source, nor the reverse.
"""

import functools
import inspect
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from typing import Annotated, Any

import typer

from penstock.cli.options import checked_mapping
from penstock.cli.security import combined
from penstock.cli.settings import Settings
from penstock.client import InvalidRequestError
from penstock.client.network.connection import parse_bootstrap

PREFIX = "PENSTOCK_MIRROR_"
"""This prefix, followed by an option's name in capitals, is that option's environment variable."""
TOKEN_VARIABLE = f"{PREFIX}FROM_TOKEN"
_TRUTH = {"true": True, "1": True, "yes": True, "false": False, "0": False, "no": False}


@dataclass(frozen=True, slots=True)
class SourceOptions:
    """The source of a command. At most one of the first two fields is set. Options that are not given are empty."""

    from_kafka: str = ""
    from_: str = ""
    command_config: str = ""
    unverified: bool = False
    schema_registry: str = field(default="", repr=False)  # a URL may have a password
    from_address_map: str = ""
    credentials: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The credentials for a Penstock source, in the form of the environment variables that a client reads."""

    @property
    def is_kafka(self) -> bool:
        """Whether the source is Kafka. Without `from_kafka`, its address is in `command_config`."""
        return not self.from_


@dataclass(frozen=True, slots=True)
class GivenSource:
    """The options as they were typed, by the names of their parameters."""

    options: Mapping[str, Any] = field(repr=False)

    def resolve(self) -> SourceOptions:
        """Combine the options with the environment. Raises BadParameter."""
        return source_of(self.options, os.environ)


def _text_option(name: str, metavar: str, help_: str, **more: Any) -> Any:
    return Annotated[str | None, typer.Option(name, metavar=metavar, help=help_, **more)]


_OPTIONS: dict[str, Any] = {
    "from_kafka": _text_option(
        "--from-kafka", "HOST:PORT,...", f"The source is this Kafka cluster. Default: ${PREFIX}FROM_KAFKA."
    ),
    "command_config": _text_option(
        "--command-config", "FILE", "Kafka's properties for TLS and SASL, as for Kafka's tools."
    ),
    "unverified": Annotated[
        bool, typer.Option("--unverified", help="Accept Kafka before 3.1, which may not show that it has lost records.")
    ],
    "schema_registry": _text_option("--schema-registry", "URL", "Copy the schemas of this registry."),
    "from_": _text_option("--from", "HOST:PORT,...", f"The source is this Penstock cluster. Default: ${PREFIX}FROM."),
    "from_tls_ca": _text_option("--from-tls-ca", "FILE", "As --tls-ca, for --from."),
    "from_tls_certificate": _text_option("--from-tls-certificate", "FILE", "As --tls-certificate, for --from."),
    "from_tls_key": _text_option("--from-tls-key", "FILE", "As --tls-key, for --from."),
    "from_token_file": _text_option(
        "--from-token-file", "FILE", f"As --token-file, for --from. Default: ${TOKEN_VARIABLE}."
    ),
    "from_address_map": _text_option("--from-address-map", "HOST:PORT=HOST:PORT,...", "As --address-map, for --from."),
}
_ADDRESSES = ("from_kafka", "from_")
_OF_KAFKA = ("command_config", "unverified")
_SECRETS = ("from_token", "from_tls_key_password")
"""These can be set only by variables, because every user of a machine can read a command line."""
_CREDENTIALS = ("from_tls_ca", "from_tls_certificate", "from_tls_key", "from_token_file", *_SECRETS)
_OF_PENSTOCK = (*_CREDENTIALS, "from_address_map")


def option_of(name: str) -> str:
    """Return the option for the name of a parameter."""
    return "--" + name.rstrip("_").replace("_", "-")


def variable_of(name: str) -> str:
    """Return the environment variable for the name of a parameter."""
    return PREFIX + name.rstrip("_").upper()


def source_of(options: Mapping[str, Any], environment: Mapping[str, str]) -> SourceOptions:
    """Combine options and variables. Pure. Raises BadParameter.

    If options and variables name different sources, all variables are ignored: they may hold the other one's secrets.
    """
    typed = {name: value for name, value in options.items() if value}
    variables = {name: value for name in (*_OPTIONS, *_SECRETS) if (value := environment.get(variable_of(name)))}
    if _addresses(typed) and _addresses(variables) and not _addresses(typed).items() <= _addresses(variables).items():
        variables = {}
    elif _addresses(typed):
        variables = {name: value for name, value in variables.items() if name not in _ADDRESSES}
    given = variables | typed
    _check(given, lambda name: option_of(name) if name in typed else variable_of(name))
    plain: dict[str, Any] = {one.name: given[one.name] for one in fields(SourceOptions) if one.name in given}
    plain["unverified"] = _TRUTH[str(given.get("unverified", False)).lower()]
    return SourceOptions(**plain, credentials=combined(_credentials(typed), _credentials(variables)))


def _addresses(given: Mapping[str, Any]) -> dict[str, str]:
    return {name: given[name] for name in _ADDRESSES if name in given}


def _credentials(given: Mapping[str, Any]) -> dict[str, str]:
    return {f"PENSTOCK_{name.removeprefix('from_').upper()}": given[name] for name in _CREDENTIALS if name in given}


def _check_addresses(given: Mapping[str, Any], name_of: Callable[[str], str]) -> None:
    addresses = _addresses(given)
    if not addresses and "command_config" not in given:
        raise typer.BadParameter(
            "name the source: --from-kafka HOST:PORT for Kafka, or --from HOST:PORT for Penstock; or set "
            f"{variable_of('from_kafka')} or {variable_of('from_')}"
        )
    if len(addresses) > 1:
        raise typer.BadParameter(f"{' and '.join(map(name_of, addresses))} cannot be used together")
    for kind, servers in addresses.items():
        try:
            parse_bootstrap(servers)
        except InvalidRequestError as error:
            raise typer.BadParameter(error.message, param_hint=name_of(kind)) from None


def _check(given: Mapping[str, Any], name_of: Callable[[str], str]) -> None:
    _check_addresses(given, name_of)
    for name in () if "from_" in given else _OF_PENSTOCK:
        if name in given:
            raise typer.BadParameter(f"{name_of(name)} goes with --from. For Kafka, use --command-config")
    for name in _OF_KAFKA if "from_" in given else ():
        if name in given:
            raise typer.BadParameter(f"{name_of(name)} goes with --from-kafka")
    if str(given.get("unverified", False)).lower() not in _TRUTH:
        raise typer.BadParameter("must be true or false", param_hint=name_of("unverified"))
    try:
        checked_mapping(given.get("from_address_map"))
    except typer.BadParameter as error:
        raise typer.BadParameter(error.message, param_hint=name_of("from_address_map")) from None


def with_source(function: Callable[..., int]) -> Callable[..., int]:
    """Give a command the options for the source. Its function takes a GivenSource after the Settings."""
    settings_parameter, _, *own_parameters = inspect.signature(function).parameters.values()

    @functools.wraps(function)
    def call(settings: Settings, **arguments: Any) -> int:
        given = GivenSource({name: arguments.pop(name) for name in _OPTIONS})
        return function(settings, given, **arguments)

    kind = inspect.Parameter.KEYWORD_ONLY
    added = [
        inspect.Parameter(name, kind, default=False if name == "unverified" else None, annotation=annotation)
        for name, annotation in _OPTIONS.items()
    ]
    signature = inspect.Signature([settings_parameter, *added, *(one.replace(kind=kind) for one in own_parameters)])
    call.__signature__ = signature  # type: ignore[attr-defined]  # `command` reads it
    return call
