"""As much of Prometheus's language as the shipped alerts use, over the pages that nodes have shown.

A vector is a dict from labels, as sorted pairs, to values. `rate` and `increase` do not extrapolate.
"""

import math
import operator
import re
from functools import cache
from itertools import pairwise

import yaml

from tests.docs.repository import ROOT

ALERTS = ROOT / "deploy" / "prometheus" / "alerts.yaml"
_TOKEN = re.compile(r'"[^"]*"|\[\w+\]|[a-zA-Z_]\w*|\d+[smhd]\b|[\d.]+(?:e\d+)?|=~|!~|[=!<>]=|\S')
_SAMPLE = re.compile(r"^(\w+)(?:\{(.*)\})? (\S+)$", re.MULTILINE)
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')
_UNITS_S = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}
_COMPARISONS = {
    "==": operator.eq,
    "!=": operator.ne,
    ">": operator.gt,
    "<": operator.lt,
    ">=": operator.ge,
    "<=": operator.le,
}
_ARITHMETIC = {"+": operator.add, "-": operator.sub, "*": operator.mul, "/": lambda a, b: a / b if b else math.nan}
_PRECEDENCE = (("or",), ("and", "unless"), tuple(_COMPARISONS), ("+", "-"), ("*", "/"))
_AGGREGATIONS = {"sum": sum, "max": max, "min": min, "count": len, "avg": lambda values: sum(values) / len(values)}
_MATCHERS = {
    "=": operator.eq,
    "!=": operator.ne,
    "=~": lambda value, pattern: re.fullmatch(pattern, value) is not None,
    "!~": lambda value, pattern: re.fullmatch(pattern, value) is None,
}


def _increase(points):
    return sum(now - then if now >= then else now for (_, then), (_, now) in pairwise(points))


_OVER_TIME = {
    "increase": _increase,
    "rate": lambda points: _increase(points) / (points[-1][0] - points[0][0]),
    "delta": lambda points: points[-1][1] - points[0][1],
    "changes": lambda points: sum(then != now for (_, then), (_, now) in pairwise(points)),
    "max_over_time": lambda points: max(value for _, value in points),
    "min_over_time": lambda points: min(value for _, value in points),
}


@cache
def shipped_alerts():
    """Give the expression of each alert by its name."""
    (group,) = yaml.safe_load(ALERTS.read_text())["groups"]
    return {rule["alert"]: rule["expr"] for rule in group["rules"]}


def seconds(span):
    """Give the length of a span such as `10m`."""
    return int(span[:-1]) * _UNITS_S[span[-1]]


class Scrapes:
    """What Prometheus has collected from the nodes of one job."""

    def __init__(self):
        self.rounds = []
        """The time, and the vector of each metric."""

    def add(self, time, pages):
        """`pages`: the text of each instance; None where it did not answer."""
        vectors = {}
        for instance, page in pages.items():
            target = {"instance": instance, "job": "penstock"}
            for name, labels, value in [("up", "", page is not None), *_SAMPLE.findall(page or "")]:
                pairs = tuple(sorted((dict(_LABEL.findall(labels)) | target).items()))
                vectors.setdefault(name, {})[pairs] = float(value)
        self.rounds.append((time, vectors))

    def evaluate(self, expression):
        """Give the value at the last round. Raises ValueError for what is not understood here."""
        return _Evaluation(expression, self.rounds).whole()

    def true_alerts(self):
        return [name for name, expression in shipped_alerts().items() if self.evaluate(expression)]


class _Evaluation:
    """Parses an expression by recursive descent, and evaluates it on the way."""

    def __init__(self, expression, rounds):
        self._tokens = ["", *reversed(_TOKEN.findall(expression))]
        self._rounds = rounds

    def whole(self):
        value = self._binary()
        self._expect("")
        return value

    def _take(self, *tokens):
        return self._tokens.pop() if self._tokens[-1] in tokens else None

    def _expect(self, token):
        if self._take(token) is None:
            raise ValueError(f"{self._tokens[-1]!r} is not understood here")

    def _names(self):
        self._expect("(")
        names = set()
        while not self._take(")"):
            names.add(self._tokens.pop())
        return names

    def _grouping(self, keeping, dropping):
        """Give what reduces labels as the modifier says, if there is one."""
        word = self._take(keeping, dropping)
        if word is None:
            return None
        names = self._names()
        return lambda labels: tuple(pair for pair in labels if (pair[0] in names) == (word == keeping))

    def _binary(self, level=0):
        if level == len(_PRECEDENCE):
            return self._operand()
        left = self._binary(level + 1)
        while sign := self._take(*_PRECEDENCE[level]):
            key = self._grouping("on", "ignoring") or (lambda labels: labels)
            left = _combined(sign, left, self._binary(level + 1), key)
        return left

    def _enclosed(self, parse):
        self._expect("(")
        value = parse()
        self._expect(")")
        return value

    def _operand(self):
        token = self._tokens[-1]
        if token == "(":
            return self._enclosed(self._binary)
        if token[:1].isdigit():
            return float(self._tokens.pop())
        if self._take("time"):
            return self._enclosed(lambda: self._rounds[-1][0])
        if self._take("absent"):
            return {} if self._enclosed(self._binary) else {(): 1.0}
        if self._take("histogram_quantile"):
            return self._enclosed(self._quantile)
        if self._take(*_OVER_TIME):
            return self._enclosed(lambda: self._over_time(token))
        if self._take(*_AGGREGATIONS):
            key, groups = self._grouping("by", "without") or (lambda _: ()), {}
            for labels, value in self._enclosed(self._binary).items():
                groups.setdefault(key(labels), []).append(value)
            return {labels: _AGGREGATIONS[token](values) for labels, values in groups.items()}
        select = self._selector()
        then = self._rounds[-1][0] - (seconds(self._tokens.pop()) if self._take("offset") else 0)
        return select(next((vectors for time, vectors in reversed(self._rounds) if time <= then), {}))

    def _selector(self):
        name, matchers = self._tokens.pop(), []
        if self._take("{"):
            while not self._take("}"):
                matchers.append((self._tokens.pop(), _MATCHERS[self._tokens.pop()], self._tokens.pop()[1:-1]))
                self._take(",")
        return lambda vectors: {
            labels: value
            for labels, value in vectors.get(name, {}).items()
            if all(matches(dict(labels).get(label, ""), text) for label, matches, text in matchers)
        }

    def _over_time(self, function):
        select, span, series = self._selector(), self._tokens.pop(), {}
        since = self._rounds[-1][0] - seconds(span[1:-1])
        for time, vectors in self._rounds:
            for labels, value in select(vectors).items() if time >= since else ():
                series.setdefault(labels, []).append((time, value))
        least = 1 if function.endswith("_over_time") else 2
        return {labels: _OVER_TIME[function](points) for labels, points in series.items() if len(points) >= least}

    def _quantile(self):
        """The lower bound of the bucket, where Prometheus interpolates."""
        share, histograms = self._binary(), {}
        self._expect(",")
        for labels, count in self._binary().items():
            others = tuple(pair for pair in labels if pair[0] != "le")
            histograms.setdefault(others, {})[float(dict(labels)["le"])] = count
        return {
            labels: max((bound for bound, count in buckets.items() if count < share * buckets[math.inf]), default=0.0)
            for labels, buckets in histograms.items()
        }


def _combined(sign, left, right, key):
    if sign in ("and", "unless"):
        keys = set(map(key, right))
        return {labels: value for labels, value in left.items() if (key(labels) in keys) == (sign == "and")}
    if sign == "or":
        return left | _combined("unless", right, left, key)
    if not isinstance(left, dict) and not isinstance(right, dict):
        return _ARITHMETIC[sign](left, right)
    if not isinstance(left, dict):
        rows = [(labels, left, value, value) for labels, value in right.items()]
    elif not isinstance(right, dict):
        rows = [(labels, value, right, value) for labels, value in left.items()]
    else:
        found = {key(labels): value for labels, value in right.items()}
        rows = [(key(labels), one, found[key(labels)], one) for labels, one in left.items() if key(labels) in found]
    if sign in _COMPARISONS:
        return {labels: kept for labels, a, b, kept in rows if _COMPARISONS[sign](a, b)}
    return {labels: _ARITHMETIC[sign](a, b) for labels, a, b, _ in rows}
