"""Removes secrets from texts that leave the machine: logs and configuration files. Pure."""

import re

HIDDEN = "(hidden)"

_KEY_NAME = r"(?:(?:api|customer|access)[._-]?|secret[\w.-]{0,40}?)key"
_NAME = rf"(?:password|passwd|passphrase|secret|token|credentials?|user[._-]?info|{_KEY_NAME})\w{{0,100}}"
"""The end of the name of a setting whose value is a secret."""
_QUOTED = r""""(?:\\\r?\n|\\.|[^"\\\n])*+"|'[^'\n]*+'|\\".{0,1000}?\\["]"""
_BLANK = r"(?:\s|\\\r?\n)"
"""A space, or the backslash with which a line goes on in the next."""

_KEY = re.compile(r"-----BEGIN ([A-Z ]*PRIVATE KEY)-----.*?(?:-----END \1-----|\Z)", re.DOTALL)
_WEB_TOKEN = re.compile(r"(?<![\w-])eyJ[\w-]++\.[\w-]++\.[\w-]*")
_TOKEN = re.compile(r"(penstock_[0-9A-Za-z-]+_)[\w-]+")
_HEADER = re.compile(r"(?i)(authorization[\"']?\s*[=:]\s*[\"']?(?:\w+\s+)?)[^\s\"']+")
_IN_URL = re.compile(r'(://)(?:[^\s"/:]{0,1000}+:(?!\d+[/,])[^\s"]{0,1000}|[^\s"/]{1,1000})(?=@)')
"""The user and password of a URL. The password may have any character; digits before a slash are a port."""
_START = rf"[\w.-]{{0,200}}{_NAME}[ \t]*+[=:][ \t]*+|\w++\.[\w.-]{{0,200}}{_NAME}[ \t]++"
"""A name and its separator. In Java's properties, whose names have dots, a space separates too."""
_LINE = re.compile(rf"(?im)^([ \t#]*+(?:export +)?(?:{_START}))(?:\\\r?\n|[^\r\n])+")
"""A setting that begins its line. Its value is all the rest, with spaces and commas."""
_SETTING = re.compile(rf"(?i)({_NAME}\\?[\"']?{_BLANK}*+\\?[=:]{_BLANK}*+)(?:{_QUOTED}|[^\s,;}}]+)")
_OPTION = re.compile(
    rf"""(?i)((?<![\w-])--[\w.-]{{0,200}}{_NAME}(?:["'],)?{_BLANK}++(?:- +)?+)(?!["']?--)(?:{_QUOTED}|\S+)"""
)
"""An option and the next word, on a command line or in a list of arguments."""
_MARK = r"""(?:\\?["'])?"""
"""A quotation mark, if there is one. In JSON within JSON it has a backslash."""
_VARIABLE = rf"\bname{_MARK}:[ \t]*+{_MARK}[\w.-]{{0,200}}{_NAME}{_MARK}"
"""The name of a variable in Kubernetes. Its value is the next key."""
_BLOCK_VALUE = re.compile(rf"(?i)({_VARIABLE}[ \t]*+\r?\n([ \t]*+)value:[ \t]*+)[^\r\n]++(?:\r?\n\2[ \t][^\r\n]*+)*+")
_FLOW_VALUE = re.compile(rf"(?i)({_VARIABLE},\s*+{_MARK}value{_MARK}:\s*+)(?:{_QUOTED}|[^\r\n,}}]+)")


def without_secrets(text: str) -> str:
    """Return the text without tokens, passwords and private keys."""
    for secret in (_KEY, _WEB_TOKEN):
        text = secret.sub(HIDDEN, text)
    for named in (_TOKEN, _HEADER, _IN_URL, _BLOCK_VALUE, _FLOW_VALUE, _OPTION, _SETTING, _LINE):
        text = named.sub(rf"\g<1>{HIDDEN}", text)
    return text
