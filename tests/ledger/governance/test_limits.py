"""Limits on the lasting work that one member can add without a vote (invariant 15 of
docs/internals/ledger.md)."""

import re
from pathlib import Path

import pytest

from chain.block import OK, Result
from chain.lineage import LINEAGE_MAX
from ledger import queries
from ledger.governance.membership import CHANGES_RESERVED
from ledger.governance.rates import KEY_CHANGES, PROPOSALS, WINDOW_MS
from ledger.rules import RULES
from ledger.schema.consortium import VALIDATOR_CHANGES, ValidatorChangesEntry
from tests.ledger.governance_harness import (
    admission,
    announcement,
    decide,
    ready,
    removal,
    suspension,
)
from tests.ledger.harness import BLOCK_MS, Harness

TOO_OFTEN = Result("node.too_many_key_changes", "actions[0].node.consensus_key")
OTHERS_THAN_W = ("admin-a", "admin-b", "admin-r")


@pytest.fixture
def harness() -> Harness:
    return Harness()


def rotate(harness: Harness, number: int) -> Result:
    return harness.submit("admin-w", announcement(harness, "wholesaler", number))


def use_all_key_changes(harness: Harness) -> None:
    assert [rotate(harness, number) for number in (1, 0, 1, 0)] == [OK] * 4


def count_changes(harness: Harness, count: int) -> None:
    entry = VALIDATOR_CHANGES.encode(ValidatorChangesEntry(count))
    harness.state.entries[VALIDATOR_CHANGES.key()] = entry


@pytest.mark.guarantee("G11")
def test_validator_changes_its_key_at_most_four_times_in_30_days(harness: Harness) -> None:
    first_ms = harness.next_block.timestamp_ms
    use_all_key_changes(harness)
    before = dict(harness.state.entries)
    assert rotate(harness, 2) == TOO_OFTEN
    harness.pass_time(first_ms + 30 * 86_400_000 - harness.next_block.timestamp_ms - 1)
    assert rotate(harness, 2) == TOO_OFTEN
    assert harness.state.entries == before
    harness.pass_time(1 - BLOCK_MS)
    twice = announcement(harness, "wholesaler", 2), announcement(harness, "wholesaler", 3)
    assert harness.submit("admin-w", *twice).field == "actions[1].node.consensus_key"
    harness.pass_time(1 - BLOCK_MS)
    assert rotate(harness, 2) == OK


def test_key_limit_exempts_addresses_observers_and_other_members(harness: Harness) -> None:
    use_all_key_changes(harness)
    assert rotate(harness, 0) == OK
    assert harness.submit("admin-a", announcement(harness, "hospital-a", 1)) == OK
    for number in range(KEY_CHANGES.most + 2):
        assert harness.submit("admin-r", announcement(harness, "regulator", number)) == OK
    assert VALIDATOR_CHANGES.decode(harness.state.entries[VALIDATOR_CHANGES.key()]).count == 5


def test_last_changes_are_reserved_for_votes_which_can_still_replace_a_key(
    harness: Harness,
) -> None:
    count_changes(harness, LINEAGE_MAX - CHANGES_RESERVED - 1)
    assert rotate(harness, 1) == OK
    assert rotate(harness, 2) == Result("node.changes_reserved", TOO_OFTEN.field)
    assert decide(harness, removal("out", "wholesaler", forced=True), OTHERS_THAN_W) == OK
    assert rotate(harness, 2) == OK
    shown = [ready(harness, "wholesaler", 2)]
    assert decide(harness, admission("in", "wholesaler"), OTHERS_THAN_W, shown) == OK
    assert queries.validators(harness.state).key("wholesaler") == shown[0].readiness.consensus_key


@pytest.mark.guarantee("G11")
def test_no_vote_makes_the_lineage_longer_than_a_receipt_allows(harness: Harness) -> None:
    count_changes(harness, LINEAGE_MAX - 1)
    assert decide(harness, removal("out", "wholesaler", forced=True), OTHERS_THAN_W) == OK
    last, shown = queries.validators(harness.state), [ready(harness, "wholesaler")]
    results = (
        decide(harness, admission("in", "wholesaler"), OTHERS_THAN_W, shown),
        decide(harness, removal("b", "hospital-b", forced=True), ("admin-a", "admin-r", "admin-w")),
    )
    assert [each.code for each in results] == ["validator.too_many_changes"] * 2
    assert queries.validators(harness.state) == last
    assert decide(harness, suspension("stop", "wholesaler"), OTHERS_THAN_W) == OK


def test_member_opens_a_limited_number_of_proposals(harness: Harness) -> None:
    for number in range(PROPOSALS.most):
        assert harness.submit("admin-w", suspension(f"{number}", "hospital-a")) == OK
    assert harness.submit("admin-w", suspension("more", "hospital-a")).code == "proposal.too_many"
    assert harness.submit("admin-a", suspension("stop", "wholesaler")) == OK
    assert rotate(harness, 1) == OK
    harness.pass_time(WINDOW_MS)
    assert harness.submit("admin-w", suspension("more", "hospital-a")) == OK


def test_every_action_has_a_limit_or_a_reason_to_need_none() -> None:
    page = (Path(__file__).parents[3] / "docs" / "internals" / "execution.md").read_text()
    section = page.partition("## Limits on lasting work")[2].partition("\n#")[0]
    rows = [line.strip("|").split("|") for line in section.splitlines() if line.startswith("| `")]
    listed = [tag for actions, _, _ in rows for tag in re.findall(r"`([\w.]+)`", actions)]
    assert sorted(listed) == sorted(kind.__struct_config__.tag for kind in RULES), (
        'list each action once under "Limits on lasting work" in docs/internals/execution.md'
    )
    assert all(work.strip() and limit.strip() for _, work, limit in rows)
