"""The help is there at once."""

import os
import sys
from pathlib import Path

import pytest

from tests.cli.help_cost import check_help


@pytest.mark.timed  # Busy neighbours raise processor time too.
def test_the_help_imports_nothing_heavy_and_takes_a_fifth_of_a_second_at_most() -> None:
    check_help(Path(sys.executable), Path(__file__).parents[2], dict(os.environ))
