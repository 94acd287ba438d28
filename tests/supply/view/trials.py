"""Compares the view with models of what physically happens.

In each trial, facts arrive one at a time in a random order. The view must then equal the fold, and
agree with the model. A trial yields its faults.
"""

import json
from collections import Counter
from dataclasses import replace as replace_field
from functools import partial
from itertools import count
from random import Random

from msgspec.structs import replace

from ledger.schema.supply_fields import LotFacts
from supply.epcis.document import parse_document
from supply.epcis.facts import capture_of
from supply.view.answers.scanner import scan
from supply.view.captures import Capture
from testnet.goods import events, names
from tests.gateway.epcis.http import physical, stories
from tests.gateway.epcis.http.market import AT_MS, PRODUCT
from tests.gateway.epcis.http.physical import HOSPITAL, MANUFACTURER, MEMBERS, WHOLESALER
from tests.ledger.supply import harness
from tests.supply.view.asking import journey, listed, locate, objections, stock_in
from tests.supply.view.models import bags, pack_lives, pallet_lives, totes
from tests.supply.view.short_stories import short_stories
from tests.supply.view.telling import (
    NO_CONTENT,
    START_MS,
    Chain,
    Told,
    action_of,
    declare_error,
    new_key,
    split,
)
from tests.support.randomness import rng

PARTIES = {names.gln(member): member for member in names.PARTIES}
STEPS = 40


def parsed(member, event, has_patient=False, **fields):
    """Passes an EPCIS event through the parser."""
    (read,) = parse_document(json.dumps(events.document([event], AT_MS)).encode()).events
    tag = harness.TAG if has_patient else None
    action = capture_of(read, new_key(), NO_CONTENT, PARTIES, binding=True, tag=tag)
    return Told(replace(action, **fields), Capture(member, AT_MS))


def told_of(report):
    return parsed(report.member, report.event, bool(report.recipient))


def committed(entries):
    chain = Chain(*entries, products=())
    chain.assert_equals_fold()
    return chain


def shuffled(entries):
    return rng.sample(entries, len(entries))


def is_approved(chain, member, name):
    return not chain.ask(scan, member, name, AT_MS).codes


def made(*goods, by="manufacturer", at_ms=1):
    items, quantities = split(goods)
    fields = {"quantities": quantities, "lot": LotFacts("L1", None), "event_time_ms": at_ms}
    return Told(action_of("object", "ADD", "commissioning", items, **fields), Capture(by, AT_MS))


# Whole histories of three members.


def reported(reports):
    """Commits reports in the given order. Returns the chain, and the reports by event number."""
    told = [told_of(report) for report in reports]
    chain = committed(told)
    return chain, dict(zip(map(chain.number, told), reports, strict=True))


def recall_faults(chain, reports, history, is_exact=False):
    for lot in history.lots:
        found = chain.ask(listed, lot)
        recipients = {reports[number].recipient for number in found} - {None}
        certain = [reports[number] for number, is_certain in found.items() if is_certain]
        sure = {report.recipient for report in certain if report.member == HOSPITAL} - {None}
        truth = history.reached[lot]
        if truth - recipients or sure - truth or (is_exact and recipients != truth):
            yield "recall", lot, truth - recipients, recipients - truth


def stock_faults(chain, history, lacks_receipts):
    for member in MEMBERS:
        for lot in history.lots:
            usable, held = chain.ask(stock_in, member, lot)
            coming = chain.ask(stock_in, member, lot, "way")
            truth = history.stock(member, lot)
            if lacks_receipts and not held and usable <= truth <= usable + coming[0]:
                continue  # Goods without a receipt may still be on their way.
            if (usable, held, *coming) != (truth, 0, 0, 0):
                yield "stock", member, lot, (usable, held, coming), truth


def pack_faults(chain, history):
    for pack in history.lot_of:
        is_traceable = pack in history.place or pack in history.given  # Not if it was given by lot.
        is_at_hospital = history.place.get(pack) == HOSPITAL
        if is_traceable and is_approved(chain, HOSPITAL, pack) != is_at_hospital:
            yield "verdict", pack
        if chain.ask(journey, pack) != history.journeys[pack]:
            yield "trace", pack


def with_wrong_clocks(told, skew_ms):
    """Puts events a minute apart, and gives each member's clock its own error."""
    errors_ms = {member: rng.randint(-skew_ms, skew_ms) for member in MEMBERS}
    skewed = []
    for entry in told:
        at_ms = AT_MS + (entry.action.event_time_ms - AT_MS) * 60 + errors_ms[entry.member]
        skewed.append(entry._replace(action=replace(entry.action, event_time_ms=at_ms)))
    return skewed


def honest(order=physical.shuffled, drops=0.0, skew_ms=0, **kinds):
    """`drops` is the share of the implied steps that are not reported."""
    history = physical.History(0, STEPS, **kinds)
    reports = [report for report in history.reports if not report.implied or rng.random() >= drops]
    told = [told_of(report) for report in reports]
    if skew_ms:
        told = with_wrong_clocks(told, skew_ms)
    told_for = dict(zip(map(id, reports), told, strict=True))
    chain = committed([told_for[id(report)] for report in order(reports)])
    by_number = dict(zip(map(chain.number, told), reports, strict=True))
    yield from chain.ask(objections)
    yield from recall_faults(chain, by_number, history, is_exact=order is list)
    yield from stock_faults(chain, history, lacks_receipts=bool(drops))
    if not drops and not skew_ms:
        yield from pack_faults(chain, history)


def untidy(reports):
    """Returns `reports` with some left out, late, repeated or by lot. Every handover to a patient
    or customer and every mixture is reported in the end, or nobody could know of it. The same goes
    for the packings of a container that has several, because each would seem to be complete."""
    lost, late = rng.choice((0.05, 0.3)), rng.choice((0.1, 0.5))
    packings = [report for report in reports if report.event.get("bizStep") == "packing"]
    parents = Counter(report.event["parentID"] for report in packings)
    shared = [report for report in packings if parents[report.event["parentID"]] > 1]
    kept = []
    for report in reports:
        is_needed = report.recipient or "outputEPCList" in report.event
        if is_needed or rng.random() > lost or report in shared:
            kept.append(report)
    for index, report in enumerate(kept):
        if report.by_lot and rng.random() < 0.3:
            kept[index] = replace_field(report, event=report.by_lot)
    sent = list(enumerate(kept))
    sent += rng.sample(sent, len(sent) // 10)
    sent.sort(key=lambda entry: entry[0] + (rng.randint(1, STEPS) if rng.random() < late else 0))
    return [report for _, report in sent]


def lossy():
    """Events are lost, repeated, or name packs by lot. No recipient may be missed."""
    history = physical.History(0, STEPS, is_ambiguous=True, has_busy_ward=True)
    yield from recall_faults(*reported(shuffled(untidy(history.reports))), history)


def dishonest(kind):
    """The wholesaler sells copies or claims others' packs. No one else may be blamed, and a copy
    must be refused once the original's holder has reported that."""
    history = physical.History(0, STEPS)
    frauds = getattr(history, kind)()
    if rng.random() < 0.5:
        chain, reports = reported(shuffled(history.reports) + list(frauds.values()))
    else:
        chain, reports = reported(shuffled([*history.reports, *frauds.values()]))
    for member, code, subject, blames in chain.ask(objections):
        if blames and member != WHOLESALER:
            yield member, code, subject
    yield from recall_faults(chain, reports, history)
    for pack, fraud in frauds.items():
        buyer = parsed(WHOLESALER, fraud.event).action.receiver
        if history.place.get(pack) != buyer and is_approved(chain, buyer, pack):
            holder = history.place.get(pack, HOSPITAL)
            chain.commit(parsed(holder, events.receiving(holder, [pack], AT_MS)))
            if is_approved(chain, buyer, pack):
                yield "copy approved", pack


# Quantities.

BAGS = {
    "loose": bags.LOOSE + bags.COUNTS + bags.LOSSES + bags.WRITE_OFFS + bags.SIGHTINGS,
    "cases": bags.LOOSE + (bags.CASES + bags.PALLETS + bags.ENDINGS) * 2 + bags.COUNTS,
    "voids": bags.RETURNS + bags.VOIDS + bags.CASES + bags.REFUSALS,
    "rivals": bags.RIVALS * 3 + bags.CASES,
    "wards": bags.WARDS * 2
    + bags.CASES
    + bags.LOOSE[:2]
    + ("administering 1", "unpacking pallet case"),
    "holds1": bags.RETURNS + bags.HOLDS * 2,
    "holds2": bags.RETURNS[:2] * 3 + bags.RETURNS[2:4] + bags.HOLDS * 2,
    "holds3": bags.RETURNS + bags.HOLDS * 2 + bags.VOIDS + bags.REFUSALS,
    "holds4": bags.RETURNS + bags.HOLDS * 2 + bags.WRITE_OFFS[:1] + bags.CASES,
    "holds5": bags.LOOSE + bags.HOLDS * 3,
}


def quantities(kind):
    lines, real = bags.history(Random(rng.random()), BAGS[kind], 14)
    lot = harness.lot()
    told = [Told(action, Capture(member, START_MS)) for member, action in bags.events_of(lines)]
    chain = committed(shuffled([made((lot, 10), by="hospital"), *told]))
    faults = list(chain.ask(objections))
    for who, member in bags.MEMBERS.items():
        damaged = real.damaged[who]
        if chain.ask(stock_in, member, lot) != (real.total(who) - damaged, damaged):
            faults.append(("stock", who))
        for place, state in ((f">{who}", "way"), (f"{who} outside", "exported")):
            if sum(chain.ask(stock_in, member, lot, state)) != real.total(place):
                faults.append(("stock", place))
    if faults:
        yield faults, ", ".join(lines)


# Totes that go back and forth.


def tote_event(line, at_ms):
    return Told(totes.event_of(line, at_ms), Capture(totes.MEMBERS[line[0]], AT_MS))


def tote_faults(chain, world, told, pack):
    name = totes.ITEMS[pack]
    if {chain.number(told[index]) for index in world.given[pack]} - set(chain.ask(listed, name)):
        yield "missed", pack
    if pack in world._retired:
        return
    member, state, _, holds = chain.ask(locate, name)
    holder = world._holder.get(pack)
    if holder and (member, state) != (totes.MEMBERS[holder], "active"):
        yield pack, member, state, holder
    if (holder == "") != (state == "way"):
        yield pack, state
    if holder and world.is_held(pack) != bool(holds - {"in_use"}):
        yield pack, holds


def tote_trips():
    choices = ["stored", "split", "slow", rng.choice(("damaged", "held"))]
    quirks = rng.sample(choices, rng.randint(0, 4))
    world = totes.World(Random(rng.random()), 16, rng.choice((0, 0.5)), quirks)
    told = [tote_event(line, AT_MS - 10**6 + index) for index, line in enumerate(world.lines)]
    chain = committed(shuffled([made(*map(harness.pack, totes.PACKS)), *told]))
    faults = list(chain.ask(objections))
    for pack in totes.PACKS:
        faults.extend(tote_faults(chain, world, told, pack))
    if faults:
        yield faults, ", ".join(world.lines)


def world_with_a_busy_hospital():
    for _ in count():
        world = totes.World(Random(rng.random()), 7, 0, ["held", "stored"])
        if any(line.startswith(("H dispensing", "H inspecting")) for line in world.lines):
            break
    optional = ("H storing", "H receiving")
    world.lines = [
        line for line in world.lines if not line.startswith(optional) or rng.random() < 0.5
    ]
    return world


def found_damaged(chain, world, pack):
    """Returns whether the hospital has a pack that its own report keeps from use."""
    if world._holder.get(pack) != "H" or is_approved(chain, "hospital", totes.ITEMS[pack]):
        return False
    if f"H inspecting {pack} conformant" in world.lines:
        return False
    around = [name for name in "KLP" + pack if pack in world._within(name)]
    return any("H" in world._reporters[name] for name in around)


def lie(history):
    """Returns any event or error declaration of the manufacturer or the wholesaler, at any date."""
    who, thing, box = rng.choice("MW"), rng.choice("aaabKKP"), rng.choice("KKP")
    other = "W" if who == "M" else "M"
    steps = (
        *(f"unpacking {box} {thing}", f"unpacking {box}", *[f"shipping {thing} H"] * 3),
        *(f"shipping {thing} {other}", f"void_shipping {thing} H"),
        *(f"inspecting {thing} conformant", f"receiving {thing}", f"packing {box} {thing}"),
    )
    told = tote_event(f"{who} {rng.choice(steps)}", AT_MS - 10**8 + rng.randrange(10**7))
    if rng.random() < 0.25:
        withdrawn = history[rng.randrange(len(history))]
        return declare_error(withdrawn, "00:00")._replace(capture=told.capture)
    return told


def backdating():
    """Two members later report and withdraw whatever they like. The hospital must lose no patient,
    and its scanner must approve nothing that it has found damaged."""
    world = world_with_a_busy_hospital()
    told = [tote_event(line, AT_MS - 10**8 + at * 10**6) for at, line in enumerate(world.lines)]
    history = [made(*map(harness.pack, totes.PACKS)), *told]
    chain = committed(history)
    own = {chain.number(entry) for entry in told if entry.member == "hospital"}
    patients = {pack: own & set(chain.ask(listed, totes.ITEMS[pack])) for pack in totes.PACKS}
    damaged = [pack for pack in totes.PACKS if found_damaged(chain, world, pack)]
    for _ in range(12):
        chain.commit(lie(history))
        for pack in totes.PACKS:
            if patients[pack] - set(chain.ask(listed, totes.ITEMS[pack])):
                yield "lost a patient", pack, ", ".join(world.lines)
            if pack in damaged and is_approved(chain, "hospital", totes.ITEMS[pack]):
                yield "freed", pack, ", ".join(world.lines)


# One pack, or one pallet, in a hospital.


def told_lines(lines):
    members = {"M": MANUFACTURER, "H": HOSPITAL, "W": WHOLESALER}
    told = []
    for index, line in enumerate(lines):
        event = stories.event(line.replace(" @4711", ""), PRODUCT, AT_MS - 10**8 + index * 900_000)
        has_patient = "administering" in line
        told.append(parsed(members[line[0]], event, has_patient, vouched="<customer" in line))
    return told


def pack_life():
    start, pack = pack_lives.STARTS[rng.choice(list(pack_lives.STARTS))]
    lines = start.replace("#", "#a").split(", ")
    while len(lines) < 11 and (choices := list(pack_lives.next_steps(pack))):
        step, pack = rng.choice(choices)
        lines.append(f"H {step} #a")
    chain = committed(shuffled(told_lines(lines)))
    _, state, _, holds = chain.ask(locate, names.pack(PRODUCT, "a"))
    found = state.replace("way", "shipped"), "reported" in holds, "in_use" in holds
    compared = {"active": 3, "dispensed": 2}.get(state, 1)
    if chain.ask(objections) or found[:compared] != pack[:compared]:
        yield chain.ask(objections), found, pack, lines


def pallet_life():
    start = rng.choice((stories.PALLET, stories.NESTED))
    world, lines = pallet_lives.World(start), start.split(", ")
    while len(lines) < 13 and world.steps():
        lines.append(rng.choice(sorted(world.steps())))
        world.apply(lines[-1])
    chain = committed(shuffled(told_lines(lines)))
    yield from chain.ask(objections)
    for pack in world.serials:
        member, state, around, _ = chain.ask(locate, names.pack(PRODUCT, pack[1]))
        if state == "way":
            state = "shipped"
        elif member == WHOLESALER:
            state = "delivered"
        containers = [stories.CONTAINERS[name] for name in world.around(pack)]
        if state != world.status(pack) or (state == "active" and around != containers):
            yield pack, state, world.status(pack), ", ".join(lines)


TRIALS = {
    "in_order": lambda: honest(list, has_busy_ward=True, has_damage=True),
    "shuffled": lambda: honest(has_busy_ward=rng.random() < 0.5, has_damage=rng.random() < 0.5),
    "lagging": lambda: honest(physical.lagging, has_busy_ward=True, has_damage=True),
    "implied": lambda: honest(drops=rng.choice((0.5, 1))),
    "skewed": partial(honest, skew_ms=120_000),
    "lossy": lossy,
    "frauds": partial(dishonest, "frauds"),
    "second_sales": partial(dishonest, "second_sales"),
    **{f"bags_{kind}": partial(quantities, kind) for kind in BAGS},
    "totes": tote_trips,
    "backdating": backdating,
    "pack_life": pack_life,
    "pallet_life": pallet_life,
    "stories": short_stories,
}
