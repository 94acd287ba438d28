"""Keeps a search by a care plan's status from contradicting a read of that plan.

A plan that was declined or replaced on the ledger is read as `revoked`, but the index has the
status that its author wrote. Such plans can be dropped from a page. Any other use of it warns.
"""

from collections.abc import Collection
from typing import Final

from gateway.fhir.careplans import REVOKED
from gateway.fhir.search.criteria import Criterion, Filter, TokenOperand, parameters
from gateway.fhir.search.parameters import unqualified
from gateway.fhir.search.query import Query
from gateway.index.record_index_view import View
from gateway.repository.context import Context
from ledger.identity.links import person_of
from ledger.schema.care import CARE_PLAN

PATIENTS_MAX: Final = 256
"""If more patients have a care plan, a search across them warns without checking their plans."""
_PLAN: Final = "CarePlan"
_STATUS: Final = "status"


def excludes_revoked(query: Query) -> bool:
    """Returns whether `query` lists care plans, and matches none that is revoked."""
    return query.type == _PLAN and any(map(_excludes_revoked, query.criteria))


def _excludes_revoked(criterion: Criterion) -> bool:
    if not isinstance(criterion, Filter) or criterion.parameter.name != _STATUS:
        return False
    tokens = [token for token in criterion.operands if isinstance(token, TokenOperand)]
    names_revoked = any(token.code in {REVOKED, None} for token in tokens)
    return bool(tokens) and names_revoked == (criterion.modifier == "not")


def note_ended_plans(context: Context, view: View, query: Query, named: Collection[bytes]) -> None:
    """Adds a warning to the response if an ended plan may make the result of `query` wrong. `named`
    has the patients whom the query names. Blocking."""
    if not _depends_on_ended(query):
        return
    if named:
        ids = {*person_of(view.state, patient).ids for patient in named}
        patients = {patient for patient in ids if view.everything(patient, None, (_PLAN,))}
    else:
        patients = view.owners(Query(_PLAN), PATIENTS_MAX + 1)
    plans = (plan for patient in patients for _, plan in CARE_PLAN.scan(view.state, patient))
    has_ended = any(plan.answer == "decline" or plan.version > 1 for plan in plans)
    context.omitted.ended_plans = has_ended or len(patients) > PATIENTS_MAX


def _depends_on_ended(query: Query) -> bool:
    """Returns whether `query` uses a plan's status in a way that dropping matches cannot mend."""
    types = query.types or (query.type,)
    if _PLAN in types and any(key.parameter.name == _STATUS for key in query.sort):
        return True
    criteria = query.criteria
    is_count = query.summary == "count" or query.count == 0
    if excludes_revoked(query) and not is_count:
        criteria = tuple(criterion for criterion in criteria if not isinstance(criterion, Filter))
    return any(
        (kind, unqualified(parameter.name)) == (_PLAN, _STATUS)
        for resource_type in types
        for criterion in criteria
        for kind, parameter in parameters(criterion, resource_type)
    )
