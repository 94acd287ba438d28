"""What the API does while its node may lack blocks.

A recovering node refuses every request for data. A node that is only behind serves what it has and
says so in a header, but rejects nothing that a missing block could make right.
"""

from typing import Final

from chain.errors import Kind, MedlockError
from node.api.auth.access import Access
from node.backend import Backend, Behind, Busy
from node.health.condition import CUT_OFF, WRONG_CLOCK, Freshness

OPERATORS_PATHS: Final = (
    *("/metrics", "/v1/activity", "/v1/consensus", "/v1/dev/", "/v1/evidence", "/v1/peers"),
    *("/v1/readiness", "/v1/replicas", "/v1/status"),
    *("/v1/blocks", "/v1/chain", "/v1/genesis", "/v1/history/", "/v1/members", "/v1/time"),
)
"""The routes that describe the node and its copy of the chain. Operators need them to restore a
network, when no node can know that it is current."""
_JUDGED_KINDS: Final = frozenset(
    (
        Kind.CONFLICT,
        Kind.DENIED,
        Kind.MISSING,
        Kind.REJECTED,
        Kind.UNMET_CONDITION,
        Kind.UNPROCESSABLE,
    )
)
"""The kinds of error that can depend on the ledger's state."""
_JUDGED_CODES: Final = frozenset(
    (
        "auth.expired",
        "auth.grant",
        "auth.not_verified",
        "auth.times",
        "transaction.expired",
        "transaction.unknown_sender",
        "transaction.valid_too_long",
        "transaction.wrong_signature",
    )
)
"""The errors of other kinds that depend on the ledger's keys, or on the time."""
_ABOUT_THE_REQUEST: Final = ("auth.", "fhir.", "http.", "search.")


def serves_data(path: str, access: Access) -> bool:
    """Returns whether a route's answers claim to show the ledger as it is now."""
    return not access.public and not path.startswith(OPERATORS_PATHS)


def doubted(error: Exception, backend: Backend, began: Freshness = "current") -> Exception:
    """Returns `error`, or one that asks for a retry if this node may have misjudged the request.

    `began` is the node's freshness when the request began, because it may have caught up since.
    """
    if not isinstance(error, MedlockError) or not _is_judgment(error):
        return error
    if began != "current":
        return Behind(error)
    for reason in backend.reasons():
        if reason.code in CUT_OFF:
            return Behind(error)
        if reason.code in WRONG_CLOCK:
            cause = f"this node's clock is wrong, so its answer ({error.code}) may be wrong too"
            return Busy("node.wrong_clock", cause)
    return error


def _is_judgment(error: MedlockError) -> bool:
    if error.code in _JUDGED_CODES:
        return True
    if error.is_private or error.code.startswith(_ABOUT_THE_REQUEST):
        return False
    return error.kind in _JUDGED_KINDS
