"""Compares `person_of` with a model, after random merges, joins and separations (ADR 0071)."""

from itertools import product
from random import Random

import pytest

from ledger.identity.links import person_of
from ledger.state import decoded
from tests.ledger.consent_harness import consent_of, grant
from tests.ledger.harness import Harness, join_proposal, merger, person, registration, separation

CARDS = ("a1", "a2", "b1")
NAMES = (*CARDS, "a3", "b2", "b3", "b4")
"""Each name begins with its hospital."""


class Model:
    def __init__(self) -> None:
        self.merges: dict[str, tuple[str, bool]] = {}
        """For each duplicate, the id that it was merged into, and whether that is confirmed."""
        self.joins: dict[str, str] = {}

    def merged(self, name: str, *, confirmed: bool = False) -> set[str]:
        found = {name}
        for _, (one, (other, is_confirmed)) in product(NAMES, self.merges.items()):
            if found & {one, other} and (is_confirmed or not confirmed):
                found |= {one, other}
        return found

    def cards(self, names: set[str]) -> set[str]:
        return {card for name, card in self.joins.items() if name in names}

    def separate(self, x: str, y: str) -> None:
        if self.cards(self.merged(x)) & self.merged(y):
            self.joins = {it: card for it, card in self.joins.items() if it not in self.merged(x)}
        elif y in self.merged(x):
            del self.merges[x if x in self.merges else y]


def step(harness: Harness, model: Model, random: Random) -> None:
    (x, y), name = random.sample(NAMES, 2), str(harness.height)
    doctor, gateway = f"doctor-{x[0]}", f"gateway-{x[0]}"
    match random.choice(("merge", "feed", "join", "separate")):
        case "merge" if harness.approved(gateway, merger(x, y, doctor, name), *CARDS).ok:
            model.merges[x] = y, True
        case "feed" if y not in CARDS and harness.submit(gateway, merger(x, y, None, name)).ok:
            model.merges[x] = y, False
        case "join" if harness.approved(gateway, join_proposal(x, y, doctor, name), *CARDS).ok:
            model.joins[x] = y
        case "separate":
            if harness.approved(gateway, separation(y, x, actor=doctor, name=name), *CARDS).ok:
                model.separate(x, y)


@pytest.mark.parametrize("seed", range(12))
def test_authority_matches_the_model(seed: int) -> None:
    harness, model, random = Harness(), Model(), Random(seed)
    for name in NAMES:
        if name in CARDS:
            assert harness.register(name, f"gateway-{name[0]}").ok
            permissions = (grant(consent_of(name, f"hospital-{each}")) for each in "ab")
            assert harness.submit(name, *permissions).ok
        else:
            assert harness.submit(f"gateway-{name[0]}", registration(name)).ok
    for _ in range(80):
        step(harness, model, random)
        state = decoded(harness.state)
        for name in NAMES:
            own, merged = person(name), model.merged(name)
            found, cards = person_of(state, own), model.cards(merged)
            confirmed = model.merged(name, confirmed=True)
            governors = set(map(person, confirmed | model.cards(confirmed)))
            assert set(found.governors(own, harness.timestamp_ms)) == governors
            covering = merged.union(*map(model.merged, cards))
            assert set(found.covering(own)) == set(map(person, covering))
            assert set(found.covered(own)) == {it for it in found.ids if own in found.covering(it)}
            assert found.ids == person_of(state, found.ids[0]).ids
            assert len(cards) <= 1
            assert not any(model.cards(model.merged(each)) for each in cards), "joins form a chain"
