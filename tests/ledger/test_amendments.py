"""Parameters and versions of the rules that change by a vote (invariant 15 of docs/ledger.md)."""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.errors import InvalidMessage
from chain.genesis import PARAMETER_RANGES, Parameters, check_genesis
from chain.validators import VALIDATORS_MAX
from ledger import queries
from ledger.execute import execute
from ledger.prepare import prepare, prepare_again
from ledger.schema.consortium import ParametersChange, ParameterValue, ProposalOpen
from ledger.schema.identity import PrincipalEnrol
from ledger.state import decoded
from tests.ledger.governance_harness import (
    activation,
    admission,
    announcement,
    card_of,
    change,
    decide,
    joining,
    ready,
    removal,
    vote,
)
from tests.ledger.harness import (
    ENCRYPTION,
    World,
    digest,
    encoded,
    genesis,
    key,
    person,
    put,
    record_by,
)
from tests.support import next_release
from tests.support.next_release import NoticePost, notice_key

THREE = ("admin-a", "admin-b", "admin-w")
VALIDATORS = ("hospital-a", "hospital-b", "wholesaler")
LOWEST = {name: each.lowest for name, each in PARAMETER_RANGES.items()}
NOTICE = NoticePost(digest("notice"))
DEVICE = PrincipalEnrol(person("sensor"), "device", key("sensor").public, ENCRYPTION)


class TestParameters:
    def test_a_change_applies_from_the_next_block_on(self, world: World) -> None:
        many = [put(record_by("hospital-a", str(n)), str(n)) for n in range(65)]
        assert decide(world, change("less", actions_max=64), THREE[:2]) == OK
        large = world.prepared("doctor-a", *many)
        assert len(world.commit(world.prepared("admin-w", vote("less")), large).results) == 2
        assert queries.parameters(world.state) == Parameters(actions_max=64)
        with pytest.raises(InvalidMessage, match=r"transaction\.too_many_actions"):
            execute(world.state, world.next_block, [large])

    def test_every_member_votes(self, world: World) -> None:
        assert decide(world, change("less", actions_max=64), THREE[:2]) == OK
        assert world.submit("admin-r", vote("less")) == OK
        assert world.parameters.actions_max == 64

    def test_only_what_is_named_changes_and_the_highest_values_are_kept(self, world: World) -> None:
        assert world.submit("admin-a", change("terms", term_blocks=5)) == OK
        assert decide(world, change("up", validity_ms_max=7_200_000), THREE) == OK
        assert all(world.submit(each, vote("terms")).ok for each in THREE)
        assert world.parameters == Parameters(term_blocks=5, validity_ms_max=7_200_000)
        assert decide(world, change("down", validity_ms_max=3_600_000), THREE) == OK
        highest = queries.highest_parameters_in(decoded(world.state))
        assert highest == Parameters(validity_ms_max=7_200_000)

    @pytest.mark.parametrize("name", PARAMETER_RANGES)
    def test_genesis_and_votes_refuse_the_same_values(self, world: World, name: str) -> None:
        lowest, highest, _ = PARAMETER_RANGES[name]
        for value in {max(0, lowest - 1), highest + 1, 2**63 - 1} - {lowest}:
            refused = world.submit("admin-a", change(f"{value}", **{name: value}))
            assert refused.code == "parameters.out_of_range"
            with pytest.raises(InvalidMessage) as caught:
                check_genesis(genesis(replace(Parameters(), **{name: value})))
            named = caught.value.field.removeprefix("parameters.")
            assert refused.field == f"actions[0].subject.values.{named}"

    def test_each_parameter_has_a_range_or_cannot_be_changed(self, world: World) -> None:
        fixed = set(Parameters.__struct_fields__) - set(PARAMETER_RANGES)
        assert fixed == {"state_buckets", "rules_version"}
        for name in (*sorted(fixed), "colour"):
            assert world.submit("admin-a", change(name, **{name: 16})) == Result(
                "parameters.not_changeable", "actions[0].subject.values[0].name"
            )

    def test_two_changes_that_fit_alone_are_not_both_enacted(self, world: World) -> None:
        assert decide(world, change("base", timeout_base_ms=20_000), THREE[:2]) == OK
        assert decide(world, change("cap", timeout_ms_max=10_000), THREE) == OK
        assert world.submit("admin-w", vote("base")).code == "parameters.out_of_range"

    def test_a_change_of_nothing_or_of_one_parameter_twice_is_refused(self, world: World) -> None:
        assert (
            world.submit("admin-a", change("same", term_blocks=1_000)).code == "proposal.no_change"
        )
        twice = ParametersChange((ParameterValue("term_blocks", 1),) * 2)
        with pytest.raises(InvalidMessage, match=r"action\.not_in_order"):
            world.prepared("admin-a", ProposalOpen(person("twice"), twice))

    def test_under_the_lowest_values_the_largest_proposals_and_votes_fit(
        self, world: World
    ) -> None:
        assert decide(world, change("lowest", **LOWEST), THREE) == OK
        shown = [ready(world, "h" * 32)] * VALIDATORS_MAX
        largest = world.prepared("admin-a", joining("in", card_of("x")), vote("in", "for", *shown))
        assert largest.weight <= world.parameters.block_weight_max
        back = {name: getattr(Parameters(), name) for name in LOWEST}
        assert decide(world, change("back", **back), THREE) == OK
        assert world.parameters == Parameters()


def upgraded(world: World, *members: str) -> list:
    return [ready(world, each, rules=2 if each in members else 1) for each in VALIDATORS]


def activate(world: World, after: int = 3) -> int:
    """The height of the first block of version 2."""
    assert decide(world, activation("two", 2, after), THREE, upgraded(world, *VALIDATORS)) == OK
    return world.height + after


def refusal(raw: bytes, parameters: Parameters) -> tuple[str, str, str]:
    with pytest.raises(InvalidMessage) as caught:
        prepare(raw, parameters)
    return caught.value.code, caught.value.field, caught.value.cause


@pytest.fixture
def _next_release() -> Iterator[None]:
    with next_release.installed():
        yield


class TestRules:
    def test_all_validators_have_to_show_that_they_have_the_version(self, world: World) -> None:
        assert decide(world, activation("two", 2), THREE[:2]) == OK
        for shown in ([], upgraded(world, *VALIDATORS[:2]), upgraded(world, *VALIDATORS)[:2]):
            refused = world.submit("admin-w", vote("two", "for", *shown))
            assert refused == Result("rules.not_ready", "actions[0].readiness")
        assert world.submit("admin-w", vote("two", "for", *upgraded(world, *VALIDATORS))) == OK

    def test_a_forced_activation_needs_a_quorum(self, world: World) -> None:
        forced = activation("two", 2, forced=True)
        assert decide(world, forced, THREE, upgraded(world, "wholesaler")).code == "rules.not_ready"
        assert world.submit("admin-w", vote("two", "for", *upgraded(world, *VALIDATORS[:2]))) == OK

    def test_versions_follow_one_after_the_other(self, world: World) -> None:
        assert world.submit("admin-a", activation("one", 1)).code == "proposal.no_change"
        assert world.submit("admin-a", activation("three", 3)).code == "rules.not_next"
        activate(world, 10)
        assert world.submit("admin-a", activation("again", 2)).code == "proposal.no_change"
        assert world.submit("admin-a", activation("three", 3)).code == "rules.not_next"

    def test_the_present_release_executes_up_to_the_activation_and_no_further(
        self, world: World
    ) -> None:
        first = activate(world)
        while world.height + 1 < first:
            assert world.parameters.rules_version == 1
            world.commit()
        assert world.parameters.rules_version == 2
        with pytest.raises(InvalidMessage, match=r"rules\.unknown_version"):
            world.prepared("admin-a", DEVICE)

    def test_before_the_activation_the_next_release_refuses_as_the_present_one(
        self, world: World
    ) -> None:
        with next_release.installed():
            whole = world.transaction("admin-a", NOTICE)
            raws = (
                encoded(whole),
                encoded(replace(whole, actions=(whole.actions[0][:-33] + b"\0",))),
            )
            later = [refusal(raw, world.parameters) for raw in raws]
            assert world.submit("admin-a", DEVICE) == OK
        assert later == [refusal(raw, world.parameters) for raw in raws]

    @pytest.mark.usefixtures("_next_release")
    def test_from_the_activation_on_the_new_rules_apply(self, world: World) -> None:
        first = activate(world)
        while world.height + 1 < first:
            with pytest.raises(InvalidMessage):
                world.prepared("admin-a", NOTICE)
            early = world.prepared("admin-a", DEVICE)
            world.commit()
        assert world.submit("admin-a", NOTICE) == OK
        assert world.state.get(notice_key(NOTICE.notice)) is not None
        with pytest.raises(InvalidMessage, match=r"rules\.changed"):
            world.commit(early)
        with pytest.raises(InvalidMessage, match=next_release.STRICTER):
            prepare_again(early, world.parameters)

    def test_validators_do_not_change_so_that_too_few_have_a_decided_version(
        self, world: World
    ) -> None:
        assert world.submit("admin-r", announcement(world, "regulator")) == OK
        activate(world, 100)
        old = decide(world, admission("in", "regulator"), THREE, [ready(world, "regulator")])
        assert old.code == "validator.not_ready"
        others = ("admin-a", "admin-b", "admin-r")
        half = upgraded(world, "hospital-a")[:2]
        assert (
            decide(world, removal("out", "wholesaler"), others, half).code == "validator.not_ready"
        )
        assert world.submit("admin-w", vote("in", "for", ready(world, "regulator", rules=2))) == OK
