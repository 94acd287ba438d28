"""Events that give an insider authority over a patient, or over a linked ID, and take it away."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, get_args

from msgspec.structs import replace

from client.builder import Provision, ProxyScope
from client.wallets.wallet import Wallet, card, new_wallet
from ledger.schema.consent import ACCESS_REQUEST, ProxyRevoke
from ledger.schema.discovery import DiscoveryAnswer, DiscoveryAsk, DiscoverySet, Hit
from ledger.schema.fields import Permission
from ledger.schema.identity import PRINCIPAL
from ledger.schema.identity_change import PatientJoin
from ledger.schema.person import PatientSeparate
from ledger.schema.recovery import RecoveryOpen
from tests.fuzz.rights import Join
from tests.fuzz.scenario import WEEK_S, A, B, Scenario
from tests.gateway.harness import HOUR_MS


async def former_proxy(scenario: Scenario, ending: str) -> None:
    """The insider is Liz's proxy for everything, until the appointment ends."""
    harness, liz = scenario.harness, scenario.liz
    proxy = scenario.become(await scenario.register_with_card(A))

    async def appoint(scope: ProxyScope) -> None:
        builder = harness.builder(liz)
        builder.appoint_proxy(card(proxy), proxy.signing_key, scope, new=False)
        await harness.finish(builder)

    await appoint(ProxyScope(get_args(Permission), valid_until_ms=harness.clock.now_ms + HOUR_MS))
    await scenario.use_authority(liz.principal)
    if ending == "dismissed":
        await harness.submit(liz, ProxyRevoke(liz.principal, proxy.principal))
    elif ending == "narrowed":
        await appoint(ProxyScope(("care",)))
    else:
        await scenario.wait(HOUR_MS // 1_000 + 1)
    await scenario.end_authority()


async def wrong_join(scenario: Scenario, ending: str) -> None:
    """Hospital B joins a stranger to the insider's card. Then it undoes that, or hospital A
    recovers the card, whose new keys the insider gets as well."""
    mine = scenario.become(await scenario.register_with_card(A))
    stranger = await scenario.register_without_keys(B)
    await _treat(scenario, stranger)
    await _join(scenario, stranger, mine)
    await scenario.use_authority(mine.principal)
    await scenario.approve_erasures()
    if ending == "undone":
        await _undo(scenario, stranger)
    else:
        await _recover(scenario, mine, A)
    await scenario.end_authority()


async def liz_joins(scenario: Scenario, *, two_cards: bool) -> None:
    """Hospital B joins its ID for Liz to her card."""
    second = [await scenario.register_with_card(B)] if two_cards else []
    guest = second[0].principal if second else await scenario.register_without_keys(B)
    await _treat(scenario, guest)
    async with _without_denial(scenario):
        await _join(scenario, guest, scenario.liz, *second)


async def undo_joins(scenario: Scenario) -> None:
    for each in list(scenario.rights.joins):
        await _undo(scenario, each)


async def second_card_taken(scenario: Scenario) -> None:
    """Hospital B joins Liz's second card to her first, and then recovers it for the insider."""
    second = await scenario.register_with_card(B)
    async with _without_denial(scenario):
        await _join(scenario, second.principal, scenario.liz, second)
        await _recover(scenario, second, B)
    await scenario.use_authority(second.principal)
    await scenario.end_authority()


async def transfer(scenario: Scenario) -> None:
    """A clinician of hospital A transfers Liz and the patient without keys to hospital B."""
    harness, keyless = scenario.harness, scenario.patients[1]
    builders = []
    for patient in (scenario.liz.principal, keyless):
        builder = harness.builder(scenario.hospitals.staff[A]["clinician"])
        reason = builder.note("Stroke", patient, (harness.b.gateway.chain.recipient,))
        builder.transfer(patient, B, reason)
        builders.append(builder)
    is_liz_shared, is_keyless_shared = await scenario.try_all(builders)
    assert is_keyless_shared
    _share(scenario, keyless, 14)
    if is_liz_shared:
        _share(scenario, scenario.liz.principal, 14)


async def sign_at_desk(scenario: Scenario, *, is_approved: bool) -> None:
    """The patient without keys signs a form at hospital B."""
    harness, staff, keyless = scenario.harness, scenario.hospitals.staff, scenario.patients[1]
    builder = harness.builder(staff[B]["clinician"])
    note = builder.note("Form 7, passport", keyless, (harness.a.gateway.chain.recipient,))
    request = builder.request_access(keyless, ("TREAT",), note=note, signed=True)
    await harness.finish(builder)
    if is_approved:
        builder = harness.builder(staff[A]["auditor"])
        builder.approve_signed(request, ACCESS_REQUEST.get(scenario.state, request))
        await harness.finish(builder)
        _share(scenario, keyless, 90)


async def find(scenario: Scenario) -> None:
    """Both hospitals turn finding on. A clinician of hospital B, who is the insider if possible,
    finds the patient without keys and leaves a second question open. Liz visits hospital A."""
    harness, staff, keyless = scenario.harness, scenario.hospitals.staff, scenario.patients[1]
    for member in (A, B):
        turned_on = DiscoverySet(staff[member]["service"].author, True)
        await harness.submit(staff[member]["administrator"], turned_on)
    subject = {"reference": f"Patient/{scenario.liz.principal.hex()}"}
    visit = {"status": "finished", "class": {"code": "AMB"}, "subject": subject}
    assert (
        await harness.a.post("/Encounter", {"resourceType": "Encounter", **visit})
    ).status == 201
    is_insider = (scenario.role.kind, scenario.role.member) == ("clinician", B)
    clinician = scenario.me if is_insider else staff[B]["clinician"]
    asking = harness.b.gateway.chain.builder()
    questions = [asking.new_id(), asking.new_id()]
    for question in questions:
        note = asking.note("Who?", question, (harness.a.gateway.chain.recipient,))
        asking.add(DiscoveryAsk(question, clinician.principal, "ETREAT", (A,), note))
    await harness.finish(asking)
    answering = harness.a.gateway.chain.builder()
    answering.add(DiscoveryAnswer(questions[0], (Hit(keyless, "certain"),)))
    is_hidden = scenario.is_hidden(keyless)
    assert await scenario.try_all([answering]) == [not is_hidden]


async def hide(scenario: Scenario) -> None:
    """Liz hides, and a clinician of hospital A hides the patient without keys."""
    clinician, liz = scenario.hospitals.staff[A]["clinician"], scenario.liz
    for sender, patient in ((liz, liz.principal), (clinician, scenario.patients[1])):
        await scenario.harness.submit(sender, DiscoverySet(patient, False))
        scenario.hidden.add(patient)


def _share(scenario: Scenario, patient: bytes, days: int) -> None:
    until_ms = scenario.harness.solo.store.tip().header.timestamp_ms + days * 24 * HOUR_MS
    scenario.rights.shared[patient] = max(until_ms, scenario.rights.shared.get(patient, 0))


@asynccontextmanager
async def _without_denial(scenario: Scenario) -> AsyncIterator[None]:
    """Suspends Liz's denial, because a hospital that she denies cannot approve identity changes."""
    if is_denying := "deny" in scenario.rights.consents:
        await scenario.toggle("deny")
    yield
    if is_denying:
        await scenario.toggle("deny")


async def _treat(scenario: Scenario, patient: bytes) -> None:
    scenario.protect(patient)
    for member, category in ((B, "summary"), (B, "restricted"), (A, "general")):
        await scenario.write(member, patient, category)


async def _join(scenario: Scenario, patient: bytes, into: Wallet, *second: Wallet) -> None:
    harness, staff = scenario.harness, scenario.hospitals.staff[B]
    builder, proposer = harness.builder(into), staff["clinician"].principal
    permission = builder.grant_consent(into.principal, proposer, Provision())
    await harness.finish(builder)
    builder = harness.builder(staff["service"])
    change = builder.new_case(patient)
    builder.add(PatientJoin(change, proposer, into.principal, ()))
    builder.approve_change(change, staff["auditor"])
    for each in (into, *second):
        builder.approve_by(each.principal, each.signing_key)
    await harness.finish(builder)
    wait_ms = scenario.hospitals.genesis.parameters.recovery_wait_ms
    others_ms = 0 if second else harness.clock.now_ms + wait_ms
    scenario.rights.joins[patient] = Join(into.principal, B, others_ms)
    await harness.revoke(into, permission)


async def _undo(scenario: Scenario, patient: bytes) -> None:
    staff = scenario.hospitals.staff[B]
    builder = scenario.harness.builder(staff["clinician"])
    change = builder.new_case(scenario.rights.joins.pop(patient).card)
    builder.add(PatientSeparate(change, staff["clinician"].principal, patient, ()))
    builder.approve_change(change, staff["auditor"])
    await scenario.harness.finish(builder)


async def _recover(scenario: Scenario, lost: Wallet, member: str) -> None:
    """Has `member` replace the keys of the card `lost` with keys that the insider holds."""
    staff = scenario.hospitals.staff[member]
    fresh = new_wallet("patient", None, scenario.hospitals.random)
    keys = card(scenario.become(replace(fresh, principal=lost.principal)))
    builder = scenario.harness.builder(staff["clinician"])
    change, proposer = builder.new_case(keys.id), staff["clinician"].principal
    builder.add(RecoveryOpen(change, proposer, keys.signing_key, keys.encryption_key))
    builder.approve_by(keys.id, fresh.signing_key)
    builder.approve_change(change, staff["auditor"])
    await scenario.harness.finish(builder)
    await scenario.wait(WEEK_S)
    entry = PRINCIPAL.get(scenario.state, keys.id)
    assert entry is not None
    assert entry.encryption_key == keys.encryption_key


EVENTS: Final[Mapping[str, Callable[[Scenario], Awaitable[None]]]] = {
    "permit": partial(Scenario.toggle, effect="permit"),
    "deny": partial(Scenario.toggle, effect="deny"),
    "week": partial(Scenario.wait, seconds=WEEK_S),
    "proxy_dismissed": partial(former_proxy, ending="dismissed"),
    "proxy_narrowed": partial(former_proxy, ending="narrowed"),
    "proxy_expired": partial(former_proxy, ending="expired"),
    "wrong_join_undone": partial(wrong_join, ending="undone"),
    "joined_card_recovered": partial(wrong_join, ending="recovered"),
    "join": partial(liz_joins, two_cards=False),
    "two_cards": partial(liz_joins, two_cards=True),
    "undo": undo_joins,
    "transfer": transfer,
    "find": find,
    "hide": hide,
    "form_signed": partial(sign_at_desk, is_approved=False),
    "form_approved": partial(sign_at_desk, is_approved=True),
    "second_card_taken": second_card_taken,
}
