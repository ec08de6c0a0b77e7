"""The web shop of examples/: its own tests, and its code in the docs."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
SHOP = ROOT / "examples/shop"


def run(*command, **options):
    return subprocess.run(
        [sys.executable, *command],
        capture_output=True, text=True, timeout=500, check=False, **options,
    )  # fmt: skip


def test_shop_examples_own_tests_pass():
    ran = run("-m", "pytest", "-q", "-p", "no:cacheprovider", cwd=SHOP)
    assert ran.returncode == 0, ran.stdout + ran.stderr
