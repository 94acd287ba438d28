"""Every route that reads a moved document does so in the threads that are set aside for that,
and answers 503 while it cannot."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

import pytest

from gateway.http.fhir.context import BASE
from ledger.ids import new_case_id
from ledger.schema.care import CarePlanPropose, CarePlanRespond
from storage.errors import ObjectStoreProblem
from storage.packs import LARGE_BYTES_MIN
from tests.gateway.http.harness import Harness
from tests.gateway.http.sample_resources import plan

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
    pseudonym, wallet = await harness.liz()
    api = harness.a.base.removesuffix(BASE) + "/v1"
    large = plan(pseudonym) | {"note": [{"text": "x" * LARGE_BYTES_MIN}]}
    record = (await harness.a.post("/CarePlan", large)).document["id"]
    await harness.a.post("/CarePlan", plan(pseudonym))
    cited = (await harness.a.get(f"{api}/records/{record}/reference")).document["reference"]
    case = new_case_id(pseudonym, bytes(16), harness.a.staff["clinician"].principal)
    await harness.submit(harness.a.staff["clinician"], CarePlanPropose(case, bytes.fromhex(cited)))
    await harness.submit(wallet, CarePlanRespond(case, 1, "accept", None))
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
    undeclared = []
    paths = (
        f"/CarePlan/{record}",
        f"/CarePlan/{record}/_history",
        f"/CarePlan?patient={pseudonym.hex()}",
        f"/Patient/{pseudonym.hex()}/$everything",
        f"{api}/attachments/{digest.hex()}",
        f"{api}/records/{record}/content",
        f"{api}/records/{record}/reference",
    )
    for path in (*paths, f"{api}/patients/{pseudonym.hex()}/records?content=header"):
        declared.clear()
        assert (await harness.a.get(path, who="service")).status == 200, path
        assert declared, path
        undeclared += [] if all(declared) else [path]
    declared.clear()
    await harness.a.gateway.rebuild.reindex()
    assert (undeclared, set(declared)) == ([], {True})

    def fail(*_: object) -> bytes:
        raise ObjectStoreProblem("objects.failing", "the object store is unavailable")

    store.read_object = fail
    statuses = {each: (await harness.a.get(each, who="service")).status for each in paths}
    assert statuses == dict.fromkeys(paths, 503)

    store.read_object = lambda *_: b""  # The first reader finds that the object is lost.
    for _ in range(2):
        assert (
            await harness.a.get(f"{api}/attachments/{digest.hex()}", who="service")
        ).status == 503
