"""Labels, changes and erases resources, and finds where they are stored."""

from typing import Any

from ledger import queries
from ledger.access.decision import target_of
from ledger.schema.care import ErasureApprove
from ledger.state import decoded
from tests.gateway.fhir.http.subjects import to
from tests.gateway.http.harness import Harness, Reply

CONFIDENTIALITY = "http://terminology.hl7.org/CodeSystem/v3-Confidentiality"


def label(code: str, system: str = CONFIDENTIALITY) -> dict[str, Any]:
    return {"security": [{"system": system, "code": code}]}


def record_of(reference: str) -> bytes:
    return bytes.fromhex(reference.split("/")[1])


def ciphertexts(harness: Harness, *references: str) -> list[bytes]:
    return [
        version.content.ciphertext
        for each in references
        for version in queries.record_versions(harness.solo.store.state, record_of(each), 100)
        if version.content is not None
    ]


def located(reply: Reply) -> str:
    assert reply.status in {200, 201}, reply.body
    return "/".join(reply.headers["Location"].split("/")[-4:-2])


async def patch(harness: Harness, reference: str, **changes: Any) -> None:
    located(await harness.a.ask("PATCH", f"/{reference}", resource=changes))


async def liz_of(harness: Harness) -> tuple[bytes, Any, dict[str, Any]]:
    pseudonym, wallet = await harness.liz()
    return pseudonym, wallet, to(f"Patient/{pseudonym.hex()}")


def category_of(harness: Harness, reference: str) -> bytes:
    return target_of(decoded(harness.solo.store.state), record_of(reference)).category


async def begin_erasure(harness: Harness, patient: bytes, category: bytes) -> bytes:
    builder = harness.builder(harness.wallet(patient))
    erasure = builder.request_erasure(patient, category=category)
    await harness.finish(builder)
    await harness.submit(harness.a.staff["administrator"], ErasureApprove(erasure))
    return erasure
