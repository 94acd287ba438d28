"""Converts exceptions from other packages to errors with a code, a cause and a fix."""

from typing import Final

from chain.codec import NEWER_FORMAT
from chain.errors import InvalidMessage, Kind, MedlockError, Rejected
from client.errors import (
    AccessDenied,
    ApiError,
    CommitRejected,
    NoGateway,
    NotARecipient,
    OutcomeUnknown,
    UsageError,
    WalletError,
)
from ledger.codes import REJECTIONS
from node.operator.errors import (
    CommitTimeout,
    FileUnusable,
    InternalError,
    InvalidArgument,
    InvalidSetting,
    KeyGrantTimeout,
    LibraryUnavailable,
    MalformedFile,
    NewerFile,
    NodeBusy,
    NodeUnreachable,
    NotAuthorized,
    NotFound,
    OperatorError,
    RecordDenied,
    RequestRejected,
    ResponseTimeout,
    StoreCorrupt,
    TransactionRejected,
    UnexpectedResponse,
    VerificationFailed,
    WalletLocked,
    WrongGateway,
    store_error,
)
from storage.errors import StoreProblem

_ERRORS: Final[dict[int, type[OperatorError]]] = {
    error.kind.exit_code: error
    for error in (
        RequestRejected,
        InvalidArgument,
        InvalidSetting,
        NodeBusy,
        NotAuthorized,
        CommitTimeout,
        VerificationFailed,
    )
}
"""The most general error for each exit status."""

_NOT_READ: Final = "the wallet needs a passphrase, and none could be read"
_WHY: Final = {
    "api.tls": "the server could not prove that it is the node at that address",
    "api.proxy": "HTTPS_PROXY applies to this address",
    "api.url": "a node's address is a URL, and only a node on this machine may go without TLS",
    "api.other_address": (
        "a sign-in is bound to one node's address so that it cannot be replayed at another"
    ),
    "sheet.mistyped": "the code's checksum does not match",
    "passphrase.none": _NOT_READ,
    "passphrase.unreadable": _NOT_READ,
    "passphrase.empty": _NOT_READ,
    "passphrase.too_long": "a file this large is probably not a passphrase file",
    "passphrase.differs": "a typo would make the wallet unusable",
}
"""Explanations that replace the default "why" line of a printed error, by error code."""

_MEMBERS: Final = "Check the ID; medlock consortium organization list shows the members."
_LOCATE: Final = "Run medlock supply locate ITEM to see where the item is."
_FIX: Final = {
    "access.basis_not_active": (
        "Run medlock consent explain to see why. Cite an active consent or emergency, or ask the "
        "patient for consent."
    ),
    "auth.not_verified": (
        "use a current wallet for this consortium; a copy from before a key replacement no longer "
        "works (see docs/keys.md). A new member's wallets work once it has been admitted and the "
        "node has caught up; check with medlock status"
    ),
    "auth.state_key": "pass a service or administrator wallet to --as",
    "http.body_too_large": "split the file into smaller ones",
    "item.names_a_product": (
        "specify a lot; medlock supply locate PRODUCT lists the members that have stock"
    ),
    "organization.unknown": _MEMBERS,
    "product.unknown_organization": _MEMBERS,
    "readiness.other_key": (
        "Fetch the readiness statement from the node again; medlock consortium organization list "
        "--json shows the key that the ledger expects."
    ),
    "supply.not_custodian": (
        "medlock supply locate ITEM shows the custodian. Ask that member to capture the event, "
        "or to ship the item to you first."
    ),
    "supply.not_in_container": _LOCATE,
    "supply.not_in_transit": _LOCATE,
    "supply.unknown_receiver": _MEMBERS,
    "transaction.timeout": "run medlock why-stalled to see which votes are missing",
    "validator.not_ready": (
        "Let the validators' nodes catch up, then vote again with --ask URL for each node. An "
        "urgent removal can be proposed with --forced."
    ),
}
"""Advice that names a `medlock` command, by error code. It replaces the API error's own fix."""


def explain(error: Exception) -> OperatorError:  # noqa: PLR0911 - one branch per error type
    """Converts any exception raised by a command to an `OperatorError` for display."""
    match error:
        case WalletError() if error.code == NEWER_FORMAT:
            return NewerFile(error.cause, origin=error)
        case OperatorError():
            return error
        case Rejected():
            return rejection_error(error.code, error.field)
        case StoreProblem():
            return store_error(error)
        case MedlockError():
            return _reworded(error)
        case ExceptionGroup():
            return explain(error.exceptions[0])
        case ImportError():
            return LibraryUnavailable(f"{LibraryUnavailable.cause}: {error}")
        case OSError():
            prefix = f"{error.filename}: " if error.filename else ""
            return FileUnusable(f"{prefix}{error.strerror or type(error).__name__}")
        case _:
            return InternalError(f"unexpected {type(error).__name__}")


def _reworded(error: MedlockError) -> OperatorError:  # noqa: PLR0911 - one branch per error type
    match error:
        case CommitRejected():
            return rejection_error(error.code, error.field, error.cause)
        case OutcomeUnknown():
            return CommitTimeout(str(error), origin=error)
        case UsageError():
            return InvalidArgument(error.cause, fix=error.fix, origin=error)
        case NoGateway():
            return WrongGateway(origin=error)
        case AccessDenied():
            basis = (
                "anyone other than the patient and the author needs a consent or emergency access"
            )
            cause = f"{RecordDenied.code}: {error.cause}"
            return RecordDenied(cause, why=basis, fix=error.fix, origin=error)
        case ApiError(code=KeyGrantTimeout.code):
            return KeyGrantTimeout(error.cause, origin=error)
        case ApiError(code=StoreCorrupt.code):
            return StoreCorrupt(error.cause, fix=error.fix, origin=error)
        case _:
            why, fix = _WHY.get(error.code), _FIX.get(error.code, error.fix)
            return _error_type(error)(str(error), why=why, fix=fix, origin=error)


def rejection_error(code: str, field: str, node_text: str = "") -> OperatorError:
    """Returns the error to show when the ledger rejects a transaction with `code` at `field`.
    `node_text`, if given, is the node's explanation, which replaces the standard one for `code`."""
    rule = REJECTIONS.get(code)
    rejection = Rejected(code, field)
    return TransactionRejected(
        f"rejected: {rejection}",
        why=node_text or (rule.rule if rule else None),
        fix=_FIX.get(code, rule.fix if rule else None),
        origin=rejection,
    )


def _error_type(error: MedlockError) -> type[OperatorError]:  # noqa: PLR0911 - a table
    """Returns the class whose number and default advice fit `error` best."""
    match error:
        case InvalidMessage():
            return MalformedFile
        case WalletError():
            return WalletLocked
        case NotARecipient():
            return RecordDenied
        case ApiError(status=0) if error.kind is not Kind.USAGE:
            return ResponseTimeout if error.code == ResponseTimeout.code else NodeUnreachable
        case ApiError(kind=Kind.INTERNAL):
            return UnexpectedResponse
        case MedlockError(kind=Kind.MISSING | Kind.GONE):
            return NotFound
        case _:
            return _ERRORS[error.kind.exit_code]
