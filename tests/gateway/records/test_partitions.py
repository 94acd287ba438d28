"""A gateway's local log drains, whatever the others committed while it was cut off (ADR 0021)."""

from contextlib import nullcontext, suppress
from random import Random

import pytest

from chain.errors import Rejected
from chain.ownership import owned
from chain.transaction import BODY, SIGNED
from client.builder import Provision
from client.wallets.wallet import Wallet, recipient
from gateway.core.errors import ReadError
from gateway.records.deferred import DeferredAccesses
from ledger import queries
from ledger.access import patient_queries
from ledger.access.local_log import EMPTY
from ledger.actions import Action
from ledger.ids import restricted_category
from ledger.schema.care import EmergencyClose, EmergencyOpen, ErasureApprove, ErasureRequest
from ledger.schema.consent import AccessEntry
from ledger.schema.consortium import ParametersChange, ParameterValue, ProposalOpen, ProposalVote
from tests.gateway.harness import Harness
from tests.node.api.solo import Solo

TEXT = b'{"resourceType":"AllergyIntolerance"}'


class Partition:
    """Hospital B reads A's emergency summary and its own record, from an old state until `heal`.
    Each method in `CHANGES` is something that the others can commit in the meantime."""

    def __init__(self, harness: Harness, seed: int) -> None:
        self.harness, self.random, self.served = harness, Random(seed), 0
        self.patient, self.staff = harness.anna.principal, harness.hospitals.staff["hospital-a"]

    async def begin(self) -> None:
        harness = self.harness
        await harness.register()
        summary = await harness.open_summary()
        harness.b.vault.store_write_keys(summary)
        self.restricted = await harness.open_category(restricted_category(self.patient))
        self.allergy = await harness.put(TEXT, summary)
        self.own = await harness.put(TEXT, await harness.open_category(None, harness.b), harness.b)
        await self.open_emergency()
        await self.cut_off()
        await self.read()

    async def cut_off(self) -> None:
        """Moves B's gateway to a node that has the blocks so far, and receives no later ones."""
        harness, others = self.harness, self.harness.solo
        self.island = Solo(others.consortium, harness.path / "hospital-b", harness.clock)
        for height in range(1, harness.a.chain.tip().height + 1):
            block = others.store.block(height)
            assert block is not None
            for raw in block.transactions:
                named = BODY.decode(SIGNED.decode(raw).body).attachments
                await self.island.submit(raw, [others.attachments.read(it.hash) for it in named])
            self.island.commit()
        self.island.is_ready = False
        self.move_gateway(self.island)
        assert harness.b.chain.tip() == harness.a.chain.tip()

    def move_gateway(self, node: Solo) -> None:
        self.harness.b.gateway.close()
        self.harness.b = self.harness.hospital("hospital-b", node=node)

    async def read(self) -> None:
        """Reads both records. Only the end of the emergency, by B's own clock, stops a read."""
        hospital = self.harness.b
        age_ms = self.harness.clock.now_ms - hospital.chain.tip().timestamp_ms
        is_open = age_ms < hospital.chain.parameters().emergency_ms
        for record in (self.allergy, self.own):
            with nullcontext() if is_open or record == self.own else pytest.raises(ReadError):
                await hospital.reader.open(hospital.requester("ETREAT"), [record])
                self.served += 1
        assert hospital.local_log.waiting == self.served

    async def heal(self) -> list[AccessEntry]:
        self.move_gateway(self.harness.solo)
        self.island.close()
        hospital = self.harness.b
        await DeferredAccesses(hospital.chain, hospital.local_log).commit_all()
        assert hospital.local_log.waiting == 0
        found = patient_queries.accesses_of(self.harness.solo.store.state, self.patient, 1_000)
        return [entry for _, entry in found]

    async def commit(self, sender: Wallet, action: Action) -> None:
        assert (await self.harness.submit(sender, action)).ok

    def next_version(self) -> int:
        entry = queries.record(self.harness.solo.store.state, self.allergy)
        assert entry is not None
        return entry.version + 1

    async def open_emergency(self) -> None:
        builder = self.harness.builder(self.harness.b.clinician)
        self.emergency = builder.new_case(self.patient)
        note = builder.note("why", self.patient, (recipient(self.harness.anna),))
        builder.add(EmergencyOpen(self.emergency, (), note))
        await self.harness.finish(builder)

    async def close_emergency(self) -> None:
        await self.commit(self.harness.b.clinician, EmergencyClose(self.emergency))

    async def restrict(self) -> None:
        builder = self.harness.a.chain.builder()
        builder.amend(self.allergy, self.next_version(), TEXT, self.restricted)
        await self.harness.finish(builder)

    async def retract(self) -> None:
        builder = self.harness.a.chain.builder()
        builder.retract(self.allergy, self.next_version())
        await self.harness.finish(builder)

    async def deny(self) -> None:
        builder = self.harness.builder(self.harness.anna)
        builder.grant_consent(self.patient, self.harness.b.clinician.principal, Provision("deny"))
        await self.harness.finish(builder)

    async def erase(self) -> None:
        case = self.harness.builder(self.harness.anna).new_case(self.patient)
        record = self.random.choice([None, self.allergy, self.own])
        await self.commit(
            self.harness.anna, ErasureRequest(case, None, (record,) if record else ())
        )
        await self.commit(self.staff["administrator"], ErasureApprove(case))

    async def lower_limits(self) -> None:
        proposal = owned(self.random.randbytes(16), self.staff["administrator"].principal)
        lowest = ParameterValue("actions_max", 64), ParameterValue("transaction_weight_max", 1_024)
        administrator = self.staff["administrator"]
        await self.commit(administrator, ProposalOpen(proposal, ParametersChange(lowest)))
        for staff in self.harness.hospitals.staff.values():
            with suppress(Rejected):  # The proposal may have passed already.
                await self.commit(staff["administrator"], ProposalVote(proposal, "for", ()))
        assert self.harness.a.chain.parameters().actions_max == 64

    async def wait(self) -> None:
        self.harness.clock.now_s += self.random.choice([1, 3_600, 86_400])

    CHANGES = (open_emergency, close_emergency, restrict, retract, deny, erase, lower_limits, wait)


async def test_read_of_a_record_that_was_restricted_meanwhile_is_flagged(harness: Harness) -> None:
    partition = Partition(harness, 0)
    await partition.begin()
    await partition.restrict()
    await partition.read()
    flags = {each.records: each.flagged for each in await partition.heal()}
    assert flags == {(partition.allergy,): True, (partition.own,): False}


async def test_lines_with_the_same_id_are_all_committed(harness: Harness) -> None:
    partition = Partition(harness, 0)
    await partition.begin()
    harness.b.local_log.append(harness.b.local_log.pending(EMPTY), harness.clock.now_ms)
    assert len(await partition.heal()) == 4


@pytest.mark.parametrize("seed", range(10))
async def test_every_served_read_reaches_the_chain(harness: Harness, seed: int) -> None:
    partition = Partition(harness, seed)
    await partition.begin()
    for change in partition.random.choices(Partition.CHANGES, k=8):
        with suppress(Rejected):  # An earlier change can rule this one out.
            await change(partition)
        await partition.read()
    assert sum(each.reads for each in await partition.heal()) == partition.served
