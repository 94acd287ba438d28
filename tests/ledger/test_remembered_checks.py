"""What execution remembers within a block never changes a result or a write."""

from collections.abc import Callable
from itertools import count
from random import Random
from typing import Any, Final

import pytest
from msgspec.structs import replace

from chain.block import OK
from ledger.actions import Action
from ledger.execute import _execute_all
from ledger.ids import new_consent_id, organization_owner
from ledger.prepare import Prepared
from ledger.schema.care import ErasureApprove
from ledger.schema.record import RecordAmend, RecordRetract
from ledger.state import DecodedState, Overlay
from tests.ledger.consent_harness import IMAGING, erasure, grant, revoke, rotation
from tests.ledger.harness import GENERAL, Harness, digest, opening, person, put, record_of
from tests.support.campaign import examples
from tests.support.randomness import rng

PATIENTS: Final = ("anna", "bert")
WRITERS: Final = ("gateway-a", "doctor-a", "gateway-w", "gateway-w")
"""The wholesaler does not treat patients, so it writes only while it has their consent."""


class Forgetful(Overlay):
    """The reference, which makes every check every time."""

    def check_once(self, check: Callable[..., None], *arguments: Any) -> None:
        check(self, *arguments)


class Traffic:
    """Random writes, mixed with everything that changes whether they are allowed."""

    def __init__(self, random: Random) -> None:
        self.harness, self._random, self._numbers = Harness(), random, count()
        for patient in PATIENTS:
            assert self.harness.register(patient) == OK
            assert self.harness.submit(patient, grant(self._consent(patient, 0))) == OK
            assert self.harness.submit("gateway-w", opening(person(patient))) == OK

    def transaction(self) -> Prepared:
        random = self._random
        patient = random.choice(PATIENTS)
        if random.random() < 0.85:
            actions = [self._write(patient) for _ in range(random.randint(1, 3))]
            return self.harness.prepared(random.choice(WRITERS), *actions)
        consent, request = self._consent(patient, random.randrange(2)), erasure(patient=patient)
        sender, action = random.choice(
            [
                (patient, grant(consent, random.choice(("permit", "deny")))),
                (patient, revoke(consent)),
                (patient, request),
                ("auditor-a", ErasureApprove(request.erasure)),
            ]
        )
        return self.harness.prepared(sender, action)

    def _write(self, patient: str) -> Action:
        random, name = self._random, str(next(self._numbers))
        category, epoch = random.choice((GENERAL,) * 3 + (IMAGING,)), random.choice((0, 0, 1))
        earlier = record_of(patient, str(random.randint(0, int(name))))
        return random.choice(
            [
                *[replace(put(record_of(patient, name), name, category), epoch=epoch)] * 6,
                RecordAmend(earlier, 2, category, epoch, digest(name), digest(name)),
                RecordRetract(earlier, 2),
                opening(person(patient), IMAGING),
                rotation(1, person(patient), category),
            ]
        )

    @staticmethod
    def _consent(patient: str, number: int) -> bytes:
        return new_consent_id(
            person(patient), organization_owner("wholesaler"), person(str(number))
        )


@pytest.mark.slow
def test_random_blocks_have_the_same_outcome_if_nothing_is_remembered() -> None:
    codes = set()
    for _ in range(examples(100)):
        traffic = Traffic(rng)
        harness = traffic.harness
        for _ in range(2):
            block = [traffic.transaction() for _ in range(40)]
            reference = Forgetful(DecodedState(harness.state))
            expected = _execute_all(reference, harness.parameters, harness.next_block, block)
            execution = harness.commit(*block)
            assert execution.results == expected
            assert list(execution.writes.items()) == list(reference.encoded().items())
            codes |= {each.code for each in expected}
    assert codes >= {"ok", "owner.not_permitted", "category.epoch_not_current", "scope.erased"}


def test_check_that_passed_in_a_rejected_transaction_is_made_again() -> None:
    harness = Harness()
    harness.register("anna")
    scan = put(record_of("anna", "scan"), category=IMAGING)
    undone = harness.prepared("gateway-a", opening(person("anna"), IMAGING), scan, scan)
    results = harness.commit(undone, harness.prepared("gateway-a", scan)).results
    assert [each.code for each in results] == ["record.exists", "category.not_open"]
