"""The view equals the fold whatever it is given, keeps each member within its budget, and survives
restarts and defects in its rules."""

from hashlib import sha256

import apsw
import pytest
from msgspec.structs import replace

from chain.types import DAY_MS
from supply.view.answers.findings import findings_since, order_findings, outcome_of, parked_events
from supply.view.answers.goods import container_of
from supply.view.answers.objections import oldest_first
from supply.view.answers.recalls import Scope, reach_of
from supply.view.answers.scanner import scan
from supply.view.captures import capture_facts, lot_statements
from supply.view.engine.keys import Key
from supply.view.facts import (
    ONE,
    Decision,
    DeviceReport,
    Event,
    EventId,
    Limits,
    Quantity,
    Reading,
    Strike,
    Withdrawal,
)
from supply.view.rules import containers
from supply.view.rules.goods import PACKS, Stock
from supply.view.rules.judge import VERSION
from supply.view.rules.rows import Unjudged
from supply.view.rules.run import MOVES
from supply.view.snapshot import Reader
from supply.view.view import UnusableViewError, View, copy_file
from tests.ledger.supply.harness import GTIN
from tests.supply.view.asking import (
    approved,
    capture_reports,
    codes_of_scan,
    listed,
    objections,
    refused,
    stock,
    stock_in,
    wrong_answers,
)
from tests.supply.view.stories import STORIES
from tests.supply.view.telling import (
    BAG,
    CARRIER,
    CASE,
    HOSPITAL,
    LOT,
    MAKER,
    PHARMACY,
    REGULATOR,
    START_MS,
    WHOLESALER,
    A,
    B,
    C,
    Chain,
    decide,
    deliver,
    dispense,
    fill,
    inspect,
    make,
    ms,
    recall,
    receive,
    register,
    ship,
    transform,
)
from tests.support import campaign
from tests.support.randomness import rng

MEMBERS = (MAKER, MAKER, WHOLESALER, HOSPITAL)
THINGS = (A, B, C, "urn:K", "urn:L", "urn:P")
STEPS = (
    *MOVES,
    "pack",
    "pack",
    "ship",
    "receive",
    "commission",
    "commission",
    "unpack",
    "count",
    "store",
    "observe",
)
MARKS = (
    "reports_problem",
    "releases",
    "is_returned",
    "is_on_ward",
    "is_intake",
    "is_recording",
    "is_found",
    "is_from_observer",
    "has_foreign_parent",
)
COLD_PRODUCT = register(GTIN, limits=Limits(2, 8, 10**6, 10**7))
KINDS = ("quarantine", "lift", "suspect", "genuine", "release", "condemn", "amend")


def any_event(member, key, at_ms):
    step = rng.choice(STEPS)
    fields = {mark: True for mark in MARKS if rng.random() < 0.08}
    if step in {"pack", "unpack"}:
        fields["parent"] = rng.choice(THINGS[2:])
    elif step == "observe" and rng.random() < 0.5:
        change = rng.choice(("attach", "detach"))
        fields |= {"parent": rng.choice(THINGS), "device_change": change, "devices": ("d",)}
    elif step == "transform":
        fields |= {"outputs": (rng.choice(THINGS),), "job": f"{member}{rng.randrange(3)}"}
    if rng.random() < 0.1:
        fields["readings"] = (Reading(at_ms - 10**6, at_ms, 0, 30, rng.choice(("", "d"))),)
    return Event(
        member=member,
        committed_ms=START_MS,
        key=key,
        at_ms=at_ms,
        step=step,
        items=tuple(rng.sample(THINGS, rng.randrange(3))),
        quantities=(Quantity(LOT, rng.randint(1, 5) * ONE),) * rng.randrange(2),
        lot_number="L1",
        other=rng.choice(MEMBERS),
        whole=rng.choice((b"", b"", b"w")),
        **fields,
    )


def any_facts(key):
    member, other_key = rng.choice(MEMBERS), bytes([rng.randrange(40)])
    at_ms = START_MS - rng.randrange(30) * rng.choice((300_000, 300_000, 2 * 10**8))
    common = {"member": member, "committed_ms": at_ms}
    match rng.randrange(14):
        case 0:
            return [Withdrawal(**common, key=other_key, own_key=key)]
        case 1:
            return [Strike(**common, events=(EventId(rng.choice(MEMBERS), other_key),))]
        case 2:
            about = {"kind": rng.choice(KINDS), "subject": rng.choice((*THINGS, LOT))}
            return [Decision(**common, **about, acts_for=(member,), organization=member)]
        case 3:
            return [DeviceReport(**common, device="d", at_ms=at_ms, until_ms=at_ms + 10**6)]
    event = any_event(member, key, at_ms)
    return [*lot_statements(event), event]


@pytest.mark.parametrize("round_number", range(campaign.rounds(40)))
def test_any_facts_give_the_fold_and_no_rule_fails(round_number):
    facts = [fact for key in range(40) for fact in any_facts(bytes([key]))]
    start = make(A, B, C, (LOT, 9))
    start = start._replace(action=replace(start.action, event_time_ms=1))
    chain = Chain(start, *facts, products=[COLD_PRODUCT])
    chain.assert_equals_fold()
    chain.ask(listed, LOT)
    for name in (*THINGS, LOT):
        assert "unjudged" not in codes_of_scan(chain, HOSPITAL, name)
    with chain.view.snapshot() as snapshot:
        assert not list(snapshot.row_keys(Unjudged))
        for key in list(snapshot.counters(Stock)):
            assert all(amount > 0 or grade in PACKS for grade, amount in snapshot.sums(key).items())


DIGESTS = {
    2: "76557204f0eca88c",
    3: "a67c55f370635619",
    4: "3a2f8732b21f562a",
    5: "e78fb7c148995564",
}


@pytest.mark.gate
def test_a_change_of_the_rules_changes_their_version():
    """Nodes keep a view whose version they know, so other results need a new version."""
    digest = sha256()
    for seed in range(10):
        rng.seed(seed)
        facts = [fact for key in range(80) for fact in any_facts(bytes([key]))]
        digest.update(Chain(*facts, products=[COLD_PRODUCT]).view.digest())
    assert digest.hexdigest()[:16] == DIGESTS[VERSION]


def test_each_table_has_its_own_tag():
    classes = [Key]
    for known in classes:
        classes.extend(known.__subclasses__())
    tags = [known.__struct_config__.tag for known in set(classes) if known.__struct_fields__]
    assert len(tags) == len(set(tags)) > 40


def test_a_total_can_exceed_64_bits():
    huge = [make((LOT, 10**15)) for _ in range(3)]
    chain = Chain(*huge, *deliver(HOSPITAL, (LOT, 10**15)))
    chain.assert_equals_fold()
    assert chain.ask(stock_in, MAKER, LOT) == (2e15, 0)


def test_an_event_from_ten_years_ago_takes_its_place():
    old = make(A)
    old = old._replace(action=replace(old.action, event_time_ms=START_MS - 3_650 * DAY_MS))
    assert not wrong_answers(Chain(*deliver(HOSPITAL, A), old), [approved(HOSPITAL, A)])


def test_an_event_from_the_future_counts_when_it_is_committed():
    chain = Chain(
        make(A), ship(MAKER, "400d 00:00", HOSPITAL, A, sent="00:10"), receive(HOSPITAL, "03:30", A)
    )
    assert not chain.ask(objections)


# Budgets.


def busy_ward(path=None):
    """Returns a chain with 600 doses of a lot, and an earlier dose that has yet to be sent."""
    chain = Chain(
        make(A, (LOT, 1_000)), *deliver(HOSPITAL, (LOT, 1_000)), *deliver(PHARMACY, A), path=path
    )
    doses = [
        dispense(HOSPITAL, f"1d {minute // 60}:{minute % 60}", (LOT, 1)) for minute in range(600)
    ]
    chain.view.add([chain.block(*doses)])
    return chain, dispense(HOSPITAL, "05:00", (LOT, 1), sent="2d 00:00")


def test_a_costly_fact_is_parked_and_delays_no_other_member():
    chain, late = busy_ward()
    made = make(B, lot_number="L2", sent="2d 00:00")
    chain.view.add([chain.block(late, made, ship(MAKER, "2d 00:00", PHARMACY, B))])
    chain.assert_equals_fold()
    assert chain.ask(parked_events, HOSPITAL) == [chain.number(late)]
    assert chain.ask(outcome_of, chain.number(late)).is_parked
    assert chain.number(late) in chain.ask(listed, LOT)
    assert not wrong_answers(
        chain, [stock(HOSPITAL, 400), refused(HOSPITAL, LOT, "behind"), approved(PHARMACY, B)]
    )

    assert not chain.view.catch_up(work_max=100)
    assert chain.view.parked_count == 1
    assert chain.view.catch_up()
    chain.assert_equals_fold()
    assert not wrong_answers(chain, [stock(HOSPITAL, 399), approved(HOSPITAL, LOT)])


@pytest.mark.parametrize(
    ("entry", "is_behind"),
    [
        (decide(PHARMACY, "04:00", "quarantine", A), False),
        (decide(MAKER, "04:00", "quarantine", A), True),
        (decide(REGULATOR, "04:00", "quarantine", A), True),
        (decide(REGULATOR, "04:00", "quarantine", B), False),
        (inspect(CARRIER, "01:00", "damaged", A), True),
    ],
)
def test_only_a_parked_fact_that_could_count_delays_a_scan(entry, is_behind):
    chain = Chain(make(A, B), *deliver(HOSPITAL, A, B))
    chain.park(entry)
    assert ("behind" in codes_of_scan(chain, HOSPITAL, A)) == is_behind


def test_a_recall_applies_while_it_is_parked():
    chain = Chain(make(A), *deliver(HOSPITAL, A))
    chain.park(recall("04:00", LOT))
    assert not wrong_answers(chain, [refused(HOSPITAL, A, "recalled")])


def test_parked_facts_are_saved_in_the_file(tmp_path):
    chain, late = busy_ward(tmp_path / "view")
    chain.view.add([chain.block(late)])
    progress = chain.view.progress
    chain.view.close()
    chain.view = View(tmp_path / "view")
    assert (chain.view.progress, chain.view.parked_count) == (progress, 1)
    chain.view.catch_up()
    assert not wrong_answers(chain, [stock(HOSPITAL, 399)])
    chain.view.close()


def test_a_copy_catches_up_and_follows_the_original(tmp_path):
    chain, late = busy_ward(tmp_path / "view")
    chain.view.add([chain.block(late)])
    copy_file(tmp_path / "view", tmp_path / "copy")
    copy = View(tmp_path / "copy")
    copy.catch_up()
    chain.view.add([chain.block(dispense(PHARMACY, "3d 00:00", A))])
    copy.follow(chain.view)
    assert copy.digest() != chain.view.digest()
    chain.view.catch_up()
    assert (copy.digest(), copy.progress) == (chain.view.digest(), chain.view.progress)
    copy.close()
    chain.view.close()


def test_a_rebuild_gives_the_same_view():
    entries = STORIES["A wholesaler ships B, reports A, and corrects that"].entries[::-1]
    rebuilt = Chain()
    rebuilt.park(*entries)
    rebuilt.view.catch_up()
    assert rebuilt.view.digest() == Chain(*entries).view.digest()


def test_a_trial_reports_findings_and_keeps_nothing():
    chain = Chain(make(A), *deliver(HOSPITAL, A), dispense(HOSPITAL, "06:00", A))
    before = chain.view.digest()
    found = chain.view.trial(capture_facts(*dispense(HOSPITAL, "05:00", A, C)))
    assert {(finding.code, finding.subject) for finding in found} == {
        ("supply.final", A),
        ("supply.unknown_item", C),
    }
    assert chain.view.digest() == before


def test_a_trial_that_would_be_parked_gives_no_answer():
    chain, late = busy_ward()
    assert chain.view.trial(capture_facts(*late)) is None


# Long walks.


def test_after_a_long_walk_a_recall_lists_every_use_of_its_products():
    other_lot = make(C, lot_number="L2")
    chain = Chain(
        make(A, B),
        other_lot,
        *deliver(HOSPITAL, A, B, C),
        transform("04:00", [A], [BAG]),
        dispense(HOSPITAL, "05:00", BAG),
        dispense(HOSPITAL, "05:00", C),
    )
    whole, cut = (chain.ask(reach_of, Scope((LOT,)), walk_max) for walk_max in (100, 2))
    assert (whole.is_cut, [use.is_certain for use in whole.uses.values()]) == (False, [True])
    assert (cut.is_cut, sorted(use.is_certain for use in cut.uses.values())) == (
        True,
        [False, True],
    )


def test_after_a_long_walk_a_scan_approves_nothing():
    chain = Chain(make(A), *deliver(HOSPITAL, A))
    assert chain.ask(scan, HOSPITAL, A, chain.now_ms, walk_max=2).codes == {"behind"}


# Findings.


def test_only_findings_that_blame_are_attempts():
    chain = Chain(
        make(A, B, C),
        *deliver(HOSPITAL, A, B, C),
        recall("04:00", B),
        dispense(HOSPITAL, "05:00", A),
        inspect(MAKER, "04:30", "damaged", A, sent="05:30"),
        dispense(HOSPITAL, "06:00", B),
        dispense(PHARMACY, "06:00", C, may_wait=True),
        dispense(PHARMACY, "06:00", B).knowing(is_from_old_rules=True),
    )
    found = chain.ask(findings_since, 0)
    with chain.view.snapshot() as snapshot:
        for number in oldest_first(snapshot, 0):
            found.extend(order_findings(snapshot, snapshot.event(number)))
    assert [(finding.code, finding.attempt, finding.may_wait) for finding in found] == [
        ("supply.quarantined", "", False),
        ("supply.not_custodian", "rejected.wrong_party", True),
        ("supply.not_custodian", "", False),
        ("supply.recalled", "rejected.held", False),
        ("supply.recalled", "", False),
    ]
    assert len(chain.ask(findings_since, ms("06:00"))) == 2
    assert len(chain.ask(findings_since, 0, HOSPITAL)) == 1


def test_a_fact_on_which_a_rule_fails_stops_only_its_own_goods(monkeypatch, caplog):
    chain = Chain(make(A, B), *deliver(HOSPITAL, A, B))
    monkeypatch.delattr(containers, "note_packed")  # Packing fails after it has moved an item.
    chain.commit(packing := fill(HOSPITAL, "04:00", CASE, A))
    assert "report this defect" in caplog.text
    expected = [capture_reports(packing, "unjudged"), refused(HOSPITAL, A, "unjudged")]
    assert not wrong_answers(chain, [*expected, approved(HOSPITAL, B), stock(HOSPITAL, 2)])
    assert chain.ask(container_of, A) is None


# Files.


@pytest.mark.parametrize("damage", ["garbage", "other rules"])
def test_an_unusable_file_is_not_opened(tmp_path, damage):
    path = tmp_path / "view"
    Chain(make(A), path=path).view.close()
    if damage == "garbage":
        path.write_bytes(b"x" * 10_000)
    else:
        database = apsw.Connection(str(path))
        database.pragma("user_version", VERSION + 1)
        database.close()
    with pytest.raises(UnusableViewError):
        View(path)


def test_a_reader_sees_one_moment_and_then_the_next(tmp_path):
    chain = Chain(make(A, (LOT, 5)), path=tmp_path / "view")
    reader = Reader(tmp_path / "view")
    with reader.snapshot() as snapshot:
        unfinished = snapshot.additions(Stock(MAKER, "active", LOT[:17], LOT))
        next(unfinished)
        chain.commit(ship(MAKER, "01:00", HOSPITAL, A))
        assert stock_in(snapshot, MAKER, LOT) == (6, 0)
    with reader.snapshot() as snapshot:
        assert stock_in(snapshot, MAKER, LOT) == (5, 0)
    reader.close()
    chain.view.close()
