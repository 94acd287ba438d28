"""`POST Patient/$match`, which asks other hospitals whether they know a person."""

from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from chain.errors import Rejected
from chain.exact_json import Number, Value
from gateway.fhir.names import Member, Resource, reference_to
from gateway.fhir.outcome import FhirProblem, Issue, incomplete, outcome, problem
from gateway.fhir.questions import QUESTION_NAMES_MAX, question_of
from gateway.fhir.search.query import PARAMETERS_MAX
from gateway.http.fhir.context import RequestContext, as_resource
from gateway.http.fhir.reads import unknown_parameter
from gateway.repository.discovery.asking import ask
from gateway.repository.resources import url_of
from ledger import queries
from ledger.access.discovery import check_asker
from ledger.codes import explanation_of
from ledger.schema.discovery import SERVICES_ASK_FROM, Hit, QuestionEntry

_MATCH_GRADE: Final = "http://hl7.org/fhir/StructureDefinition/match-grade"
_SCORES: Final = {"certain": "1", "probable": "0.8", "possible": "0.5"}
_USED_UP: Final = frozenset({"discovery.share_used", "discovery.too_many"})


@dataclass(slots=True, repr=False)
class _Parameters:
    resource: Value = None
    members: list[str] = field(default_factory=list)
    only_certain: bool | None = None
    count: int | None = None


async def match(context: RequestContext) -> Resource:
    """Handles `POST Patient/$match`."""
    chain, asker = context.store.chain, context.caller.requester
    has_new_rules = queries.parameters(chain.state).rules_version >= SERVICES_ASK_FROM
    if context.caller.is_service and not has_new_rules:
        raise _not_activated()
    try:
        with chain.snapshot() as state:
            check_asker(state, chain.member, asker.principal, asker.purpose, asker.user)
    except Rejected as error:
        raise _refusal(403, error) from None
    if context.query:
        raise unknown_parameter()
    sent = await context.body(_parameters)
    # Until the new rules are active, a member may run 0.1.0rc2, which rejects a second name.
    names_max = QUESTION_NAMES_MAX if has_new_rules else 1
    read = partial(question_of, sent.resource, chain.next_block_ms(), names_max)
    question = await context.in_thread(read)
    try:
        answered = await ask(chain, asker, question, sent.members)
    except Rejected as error:
        if error.code in _USED_UP:
            raise _refusal(429, error) from None
        raise
    left_out = [_left_out(part) for part in question.cut]
    return _bundle(context, answered, sent, left_out)


def _not_activated() -> FhirProblem:
    text = f"a service can ask only once the members activate rules version {SERVICES_ASK_FROM}"
    fix = "ask as a clinician, or have the members vote for it (medlock consortium rules activate)"
    return problem(403, "match.rules_not_active", text, "http.request", fix=fix)


def _refusal(status: int, error: Rejected) -> FhirProblem:
    rule, fix = explanation_of(error)
    return problem(status, error.code, rule, "http.request", fix=fix)


def _parameters(body: Value) -> _Parameters:
    posted = as_resource(body, "Parameters", "Patient")
    if posted["resourceType"] == "Patient":  # IHE PDQm allows this.
        return _Parameters(posted)
    listed = posted.get("parameter", [])
    if not isinstance(listed, list) or len(listed) > PARAMETERS_MAX:
        raise _wrong_parameter("Parameters.parameter")
    sent = _Parameters()
    for index, parameter in enumerate(listed):
        match parameter:
            case {"name": "resource", "resource": dict(resource)} if sent.resource is None:
                sent.resource = resource
            case {"name": "member", "valueString": str(member)}:
                sent.members.append(member)
            case {"name": "onlyCertainMatches", "valueBoolean": bool(only)} if (
                sent.only_certain is None
            ):
                sent.only_certain = only
            case {"name": "count", "valueInteger": Number(text=text)} if (
                sent.count is None and text.isdigit() and text != "0" and len(text) <= 9
            ):
                sent.count = int(text)
            case _:
                raise _wrong_parameter(f"Parameters.parameter[{index}]")
    return sent


def _wrong_parameter(expression: str) -> FhirProblem:
    text = "expected one resource, members, and at most one onlyCertainMatches and positive count"
    return problem(400, "fhir.wrong_parameter", text, expression, code="structure")


def _bundle(
    context: RequestContext, answered: QuestionEntry, sent: _Parameters, left_out: list[Issue]
) -> Resource:
    hits = [(answer.member, hit) for answer in answered.answers for hit in answer.hits]
    if sent.only_certain:
        hits = [(member, hit) for member, hit in hits if hit.grade == "certain"]
    hits.sort(key=lambda found: (-float(_SCORES[found[1].grade]), found[0]))
    entries = [_entry(context, member, hit) for member, hit in hits[: sent.count]]
    bundle: Resource = {"resourceType": "Bundle", "type": "searchset"}
    warnings = [*map(_no_answer, answered.missing), *left_out]
    if warnings:
        entries.append({"resource": outcome(warnings), "search": {"mode": "outcome"}})
    # Clients would take a total of 0 for "not found".
    if not answered.missing and (hits or not left_out):
        bundle["total"] = Number(str(len(hits)))
    if entries:
        bundle["entry"] = entries
    return bundle


def _entry(context: RequestContext, member: str, hit: Hit) -> Value:
    organization = queries.organization(context.store.chain.state, member)
    assert organization is not None, "a member that has answered is on the ledger"
    patient: Resource = {
        "resourceType": "Patient",
        "id": hit.patient.hex(),
        "managingOrganization": reference_to(Member(member, organization.name)),
    }
    search: Resource = {
        "extension": [{"url": _MATCH_GRADE, "valueCode": hit.grade}],
        "mode": "match",
        "score": Number(_SCORES[hit.grade]),
    }
    return {"fullUrl": url_of(context.caller.base, patient), "resource": patient, "search": search}


def _left_out(part: str) -> Issue:
    text = f"only the first {part} were sent, so a hospital may know this person by another"
    return incomplete("left-out", text, "ask again with the others", "Patient")


def _no_answer(member: str) -> Issue:
    text = f"{member} did not answer, so it may know this person"
    fix = "ask again, with an identifier or further given names if you can, or call that hospital"
    return replace(incomplete("unavailable", text, fix), members=(("awaited-member", member),))
