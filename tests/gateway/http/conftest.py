"""Two hospitals on one chain, each with a gateway and an HTTP port."""

import os
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Harness, served

SHARED_MEMORY = "/dev/shm"


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """A temporary folder, in memory where possible. Gateways sync their database and attachments
    on every write, which on a disk takes a third of a typical test's time."""
    in_memory = os.access(SHARED_MEMORY, os.W_OK)
    with TemporaryDirectory(prefix="medlock-", dir=SHARED_MEMORY if in_memory else None) as name:
        yield Path(name)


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
            places = getattr(record, "places", None)
            assert places is None, "\n".join((str(vars(record)["exception"]), *places))
