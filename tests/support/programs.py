"""Finds the other programs that `long` tests need. `.ci/run` installs them."""

import shutil
import sys
from pathlib import Path

import pytest

UV = Path(sys.executable).with_name("uv")
"""One of the development dependencies."""


def require_program(name: str, package: str) -> str:
    """Returns the program's path, or skips the running test. `package` is its Debian package."""
    return shutil.which(name) or pytest.skip(f"{name} is missing: apt-get install {package}")
