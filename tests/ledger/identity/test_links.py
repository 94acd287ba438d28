"""Every action about a patient against every kind of link (invariant 17 of
docs/internals/ledger.md).

A probe acts under the id `x` and returns whether that reached the id `y`. Each probe names the kind
of reach that it needs, and each link lists the kinds that it gives.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from ledger import queries
from ledger.access.hiding import hiding_of, may_name
from ledger.actions import Action
from ledger.identity.persons import survivor
from ledger.ids import emergency_summary, restricted_category
from ledger.records.scopes import revoked_ms, scope_of
from ledger.rules import RULES
from ledger.schema import care, consent, identity
from ledger.schema.discovery import QuestionEntry
from ledger.schema.identity_change import ChangeStep, IdentityApprove, IdentityComplete
from ledger.schema.record import RecordAmend, RecordRetract
from ledger.state import decoded
from node.api.auth.visibility import acts_for
from node.api.routes.patients import linked_ids
from tests.ledger import consent_harness as acts
from tests.ledger.consent_harness import HOSPITAL_A, case_of, consent_of, grant
from tests.ledger.harness import (
    GENERAL,
    DictState,
    Harness,
    digest,
    first_keys,
    join_proposal,
    key,
    merger,
    opening,
    person,
    put,
    record_of,
    recovery,
    registration,
    separation,
)
from tests.support.encryption import hybrid_key

COVERS = frozenset({"covers"})
"""Denials, emergencies and the end of key epochs."""
GOVERNS = COVERS | {"governs"}
HOSPITAL = frozenset({"hospital"})
"""What the hospital of `x` arranges. It reaches its own patients, linked or not."""
MERGED = COVERS | {"merged"}
EQUAL = GOVERNS | MERGED | {"revokes"}
NOTHING: frozenset[str] = frozenset()


class Link(NamedTuple):
    """The steps that link two ids, and what reaches from the first to the second and back.

    In a name, the first letter is the hospital, and an uppercase letter means that it has keys. The
    last step that links anything is the one to undo.
    """

    ids: str
    steps: str
    forward: frozenset[str]
    back: frozenset[str]


LINKS = {
    "merge of two cards": Link("A1 A2", "merge A2 A1", EQUAL, EQUAL),
    "merge without keys": Link("A1 a2", "merge a2 A1", EQUAL, EQUAL),
    "two duplicates": Link("A1 A2", "merge A1 A3, merge A2 A3", EQUAL, EQUAL),
    "merge of a merge": Link("A1 A2", "merge A2 A3, merge A3 A1", EQUAL, EQUAL),
    "feed's merge": Link("a1 a2", "feed a2 a1", MERGED, MERGED),
    "provisional keys": Link("a1 a2", "merge a2 a1, activate a1", MERGED, MERGED),
    "join": Link("A1 b1", "join b1 A1", GOVERNS, NOTHING),
    "join of two cards": Link("A1 B1", "join B1 A1", GOVERNS, NOTHING),
    "join of a merge": Link("A1 b2", "merge b2 b1, join b1 A1", GOVERNS, NOTHING),
    "merge after a join": Link("A1 b2", "join b1 A1, merge b1 b2", GOVERNS, NOTHING),
    "feed after a join": Link("A1 b2", "join b1 A1, feed b2 b1", COVERS, NOTHING),
    "behind a feed": Link("A1 b3", "join b1 A1, merge b3 b2, feed b2 b1", COVERS, NOTHING),
    "confirmed feed": Link("A1 b2", "join b1 A1, feed b2 b1, confirm b2 b1", GOVERNS, NOTHING),
    "merged with the card": Link("A2 B1", "join B1 A1, merge A1 A2", COVERS, NOTHING),
    "card and its survivor": Link("A1 A2", "join b1 A1, merge A1 A2", EQUAL, GOVERNS | MERGED),
    "two joins": Link("B1 B2", "join B1 A1, join B2 A1", NOTHING, NOTHING),
    "recovered card": Link("A1 B1", "join B1 A1, recover A1", COVERS, NOTHING),
    "repeated join": Link("A1 B1", "join B1 A1, recover A1, join B1 A1", GOVERNS, NOTHING),
}


class NoKeysError(Exception):
    """The probe needs a signature from an id without keys."""


class World(Harness):
    def has_keys(self, name: str) -> bool:
        entry = queries.principal(self.state, person(name))
        return entry is not None and bool(entry.signing_keys)

    def tries(self, sender: str, *actions: Action, cosigner: str | None = None) -> bool:
        if not self.has_keys(sender):
            raise NoKeysError
        approvals = [(cosigner, key(cosigner))] if cosigner else []
        return self.submit(sender, *actions, approvals=approvals).ok

    def does(self, sender: str, *actions: Action, cosigner: str | None = None) -> None:
        assert self.tries(sender, *actions, cosigner=cosigner), actions

    def change(self, patient: str, proposal: ChangeStep, *signers: str) -> None:
        """Completes a change at the hospital of `patient`, by silence if agreement is missing."""
        gateway = staff("gateway", patient)
        assert self.approved(gateway, proposal, *filter(self.has_keys, signers)).code == "ok"
        self.pass_time(self.parameters.recovery_wait_ms)
        self.submit(gateway, IdentityComplete(proposal.change))

    def step(self, verb: str, x: str, y: str = "") -> None:
        doctor, name = staff("doctor", x), str(self.height)
        if verb == "merge":
            self.change(x, merger(x, y, doctor))
        elif verb == "feed":
            self.does(staff("gateway", x), merger(x, y, None))
        elif verb == "confirm":
            self.does("auditor-b", IdentityApprove(merger(x, y).change, person("auditor-b")))
        elif verb == "join":
            self.does(y, grant(consent_of(y, doctor, name)))
            self.change(x, join_proposal(x, y, name=name), x, y)
            self.does(y, acts.revoke(consent_of(y, doctor, name)))
        elif verb == "activate":
            assert self.give_keys(doctor, first_keys(x), x).ok
        else:
            assert self.give_keys(doctor, recovery(x, x), x).ok
        self.pass_time(self.parameters.recovery_wait_ms)

    def reads(self, reader: str, y: str) -> bool:
        """Returns whether `reader` may read restricted records, whose category is translated."""
        target = acts.everything(y, restricted_category(person(y)))
        return acts.decision(self, reader, target).permit

    def just_retired(self, y: str) -> bool:
        scope = scope_of(decoded(self.state), person(y))
        return revoked_ms(scope, emergency_summary(person(y))) == self.timestamp_ms


def staff(kind: str, patient: str) -> str:
    return f"{kind}-{patient[0].lower()}"


@cache
def linked(link: Link) -> World:
    world, steps = World(), [each.split() for each in link.steps.split(", ")]
    for name in sorted({name for _, *names in steps for name in names}):
        if name.isupper():
            assert world.register(name, staff("gateway", name)).ok
        else:
            world.does(staff("gateway", name), registration(name))
        if name[0] in "bB":
            world.does("gateway-a", opening(person(name)))
        world.does("gateway-a", put(record_of(name, "note"), name))
    for each in steps:
        world.step(*each)
    return world


def fork(world: World) -> World:
    forked = copy(world)
    forked.state = DictState(world.state.entries)
    return forked


def undo(world: World, link: Link) -> World:
    steps = [each.split() for each in link.steps.split(", ")]
    _, x, y = [each for each in steps if len(each) == 3][-1]
    world.change(x, separation(y, x, actor=staff("doctor", x)))
    return world


Probe = Callable[[World, str, str], bool]
PROBES: dict[str, tuple[Probe, str, list[str]]] = {}


def probe(reach: str, actions: str) -> Callable[[Probe], Probe]:
    return lambda run: PROBES.setdefault(run.__name__, (run, reach, actions.split()))[0]


@probe("governs", "access.log key.grant")
def own_read(world: World, x: str, y: str) -> bool:
    read = acts.access("read", actor=x, patient=y, basis="patient")
    if is_logged := world.tries(x, read):
        world.does("gateway-a", acts.key_grant(acts.logged(world, read)))
    assert world.reads(x, y) == is_logged
    return is_logged


@probe("governs", "consent.grant")
def permission(world: World, x: str, y: str) -> bool:
    world.does(x, grant(consent_of(x, "nurse-b"), categories=[restricted_category(person(x))]))
    return world.reads("nurse-b", y)


@probe("covers", "consent.grant")
def denial(world: World, x: str, y: str) -> bool:
    restricted = [restricted_category(person(x))]
    world.does(x, grant(consent_of(x, "nurse-a"), "deny", categories=restricted))
    return not world.reads("nurse-a", y)


@probe("covers", "consent.grant")
def denial_of_a_category_without_counterpart(world: World, x: str, y: str) -> bool:
    world.does(x, grant(consent_of(x, "nurse-a"), "deny", categories=[acts.IMAGING]))
    is_denied = not acts.decision(world, "nurse-a", acts.everything(y)).permit
    assert world.just_retired(y) == is_denied
    assert world.reads("nurse-a", y)
    return is_denied


def is_hidden(world: World, y: str) -> bool:
    return hiding_of(decoded(world.state), person(y)) is not None


@probe("covers", "discovery.set")
def hiding(world: World, x: str, y: str) -> bool:
    world.does(staff("doctor", x), acts.hide(x))
    return is_hidden(world, y)


@probe("revokes", "discovery.set")
def unhiding(world: World, x: str, y: str) -> bool:
    world.does(y, acts.hide(y))
    is_accepted = world.tries(x, acts.unhide(y))
    assert is_accepted != is_hidden(world, y)
    return is_accepted


@probe("covers", "discovery.answer")
def denial_prevents_a_hit(world: World, x: str, y: str) -> bool:
    """Only the id in use can be a hit, so that one stands in for `y`."""
    world.does(x, grant(consent_of(x, "nurse-a"), "deny"))
    state, nurse = decoded(world.state), person("nurse-a")
    asked = QuestionEntry("hospital-a", nurse, nurse, "ETREAT", (), digest("note"), 0)
    in_use = survivor(state, person(y))
    return not may_name(state, asked, staff("hospital", y), in_use, world.timestamp_ms)


@probe("revokes", "consent.revoke")
def revocation(world: World, x: str, y: str) -> bool:
    world.does(y, grant(consent_of(y, "nurse-a"), "deny"))
    return world.tries(x, acts.revoke(consent_of(y, "nurse-a")))


@probe("revokes", "consent.grant")
def denial_revokes_permission(world: World, x: str, y: str) -> bool:
    world.does(y, grant(consent_of(y, "nurse-b"), categories=[restricted_category(person(y))]))
    world.does(x, grant(consent_of(x, "nurse-b"), "deny"), acts.revoke(consent_of(x, "nurse-b")))
    return not world.reads("nurse-b", y)


@probe("governs", "proxy.appoint")
def proxy(world: World, x: str, y: str) -> bool:
    appointment = acts.appointment("guardian-a", categories=[restricted_category(person(x))])
    world.does(x, appointment, cosigner="guardian-a")
    assert not acts.decision(world, "guardian-a", acts.everything(y)).permit
    return world.reads("guardian-a", y)


@probe("covers", "consent.revoke proxy.revoke key.rotate")
def key_retirement(world: World, x: str, y: str) -> bool:
    world.does(x, grant(consent_of(x, "nurse-b")))
    world.does(x, acts.appointment("guardian-a"), cosigner="guardian-a")
    retired = set()
    for action, approvals in (
        (acts.revoke(consent_of(x, "nurse-b")), []),
        (consent.ProxyRevoke(person(x), person("guardian-a")), []),
        (new_keys(x), [(x, key("new"))]),
    ):
        assert world.submit(x, action, approvals=approvals).code == "ok"
        retired.add(world.just_retired(y))
    (outcome,) = retired
    return outcome


def new_keys(name: str) -> identity.KeyRotate:
    return identity.KeyRotate(person(name), key("new").public, hybrid_key(b"r" * 32), 0)


@probe("governs", "access.request access.decide")
def access_request(world: World, x: str, y: str) -> bool:
    world.does("doctor-b", acts.request("ask", y))
    cited = consent_of(x, "hospital-b")
    return world.tries(x, grant(cited), consent.AccessDecide(case_of(y, "ask"), "permit", cited))


@probe("governs", "access.dispute")
def dispute_by_proxy(world: World, x: str, y: str) -> bool:
    world.does(x, acts.appointment("guardian-a", "consent"), cosigner="guardian-a")
    read = acts.access("read", actor="doctor-a", patient=y, basis="author")
    world.does("doctor-a", read)
    return world.tries("guardian-a", consent.AccessDispute(acts.logged(world, read), digest("why")))


@probe("governs", "careplan.propose careplan.respond goal.report")
def care_plan(world: World, x: str, y: str) -> bool:
    plan = case_of(y, "plan")
    world.does("doctor-a", acts.plan("plan", y))
    if accepted := world.tries(x, care.CarePlanRespond(plan, 1, "accept", None)):
        world.does(x, care.GoalReport(plan, person("report"), digest("progress")))
    return accepted


@probe("covers", "emergency.open emergency.close emergency.review")
def emergency(world: World, x: str, y: str) -> bool:
    world.does("doctor-b", acts.emergency("crash", x))
    summary = acts.everything(y, emergency_summary(person(y)), HOSPITAL_A)
    is_open, expired = acts.decision(world, "doctor-b", summary, "ETREAT").permit, fork(world)
    world.does("doctor-b", care.EmergencyClose(case_of(x, "crash")))
    expired.pass_time(world.parameters.emergency_ms)
    expired.does("auditor-r", care.EmergencyReview(case_of(x, "crash"), "justified", None))
    assert world.just_retired(y) == expired.just_retired(y) == is_open
    return is_open


@probe("covers", "record.amend record.retract careplan.revise")
def denied_writer(world: World, x: str, y: str) -> bool:
    world.does("nurse-a", acts.plan("plan", y))
    world.does(x, grant(consent_of(x, "nurse-a"), "deny"))
    world.does("gateway-a", acts.rotation(1, person(y)))
    note, nurse = record_of(y, "note"), person("nurse-a")
    amendment = RecordAmend(note, 2, GENERAL, 1, digest("new"), digest("key"), nurse)
    (allowed,) = {
        fork(world).tries("gateway-a", amendment),
        world.tries("gateway-a", RecordRetract(note, 2, nurse)),
        world.tries("nurse-a", care.CarePlanRevise(case_of(y, "plan"), 2, digest("new"))),
    }
    return not allowed


@probe("never", "record.put category.open category.rotate consent.grant key.rotate")
def signing_as_the_other_id(world: World, x: str, y: str) -> bool:
    actions = (
        opening(person(y)),
        acts.rotation(1, person(y)),
        put(record_of(y, "diary")),
        grant(consent_of(y, "nurse-b")),
    )
    return any(world.tries(x, each) for each in actions) or (
        world.submit(x, new_keys(y), approvals=[(y, key("new"))]).ok
    )


@probe("hospital", "patient.activate recovery.open patient.merge patient.separate patient.join")
def identity_changes(world: World, x: str, y: str) -> bool:
    doctor, gateway = staff("doctor", x), staff("gateway", x)
    world.does(gateway, registration("invented"))
    proposals = (
        first_keys(y, doctor),
        recovery(y, "thief", doctor),
        merger(y, "invented", doctor),
        separation(y, "invented", actor=doctor),
        join_proposal(y, "invented", doctor),
    )
    return any(world.submit(gateway, each).code != "identity.not_hospital" for each in proposals)


def erases(world: World, y: str) -> bool:
    """Approves every open part of an erasure, and returns whether that erased `y`."""
    for part, _ in list(care.ERASURE.scan(decoded(world.state), person(y))):
        world.tries(staff("auditor", y), care.ErasureApprove(part))
    return scope_of(decoded(world.state), person(y)).erased


@probe("governs", "erasure.request erasure.approve")
def erasure(world: World, x: str, y: str) -> bool:
    world.tries(x, acts.erasure(patient=x))
    return erases(world, y)


@probe("hospital", "erasure.approve erasure.cancel")
def deciding_an_erasure(world: World, x: str, y: str) -> bool:
    asked = acts.erasure(patient=y, record=record_of(y, "note"))
    world.does(y, asked)
    decisions = care.ErasureApprove(asked.erasure), care.ErasureCancel(asked.erasure, None)
    (allowed,) = {fork(world).tries(staff("auditor", x), each) for each in decisions}
    return allowed


@probe("merged", "hold.place hold.lift")
def legal_hold(world: World, x: str, y: str) -> bool:
    asked = acts.erasure(patient=y, record=record_of(y, "note"))
    world.does(staff("admin", x), acts.hold(patient=x))
    is_held = not fork(world).tries(y, asked)
    world.does(staff("admin", x), care.HoldLift(case_of(x, "hold")))
    world.does(y, asked)
    return is_held


WITHOUT_LINKS = {
    "only the author or its custodians act, on one id's keys or records": (
        "record.reseal record.move key.split key.reseal key.inherited share.grant "
        "source.put source.erase"
    ),
    "the case names who may act": (
        "access.resolve reader.introduce erasure.attest identity.approve identity.cancel "
        "identity.complete identity.overrule"
    ),
    "it concerns only the sender's own id": "proxy.name",
    "no existing patient is concerned": (
        "patient.register principal.enroll key.lease lease.delegate organization.rekey "
        "principal.block custodians.name custodians.approve handover.offer handover.accept "
        "discovery.ask discovery.close"
    ),
}
"""The actions that have no probe, by the reason why."""


def test_every_action_is_classified() -> None:
    unrelated = ("goods", "quality", "stock", "consortium")
    actions = {it.__struct_config__.tag for it in RULES if not it.__module__.endswith(unrelated)}
    probed = {each for _, _, tags in PROBES.values() for each in tags}
    assert actions - probed == set(" ".join(WITHOUT_LINKS.values()).split())


@pytest.mark.parametrize("is_undone", [False, True], ids=["linked", "undone"])
@pytest.mark.parametrize("link", LINKS.values(), ids=LINKS)
@pytest.mark.guarantee("G15", "P50")
def test_action_reaches_exactly_what_the_link_allows(link: Link, is_undone: bool) -> None:
    world = undo(fork(linked(link)), link) if is_undone else linked(link)
    first, second = link.ids.split()
    always = HOSPITAL if first[0].lower() == second[0].lower() else NOTHING
    wrong = []
    for x, y, given in ((first, second, link.forward), (second, first, link.back)):
        for name, (run, reach, _) in PROBES.items():
            with suppress(NoKeysError):
                if run(fork(world), x, y) != (reach in (always if is_undone else always | given)):
                    wrong.append((name, x, y))
    assert not wrong


@pytest.mark.parametrize("name", [name for name, it in LINKS.items() if "governs" in it.forward])
def test_undoing_ends_what_was_decided_while_linked(name: str) -> None:
    world, (x, y) = fork(linked(LINKS[name])), LINKS[name].ids.split()
    assert permission(world, x, y)
    assert proxy(world, x, y)
    read = acts.access("read", actor=x, patient=y, basis="patient")
    world.does(x, read)
    late = acts.key_grant(acts.logged(world, read))
    world.does("gateway-a", acts.rotation(1, person(y)))
    world.does(x, acts.erasure(patient=x))
    undo(world, LINKS[name])
    assert not erases(world, y)
    assert not any(world.reads(each, y) for each in (x, "nurse-b", "guardian-a"))
    assert world.submit("gateway-a", late).code == "access.basis_not_active"
    written = world.submit("gateway-a", replace(put(record_of(y, "later")), epoch=1))
    assert written.code == "category.epoch_not_current"


def test_only_one_module_reads_links() -> None:
    root = Path(__file__).parents[3]
    packages = {each.parent for each in root.glob("*/__init__.py")} - {root / "tests"}
    readers = {
        path.relative_to(root).as_posix()
        for package in packages
        for path in package.rglob("*.py")
        if re.search("PATIENT_LINKS|patient-links/", path.read_text())
    }
    assert readers == {"ledger/schema/person.py", "ledger/identity/links.py"}


@pytest.mark.parametrize("is_undone", [False, True])
@pytest.mark.parametrize("name", LINKS)
def test_the_api_shows_a_patient_exactly_the_governed_ids(name: str, *, is_undone: bool) -> None:
    link = LINKS[name]
    world = undo(fork(linked(link)), link) if is_undone else linked(link)
    first, second = link.ids.split()
    for x, y, reach in ((first, second, link.forward), (second, first, link.back)):
        if world.has_keys(x):
            governs, at_ms = "governs" in reach and not is_undone, world.timestamp_ms
            assert acts_for(world.state, person(x), person(y), at_ms, "read") == governs
            found = {it.id: it.status for it in linked_ids(decoded(world.state), person(x), at_ms)}
            assert (found.get(person(y)) == "governed") == governs
            assert person(y) in found or is_undone or "covers" not in reach


@pytest.mark.parametrize("reader", ["nurse-a", "guardian-a"])
@pytest.mark.parametrize("is_restricted", [False, True])
def test_the_general_category_covers_a_later_join(reader: str, *, is_restricted: bool) -> None:
    """The other hospital cannot expose restricted records by calling them general."""
    world = World()
    theirs = restricted_category(person("b1")) if is_restricted else person("their general")
    assert world.register("A1", "gateway-a").ok
    world.does("gateway-b", replace(registration("b1"), category=theirs))
    world.does("A1", grant(consent_of("A1", "nurse-a"), categories=[GENERAL]))
    world.does("A1", acts.appointment("guardian-a", categories=[GENERAL]), cosigner="guardian-a")
    world.step("join", "b1", "A1")
    for category, expected in ((theirs, not is_restricted), (acts.IMAGING, False)):
        target = acts.everything("b1", category, acts.HOSPITAL_B)
        assert acts.decision(world, reader, target).permit == expected
