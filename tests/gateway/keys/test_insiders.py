"""Only the gateway handles the organization's keys and its local log."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.errors import Rejected
from chain.ownership import owned
from client.crypto.category import CategoryKey
from client.crypto.sealing import new_private_key
from client.errors import NotARecipient
from client.wallets.wallet import Wallet, card, new_wallet, recipient
from gateway.records.deferred import DeferredAccesses
from gateway.records.local_log import LOG_FILE, LocalLog, LocalLogBroken
from ledger import queries
from ledger.access.local_log import EMPTY
from ledger.ids import gateway_owner
from ledger.schema.fields import Purposes
from ledger.schema.identity import PRINCIPAL, OrganizationRekey, PrincipalEnroll
from node.backend import Busy
from tests.gateway.following import Consumers, opens
from tests.gateway.harness import Harness
from tests.gateway.unusual_blocks import set_entry

TEXT = b'{"resourceType":"Condition"}'


async def enrolled(harness: Harness, kind: Any) -> Wallet:
    """Returns the wallet of a new principal of hospital A."""
    wallet = new_wallet(kind, "hospital-a", harness.hospitals.random)
    keys = card(wallet)
    purposes: Purposes = ("TREAT",) if kind == "service" else ()
    action = PrincipalEnroll(keys.id, kind, keys.signing_key, keys.encryption_key, purposes)
    assert (await harness.submit(harness.hospitals.staff["hospital-a"]["administrator"], action)).ok
    return wallet


async def plant_key(harness: Harness, insider: Wallet, current: CategoryKey) -> str:
    """Rotates a category to a key that `insider` knows, and returns the ledger's result code."""
    builder = harness.builder(insider)
    readers = (recipient(harness.anna), harness.a.chain.recipient, recipient(insider))
    builder.open_next_epoch(current.name, readers)
    try:
        return (await harness.finish(builder)).code
    except Rejected as rejection:
        return rejection.code


@pytest.mark.guarantee("G28")
@pytest.mark.parametrize("of_patient", [True, False])
@pytest.mark.parametrize("kind", ["administrator", "auditor", "clinician", "device", "service"])
async def test_gateway_never_writes_under_a_planted_key(
    harness: Harness, kind: Any, of_patient: bool
) -> None:
    await harness.register()
    writer, insider = Consumers(harness, harness.a).writer, await enrolled(harness, kind)
    owner = harness.anna.principal if of_patient else harness.a.chain.owner
    code = await plant_key(harness, insider, await writer.key_for(owner))
    assert (code == "ok") == (not of_patient and kind != "auditor")
    record = (await writer.put(owner, TEXT)).outcome
    entry = queries.record(harness.solo.store.state, record)
    assert entry is not None
    assert entry.content is not None
    assert entry.content.epoch == (2 if code == "ok" else 0)
    with pytest.raises(NotARecipient):
        opens(harness, insider, (await writer.key_for(owner)).name)


async def test_write_commits_after_a_colleague_takes_its_epoch(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer, insider = Consumers(harness, harness.a).writer, await enrolled(harness, "clinician")
    first, submit = await writer.key_for(harness.a.chain.owner), harness.solo.submit_many
    assert await plant_key(harness, insider, first) == "ok"

    async def overtaken(*arguments: Any) -> Any:
        monkeypatch.undo()
        builder = harness.builder(insider)
        builder.open_next_epoch(replace(first.name, epoch=1), (recipient(insider),))
        assert (await harness.finish(builder)).ok
        return await submit(*arguments)

    monkeypatch.setattr(harness.solo, "submit_many", overtaken)
    await writer.put(first.name.owner, TEXT)
    assert (await writer.key_for(first.name.owner)).name.epoch == 3


async def test_gateway_does_not_write_under_another_gateways_key(harness: Harness) -> None:
    """The ledger accepts this key from a second service on the member's card."""
    await harness.register()
    writer, other = Consumers(harness, harness.a).writer, await enrolled(harness, "service")
    entry = queries.principal(harness.solo.store.state, other.principal)
    assert entry is not None
    on_card = PRINCIPAL.encode(replace(entry, gateway=True))
    set_entry(harness.solo, PRINCIPAL.key(other.principal), on_card)
    assert await plant_key(harness, other, await writer.key_for(harness.anna.principal)) == "ok"
    with pytest.raises(NotARecipient):
        opens(harness, other, (await writer.key_for(harness.anna.principal)).name)


@pytest.mark.guarantee("G28")
async def test_gateway_seals_nothing_to_an_organization_key_that_it_lacks(harness: Harness) -> None:
    await harness.register()
    writer, chain = Consumers(harness, harness.a).writer, harness.a.chain
    await writer.key_for(chain.owner)
    planted = new_private_key(harness.hospitals.random).public
    administrator = harness.hospitals.staff["hospital-a"]["administrator"]
    assert (await harness.submit(administrator, OrganizationRekey(planted, 0))).ok
    height = harness.height()
    for write in (
        lambda: writer.put(harness.anna.principal, TEXT),
        lambda: writer.put(chain.owner, TEXT),
        lambda: writer.key_for(harness.anna.principal, b"c" * 16),
        lambda: writer.write([], lambda _: None, patients=[writer.new_patient()]),
    ):
        with pytest.raises(Busy, match=r"gateway\.foreign_key"):
            await write()
    assert harness.height() == height
    assert not chain.has_organization_key()


@pytest.mark.parametrize("fault", ["diverged", "damaged"])
async def test_lines_of_a_broken_local_log_reach_the_chain(harness: Harness, fault: str) -> None:
    (record,) = await harness.register(TEXT)
    folder = harness.a.directory
    harness.solo.is_ready = False
    for purpose in ("TREAT", "HPAYMT", "HOPERAT"):
        await harness.a.reader.open(harness.a.requester(purpose), [record])
    harness.solo.is_ready = True
    if fault == "damaged":
        raw = (folder / LOG_FILE).read_bytes()
        (folder / LOG_FILE).write_bytes(raw.replace(b"HPAYMT", b"------"))
        expected = ["HOPERAT", "TREAT"]
    else:
        read = harness.a.local_log.pending(EMPTY)[0]
        log = LocalLog(harness.path, b"another key")
        other = owned(read.access[:16] * 2, gateway_owner("hospital-a"))
        log.append([replace(read, access=other, purpose="PUBHLTH")], 1)
        stolen = harness.hospitals.staff["hospital-a"]["service"]
        assert (await harness.submit(stolen, *log.pending(EMPTY))).ok
        log.close()
        expected = ["HOPERAT", "HPAYMT", "PUBHLTH", "TREAT"]
    harness.a.local_log.close()
    harness.a = harness.hospital("hospital-a")
    with pytest.raises(LocalLogBroken):
        await DeferredAccesses(harness.a.chain, harness.a.local_log).commit_all()

    # The procedure of docs/reference/gateway.md.
    harness.a.local_log.close()
    (folder / LOG_FILE).rename(folder / "local.salvage")
    harness.a = harness.hospital("hospital-a")
    for _ in range(2):
        await DeferredAccesses(harness.a.chain, harness.a.local_log).commit_all()
        assert sorted(each.purpose for each in harness.accesses()) == expected
