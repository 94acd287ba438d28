"""Chooses the rule for the consent actions that both patients and staff can send."""

from chain.errors import Rejected
from ledger.access import accesses, consents, desk, staff_consents, transfers
from ledger.request import Request
from ledger.schema.consent import AccessDecide, ConsentGrant, ConsentRevoke
from ledger.schema.identity import PROXY_KINDS


def grant(request: Request, action: ConsentGrant) -> None:
    """Stores a patient's own consent, one that was signed at the desk, or a transfer."""
    kind = request.principal.kind
    if kind in PROXY_KINDS:
        if action.request or action.reason:
            raise Rejected("consent.wrong_terms", "consent")
        consents.grant(request, action)
    elif kind == "auditor" and action.request is not None:
        desk.approve(request, action, action.request)
    elif kind == "clinician" and action.reason is not None:
        transfers.transfer(request, action, action.reason)
    else:
        raise Rejected("sender.wrong_kind", "type")


def revoke(request: Request, action: ConsentRevoke) -> None:
    """Revokes a consent. Staff can revoke only those that staff recorded."""
    if request.principal.kind in PROXY_KINDS:
        consents.revoke(request, action)
    else:
        staff_consents.withdraw(request, action)


def decide(request: Request, action: AccessDecide) -> None:
    """Records the decision on an access request. An officer can only decline a signed one."""
    if request.principal.kind in PROXY_KINDS:
        accesses.decide_request(request, action)
    else:
        desk.decline(request, action)
