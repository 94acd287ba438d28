"""Every route that reads a moved document does so in the threads that are set aside for that."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

import pytest

from gateway.fhir.http.context import BASE
from storage.packs import LARGE_BYTES_MIN
from tests.gateway.http.harness import Harness, observation

DECLARED = ContextVar[Iterable[bytes]]("declared", default=())


@contextmanager
def reading(hashes: Iterable[bytes]) -> Iterator[None]:
    token = DECLARED.set(tuple(hashes))
    try:
        yield
    finally:
        DECLARED.reset(token)


async def test_each_reader_declares_the_objects_that_it_may_wait_for(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    pseudonym, _ = await harness.liz()
    subject = {"reference": f"Patient/{pseudonym.hex()}"}
    large = observation() | {"subject": subject, "note": [{"text": "x" * LARGE_BYTES_MIN}]}
    record = (await harness.a.post("/Observation", large)).document["id"]
    await harness.settled()
    store = harness.a.solo.attachments
    (digest,) = store.movable()
    content, declared = store.read(digest), []

    def read_object(wanted: bytes, start: int, size: int) -> bytes:
        declared.append(wanted in DECLARED.get())
        return content[start : start + size]

    store.read_object = read_object
    store.mark_moved(digest, len(content))
    monkeypatch.setattr(harness.a.solo, "reading", reading)
    api = harness.a.base.removesuffix(BASE) + "/v1"
    undeclared = []
    for path in (
        f"/Observation/{record}",
        f"/Observation/{record}/_history",
        f"/Observation?patient={pseudonym.hex()}",
        f"/Patient/{pseudonym.hex()}/$everything",
        f"{api}/attachments/{digest.hex()}",
        f"{api}/records/{record}/content",
        f"{api}/records/{record}/reference",
        f"{api}/patients/{pseudonym.hex()}/records?content=header",
    ):
        declared.clear()
        assert (await harness.a.get(path, who="service")).status == 200, path
        assert declared, path
        undeclared += [] if all(declared) else [path]
    declared.clear()
    await harness.a.gateway.record_index.rebuild()
    assert (undeclared, set(declared)) == ([], {True})
