"""FHIR errors: an HTTP status and a list of issues, sent as an OperationOutcome (R4 §2.28.9).

Each issue has a FHIR `issue-type` code, a stable Medlock code, a message, and FHIRPath expressions
that locate the error. Messages never echo the request, and expressions name elements and positions,
never values.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Final, Literal

from chain.errors import InvalidMessage, Rejected
from client.fhir_json import Value
from ledger.access.decision import WHY, Decision, Why
from ledger.codes import INVALID, REJECTIONS

ISSUES_MAX: Final = 100
"""The maximum number of issues reported in one response. Any others are omitted."""

CODES_URI: Final = "urn:medlock:problem"
"""The code system of Medlock's error codes in `issue.details`."""

IssueType = Literal[
    "business-rule",
    "code-invalid",
    "conflict",
    "deleted",
    "duplicate",
    "exception",
    "expired",
    "forbidden",
    "incomplete",
    "informational",
    "invalid",
    "invariant",
    "login",
    "multiple-matches",
    "not-found",
    "not-supported",
    "processing",
    "required",
    "security",
    "structure",
    "suppressed",
    "throttled",
    "too-costly",
    "too-long",
    "transient",
    "unknown",
    "value",
]
"""The codes of http://hl7.org/fhir/issue-type (R4) that this gateway uses."""

Severity = Literal["error", "information", "warning"]

_TYPE_OF_STATUS: Final[Mapping[int, IssueType]] = MappingProxyType(
    {
        400: "invalid",
        401: "login",
        403: "forbidden",
        404: "not-found",
        405: "not-supported",
        406: "not-supported",
        409: "conflict",
        410: "deleted",
        411: "required",
        412: "conflict",
        413: "too-long",
        415: "not-supported",
        422: "processing",
        429: "throttled",
        501: "not-supported",
        503: "transient",
        504: "transient",
    }
)
_TOO_LARGE: Final = frozenset(
    {
        "bundle.resource_too_large",
        "bundle.too_many",
        "codec.too_large",
        "json.too_large",
        "json.too_many_values",
        "transaction.attachment_too_large",
        "transaction.attachments_too_large",
        "transaction.too_heavy",
        "transaction.too_large",
        "transaction.too_many_actions",
        "transaction.too_many_attachments",
    }
)
_CONFLICTS: Final = frozenset(
    {
        "careplan.version_out_of_order",
        "category.epoch_not_current",
        "category.epoch_out_of_order",
        "record.version_out_of_order",
        "transaction.repeated",
    }
)
_FORBIDDEN: Final = frozenset(
    {
        "access.basis_not_active",
        "access.not_reader",
        "access.reader_suspended",
        "careplan.not_author",
        "organization.former",
        "organization.suspended",
        "owner.foreign",
        "owner.not_permitted",
        "patient.not_registrar",
        "patient.not_sender",
        "proxy.beyond_scope",
        "proxy.not_appointed",
        "record.not_actor",
        "record.not_author",
        "record.not_reader",
        "sender.wrong_kind",
    }
)
_GONE: Final = frozenset({"attachment.erased", "record.retracted", "scope.erased"})


@dataclass(frozen=True, slots=True)
class Issue:
    """One OperationOutcome.issue.

    `reason` is Medlock's stable code, `text` the message, and `fix` the remedy. `expression` has
    FHIRPaths such as `Patient.gender` or `Bundle.entry[3].resource.birthDate`.
    """

    code: IssueType
    reason: str
    text: str
    expression: tuple[str, ...] = ()
    fix: str = ""
    severity: Severity = "error"

    def document(self) -> dict[str, Value]:
        coding: dict[str, Value] = {"system": CODES_URI, "code": self.reason}
        issue: dict[str, Value] = {
            "severity": self.severity,
            "code": self.code,
            "details": {"coding": [coding], "text": self.text},
        }
        if self.fix:
            issue["diagnostics"] = self.fix
        if self.expression:
            issue["expression"] = list(self.expression)
        return issue


class FhirProblem(Exception):  # noqa: N818 - named like the API's `Problem`
    """An error response with all issues found. `headers` are added to the HTTP response."""

    def __init__(
        self, status: int, *issues: Issue, headers: Mapping[str, str] | None = None
    ) -> None:
        assert issues, "an OperationOutcome needs at least one issue"
        super().__init__(issues[0].reason)
        self.status = status
        self.issues = issues[:ISSUES_MAX]
        self.headers = dict(headers or {})

    @property
    def reason(self) -> str:
        """Medlock's error code for the first issue."""
        return self.issues[0].reason

    def document(self) -> dict[str, Value]:
        return outcome(self.issues)

    def inside(self, place: str) -> "FhirProblem":
        """Returns a copy whose error locations start with the FHIRPath `place`. For example, with
        `Bundle.entry[3].resource`, `Patient.gender` becomes `Bundle.entry[3].resource.gender`."""
        issues = (
            replace(each, expression=tuple(_moved(x, place) for x in each.expression) or (place,))
            for each in self.issues
        )
        return FhirProblem(self.status, *issues, headers=self.headers)


def problem(
    status: int,
    reason: str,
    text: str,
    *expression: str,
    code: IssueType | None = None,
    fix: str = "",
) -> FhirProblem:
    """Returns an error with one issue. `reason` is Medlock's error code and `text` the message.
    `code` is FHIR's issue type, which by default is derived from the HTTP `status`."""
    return FhirProblem(status, Issue(code or issue_type(status), reason, text, expression, fix))


def problem_for(status: int, issues: Iterable[Issue]) -> FhirProblem | None:
    """Returns an error with `issues`, or None if there are none."""
    found = tuple(issues)
    return FhirProblem(status, *found) if found else None


def outcome(issues: Iterable[Issue]) -> dict[str, Value]:
    """Returns an OperationOutcome with `issues`, or one that reports success if there are none."""
    found: list[Value] = [each.document() for each in issues]
    if not found:
        found.append(
            Issue("informational", "ok", "no issues found", (), "", "information").document()
        )
    return {"resourceType": "OperationOutcome", "issue": found}


def issue_type(status: int) -> IssueType:
    """Returns the FHIR issue code for an HTTP error status."""
    if status in _TYPE_OF_STATUS:
        return _TYPE_OF_STATUS[status]
    return "exception" if status >= 500 else "processing"


def from_invalid(error: InvalidMessage, root: str = "") -> FhirProblem:
    """Converts a parsing error to a `FhirProblem` (400 or 413). `root` is the resource type with
    which the error location starts, such as `Patient`."""
    status = 413 if error.code in _TOO_LARGE else 400
    explained = INVALID.get(error.code)
    expression = _expression(error.field, root)
    code: IssueType = "too-long" if status == 413 else "structure"
    text = error.cause or (explained.rule if explained else "the request is malformed")
    if status == 413 and explained and error.cause:
        # The rule names the network parameter, and the cause gives its value.
        text = f"{explained.rule.removesuffix('.')}: {error.cause}"
    return problem(
        status, error.code, text, *expression, code=code, fix=explained.fix if explained else ""
    )


def from_rejected(error: Rejected) -> FhirProblem:
    """Converts a ledger rejection to a `FhirProblem`. It has no error location, because the client
    never sees the ledger transaction that the rejection points into."""
    explained = REJECTIONS.get(error.code)
    status, code = _of_rejection(error.code)
    return problem(
        status,
        error.code,
        explained.rule if explained else "the ledger rejected this request",
        code=code,
        fix=explained.fix if explained else "",
    )


def from_denial(decision: Decision, *expression: str) -> FhirProblem:
    """Returns the error for a denied read: 403, or 410 if the record has been erased."""
    assert not decision.permit
    why = decision.why
    if why == "scope.erased":
        return problem(410, why, WHY[why], *expression)
    return problem(403, f"access.denied.{why}", WHY[why], *expression, fix=_fix_for(why))


def _fix_for(why: Why) -> str:
    if why == "reader.suspended":
        return REJECTIONS["access.reader_suspended"].fix
    return "ask the patient for access (POST a Consent with status proposed)"


def _of_rejection(code: str) -> tuple[int, IssueType]:
    for status, codes in ((410, _GONE), (409, _CONFLICTS), (413, _TOO_LARGE), (403, _FORBIDDEN)):
        if code in codes:
            return status, issue_type(status)
    if code.endswith(".unknown"):
        return 404, "not-found"
    return 422, "business-rule"


def _expression(field: str, root: str) -> tuple[str, ...]:
    if not root:
        return (field,) if field else ()
    return (f"{root}.{field}" if field else root,)


def _moved(expression: str, place: str) -> str:
    _, dot, rest = expression.partition(".")
    return f"{place}{dot}{rest}"
