"""Actions that several of the gateway's HTTP tests perform."""

from pathlib import Path

from client.wallets.wallet import save_wallet
from ledger.ids import new_case_id
from ledger.records.erasure_requests import is_partly_held
from ledger.schema.care import ERASURE, ErasureApprove, ErasureRequest
from ledger.schema.consortium import (
    ProposalVote,
    Subject,
)
from ledger.schema.record import RECORD
from ledger.state import ScannedState
from testnet.state import PASSPHRASE, Testnet, TestnetNode, save_testnet
from tests.cli.member_commands import FAST
from tests.gateway.harness import SECRET
from tests.gateway.http.decision_table import Person
from tests.gateway.http.harness import (
    Harness,
    Hospital,
    Reply,
)
from tests.support.randomness import random_bytes


def record_of(harness: Harness, patient: bytes) -> bytes:
    """Returns the patient's most recently written record."""
    listed = RECORD.page(harness.solo.store.state, patient, 100)
    return max(listed, key=lambda each: each[1].timestamp_ms)[0]


async def read(hospital: Hospital, record: bytes, query: str = "") -> Reply:
    """Sends the request of `medlock record get` as `hospital`'s clinician, to its own node."""
    assert not hospital.staff["clinician"].organization_keys, "the wallet has no organization key"
    return await hospital.get(f"{hospital.runner.url}/v1/records/{record.hex()}/content{query}")


async def vote(harness: Harness, subject: Subject) -> None:
    """Has the two other members approve a proposal about hospital B."""
    voters = [
        harness.hospitals.staff[each]["administrator"] for each in ("hospital-a", "wholesaler")
    ]
    builder = harness.builder(voters[0])
    proposal = builder.open_proposal(subject)
    await harness.finish(builder)
    for voter in voters:
        await harness.submit(voter, ProposalVote(proposal, "for"))


async def erase(
    harness: Harness, pseudonym: bytes, record: bytes | None = None, category: bytes | None = None
) -> bytes:
    """Erases one record, a category, or all of a patient's data. Returns the erasure's id."""
    case = new_case_id(pseudonym, random_bytes(16), pseudonym)
    await harness.submit(
        harness.wallet(pseudonym), ErasureRequest(case, category, (record,) if record else ())
    )
    await approve_parts(harness, case)
    return case


async def approve_parts(harness: Harness, erasure: bytes) -> None:
    """Approves the parts of a request under the requester's ID until all have ended or are held."""
    while parts := [
        part
        for part, entry in ERASURE.scan(harness.solo.store.state, erasure[:16])
        if entry.request == erasure
        and entry.ended_ms is None
        and not is_partly_held(ScannedState(harness.solo.store.state), erasure[:16], entry)
    ]:
        await harness.submit(harness.a.staff["administrator"], ErasureApprove(parts[0]))


def save_wallets(path: Path, harness: Harness, people: list[Person]) -> None:
    """Saves the people's wallets in the layout of a test network."""
    genesis = harness.hospitals.genesis
    names = tuple(each.id for each in genesis.members)
    node = TestnetNode("hospital-a", "hospital-a", "hospital", harness.a.runner.url, "")
    network = (genesis.chain_id, genesis.hash.hex(), None, 0, names, (node,))
    save_testnet(Testnet(path, *network))
    (path / "wallets").mkdir()
    (path / "wallets" / PASSPHRASE).write_bytes(SECRET)
    for each in people:
        file = path / "wallets" / f"{each.name}.wallet"
        save_wallet(file, each.wallet, SECRET, random_bytes, FAST)


async def transfer(harness, patient, builder=None):
    own = builder or harness.builder(harness.a.staff["clinician"])
    reason = own.note("Needs a stroke unit", patient, (harness.b.gateway.chain.recipient,))
    consent = own.transfer(patient, "hospital-b", reason)
    if builder is None:
        await harness.finish(own)
    return consent
