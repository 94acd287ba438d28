"""A record that fails to open hides no other record, and the response warns that it is missing."""

import json

import pytest
from msgspec.structs import replace

from client.wallets.wallet import recipient
from gateway.index.record_index_follower import RecordIndexUpdater
from ledger.ids import new_record_id
from tests.gateway.fhir.http.outcomes import warnings
from tests.gateway.http.harness import Harness, observation

LISTS = (
    "/Patient/{}/$everything",
    "/Observation?patient={}",
    "/Patient?_id={}",
    "/Provenance?patient={}",
)


@pytest.mark.parametrize("path", LISTS)
@pytest.mark.parametrize("fault", ["no key", "another key", "corrupted later", "too large"])
async def test_lists_the_other_records_with_a_warning(
    harness: Harness, fault: str, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    pseudonym, wallet = await harness.liz()
    path = path.format(pseudonym.hex())
    before = await harness.a.get(path)
    assert before.resources
    assert warnings(before) == []

    builder = harness.builder(harness.a.staff["service"])
    ours = () if fault == "no key" else (harness.a.gateway.chain.recipient,)
    key = builder.open_category(pseudonym, (recipient(wallet), *ours))
    wrong = replace(key, secret=bytes(32))
    content = json.dumps(observation(f"Patient/{pseudonym.hex()}")).encode()
    if fault == "too large":
        # Keep it out of the index, like a record from another hospital.
        monkeypatch.setattr(RecordIndexUpdater, "wants", lambda *_: False)
        monkeypatch.setattr("gateway.records.read_decisions.WHOLE_BYTES_MAX", 10_000)
        content += b" " * 10_000
    first = min(new_record_id(pseudonym, n.to_bytes(16), key.name.author) for n in range(4_096))
    builder.put(content, wrong if fault == "another key" else key, first)
    await harness.finish(builder)
    if fault == "corrupted later":
        await harness.a.get(path)
        builder = harness.builder(harness.a.staff["service"])
        builder.amend(first, 2, content, wrong)
        await harness.finish(builder)

    after = await harness.a.get(path)
    assert after.status == 200, after.body
    assert {each["id"] for each in after.resources} >= {each["id"] for each in before.resources}
    assert warnings(after) == ["search.incomplete"]
    assert (await harness.a.get(f"/Patient/{pseudonym.hex()}")).status == 200


async def test_never_returns_an_empty_result_while_records_are_unavailable(
    harness: Harness,
) -> None:
    pseudonym, wallet = await harness.liz()
    builder = harness.builder(harness.a.staff["service"])
    builder.put(b"{}", builder.open_category(pseudonym, (recipient(wallet),)))
    await harness.finish(builder)
    for path in ("/Condition?patient={}", "/Patient/{}/$everything?_type=Condition"):
        reply = await harness.a.get(path.format(pseudonym.hex()))
        assert (reply.status, reply.reason) == (503, "key.not_found")
