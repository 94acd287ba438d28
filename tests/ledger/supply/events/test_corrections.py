"""Once a mistake is declared an error, the other events count as if it had never been captured,
whether they arrived before or after the declaration."""

from functools import partial
from random import Random

import pytest
from msgspec.structs import replace

from chain.types import DAY_MS
from ledger.schema.goods import SupplyCapture
from ledger.supply.quality.conditions import DISPOSITIONS
from ledger.supply.queries.alerts import alerts
from tests.ledger.supply.bags import MEMBERS, Bags, begin, usable
from tests.ledger.supply.events.totes import MEMBERS as TRADERS
from tests.ledger.supply.events.totes import PACKS, Gateways, World, event_of
from tests.ledger.supply.harness import SupplyHarness, pack
from tests.support import campaign


def assert_corrected(lines: list[str], mistake: int, declared_after: int) -> None:
    corrected, truth = Gateways(lines), Gateways(lines)
    truth.deliver([it for it in range(len(lines)) if it != mistake])
    assert not any(map(corrected.refuses, range(declared_after + 1)))
    corrected.reverse(mistake)
    corrected.deliver(list(range(declared_after + 1, len(lines))))
    for name in PACKS:
        (found, tote), (expected, true_tote) = corrected.result(name), truth.result(name)
        # A trace still shows the mistake, so the moves are not compared.
        assert (found[:-1], tote) == (expected[:-1], true_tote), lines
        assert corrected.recalled(name) == truth.recalled(name), lines


@pytest.mark.parametrize(
    "text",
    [
        "*M packing K a b, M packing K a !, M shipping K H, H dispensing K",
        "*M shipping a b H, M shipping a c H !, H receiving a c, H dispensing a",
        "M shipping a b H, *H receiving a b, H receiving a !",
        "M shipping a b H, *M void_shipping a b H, M void_shipping a H !, H receiving b",
        "M packing K a b, *M unpacking K a b, M unpacking K a !, M shipping K W",
        "M shipping a H, H receiving a, *H shipping a W, H shipping a W, H shipping a W !",
    ],
)
def test_a_corrective_event_can_precede_the_declaration(text: str) -> None:
    """The mistake is marked `*`, and is declared an error after the event marked `!`."""
    marked = text.split(", ")
    mistake, last = (next(at for at, it in enumerate(marked) if mark in it) for mark in "*!")
    assert_corrected([it.strip("* !") for it in marked], mistake, last)


@pytest.mark.parametrize("seed", range(campaign.rounds(12)))
def test_a_generated_event_counts_if_only_its_first_report_is_withdrawn(seed: int) -> None:
    random = Random(f"{campaign.seed()} {seed}")
    lines = World(random, 12, listing=seed % 2).lines
    moves = [it for it in enumerate(lines) if it[1].split()[1] in {"packing", "shipping"}]
    at = random.choice([at for at, line in moves if "outside" not in line])
    assert_corrected([*lines[: at + 1], *lines[at:]], at, at + 1)


@pytest.mark.parametrize("order", [(0, 1), (1, 0), (0, 1, 2), (0, 2, 1)])
@pytest.mark.parametrize("line", ["M shipping a H", "M packing K a"])
def test_an_event_and_its_repeats_can_all_be_withdrawn(line: str, order: tuple[int, ...]) -> None:
    corrected = Gateways([line] * len(order))
    corrected.deliver(sorted(order))
    for index in order:
        corrected.reverse(index)
    assert corrected.result("a")[0][:3] == ("manufacturer", None, "active")
    assert corrected.result("a")[1] == ()


def play(chain: SupplyHarness, text: str) -> None:
    """Captures each line, dated by its index or by the one after `@`. A number declares the event
    with that index an error, and a declaration marked `x` must be rejected."""
    assert chain.commission("manufacturer", *map(pack, PACKS), event_time_ms=0).ok
    done, start_ms = list[tuple[str, SupplyCapture]](), chain.timestamp_ms - 1_000
    for index, line in enumerate(text.split(", ")):
        if line == "4 days":
            chain.timestamp_ms += 4 * DAY_MS
        elif line.removeprefix("x ").isdigit():
            code = chain.declare(*done[int(line.removeprefix("x "))]).code
            assert code == ("supply.not_undoable" if "x" in line else "ok"), line
        else:
            words, _, at = line.partition(" @")
            event = event_of(chain, words, start_ms + int(at or index))
            marks = (it for it in words.split() if it in DISPOSITIONS)
            done.append((TRADERS[line[0]], replace(event, disposition=next(marks, None))))
            assert chain.capture(*done[-1]).ok, line


_SHIPPED = "M shipping a H, M shipping a H"
_PACKED = "M packing K a, M packing K a"
_PASSED_ON = "M shipping a H, H receiving a, H shipping a W, W receiving a"


@pytest.mark.parametrize(
    ("text", "holder", "status"),
    [
        (f"{_SHIPPED}, 0, H receiving a, x 1", "H", "active"),
        (f"{_SHIPPED}, 0, H dispensing a, 2, x 1", "H", "active"),
        (f"{_SHIPPED}, M shipping a H, 0, H dispensing a, 3, 2", "H", "active"),
        (f"{_PACKED}, 0, M shipping K H, H unpacking K, x 1", "H", "active"),
        (f"{_PACKED}, 0, M shipping K outside, M packing K b, x 1", "M", "exported"),
        (f"{_PACKED}, 4 days, 0, M shipping K H, H dispensing K", "H", "dispensed"),
        ("M packing K a b, M shipping K H, M shipping K H, 1, H receiving a, x 2", "H", "active"),
        ("M shipping a returned H, M shipping a H, x 0, 1, 0", "M", "active"),
        pytest.param(
            "M inspecting a, " * 64
            + f"M packing K a, {_SHIPPED}, 65, H receiving a, "
            + "".join(f"{it}, " for it in range(64))
            + "x 66",
            "H",
            "active",
            id="buried receipt",
        ),
    ],
)
def test_a_repeat_that_takes_effect_binds_like_its_event(
    chain: SupplyHarness, text: str, holder: str, status: str
) -> None:
    play(chain, text)
    found = chain.custody(pack("a"))
    assert (found.custodian, found.shipment, found.status) == (TRADERS[holder], None, status)


@pytest.mark.parametrize("flood", ["H receiving a", "H inspecting a", "H inspecting a damaged"])
@pytest.mark.parametrize(
    ("mistakes", "declarations"),
    [("W destroying a", "4"), ("W shipping a M, W shipping a M", "4, 5")],
)
def test_a_former_holder_cannot_prevent_a_reversal(
    chain: SupplyHarness, flood: str, mistakes: str, declarations: str
) -> None:
    play(chain, f"{_PASSED_ON}, {mistakes}, " + f"{flood} @1, " * 20 + declarations)
    found = chain.custody(pack("a"))
    assert (found.custodian, found.shipment, found.status) == ("wholesaler", None, "active")


def test_a_large_event_with_many_repeats_can_be_withdrawn(chain: SupplyHarness) -> None:
    packs = [pack(str(it)) for it in range(2_000)]
    assert chain.commission("manufacturer", *packs).ok
    report = partial(chain.event, "object", "OBSERVE", "shipping", packs, receiver="hospital")
    reports = [report() for _ in range(13)]
    assert all(chain.capture("manufacturer", it).ok for it in reports)
    assert chain.declare("manufacturer", reports[-1]).ok


def test_a_receipt_of_a_case_and_its_packs_can_be_withdrawn_twice(chain: SupplyHarness) -> None:
    play(chain, "M packing K a, M shipping K W, W receiving K a, W receiving K a, 2, 3")
    assert chain.custody(pack("a")).shipment is not None


def test_a_corrective_packing_can_follow_the_dispensing_of_its_tote(chain: SupplyHarness) -> None:
    play(chain, "M packing K a b, 0, M shipping K H, H dispensing K, M packing K a @0")
    assert [chain.custody(pack(it)).status for it in "ab"] == ["dispensed", "active"]


_RELEASED = "M inspecting a damaged, M inspecting a conformant"
_RELEASED_TOTE = "M packing K a, M inspecting K damaged, M inspecting K conformant"


@pytest.mark.parametrize(
    ("text", "held"),
    [
        (f"{_RELEASED}, 1", "a"),
        (f"{_RELEASED}, 0, 1", "a"),
        (f"{_RELEASED}, 1, M inspecting a conformant @1", ""),
        (f"{_RELEASED}, M inspecting a conformant @1, 1", ""),
        (f"{_RELEASED}, M inspecting a conformant, 1", ""),
        (f"{_RELEASED}, M inspecting a conformant, 2", ""),
        (f"{_RELEASED}, M inspecting a conformant, 1, 2", "a"),
        (f"{_RELEASED}, M packing K a b, M shipping K H, H receiving K, 4 days, 1", "a"),
        ("M inspecting a damaged, M inspecting a b conformant, 1", "a"),
        ("M destroying a, 0, M inspecting a conformant, 1", ""),
        ("M shipping a damaged H, H receiving a conformant, 1", "a"),
        (f"{_RELEASED_TOTE}, 2", "a"),
        (f"{_RELEASED_TOTE}, M unpacking K, M packing K b, 2", "a"),
        ("M packing K a, M inspecting K damaged, M unpacking K, M inspecting a conformant, 3", "a"),
    ],
)
def test_a_withdrawn_release_restores_its_hold(chain: SupplyHarness, text: str, held: str) -> None:
    play(chain, text)
    assert "".join(it for it in PACKS if chain.custody(pack(it)).holds) == held


@pytest.mark.parametrize(
    ("text", "left"),
    [
        (
            "H dispensing 10, H receiving 1 returned, H storing 1 damaged, H receiving 9 returned",
            0,
        ),
        ("H shipping 4 P, H storing 6, H inspecting 2 damaged, H void_shipping 2 P", 4),
        ("H holding 10, H shipping 4 returned P, H holding 4, H inspecting 4 conformant", 0),
    ],
)
def test_a_withdrawn_quantity_leaves_the_holds_of_the_same_time(
    chain: SupplyHarness, text: str, left: int
) -> None:
    first, *others = begin(chain, text)
    story = [(who, replace(it, event_time_ms=others[0][1].event_time_ms)) for who, it in others]
    assert all(chain.capture(*it).ok for it in (first, *story))
    assert chain.declare(*story[-1]).ok
    assert usable(chain, "hospital") == left


def test_a_withdrawn_return_leaves_a_provisional_hold(chain: SupplyHarness) -> None:
    text = "H shipping 10 returned P, H holding 4, P receiving 10, P dispensing 5"
    shipping, report, *others = begin(chain, f"{text}, P receiving 5 returned ward")
    assert all(chain.capture(*it).ok for it in (report, shipping, *others))
    assert chain.declare(*others[-1]).ok
    assert usable(chain, "pharmacy") == 1


@pytest.mark.parametrize("text", ["M destroying a", "M shipping a outside, M receiving a returned"])
def test_a_repeated_write_off_or_return_is_withdrawn_last_to_first(text: str) -> None:
    lines = text.split(", ")
    corrected, truth = Gateways([*lines, lines[-1]]), Gateways(lines[:-1])
    corrected.deliver(list(range(len(lines) + 1)))
    truth.deliver(list(range(len(lines) - 1)))
    corrected.reverse(len(lines) - 1, "supply.not_undoable")
    corrected.reverse(len(lines))
    corrected.reverse(len(lines) - 1)
    assert corrected.result("a")[0][:3] == truth.result("a")[0][:3]


@pytest.mark.parametrize(
    "text",
    [
        "*H dispensing 3, H packing tote 7, H destroying 1 !, H shipping tote P",
        "*H shipping 5 outside, H packing tote 4, H shipping 2 P !, H dispensing tote",
        "H packing tote 2, *H dispensing 2, H dispensing 8 !, H shipping tote W, W receiving tote",
        "H shipping 9 P, P receiving 1, *P destroying 1, P shipping 1 W !",
        "H packing case 10, *H dispensing 3 !, H shipping case P, P receiving case",
        "H shipping 3 P, P receiving 1, P inspecting 1 damaged, *P receiving 2 !",
        "H dispensing 10, *H receiving 9 returned, H receiving 1 returned, H storing 1 damaged !",
        "H shipping 9 P, P void_shipping 1 from H, *H void_shipping 6 P !",
    ],
)
def test_a_withdrawn_quantity_leaves_no_trace(chain: SupplyHarness, text: str) -> None:
    marked, real = text.split(", "), Bags()
    story = begin(chain, ", ".join(it.strip("* !") for it in marked))
    (mistake,) = (event for line, event in zip(marked, story, strict=True) if "*" in line)
    for line, event in zip(marked, story, strict=True):
        assert chain.capture(*event).ok, line
        assert "*" in line or real.happen(line.strip(" !"))
        assert "!" not in line or chain.declare(*mistake).ok
    for who, member in MEMBERS.items():
        assert usable(chain, member) == real.total(who) - real.damaged[who], who
        found = alerts(chain.state, member, chain.timestamp_ms, 99).alerts
        assert {it.kind for it in found} <= {"shipment.incomplete", "shipment.corrected"}


@pytest.mark.parametrize("is_declared_first", [False, True])
@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("H stock_taking 3, H stock_taking 8", 8),
        ("H stock_taking 8, H stock_taking 8", 8),
        ("H inspecting 9 damaged, H inspecting 4 conformant, H inspecting 6 conformant", 7),
        ("H dispensing 4, H dispensing 3", 7),
        ("H destroying 4, H destroying 3", 7),
    ],
)
def test_a_corrective_event_has_the_time_of_its_mistake(
    chain: SupplyHarness, text: str, left: int, is_declared_first: bool
) -> None:
    *start, (who, wrong), (_, right) = begin(chain, text)
    assert all(chain.capture(*it).ok for it in (*start, (who, wrong)))
    right = replace(right, event_time_ms=wrong.event_time_ms)
    steps = [partial(chain.declare, who, wrong), partial(chain.capture, who, right)]
    assert all(it().ok for it in (steps if is_declared_first else steps[::-1]))
    assert usable(chain, who) == left
    assert chain.declare(who, right).ok
    assert usable(chain, who) == (1 if start else 10)


@pytest.mark.parametrize("is_wrong_first", [False, True])
def test_a_count_outlasts_a_wrong_one_of_its_time(
    chain: SupplyHarness, is_wrong_first: bool
) -> None:
    story = begin(chain, "H stock_taking 3, H stock_taking 8" + ", H inspecting 1" * 64)
    (who, wrong), (_, right), *others = story
    counts = [wrong, replace(right, event_time_ms=wrong.event_time_ms)]
    assert all(chain.capture(who, it).ok for it in (counts if is_wrong_first else counts[::-1]))
    assert all(chain.capture(*it).ok for it in others)
    assert chain.declare(who, wrong).ok
    assert usable(chain, who) == 8
