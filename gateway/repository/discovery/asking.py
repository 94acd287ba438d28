"""Asks other hospitals for a person, collects their answers and erases the question."""

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from chain.errors import Rejected
from client.writing import organization_recipient
from gateway.core.chain import Chain, NoQuorum
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.questions import Question
from gateway.records.permissions import Requester
from ledger import queries
from ledger.access.hiding import members_on
from ledger.schema.discovery import (
    ASKED_MAX,
    ASKED_ROUTINELY_MAX,
    QUESTION,
    QUESTION_OPEN,
    DiscoveryAsk,
    DiscoveryClose,
    QuestionEntry,
)
from ledger.state import DecodedState
from node.backend import Busy

_LOG: Final = logging.getLogger("medlock.gateway")
ANSWERS_S: Final = 5.0
"""How long a clinician waits for answers."""
CLOSE_S: Final = 2.0
"""How long the answers are held back while the question is being closed."""


async def ask(
    chain: Chain, asker: Requester, question: Question, named: Collection[str]
) -> QuestionEntry:
    """Asks the `named` members, or else all others, and returns the entry with their answers.
    Raises `FhirProblem` or `Rejected` if nobody was asked, and `Busy` or `NoQuorum`."""
    builder = chain.builder()
    question_id = builder.new_id()

    def seal() -> None:
        members = _members_to_ask(chain, asker, named)
        asked = [member for member in queries.organizations(chain.state) if member.id in members]
        note = builder.note(question.text, question_id, tuple(map(organization_recipient, asked)))
        actor, purpose = asker.principal, asker.purpose
        builder.add(DiscoveryAsk(question_id, actor, purpose, members, note, asker.user))

    await chain.in_thread(seal)
    committed = await chain.commit(builder)
    with suppress(TimeoutError):
        async with asyncio.timeout(ANSWERS_S):
            async for _ in chain.heights(committed.height - 1):
                if not _entry(chain, question_id).missing:
                    break
    # Closing comes first, so that the clinician sees every hit that the patients' logs have.
    await _close(chain, question_id)
    return _entry(chain, question_id)


def _members_to_ask(chain: Chain, asker: Requester, named: Collection[str]) -> tuple[str, ...]:
    others = set(members_on(chain.state)) - {chain.member}
    if not others.issuperset(named):
        raise _wrong_members("a named member is unknown, suspended or off, or is the asker itself")
    if not named and asker.purpose == "TREAT" and len(others) > ASKED_ROUTINELY_MAX:
        raise _wrong_members(
            "more than three other members take part, so outside an emergency a question must "
            "name one to three of them in the parameter member"
        )
    members = tuple(sorted(set(named) or others))
    if not members:
        raise _wrong_members("no other member has turned on finding patients")
    if len(members) > ASKED_MAX:
        raise _wrong_members(f"a question can go to at most {ASKED_MAX} members")
    return members


def _wrong_members(text: str) -> FhirProblem:
    fix = "name other members that GET /v1/discovery/members lists"
    return problem(422, "match.members", text, "Parameters.parameter", fix=fix)


def _entry(chain: Chain, question: bytes) -> QuestionEntry:
    entry = QUESTION.get(DecodedState(chain.state), question)
    assert entry is not None, "a committed question is missing from the state"
    return entry


async def _close(chain: Chain, question: bytes) -> None:
    builder = chain.builder()
    builder.add(DiscoveryClose(question))
    try:
        await chain.commit(builder, CLOSE_S)
    except (Busy, NoQuorum, Rejected) as error:  # If it stays open, `close_abandoned` tries again.
        _LOG.info("cannot close question %s: %s", question.hex(), error.code)


async def close_abandoned(chain: Chain) -> None:
    """Closes the questions that a restart, an outage or a caller who left has kept open: all at
    startup, and then those that outlast the time for answers. Runs until canceled."""
    # Another replica may still be waiting for the answers to its questions.
    overdue = set() if chain.siblings.others() else _open_questions(chain)
    while True:
        still_open = _open_questions(chain)
        for question in sorted(overdue & still_open):
            if chain.can_commit() and chain.siblings.is_first():
                await _close(chain, question)
        overdue = still_open
        await asyncio.sleep(ANSWERS_S)


def _open_questions(chain: Chain) -> set[bytes]:
    return {entry.question for _, entry in QUESTION_OPEN.scan(chain.state, chain.owner)}
