"""GS1 company prefixes are set at genesis, on admission or by vote, and never overlap."""

import pytest
from msgspec.structs import replace

from chain.card import sign_card
from chain.errors import InvalidMessage
from chain.genesis import Genesis, Member, Parameters, check_genesis
from ledger.schema.consortium import OrganizationPrefixes, ProposalOpen
from ledger.schema.goods import PartyRegister
from ledger.supply.lookups import organization_at
from tests.ledger.governance_harness import decide, departure, joining, removal, vote
from tests.ledger.harness import ENCRYPTION, START_MS, key, person, principal
from tests.ledger.supply.harness import PREFIXES, SupplyHarness, members

OVERLAPPING = [
    ("9521141",),
    ("952114",),
    ("95211410",),
    ("4012", "4012"),
    ("40123", "5000", "4012"),
]
OVERLAP = "organization.prefixes_overlap"
VOTERS = [
    f"{each}-admin" for each in ("manufacturer", "wholesaler", "carrier", "hospital", "regulator")
]


def change(name: str, member: str, *prefixes: str) -> ProposalOpen:
    return ProposalOpen(person(name), OrganizationPrefixes(member, prefixes))


def admission(*prefixes: str) -> ProposalOpen:
    staff = (principal("clinic-admin", "administrator"),)
    clinic = Member("clinic", "Clinic", "clinic", ENCRYPTION, staff, None, prefixes)
    return joining("admission", sign_card(clinic, [key("clinic-admin")]))


@pytest.mark.parametrize("prefixes", OVERLAPPING)
def test_prefixes_never_overlap(prefixes: tuple[str, ...]) -> None:
    chain = SupplyHarness()
    for proposal in (change("change", "rival", *prefixes), admission(*prefixes)):
        assert chain.submit("rival-admin", proposal).code == OVERLAP
    founders = sorted(members(), key=lambda each: each.id)
    founders[0] = replace(founders[0], gs1_prefixes=prefixes)
    with pytest.raises(InvalidMessage, match="prefixes_overlap"):
        check_genesis(Genesis("net", START_MS, Parameters(), tuple(founders), "manufacturer"))


def test_only_one_of_two_open_proposals_gets_a_prefix() -> None:
    chain = SupplyHarness()
    assert chain.submit("rival-admin", change("late", "rival", "40123")).ok
    assert decide(chain, admission("4012"), VOTERS).ok
    assert chain.submit("clinic-admin", PartyRegister("4012345000009")).ok
    assert chain.submit(VOTERS[0], vote("late")).code == OVERLAP


@pytest.mark.guarantee("P21")
def test_location_follows_its_prefix() -> None:
    chain, prefix = SupplyHarness(), PREFIXES["rival"]
    location = PartyRegister(f"{prefix}000013")
    assert chain.submit("rival-admin", location).ok
    assert decide(chain, change("take", "rival"), VOTERS).ok
    assert organization_at(chain.state, location.gln) is None
    assert decide(chain, change("give", "pharmacy", PREFIXES["pharmacy"], prefix), VOTERS).ok
    assert chain.submit("pharmacy-admin", location).ok
    assert organization_at(chain.state, location.gln) == "pharmacy"
    assert chain.submit("rival-admin", location).code == "supply.foreign_prefix"


def test_former_members_prefix_is_free() -> None:
    chain = SupplyHarness()
    assert decide(chain, removal("out", "rival", forced=True), VOTERS).ok
    assert decide(chain, departure("leave", "rival"), VOTERS).ok
    assert decide(chain, change("give", "pharmacy", PREFIXES["rival"]), VOTERS[:4]).ok
