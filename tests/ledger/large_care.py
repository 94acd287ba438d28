"""Makes one patient's entries and the consortium's proposals as large as the rules allow."""

from collections.abc import Iterable, Iterator
from itertools import count, product
from typing import Any, Final, get_args

from msgspec.structs import replace

from chain.card import CARD_PRINCIPALS_MAX, Card
from chain.transaction import APPROVALS_MAX
from client import endpoints
from client.wallets.wallet import new_wallet
from ledger.actions import Action
from ledger.governance.rates import PROPOSALS
from ledger.ids import emergency_summary, new_consent_id, organization_owner
from ledger.schema import care, consent
from ledger.schema.consent import ACTIVE_CONSENTS_MAX
from ledger.schema.consortium import OrganizationRemove, ProposalOpen
from ledger.schema.discovery import DiscoverySet
from ledger.schema.fields import ACCESSED_RECORDS_MAX, CATEGORIES_MAX, Period, Purpose
from ledger.schema.identity import PrincipalEnroll
from ledger.schema.identity_change import IdentityComplete
from ledger.schema.person import LINKS_MAX
from ledger.schema.record import RecordAmend, RecordRetract
from ledger.schema.succession import HANDOVER_KEYS_MAX, LOSS_MAX, KeyRange
from tests.ledger import consent_harness as build
from tests.ledger import governance_harness as governance
from tests.ledger.consent_harness import ANNA, case_of
from tests.ledger.desk_harness import signed, transfer
from tests.ledger.harness import (
    ENCRYPTION,
    GENERAL,
    Harness,
    digest,
    key,
    merger,
    opening,
    person,
    principal,
    put,
    record_of,
    recovery,
    registration,
    separation,
)
from tests.ledger.supply.harness import ROLES
from tests.support.randomness import rng

HOME, CLINIC = "hospital", "c" * 32
AUTHOR, READER = organization_owner(HOME), f"{CLINIC} 1"
DUPLICATES: Final = [f"duplicate {each}" for each in range(LINKS_MAX)]
OTHERS: Final = [f"other {each}" for each in range(99)]
CATEGORIES: Final = [GENERAL, *(person(f"{each}") for each in range(ACCESSED_RECORDS_MAX - 1))]
CATEGORIES[-2] = build.SUMMARY  # The only category that the duplicates' denials do not cover.
RECORDS: Final = [record_of("anna", each.hex()) for each in CATEGORIES]
SCOPE: Final = CATEGORIES[:CATEGORIES_MAX]
PERMIT: Final = new_consent_id(ANNA, organization_owner(CLINIC), bytes(16))
CRASH, PLAN, HOLD = (case_of("anna", each) for each in ("crash", "plan", "hold 0"))
VOTES_NEEDED: Final = 6


def largest_card(name: str) -> Card:
    """Returns a card with the longest name and keys, and the most principals and addresses."""
    wallet = new_wallet("service", name, rng.randbytes)
    hybrid, card = wallet.encryption_keys[0].public, governance.card_of(name)
    staff = [principal(f"{name} {each}", "clinician") for each in range(1, CARD_PRINCIPALS_MAX)]
    principals = tuple(replace(it, encryption_key=hybrid) for it in (card.principals[0], *staff))
    assert card.node is not None
    node = replace(card.node, addresses=tuple(f"{'host.' * 49}{it}:7000" for it in "abcd"))
    return replace(card, name="𐐷" * 32, encryption_key=hybrid, principals=principals, node=node)


def removal(name: str) -> ProposalOpen:
    """Returns the largest proposal to remove the patient's hospital."""
    lost = (KeyRange(1, 1),) * HANDOVER_KEYS_MAX
    return ProposalOpen(person(name), OrganizationRemove(HOME, CLINIC, "x" * LOSS_MAX, lost))


class LargeCare:
    """Builds the state on `chain`, which has the members of `SupplyHarness`."""

    def __init__(self, chain: Harness) -> None:
        self.chain = chain
        self.accesses: list[bytes] = []
        self._numbers = count()

    def submit(self, sender: str, actions: Iterable[Action]) -> None:
        """Commits one block with a transaction for each action, which must succeed."""
        execution = self.chain.commit(*(self.chain.prepared(sender, each) for each in actions))
        assert all(each.ok for each in execution.results), set(execution.results)

    def decide(self, proposal: ProposalOpen, *first: str) -> None:
        voters = [*first, *(f"{each}-admin" for each in ROLES if each != HOME)]
        assert governance.decide(self.chain, proposal, voters[:VOTES_NEEDED]).ok

    def build(self) -> None:
        self.decide(governance.change("transfers", transfer_days=90))
        self.decide(governance.joining("admission", largest_card(CLINIC)))
        self.decide(governance.removal("validator", HOME, forced=True), f"{CLINIC} admin")
        card, names = largest_card("candidate"), map(str, range(PROPOSALS.most - 2))
        self.submit(f"{HOME}-admin", [governance.joining(each, card) for each in names])
        self.submit(f"{HOME}-admin", [removal("removal")])
        for name in ("anna", *DUPLICATES, *OTHERS):
            assert self.chain.register(name, f"{HOME}-service").ok
        self.submit(f"{HOME}-service", [opening(ANNA, each) for each in CATEGORIES[1:]])
        self.submit(
            f"{HOME}-service", map(put, RECORDS, map(bytes.hex, RECORDS), CATEGORIES, strict=False)
        )
        self._fill_cases()
        self._fill_consents()
        self.submit(f"{HOME}-service", [build.rotation(1)])  # The merges ended the first epoch.

    def _fill_cases(self) -> None:
        chain, reads = self.chain, [self.read("first"), self.read("second")]
        self.submit("anna", [build.grant(PERMIT)])
        self.submit(READER, reads)
        self.accesses = [build.logged(chain, each) for each in reads]
        self.submit("anna", [consent.AccessDispute(self.accesses[0], digest("why"))])
        self.submit(f"{HOME}-service", [build.key_grant(self.accesses[0])])
        self.submit(READER, [build.request("please", categories=SCOPE)])
        self.submit(READER, [build.emergency("crash")])
        summary = {"category": emergency_summary(ANNA), "author": AUTHOR, "cited": CRASH}
        urgent = build.access(
            "urgent", actor=READER, purpose="ETREAT", basis="emergency", **summary
        )
        self.submit(READER, [urgent])
        self.submit(f"{HOME}-service", [registration("otto")])
        self.submit(READER, [signed()])
        to_clinic = person("otto") + organization_owner(CLINIC) + bytes(16)
        self.submit(f"{HOME}-nurse", [replace(transfer(), consent=to_clinic)])
        self.submit(f"{HOME}-admin", [DiscoverySet(AUTHOR, True)])
        self.submit(f"{CLINIC} admin", [DiscoverySet(organization_owner(CLINIC), True)])
        asked = build.question(actor=f"{HOME}-nurse", members=(CLINIC,))
        self.submit(f"{HOME}-service", [asked])
        for each in OTHERS:
            opener = f"opener of {each}"
            enroll = PrincipalEnroll(person(opener), "clinician", key(opener).public, ENCRYPTION)
            self.submit(f"{CLINIC} admin", [enroll])
            self.submit(opener, [build.emergency("crash", each)])
        self.submit(READER, [care.EmergencyClose(case_of(OTHERS[0], "crash"))])
        revision = care.CarePlanRevise(PLAN, 2, digest("revised"))
        self.submit(f"{HOME}-nurse", [build.plan("plan"), revision])
        accepted = care.CarePlanRespond(PLAN, 2, "accept", None)
        self.submit("anna", [accepted, care.GoalReport(PLAN, bytes(16), digest("goal"))])
        self.submit("anna", [build.erasure(category=CATEGORIES[-1])])
        held = enumerate(CATEGORIES[: care.ACTIVE_HOLDS_MAX])
        self.submit(f"{HOME}-admin", [build.hold(f"hold {n}", category=it) for n, it in held])
        for name in ("anna", *DUPLICATES):
            proxy = build.appointment("proxy", categories=SCOPE, new=name == "anna")
            assert chain.submit(name, proxy, approvals=[("proxy", key("proxy"))]).ok
        lost = recovery("anna", "phone", f"{HOME}-nurse")
        assert chain.give_keys(f"{HOME}-nurse", lost, "phone").ok

    def _fill_consents(self) -> None:
        """Gives each merged id the most denials, all of which one access decision considers."""
        nurse, grantees = f"{HOME}-nurse", (organization_owner(CLINIC), person(READER))
        numbers, ever = range(1, ACTIVE_CONSENTS_MAX), Period(0, 2**47)
        for name in ("anna", *DUPLICATES):
            ids = [
                new_consent_id(person(name), it, person(f"{n}"))
                for it, n in product(grantees, numbers)
            ]
            scope: dict[str, Any] = {"purposes": get_args(Purpose), "categories": SCOPE}
            self.submit(name, [build.grant(it, "deny", data_period=ever, **scope) for it in ids])
        for number, name in enumerate(DUPLICATES):
            merge, agreeing = merger(name, "anna", nurse), ["anna", *DUPLICATES[: number + 1]]
            assert self.chain.approved(nurse, merge, *agreeing[1:APPROVALS_MAX]).ok
            for each in (agreeing[0], *agreeing[APPROVALS_MAX:]):
                self.submit(each, [IdentityComplete(merge.change)])

    def read(self, name: str) -> consent.AccessLog:
        """Returns an access to the most records, each in another category."""
        return build.access(name, *RECORDS, actor=READER, cited=PERMIT)

    def moves(self) -> list[tuple[str, Action]]:
        """Returns senders with actions that read the large entries. Some of them are rejected."""
        name, nurse, admin = f"move {next(self._numbers)}", f"{HOME}-nurse", f"{HOME}-admin"
        own = build.access(name, *RECORDS, actor=nurse, basis="author")
        duplicate, reviewed = rng.choice(DUPLICATES), case_of(OTHERS[0], "crash")
        new_record, record = record_of(OTHERS[0], name), rng.choice(RECORDS)
        return [
            (READER, self.read(name)),
            (nurse, own),
            (f"{HOME}-service", put(new_record, name)),
            (f"{HOME}-service", RecordAmend(RECORDS[0], 2, GENERAL, 1, digest(name), digest(name))),
            (f"{HOME}-service", RecordRetract(record, 2)),
            (f"{HOME}-service", build.rotation(2)),
            (nurse, separation(duplicate, "anna", actor=nurse, name=name)),
            (nurse, merger("anna", OTHERS[1], nurse, name)),
            (nurse, merger(OTHERS[2], OTHERS[3], nurse, name)),
            (nurse, build.emergency(name)),
            (READER, build.emergency(name, OTHERS[0])),
            (READER, care.EmergencyClose(CRASH)),
            (f"{HOME}-auditor", care.EmergencyReview(reviewed, "justified", None)),
            (f"{HOME}-auditor", consent.AccessResolve(self.accesses[0], "justified", None)),
            (f"{HOME}-service", build.key_grant(self.accesses[1], CATEGORIES[-2])),
            ("proxy", build.grant(build.consent_of("anna", READER, name), categories=SCOPE)),
            ("anna", build.revoke(PERMIT)),
            (nurse, build.hide(duplicate)),
            ("anna", build.unhide("anna")),
            ("anna", consent.AccessDispute(self.accesses[1], None)),
            ("anna", consent.AccessDecide(case_of("anna", "please"), "deny", None)),
            ("anna", build.erasure(name, record=RECORDS[-2])),
            ("anna", consent.ProxyName(person("proxy"), digest(name))),
            ("anna", consent.ProxyRevoke(ANNA, person("proxy"))),
            (admin, care.ErasureApprove(case_of("anna", "erasure"))),
            (admin, care.HoldLift(HOLD)),
            (admin, build.hold(name)),
            (admin, build.hold(name, OTHERS[0])),
            (admin, governance.change(name, term_blocks=5)),
            ("carrier-admin", governance.vote(f"{rng.randrange(PROPOSALS.most - 2)}")),
        ]

    def remove_hospital(self) -> None:
        """Makes the clinic the successor of the patient's hospital."""
        self.decide(removal("final"), f"{CLINIC} admin")
        governance.hand_over(self.chain, person("final"), HOME, CLINIC)

    def requests(self) -> Iterator[tuple[endpoints.Endpoint[Any], list[str], dict[str, str]]]:
        """Yields each endpoint about patients or the consortium, with its path and query."""
        anna, reader = ANNA.hex(), {"actor": person(READER).hex()}
        arguments = {
            "/v1/patients/": [[anna, GENERAL.hex(), AUTHOR.hex()]],
            "/v1/records/": [[RECORDS[0].hex()]],
            "/v1/consents/": [[PERMIT.hex()]],
            "/v1/emergencies/": [[CRASH.hex()]],
            "/v1/identity-changes/": [[merger(DUPLICATES[-1], "anna").change.hex()]],
            "/v1/careplans/": [[PLAN.hex()]],
            "/v1/principals/": [[person("proxy").hex()], [person(READER).hex()]],
            "/v1/organizations": [[HOME], [CLINIC]],
            "/v1/members": [[]],
            "/v1/discovery/": [[]],
            "/v1/proposals": [[person(each).hex()] for each in ("admission", "removal", "0")],
        }
        declared = [it for it in vars(endpoints).values() if isinstance(it, endpoints.Endpoint)]
        for endpoint, (prefix, paths) in product(declared, arguments.items()):
            if endpoint.path.startswith(prefix):
                query = reader if endpoint.path.endswith("/decision") else {}
                yield from ((endpoint, each, query) for each in paths)
