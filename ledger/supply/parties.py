"""Rules for registering Global Location Numbers."""

from typing import Final

from chain.errors import Rejected
from chain.types import PrincipalKind
from ledger.request import Request
from ledger.schema.goods import PARTY, PartyEntry, PartyRegister

REGISTRAR_KINDS: Final[tuple[PrincipalKind, ...]] = ("administrator", "service")


def register_party(request: Request, action: PartyRegister) -> None:
    """Registers a Global Location Number, which cannot move to another organization."""
    organization = registrar(request, "gln")
    if PARTY.get(request.state, action.gln) is not None:
        raise Rejected("party.exists", "gln")
    PARTY.put(request.state, action.gln, entry=PartyEntry(organization))


def registrar(request: Request, field: str) -> str:
    """Returns the sender's organization, requiring that the sender may register GLNs and GTINs."""
    if request.organization is None or request.principal.kind not in REGISTRAR_KINDS:
        raise Rejected("party.not_registrar", field)
    return request.organization
