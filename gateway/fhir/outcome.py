"""FHIR errors: an HTTP status and a list of issues, sent as an OperationOutcome (R4 §2.28.9).

Each issue has a FHIR `issue-type` code, a stable Medlock code, a message, and FHIRPath expressions
that locate the error. Messages never echo the request, and expressions name elements and positions,
never values.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final, Literal, cast

from chain.errors import InvalidMessage, Kind, MedlockError, Rejected
from chain.exact_json import Value
from gateway.fhir.names import EXTENSION, MEMBER, RETURNED
from ledger.access.decision import WHY, Decision, Why
from ledger.codes import INVALID, REJECTIONS, explanation_of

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
    "timeout",
    "too-costly",
    "too-long",
    "transient",
    "unknown",
    "value",
]
"""The codes of http://hl7.org/fhir/issue-type (R4) that this gateway uses."""

Severity = Literal["error", "information", "warning"]

CAUSES_URI: Final = "urn:medlock:incomplete"
"""The code system of the second coding in the `details` of the warning `search.incomplete`."""
Cause = Literal[
    "unchecked",
    "unavailable",
    "linked-id",
    "other-patient",
    "unidentified",
    "other-authors",
    "ended-plans",
    "left-out",
]
"""Why a result may be incomplete. docs/reference/fhir-incomplete.md explains each code."""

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
        "access.sender_denied",
        "careplan.not_author",
        "organization.former",
        "organization.suspended",
        "owner.foreign",
        "owner.not_permitted",
        "patient.not_registrar",
        "patient.not_sender",
        "principal.blocked",
        "proxy.beyond_scope",
        "proxy.not_appointed",
        "record.not_actor",
        "record.not_author",
        "record.not_reader",
        "sender.wrong_kind",
        "service.wrong_purpose",
    }
)
NEW_CARE: Final = (
    "give new care its own date, and a new id and identifier (an allergy or condition needs only a "
    "new recordedDate); send a returning Patient together with dated new care, or with today as "
    f"the valueDate of the extension {RETURNED}"
)
"""How to store new care that was taken for erased care."""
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
    members: tuple[tuple[str, str], ...] = ()
    """The members that the issue is about, each as an extension's name and the member's ID."""
    inbox_entries: tuple[bytes, ...] = ()
    """The IDs of the inbox's entries that the issue is about."""
    other_patients: tuple[bytes, ...] = ()
    """The pseudonyms under which the person may have other records."""
    cause: Cause | None = None

    def document(self) -> dict[str, Value]:
        codings: list[Value] = [{"system": CODES_URI, "code": self.reason}]
        if self.cause is not None:
            codings.append({"system": CAUSES_URI, "code": self.cause})
        issue: dict[str, Value] = {
            "severity": self.severity,
            "code": self.code,
            "details": {"coding": codings, "text": self.text},
        }
        extensions: list[Value] = [
            {"url": EXTENSION + name, "valueIdentifier": {"system": MEMBER, "value": member}}
            for name, member in self.members
        ]
        extensions += [
            {"url": f"{EXTENSION}inbox-entry", "valueString": entry.hex()}
            for entry in self.inbox_entries
        ]
        extensions += [
            {"url": f"{EXTENSION}other-patient", "valueString": patient.hex()}
            for patient in self.other_patients
        ]
        if extensions:
            issue["extension"] = extensions
        if self.fix:
            issue["diagnostics"] = self.fix
        if self.expression:
            issue["expression"] = list(self.expression)
        return issue


class FhirProblem(MedlockError):  # noqa: N818 - names the condition
    """An error response with all issues found. `headers` are added to the HTTP response."""

    def __init__(
        self, status: int, *issues: Issue, headers: Mapping[str, str] | None = None
    ) -> None:
        assert issues, "an OperationOutcome needs at least one issue"
        first = issues[0]
        self.kind = Kind.of(status)
        super().__init__(first.reason, first.text, first.fix, *first.expression[:1])
        self.status = status
        self.issues = issues[:ISSUES_MAX]
        self.headers = dict(headers or {})

    def document(self) -> dict[str, Value]:
        return outcome(self.issues)

    def inside(self, place: str) -> FhirProblem:
        """Returns a copy whose error locations start with the FHIRPath `place`. For example, with
        `Bundle.entry[3].resource`, `Patient.gender` becomes `Bundle.entry[3].resource.gender`."""
        issues = (
            replace(issue, expression=tuple(_moved(x, place) for x in issue.expression) or (place,))
            for issue in self.issues
        )
        return FhirProblem(self.status, *issues, headers=self.headers)


def incomplete(cause: Cause, text: str, fix: str, place: str = "http.request") -> Issue:
    """Returns the warning that a result may lack something. `place` is its error location."""
    return Issue("incomplete", "search.incomplete", text, (place,), fix, "warning", cause=cause)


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
    code = code or issue_type(Kind.of(status))
    return FhirProblem(status, Issue(code, reason, text, expression, fix))


def problem_for(status: int, issues: Iterable[Issue]) -> FhirProblem | None:
    """Returns an error with `issues`, or None if there are none."""
    found = tuple(issues)
    return FhirProblem(status, *found) if found else None


def outcome(issues: Iterable[Issue]) -> dict[str, Value]:
    """Returns an OperationOutcome with `issues`, or one that reports success if there are none."""
    found: list[Value] = [issue.document() for issue in issues]
    if not found:
        found.append(
            Issue("informational", "ok", "no issues found", (), "", "information").document()
        )
    return {"resourceType": "OperationOutcome", "issue": found}


def issue_type(kind: Kind) -> IssueType:
    return cast("IssueType", kind.issue_type)


def from_invalid(error: InvalidMessage) -> FhirProblem:
    """Converts a parsing error to a `FhirProblem`."""
    rule, fix = explanation_of(error)
    text = error.cause or rule
    if error.kind is Kind.TOO_LARGE and error.code in INVALID and error.cause:
        # The rule names the network parameter, and the cause gives its value.
        text = f"{rule.removesuffix('.')}: {error.cause}"
    code = "structure" if error.kind is Kind.INVALID else issue_type(error.kind)
    expression = (error.field,) if error.field else ()
    return problem(error.status, error.code, text, *expression, code=code, fix=fix)


def from_rejected(error: Rejected) -> FhirProblem:
    """Converts a ledger rejection to a `FhirProblem`. It has no error location, because the client
    never sees the ledger transaction that the rejection points into."""
    rule, fix = explanation_of(error)
    kind = _kind_of(error)
    return problem(kind.status, error.code, rule, code=issue_type(kind), fix=fix)


def from_denial(decision: Decision, *expression: str) -> FhirProblem:
    """Returns the error for a denied read: 403, or 410 if the record has been erased."""
    assert not decision.permit
    why = decision.why
    if why == "scope.erased":
        return problem(410, why, WHY[why], *expression)
    return problem(403, f"access.denied.{why}", WHY[why], *expression, fix=_fix_for(why))


def _fix_for(why: Why) -> str:
    if why == "reader.wrong_purpose":
        return "name one of the service's purposes in the Purpose-Of-Use header"
    if why == "reader.suspended":
        return REJECTIONS["access.reader_suspended"].fix
    return "ask the patient for access (POST a Consent with status proposed)"


def _kind_of(error: Rejected) -> Kind:
    """Narrows the kind of a rejection where FHIR prescribes another status than 422 (R4 §3.1.0)."""
    for kind, codes in ((Kind.GONE, _GONE), (Kind.CONFLICT, _CONFLICTS), (Kind.DENIED, _FORBIDDEN)):
        if error.code in codes:
            return kind
    return Kind.MISSING if error.code.endswith(".unknown") else error.kind


def _moved(expression: str, place: str) -> str:
    _, dot, rest = expression.partition(".")
    return f"{place}{dot}{rest}"
