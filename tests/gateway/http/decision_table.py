"""A set of callers, and the ledger's decisions on what each may read about one patient."""

from dataclasses import dataclass
from typing import cast

from client.builder import Provision
from client.wallets.wallet import Wallet
from ledger.access import patient_queries
from ledger.access.decision import Actor, Decision
from ledger.ids import organization_owner
from ledger.schema.consent import AccessedContent, AccessEntry
from ledger.schema.fields import Purpose
from tests.gateway.harness import RecordingLog, repeated_entry
from tests.gateway.http.harness import Harness, Hospital, transaction
from tests.gateway.http.sample_resources import resources

MARK = "CANARYxx"
"""A marker in every record. It is also valid base64, for use in a Binary."""
PURPOSES: tuple[Purpose, ...] = ("TREAT", "HRESCH")


@dataclass(frozen=True)
class Person:
    """A caller at a hospital's node."""

    name: str
    hospital: Hospital
    wallet: Wallet

    @property
    def kind(self) -> str:
        return self.wallet.kind


@dataclass
class Table:
    """Liz's records at hospital A. She permits research by A and B, but not by A's clinician."""

    harness: Harness
    liz: bytes
    people: list[Person]
    seen: bytes = b""

    def new_accesses(self) -> list[AccessEntry]:
        """Returns the accesses logged since the last call."""
        state = self.harness.solo.store.state
        found = patient_queries.accesses_of(state, self.liz, 10_000, self.seen)
        if found:
            self.seen = found[-1][0]
        new = [entry for _, entry in found if entry.deferred is None or entry.had_no_quorum]
        for each in (self.harness.a, self.harness.b):
            lines = cast("RecordingLog", each.gateway.local_log).repeated
            new += [repeated_entry(self.harness.solo, line) for line in lines]
            lines.clear()
        return new

    def decision(self, person: Person, record: bytes, purpose: Purpose) -> Decision:
        """Returns the ledger's decision for this read."""
        state, wallet = self.harness.solo.store.state, person.wallet
        target = patient_queries.target(state, record)
        assert target is not None
        actor = Actor(wallet.principal, wallet.organization)
        at_ms = self.harness.a.gateway.chain.next_block_ms()
        return patient_queries.decision(state, actor, target, purpose, at_ms)

    def is_permitted(self, person: Person, record: bytes, purpose: Purpose) -> bool:
        return self.decision(person, record, purpose).permit

    def is_logged(self, person: Person, record: bytes, purpose: Purpose) -> bool:
        """Returns whether this read was logged since the last call. Asserts that all new accesses
        are this person's, with the basis from the ledger's decision."""
        found = self.new_accesses()
        decision = self.decision(person, record, purpose)
        entry = (person.wallet.principal, purpose, decision.basis, decision.cited)
        assert {(each.actor, each.purpose, each.basis, each.cited) for each in found} <= {entry}
        target = patient_queries.target(self.harness.solo.store.state, record)
        assert target is not None
        whole = AccessedContent(target.category, target.author)
        covers = [record in (each.records or (record,)) for each in found if whole in each.contents]
        assert any(covers) == bool(found), "a different record was read"
        return bool(found)


async def decision_table(harness: Harness) -> Table:
    """Registers Liz with a record of each type."""
    person, *others = resources(MARK)
    number = {"identifier": [{"system": "urn:hospital-a", "value": "Liz-1"}]}
    reply = await harness.a.post("", transaction(person | number, *others))
    assert reply.status == 200, reply.body
    liz = bytes.fromhex(reply.document["entry"][0]["response"]["location"].split("/")[1][:32])
    wallet = harness.wallet(liz)
    await harness.grant(wallet, purposes=("HRESCH",))
    builder = harness.builder(wallet)
    builder.grant_consent(liz, organization_owner("hospital-a"), Provision(purposes=("HRESCH",)))
    denied = harness.a.staff["clinician"].principal
    builder.grant_consent(liz, denied, Provision("deny", purposes=("HRESCH",)))
    await harness.finish(builder)
    people = [
        Person(f"{each.member}-{kind}", each, wallet)
        for each in (harness.a, harness.b)
        for kind, wallet in each.staff.items()
    ]
    return Table(harness, liz, people)
