"""A baseline is refused unless its nodes run its own code."""

import sys

import pytest

from benchmarks.common.checkout import Checkout, CheckoutError

pytestmark = pytest.mark.nightly


def test_a_checkout_that_is_not_installed_is_refused_with_the_remedy(tmp_path):
    with pytest.raises(CheckoutError, match=r"do not run: install it with `make -C"):
        Checkout.checked(tmp_path)


def test_a_checkout_whose_python_would_run_this_code_is_refused(tmp_path):
    python = tmp_path / ".venv" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.write_text(f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
    python.chmod(0o755)
    with pytest.raises(CheckoutError, match=r"would run .*main\.py: remove its \.venv"):
        Checkout.checked(tmp_path)
