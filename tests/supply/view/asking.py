"""Asks a view the questions that the stories and trials have answers for."""

from collections.abc import Callable
from typing import NamedTuple

from supply.view.answers.findings import outcome_of
from supply.view.answers.histories import history
from supply.view.answers.recalls import Scope, reach_of
from supply.view.answers.scanner import scan
from supply.view.facts import ONE
from supply.view.rules.goods import BARRED, Place
from supply.view.rules.rows import Objection
from tests.supply.view.telling import HOUR_MS, LOT


def stock_in(snapshot, member, lot, state="active"):
    """Returns the usable and the held quantity of a lot, regardless of recalls and expiry."""
    tree = snapshot.tree(member)
    grades = tree.stock(Place(member, state), lot)
    held = sum(
        amount for grade, amount in grades.items() if grade in BARRED or tree.is_stopped(lot)
    )
    return (grades.total() - held) / ONE, held / ONE


def objections(snapshot):
    """Returns the member, code and goods of each finding of the rules, and whether it blames."""
    return {(key.member, key.code, key.subject, blames) for key, blames in snapshot.rows(Objection)}


def locate(snapshot, name):
    """Returns an item's member, state, containers and kinds of hold."""
    location = snapshot.tree().location(name)
    holds = {hold.kind for hold in location.holds if hold.covers(location.item.lot)}
    return location.place.member, location.place.state, location.containers, holds


def listed(snapshot, *scope):
    """Returns whether each event that a recall lists is certain, by its number on the chain."""
    uses = reach_of(snapshot, Scope(scope)).uses
    return {number: use.is_certain for number, use in uses.items()}


def codes_of_scan(chain, member, name):
    return chain.ask(scan, member, name, chain.now_ms + 4 * HOUR_MS).codes


class Expected(NamedTuple):
    """`ask` takes a `Chain`. `about` says the same as data, for a test that asks a gateway."""

    about: tuple
    ask: Callable
    answer: object


def stock(member, usable, held=0, on_the_way=0, of=LOT):
    def ask(chain):
        coming = sum(chain.ask(stock_in, member, of, "way"))
        return (*chain.ask(stock_in, member, of), coming)

    return Expected(("stock", member, of), ask, (usable, held, on_the_way))


def approved(member, name):
    def ask(chain):
        return codes_of_scan(chain, member, name)

    return Expected(("approved", member, name), ask, set())


def refused(member, name, code=None):
    def ask(chain):
        codes = codes_of_scan(chain, member, name)
        return code in codes if code else bool(codes)

    return Expected(("refused", member, name, code), ask, True)


def findings(member, *codes):
    def ask(chain):
        return {code for who, code, _, _ in chain.ask(objections) if who == member}

    return Expected(("findings", member), ask, set(codes))


def not_blamed(member):
    def ask(chain):
        return {code for who, code, _, blames in chain.ask(objections) if who == member and blames}

    return Expected(("blame", member), ask, set())


def recall_lists(events, of=LOT):
    return Expected(("recall", of), lambda chain: len(chain.ask(listed, of)), events)


def capture_reports(told, *codes):
    """What the capture of an event answers. That can depend on the order of the commits."""

    def ask(chain):
        outcome = chain.ask(outcome_of, chain.number(told))
        return {finding.code for finding in (*outcome.findings, *outcome.caused)}

    return Expected(("capture", told), ask, {f"supply.{code}" for code in codes})


def wrong_answers(chain, expected):
    answers = [(question, question.ask(chain)) for question in expected]
    return [(question.about, got) for question, got in answers if got != question.answer]


def journey(snapshot, pack):
    """Returns the times of the events that moved a pack, or a container while it was inside."""
    events = [snapshot.event(entry.number) for entry in history(snapshot, pack)]
    return [event.at_ms for event in events if event.step not in {"commission", "pack", "unpack"}]
