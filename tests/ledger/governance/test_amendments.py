"""Changing parameters and rules versions by vote (invariant 15 of docs/internals/ledger.md)."""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.errors import InvalidMessage
from chain.genesis import FIXED_PARAMETERS, PARAMETER_RANGES, Parameters, check_genesis
from chain.types import DAY_MS
from chain.validators import VALIDATORS_MAX
from ledger import queries
from ledger.execute import execute
from ledger.prepare import prepare, prepare_again
from ledger.schema.consortium import ParametersChange, ParameterValue, ProposalOpen
from ledger.schema.identity import PrincipalEnroll
from ledger.state import decoded
from tests.ledger.governance_harness import (
    activation,
    admission,
    announcement,
    cancellation,
    card_of,
    change,
    decide,
    joining,
    ready,
    removal,
    vote,
)
from tests.ledger.harness import (
    BLOCK_MS,
    ENCRYPTION,
    Harness,
    digest,
    encoded,
    genesis,
    key,
    person,
    put,
    record_by,
)
from tests.support import next_version
from tests.support.next_version import BulletinPost

THREE = ("admin-a", "admin-b", "admin-w")
VALIDATORS = ("hospital-a", "hospital-b", "wholesaler")
LOWEST = {name: each.lowest for name, each in PARAMETER_RANGES.items()}
BULLETIN = BulletinPost(digest("bulletin"))
DEVICE = PrincipalEnroll(person("sensor"), "device", key("sensor").public, ENCRYPTION)


class TestParameters:
    def test_change_applies_from_the_next_block(self, harness: Harness) -> None:
        many = [put(record_by("hospital-a", str(n)), str(n)) for n in range(65)]
        assert decide(harness, change("less", actions_max=64), THREE[:2]) == OK
        large = harness.prepared("doctor-a", *many)
        assert len(harness.commit(harness.prepared("admin-w", vote("less")), large).results) == 2
        assert queries.parameters(harness.state) == Parameters(rules_version=3, actions_max=64)
        with pytest.raises(InvalidMessage, match=r"transaction\.too_many_actions"):
            execute(harness.state, harness.next_block, [large])

    def test_every_member_votes(self, harness: Harness) -> None:
        assert decide(harness, change("less", actions_max=64), THREE[:2]) == OK
        assert harness.submit("admin-r", vote("less")) == OK
        assert harness.parameters.actions_max == 64

    def test_changes_only_named_parameters_and_keeps_highest_values(self, harness: Harness) -> None:
        assert harness.submit("admin-a", change("terms", term_blocks=5)) == OK
        assert decide(harness, change("up", validity_ms_max=7_200_000), THREE) == OK
        assert all(harness.submit(each, vote("terms")).ok for each in THREE)
        assert harness.parameters == Parameters(
            rules_version=3, term_blocks=5, validity_ms_max=7_200_000
        )
        assert decide(harness, change("down", validity_ms_max=3_600_000), THREE) == OK
        highest = queries.highest_parameters_in(decoded(harness.state))
        assert highest == Parameters(rules_version=3, validity_ms_max=7_200_000)

    @pytest.mark.parametrize("name", PARAMETER_RANGES)
    def test_genesis_and_votes_reject_the_same_values(self, harness: Harness, name: str) -> None:
        lowest, highest, _ = PARAMETER_RANGES[name]
        for value in {max(0, lowest - 1), highest + 1, 2**63 - 1} - {lowest}:
            refused = harness.submit("admin-a", change(f"{value}", **{name: value}))
            assert refused.code == "parameters.out_of_range"
            with pytest.raises(InvalidMessage) as caught:
                check_genesis(genesis(replace(Parameters(), **{name: value})))
            named = caught.value.field.removeprefix("parameters.")
            assert refused.field == f"actions[0].subject.values.{named}"

    def test_each_parameter_has_a_range_or_is_fixed(self, harness: Harness) -> None:
        fixed = set(Parameters.__struct_fields__) - set(PARAMETER_RANGES)
        assert fixed == {"rules_version", *FIXED_PARAMETERS}
        for name in (*sorted(fixed), "colour"):
            assert harness.submit("admin-a", change(name, **{name: 16})) == Result(
                "parameters.not_changeable", "actions[0].subject.values[0].name"
            )

    def test_conflicting_changes_are_not_both_applied(self, harness: Harness) -> None:
        assert decide(harness, change("base", timeout_base_ms=15_000), THREE[:2]) == OK
        assert decide(harness, change("cap", timeout_ms_max=10_000), THREE) == OK
        assert harness.submit("admin-w", vote("base")).code == "parameters.out_of_range"

    def test_rejects_empty_or_duplicate_changes(self, harness: Harness) -> None:
        assert (
            harness.submit("admin-a", change("same", term_blocks=1_000)).code
            == "proposal.no_change"
        )
        twice = ParametersChange((ParameterValue("term_blocks", 1),) * 2)
        with pytest.raises(InvalidMessage, match=r"action\.not_in_order"):
            harness.prepared("admin-a", ProposalOpen(person("twice"), twice))

    def test_largest_proposals_and_votes_fit_the_lowest_limits(self, harness: Harness) -> None:
        assert decide(harness, change("lowest", **LOWEST), THREE) == OK
        shown = [ready(harness, "h" * 32)] * VALIDATORS_MAX
        largest = harness.prepared(
            "admin-a", joining("in", card_of("x")), vote("in", "for", *shown)
        )
        assert largest.weight <= harness.parameters.block_weight_max
        back = {name: getattr(Parameters(), name) for name in LOWEST}
        assert decide(harness, change("back", **back), THREE) == OK
        assert harness.parameters == Parameters(
            rules_version=3,
        )


def upgraded(harness: Harness, *members: str) -> list:
    return [ready(harness, each, rules=4 if each in members else 3) for each in VALIDATORS]


def activate(harness: Harness, after: int = 3) -> int:
    """Approves rules version 4 and returns its first height."""
    assert (
        decide(
            harness, activation("four", 4, after * BLOCK_MS), THREE, upgraded(harness, *VALIDATORS)
        )
        == OK
    )
    return harness.height + after + 1


def rejection(raw: bytes, parameters: Parameters) -> tuple[str, str, str]:
    with pytest.raises(InvalidMessage) as caught:
        prepare(raw, parameters)
    return caught.value.code, caught.value.field, caught.value.cause


@pytest.fixture
def _next_release() -> Iterator[None]:
    with next_version.installed():
        yield


class TestRules:
    def test_all_validators_must_support_the_version(self, harness: Harness) -> None:
        assert decide(harness, activation("four", 4), THREE[:2]) == OK
        for shown in ([], upgraded(harness, *VALIDATORS[:2]), upgraded(harness, *VALIDATORS)[:2]):
            refused = harness.submit("admin-w", vote("four", "for", *shown))
            assert refused == Result("rules.not_ready", "actions[0].readiness")
        assert harness.submit("admin-w", vote("four", "for", *upgraded(harness, *VALIDATORS))) == OK

    def test_forced_activation_needs_a_quorum(self, harness: Harness) -> None:
        forced = activation("four", 4, forced=True)
        assert (
            decide(harness, forced, THREE, upgraded(harness, "wholesaler")).code
            == "rules.not_ready"
        )
        assert (
            harness.submit("admin-w", vote("four", "for", *upgraded(harness, *VALIDATORS[:2])))
            == OK
        )

    def test_versions_are_activated_in_sequence(self, harness: Harness) -> None:
        assert harness.submit("admin-a", activation("three", 3)).code == "proposal.no_change"
        assert harness.submit("admin-a", activation("five", 5)).code == "rules.not_next"
        activate(harness, 10)
        assert harness.submit("admin-a", activation("five", 5)).code == "rules.not_next"

    def test_no_number_of_blocks_shortens_the_grace_period(self, harness: Harness) -> None:
        week = activation("four", 4, 7 * DAY_MS)
        assert decide(harness, week, THREE, upgraded(harness, *VALIDATORS)) == OK
        due_ms = harness.timestamp_ms + 7 * DAY_MS
        for _ in range(200):
            harness.commit()
        harness.timestamp_ms = due_ms - BLOCK_MS - 1
        harness.commit()
        assert harness.parameters.rules_version == 3
        assert harness.submit("admin-a", DEVICE) == OK, "the last block under the old rules"
        assert harness.parameters.rules_version == 4
        assert queries.latest_activation(decoded(harness.state)).height == harness.height + 1

    def test_another_vote_reschedules_an_activation(self, harness: Harness) -> None:
        activate(harness, 90 * DAY_MS // BLOCK_MS)
        at_ms = harness.timestamp_ms + DAY_MS
        sooner = activation("sooner", 4, 0, at_ms=at_ms)
        assert decide(harness, sooner, THREE, upgraded(harness, *VALIDATORS)) == OK
        harness.timestamp_ms = at_ms - BLOCK_MS
        assert harness.parameters.rules_version == 3
        harness.commit()
        assert harness.parameters.rules_version == 4

    def test_another_vote_cancels_an_activation(self, harness: Harness) -> None:
        assert harness.submit("admin-a", cancellation("early", 4)).code == "rules.not_scheduled"
        activate(harness, 100)
        assert harness.submit("admin-a", cancellation("other", 5)).code == "rules.not_scheduled"
        assert decide(harness, cancellation("stop", 4), THREE) == OK
        harness.pass_time(DAY_MS)
        harness.commit()
        assert harness.parameters.rules_version == 3
        assert queries.pending_activation(decoded(harness.state)) is None

    def test_activation_time_must_be_in_the_next_90_days(self, harness: Harness) -> None:
        for ahead_ms, code in ((0, "rules.time_passed"), (90 * DAY_MS + 1, "rules.time_too_far")):
            proposal = activation("four", 4, at_ms=harness.next_block.timestamp_ms + ahead_ms)
            assert harness.submit("admin-a", proposal) == Result(code, "actions[0].subject.at_ms")
        tomorrow = activation("four", 4, at_ms=harness.timestamp_ms + DAY_MS)
        assert decide(harness, tomorrow, THREE[:2]) == OK
        harness.pass_time(DAY_MS)
        late = vote("four", "for", *upgraded(harness, *VALIDATORS))
        assert harness.submit("admin-w", late).code == "rules.time_passed"

    def test_current_software_stops_at_the_activation(self, harness: Harness) -> None:
        first = activate(harness)
        while harness.height + 1 < first:
            assert harness.parameters.rules_version == 3
            harness.commit()
        assert harness.parameters.rules_version == 4
        with pytest.raises(InvalidMessage, match=r"rules\.unknown_version"):
            harness.prepared("admin-a", DEVICE)

    def test_next_software_rejects_the_same_input_before_activation(self, harness: Harness) -> None:
        with next_version.installed():
            whole = harness.transaction("admin-a", BULLETIN)
            raws = (
                encoded(whole),
                encoded(replace(whole, actions=(whole.actions[0][:-33] + b"\0",))),
            )
            later = [rejection(raw, harness.parameters) for raw in raws]
            assert harness.submit("admin-a", DEVICE) == OK
        assert later == [rejection(raw, harness.parameters) for raw in raws]

    @pytest.mark.usefixtures("_next_release")
    def test_new_rules_apply_from_the_activation(self, harness: Harness) -> None:
        first = activate(harness)
        while harness.height + 1 < first:
            with pytest.raises(InvalidMessage):
                harness.prepared("admin-a", BULLETIN)
            early = harness.prepared("admin-a", DEVICE)
            harness.commit()
        assert harness.submit("admin-a", BULLETIN) == OK
        assert harness.state.get(next_version.BULLETIN.key(BULLETIN.bulletin)) is not None
        with pytest.raises(InvalidMessage, match=r"rules\.changed"):
            harness.commit(early)
        with pytest.raises(InvalidMessage, match=next_version.STRICTER):
            prepare_again(early, harness.parameters)

    def test_validator_changes_require_the_approved_version(self, harness: Harness) -> None:
        assert harness.submit("admin-r", announcement(harness, "regulator")) == OK
        activate(harness, 100)
        old = decide(harness, admission("in", "regulator"), THREE, [ready(harness, "regulator")])
        assert old.code == "validator.not_ready"
        others = ("admin-a", "admin-b", "admin-r")
        half = upgraded(harness, "hospital-a")[:2]
        assert (
            decide(harness, removal("out", "wholesaler"), others, half).code
            == "validator.not_ready"
        )
        assert (
            harness.submit("admin-w", vote("in", "for", ready(harness, "regulator", rules=4))) == OK
        )
