"""Tests that corrupt state for one patient affects no other, and is processed once repaired."""

from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from client.wallets.wallet import card, new_wallet
from gateway.core import failures
from ledger import queries
from ledger.access import patient_queries
from ledger.rules import TABLES
from ledger.schema.record import CategoryEntry
from tests.gateway.following import log, running, settled
from tests.gateway.harness import Harness, Hospitals
from tests.gateway.unusual_blocks import arbitrary_values, set_entry
from tests.support.waiting import async_until

TEXT = b'{"resourceType":"Condition"}'
EXPECTED = {"access/", "category/", "consent/", "principal/", "record/", "scope/"}
"""Some of a patient's state tables. The test discovers the others itself."""


async def populate(harness: Harness) -> bytes:
    """Gives Anna and Bert a record each that hospital B accessed, and a revoked consent, without
    running a gateway. Returns Bert's ID."""
    anna = harness.anna
    bert = new_wallet("patient", None, harness.hospitals.random)
    for patient in (anna, bert):
        builder = harness.a.chain.builder()
        key = builder.register_patient(
            card(patient), patient.signing_key, harness.a.chain.recipient
        )
        record = builder.put(TEXT, key)
        assert (await harness.finish(builder)).ok
        harness.anna = patient
        await log(harness, harness.b, await harness.grant(), records=[record])
        await harness.revoke(await harness.grant())
    harness.anna = anna
    return bert.principal


def is_served(harness: Harness, patient: bytes) -> bool:
    """Returns whether hospital B was granted the key and the revocation rotated it."""
    state = harness.solo.store.state
    ((category, author, _),) = queries.categories_of(state, patient, 10)
    entry = queries.category(state, patient, category, author)
    key_grants = patient_queries.key_grants_of(state, patient, 10)
    return entry is not None and entry.epoch == 1 and [each.epoch for each in key_grants] == [0]


async def test_corrupt_entry_of_one_patient_affects_no_other(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failures, "RETRY_S_MIN", 0.05)
    (tmp_path / "probe").mkdir()
    with closing(Harness(hospitals, tmp_path / "probe")) as probe:
        await populate(probe)
        state, anna = probe.solo.store.state, probe.anna.principal
        tables = [each for each in TABLES.values() if list(state.scan(each.prefix + anna))]
    assert {each.prefix.decode() for each in tables} >= EXPECTED
    for number, codec in enumerate(tables):
        prefix = codec.prefix.decode()
        folder = tmp_path / str(number)
        folder.mkdir()
        harness = Harness(hospitals, folder)
        try:
            bert = await populate(harness)
            start = prefix.encode() + harness.anna.principal
            found = list(harness.solo.store.state.scan(start))
            assert found
            corrupt = arbitrary_values(codec.shape, 3)[-1]
            if isinstance(corrupt, CategoryEntry):
                # Each rotation adds one epoch, so no chain can have a huge number of them.
                corrupt = replace(corrupt, epoch=corrupt.epoch % 100)
            for key, _ in found:
                set_entry(harness.solo, key, codec.encode(corrupt))
            async with running(harness) as gateway:
                await settled(harness, gateway)
                assert is_served(harness, bert), prefix
                for key, raw in found:
                    set_entry(harness.solo, key, raw)
                await async_until(lambda gateway=gateway: not len(gateway.failures))  # type: ignore[misc]
        finally:
            harness.close()
