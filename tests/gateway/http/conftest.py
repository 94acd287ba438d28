"""Two hospitals on one chain, each with a gateway and an HTTP port."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Harness, served


@pytest.fixture
async def harness(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Harness]:
    async with served(hospitals, tmp_path) as harness:
        yield harness


@pytest.fixture(autouse=True)
def no_unexpected_errors(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Fails if a request caused an unexpected error."""
    yield
    for when in ("setup", "call"):
        for record in caplog.get_records(when):  # type: ignore[arg-type]
            assert not hasattr(record, "incident"), caplog.handler.format(record)
