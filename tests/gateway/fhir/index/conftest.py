"""One database per engine and test module. `Stored` empties it for each test."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from gateway.database import Database
from gateway.index.search.conditions import Conditions
from tests.support.databases import ENGINES, new_database


@pytest.fixture(scope="module", params=ENGINES)
def database(request: pytest.FixtureRequest) -> Iterator[Database]:
    with closing(new_database(request.param)) as opened:
        yield opened


@pytest.fixture(params=["by lists", "one by one"])
def evaluation(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Runs a test twice: with criteria evaluated as index lists, and as per-row conditions."""
    if request.param == "one by one":
        monkeypatch.setattr(Conditions, "source", lambda *_: None)
    return str(request.param)
