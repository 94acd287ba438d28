"""Answers other hospitals' questions from the index of this hospital's patients.

An empty answer says that the person is not known here. A gateway that cannot be sure of that gives
no answer, which the clinician sees as a missing member.
"""

import asyncio
import logging
from collections.abc import Collection, Sequence
from functools import partial
from typing import Final

from chain.errors import InvalidMessage, Rejected
from chain.exact_json import parse
from client.crypto.note import open_note
from client.errors import NotARecipient, Tampered
from gateway.core.chain import NoQuorum
from gateway.core.contents import Contents
from gateway.core.errors import ReadError
from gateway.core.follower import FollowedBlock
from gateway.fhir.grades import Described, grade, shares_a_name
from gateway.fhir.outcome import FhirProblem
from gateway.fhir.questions import question_of
from gateway.repository.discovery.earlier_patients import add_missing_copies
from gateway.repository.store import ResourceStore
from ledger.access.decision import is_restricted
from ledger.access.hiding import may_name
from ledger.actions import Action
from ledger.identity.links import person_of
from ledger.identity.persons import survivor
from ledger.ids import owner_of
from ledger.schema.discovery import QUESTION, DiscoveryAnswer, DiscoveryAsk, Hit, QuestionEntry
from ledger.state import DecodedState
from node.backend import Busy
from storage.errors import AttachmentErased, AttachmentMissing

_LOG: Final = logging.getLogger("medlock.gateway")
_UNUSABLE: Final = (FhirProblem, InvalidMessage, NotARecipient, Tampered)


class Answerer:
    """The block consumer that answers questions. `systems` are the trusted identifier systems."""

    name = "answer"
    kinds: frozenset[type[Action]] = frozenset({DiscoveryAsk})

    def __init__(self, store: ResourceStore, systems: Collection[str]) -> None:
        self._store = store
        self._chain = store.chain
        self._systems = systems

    def wants(self, block: FollowedBlock) -> bool:
        return bool(self._questions(block))

    async def consume(self, block: FollowedBlock) -> None:
        await asyncio.gather(*map(self._answer, self._questions(block)))

    def _questions(self, block: FollowedBlock) -> list[DiscoveryAsk]:
        asked = [item.action for item in block.actions if isinstance(item.action, DiscoveryAsk)]
        return [action for action in asked if self._chain.member in action.members]

    async def _answer(self, asked: DiscoveryAsk) -> None:
        chain = self._chain
        if self._awaiting(DecodedState(chain.state), asked) is None:
            return
        try:
            await self._store.index_status.wait_until_current()
            contents = await chain.obtain([asked.note])
            hits = await chain.in_thread(partial(self._hits, asked, contents))
            if hits is not None:
                await self._add_names(hits)
                await chain.commit_actions(DiscoveryAnswer(asked.question, hits))
        except (Busy, NoQuorum, Rejected, *_UNUSABLE) as error:
            # Nobody waits long enough for a retry, and the asker reports the missing answer.
            _LOG.info("question %s gets no answer: %s", asked.question.hex(), error.code)
        except AttachmentErased, AttachmentMissing:
            _LOG.info("question %s gets no answer: its note is gone", asked.question.hex())

    async def _add_names(self, hits: Collection[Hit]) -> None:
        """Lets the clinician check each hit. A hit without a name is still better than none."""
        try:
            await add_missing_copies(self._store, [hit.patient for hit in hits])
        except (ReadError, Rejected) as error:
            _LOG.warning("a hit's emergency summary may lack the name: %s", error.code)

    def _awaiting(self, state: DecodedState, asked: DiscoveryAsk) -> QuestionEntry | None:
        """Returns the question's entry if this hospital can still answer it."""
        entry = QUESTION.get(state, asked.question)
        assert entry is not None, "a committed question is missing from the state"
        if self._chain.member in entry.missing and entry.is_open(self._chain.next_block_ms()):
            return entry
        return None

    def _hits(self, asked: DiscoveryAsk, contents: Contents) -> tuple[Hit, ...] | None:
        """Returns the answer to a question, or None if there must be none. Blocking."""
        chain, at_ms = self._chain, self._chain.next_block_ms()
        raw = contents.raw(asked.note)
        text = open_note(raw, chain.network.chain_id, asked.question, chain.wallet.keyring())
        sought = question_of(parse(text.encode()), at_ms).sought
        # One database transaction serves every candidate.
        with self._store.vault.database.reading(), chain.snapshot() as state:
            if (question := self._awaiting(state, asked)) is None:
                return None
            people = {
                patient: self._details_if_treated(state, patient)
                for patient in self._candidates(state, sought)
                if may_name(state, question, chain.member, patient, at_ms)
            }
        grades = grade(sought, people, self._systems)
        if grades is None or (not grades and self._store.record_index.has_undecrypted()):
            return None
        return tuple(Hit(patient, grades[patient]) for patient in sorted(grades))

    def _candidates(self, state: DecodedState, sought: Sequence[Described]) -> set[bytes]:
        persons, person = self._store.persons, sought[0].person
        owners = {
            owner_of(entry.record)
            for entry in persons.patients_born(person.birth_date)
            if any(shares_a_name(name.person, entry.person) for name in sought)
        }
        for number in self._store.known_patients.numbers(person):
            owners.update(owner_of(record) for record, _ in persons.patients_with_number(number))
        return {survivor(state, owner) for owner in owners}

    def _details_if_treated(self, state: DecodedState, patient: bytes) -> list[Described]:
        """Returns the hospital's unrestricted Patients under `patient` and the IDs merged with it.
        Without an unrestricted visit there are none, because a hit would reveal restricted care."""
        ids = person_of(state, patient).merged(patient)
        visits = self._store.record_index.own_of_type(ids, "Encounter")
        if all(is_restricted(state, visit) for visit in visits):
            return []
        return [
            self._store.record_index.described(record, person)
            for owner in ids
            for record, person in self._store.persons.patients_of(owner)
            if not is_restricted(state, record)
        ]
