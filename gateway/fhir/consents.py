"""Converts between the ledger's consents and access requests and FHIR Consent (R4 §6.2).

A ledger consent is one permission or denial for one grantee. A Consent that expresses more is
rejected rather than partly stored. Only a `proposed` or `draft` Consent can be posted, and it
becomes an access request. Consents are granted on the ledger, not through FHIR.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, tzinfo
from typing import Final, cast, get_args

from chain.exact_json import Value
from chain.types import MEMBER_ID_PATTERN
from client.builder import Provision
from gateway.fhir.identity import (
    FOREVER_MS,
    case_id,
    consent_id,
    instant,
    to_owner,
    to_pseudonym,
    version_id,
)
from gateway.fhir.names import (
    ACT_CODE,
    ACT_REASON,
    CATEGORY,
    LEDGER_POLICY,
    MEMBER,
    PARTICIPATION,
    PRINCIPAL,
    Member,
    Party,
    Principal,
    Resource,
    coding,
    concept,
    extension,
    patient_reference,
    reference_to,
    source_of,
)
from gateway.fhir.outcome import FhirProblem, Issue, problem
from gateway.fhir.references import relative
from gateway.fhir.search.ranges import DateRange, parse_date
from ledger.ids import organization_owner, owner_of
from ledger.schema.consent import ConsentEntry, RequestEntry, StaffGrant
from ledger.schema.fields import CATEGORIES_MAX, Effect, Period, Purpose

SCOPE: Final = "http://terminology.hl7.org/CodeSystem/consentscope"
_PRIVACY: Final = "patient-privacy"
_LOINC: Final = "http://loinc.org"
_DIRECTIVES: Final = {"OPTIN": "permit", "OPTOUT": "deny"}
_CATEGORY: Final = re.compile(r"[0-9a-f]{32}\Z")

_ACCEPTED: Final = frozenset(
    {
        "category",
        "dateTime",
        "id",
        "implicitRules",
        "language",
        "meta",
        "patient",
        "performer",
        "policy",
        "policyRule",
        "provision",
        "resourceType",
        "scope",
        "status",
        "text",
        "verification",
    }
)
"""The elements allowed in a posted Consent. Its performer, verifier and date are ignored, because
the gateway derives them from the ledger."""
_PROVISION_ACCEPTED: Final = frozenset(
    {"actor", "dataPeriod", "id", "period", "purpose", "securityLabel", "type"}
)


@dataclass(frozen=True, slots=True)
class Draft:
    """A request for a patient's consent, parsed from a `proposed` Consent resource."""

    patient: bytes
    purposes: tuple[Purpose, ...]
    categories: tuple[bytes, ...]
    valid_until_ms: int | None


def consent_resource(
    consent: bytes, entry: ConsentEntry, grantee: Party, granted_by: Party, at_ms: int
) -> Resource:
    """Returns the FHIR Consent for the ledger `entry` with the id `consent`, as of block time
    `at_ms`. It is `inactive` if revoked or expired, and revoking it creates version 2."""
    patient = owner_of(consent)
    ended = entry.valid_until_ms is not None and entry.valid_until_ms <= at_ms
    changed_ms = entry.granted_ms if entry.revoked_ms is None else entry.revoked_ms
    provision: Resource = {
        "type": entry.effect,
        "period": period(entry.valid_from_ms, entry.valid_until_ms),
        "actor": [_actor(grantee)],
    }
    if entry.data_period is not None:
        dates = period(entry.data_period.start_ms, entry.data_period.end_ms)
        # A period open at both ends excludes nothing, but still ranks as more specific than none.
        provision["dataPeriod"] = dates or {"start": instant(0)}
    found: Resource = {
        **_frame(patient, entry.granted_ms),
        "id": consent_id(consent),
        "meta": _meta(
            1 if entry.revoked_ms is None else 2, changed_ms, source_of(None, entry.granted_by)
        ),
        "status": "inactive" if ended or entry.revoked_ms is not None else "active",
        "performer": [reference_to(granted_by)],
        "verification": [
            {
                "verified": True,
                "verifiedWith": reference_to(granted_by),
                "verificationDate": instant(entry.granted_ms),
            }
        ],
        "provision": {**provision, **_scope(entry.purposes, entry.categories)},
    }
    if entry.by_staff is not None:
        _show_staff(found, entry.by_staff, granted_by)
    return found


def _show_staff(consent: Resource, by_staff: StaffGrant, granted_by: Party) -> None:
    """Changes the resource `consent` to say who recorded it, and whose records it covers."""
    author = concept(PARTICIPATION, "AUT", "author (originator)")
    hospital = reference_to(Member(by_staff.hospital, ""))
    actors = cast("dict[str, list[Resource]]", consent["provision"])["actor"]
    actors.append({"role": author, "reference": hospital})
    consent["extension"] = [extension("recorded-by-staff", valueCode=by_staff.kind)]
    if by_staff.kind == "transfer":
        consent["verification"] = [{"verified": False}]  # Nobody has asked the patient.
        return
    clinician = reference_to(Principal(by_staff.clinician, "clinician"))
    consent["performer"] = [consent["patient"], clinician]
    # In R4, `verifiedWith` cannot be a Practitioner.
    officer = extension("verified-by", valueReference=cast("Value", reference_to(granted_by)))
    (verification,) = cast("list[Resource]", consent["verification"])
    verification["verifiedWith"] = consent["patient"]
    verification["extension"] = [officer]


def request_resource(
    request: bytes, entry: RequestEntry, organization: Member, at_ms: int
) -> Resource:
    """Returns the FHIR Consent for an access `request` at `at_ms`. It is `proposed`, then
    `rejected` if it is declined, or else `inactive`, with a link to any consent that it led to."""
    patient = owner_of(request)
    status = {None: "proposed", "deny": "rejected", "permit": "inactive"}[entry.effect]
    has_lapsed = entry.signed and entry.effect is None and entry.open_until_ms <= at_ms
    if entry.replaced or has_lapsed:
        status = "inactive"
    changed_ms = entry.requested_ms if entry.decided_ms is None else entry.decided_ms
    provision: Resource = {"type": "permit", "actor": [_actor(organization)]}
    if entry.valid_until_ms is not None:
        provision["period"] = period(None, entry.valid_until_ms)
    found: Resource = {
        **_frame(patient, entry.requested_ms),
        "id": case_id(request),
        "meta": _meta(
            1 if entry.decided_ms is None else 2, changed_ms, source_of(entry.organization, patient)
        ),
        "status": status,
        "provision": {**provision, **_scope(entry.purposes, entry.categories)},
    }
    if entry.consent is not None:
        granted = {"reference": f"Consent/{consent_id(entry.consent)}"}
        found["extension"] = [extension("granted-consent", valueReference=cast("Value", granted))]
    return found


def to_draft(resource: Resource, organization: str, zone: tzinfo = UTC) -> Draft:
    """Parses a valid `proposed` or `draft` Consent from `organization` into an access request, with
    dates in the time `zone`. Raises `FhirProblem` (422) listing what a request cannot express."""
    reader = _ConsentReader(resource, zone)
    reader.expect_status("proposed", "draft")
    reader.frame()
    provision = reader.provision()
    patient = reader.patient()
    if "actor" in reader.terms and reader.grantee() != organization_owner(organization):
        reader.add_issue(
            "Consent.provision.actor", "an organization may ask only for its own access"
        )
    if provision.effect != "permit":
        reader.add_issue("Consent.provision.type", "a request must be of type permit")
    if not provision.purposes:
        reader.add_issue("Consent.provision.purpose", "a consent request needs a purpose")
    if provision.data_period is not None:
        reader.add_issue("Consent.provision.dataPeriod", "a request cannot have a data period")
    if provision.valid_from_ms is not None:
        reader.add_issue("Consent.provision.period.start", "a request cannot have a start date")
    reader.raise_issues()
    assert patient is not None
    return Draft(patient, provision.purposes, provision.categories, provision.valid_until_ms)


class _ConsentReader:
    """Parses one Consent and collects issues for whatever the ledger cannot express."""

    def __init__(self, resource: Resource, zone: tzinfo) -> None:
        self._zone = zone
        self._resource = resource
        self._issues: list[Issue] = []
        terms = resource.get("provision")
        self.terms: Resource = terms if isinstance(terms, dict) else {}

    def add_issue(self, place: str, text: str) -> None:
        self._issues.append(Issue("business-rule", "consent.not_expressible", text, (place,)))

    def raise_issues(self) -> None:
        if self._issues:
            raise FhirProblem(422, *self._issues)

    def expect_status(self, *expected: str) -> None:
        """Raises `FhirProblem` (422) unless the Consent's status is one of the arguments."""
        if self._resource.get("status") not in expected:
            raise problem(
                422,
                "consent.wrong_status",
                f"expected {' or '.join(expected)}",
                "Consent.status",
                code="business-rule",
            )

    def frame(self) -> None:
        """Checks a Consent's general parts: its element names, narrative, scope and policy."""
        for name in self._resource:
            if name.removeprefix("_") not in _ACCEPTED:
                self.add_issue(
                    f"Consent.{name.removeprefix('_')}", "the ledger cannot store this element"
                )
        for name in self.terms:
            if name.removeprefix("_") not in _PROVISION_ACCEPTED:
                place = f"Consent.provision.{name.removeprefix('_')}"
                self.add_issue(place, "the ledger cannot store this element")
        text = self._resource.get("text")
        if isinstance(text, dict) and text.get("status") not in {"generated", "empty"}:
            self.add_issue(
                "Consent.text",
                "the ledger cannot store a narrative; omit it, or use the status generated or "
                "empty",
            )
        if not _has_code(self._resource.get("scope"), SCOPE, {_PRIVACY}):
            self.add_issue("Consent.scope", f"expected {_PRIVACY} from {SCOPE}")
        self._policy()

    def _policy(self) -> None:
        policies = self._resource.get("policy")
        if isinstance(policies, list):
            for index, policy in enumerate(policies):
                if policy != {"uri": LEDGER_POLICY}:
                    self.add_issue(f"Consent.policy[{index}]", f"expected the uri {LEDGER_POLICY}")
        rule = self._resource.get("policyRule")
        if rule is None:
            return
        effect = self.terms.get("type", "permit")
        fitting = {code for code, resolved in _DIRECTIVES.items() if resolved == effect}
        if not _has_code(rule, ACT_CODE, fitting):
            self.add_issue(
                "Consent.policyRule",
                f"expected OPTIN (to permit) or OPTOUT (to deny) from {ACT_CODE}",
            )

    def patient(self) -> bytes | None:
        value = self._resource.get("patient")
        text = value.get("reference") if isinstance(value, dict) else None
        local = relative(text) if isinstance(text, str) else None
        if local is None or local[0] != "Patient":
            self.add_issue("Consent.patient", "expected a reference to a Patient on this server")
            return None
        found = to_owner(local[1])
        if found is None:
            self._issues.append(
                Issue("not-found", "reference.unknown", "unknown Patient", ("Consent.patient",))
            )
        return found

    def grantee(self) -> bytes | None:
        """Returns the ID of the Consent's grantee, or adds an issue and returns None if invalid."""
        actors = self.terms.get("actor")
        if not isinstance(actors, list) or len(actors) != 1:
            self.add_issue("Consent.provision.actor", "expected exactly one actor")
            return None
        actor = actors[0]
        reference = actor.get("reference") if isinstance(actor, dict) else None
        identifier = reference.get("identifier") if isinstance(reference, dict) else None
        found = _party(identifier) if isinstance(identifier, dict) else None
        if found is None:
            self.add_issue(
                "Consent.provision.actor[0].reference.identifier",
                f"expected a member ({MEMBER}) or a clinician ({PRINCIPAL})",
            )
        return found

    def provision(self) -> Provision:
        effect = self.terms.get("type", "permit")
        dates = self.terms.get("dataPeriod")
        start_ms, end_ms = self._period("period")
        data_period = None
        if dates is not None:
            first_ms, last_ms = self._period("dataPeriod")
            data_period = Period(first_ms or 0, FOREVER_MS if last_ms is None else last_ms)
        return Provision(
            cast("Effect", effect),
            tuple(self._purposes()),
            tuple(self._categories()),
            data_period,
            start_ms,
            end_ms,
        )

    def _period(self, name: str) -> tuple[int | None, int | None]:
        value = self.terms.get(name)
        start_ms, end_ms = start_of(value, self._zone), end_of(value, self._zone)
        if start_ms is not None and start_ms == start_of({"start": "1970"}, self._zone):
            # Many systems use this date for "always". East of Greenwich it starts before time 0.
            start_ms = max(start_ms, 0)
        for bound, time_ms in (("start", start_ms), ("end", end_ms)):
            if time_ms is not None and not 0 <= time_ms < FOREVER_MS:
                self.add_issue(
                    f"Consent.provision.{name}.{bound}", "expected a year from 1970 to 9999"
                )
                return None, None
        if start_ms is not None and end_ms is not None and start_ms >= end_ms:
            self.add_issue(f"Consent.provision.{name}", "the period is empty")
        return start_ms, end_ms

    def _purposes(self) -> Iterator[Purpose]:
        for index, code in enumerate(self._codes("purpose")):
            if code[0] == ACT_REASON and code[1] in get_args(Purpose):
                yield cast("Purpose", code[1])
            else:
                known = ", ".join(get_args(Purpose))
                self.add_issue(
                    f"Consent.provision.purpose[{index}]",
                    f"expected one of {known} from {ACT_REASON}",
                )

    def _categories(self) -> Iterator[bytes]:
        codes = self._codes("securityLabel")
        if len(codes) > CATEGORIES_MAX:
            self.add_issue(
                "Consent.provision.securityLabel",
                f"at most {CATEGORIES_MAX} categories are allowed",
            )
        for index, (system, code) in enumerate(codes):
            if system == CATEGORY and code is not None and _CATEGORY.match(code):
                yield bytes.fromhex(code)
            else:
                place = f"Consent.provision.securityLabel[{index}]"
                self.add_issue(
                    place, f"expected one of the patient's categories ({CATEGORY}, 32 hex digits)"
                )

    def _codes(self, name: str) -> list[tuple[str | None, str | None]]:
        codings = self.terms.get(name)
        if not isinstance(codings, list):
            return []
        return [(_text(given, "system"), _text(given, "code")) for given in codings]


def _frame(patient: bytes, at_ms: int) -> Resource:
    return {
        "resourceType": "Consent",
        "scope": concept(SCOPE, _PRIVACY, "Privacy Consent"),
        "category": [concept(_LOINC, "59284-0", "Consent Document")],
        "patient": patient_reference(patient),
        "dateTime": instant(at_ms),
        "policy": [{"uri": LEDGER_POLICY}],
    }


def _meta(version: int, at_ms: int, source: str) -> Resource:
    return {"versionId": version_id(version), "lastUpdated": instant(at_ms), "source": source}


def _actor(party: Party) -> Resource:
    return {
        "role": concept(PARTICIPATION, "IRCP", "information recipient"),
        "reference": reference_to(party),
    }


def _scope(purposes: tuple[Purpose, ...], categories: tuple[bytes, ...]) -> Resource:
    found: Resource = {}
    if purposes:
        found["purpose"] = [coding(ACT_REASON, purpose) for purpose in purposes]
    if categories:
        found["securityLabel"] = [coding(CATEGORY, category.hex()) for category in categories]
    return found


def _party(identifier: Resource) -> bytes | None:
    system, value = _text(identifier, "system"), _text(identifier, "value")
    if system == MEMBER and value is not None and re.fullmatch(MEMBER_ID_PATTERN, value):
        return organization_owner(value)
    if system == PRINCIPAL and value is not None:
        return to_pseudonym(value)
    return None


def _has_code(value: Value, system: str, codes: set[str]) -> bool:
    codings = value.get("coding") if isinstance(value, dict) else None
    return isinstance(codings, list) and any(
        _text(candidate, "system") == system and _text(candidate, "code") in codes
        for candidate in codings
    )


def _text(value: Value, name: str) -> str | None:
    found = value.get(name) if isinstance(value, dict) else None
    return found if isinstance(found, str) else None


def period(start_ms: int | None, end_ms: int | None) -> Resource:
    """Returns a FHIR Period for [`start_ms`, `end_ms`). It omits a bound that is None, a start of
    0, and an end after the year 9999."""
    found: Resource = {}
    if start_ms:
        found["start"] = instant(start_ms)
    if end_ms is not None and end_ms < FOREVER_MS:
        found["end"] = instant(end_ms - 1)
    return found


def start_of(value: Value, zone: tzinfo = UTC) -> int | None:
    """Returns the start of the valid Period `value` in Unix ms, if any. Dates are in `zone`."""
    text = value.get("start") if isinstance(value, dict) else None
    return _range(text, zone).low if isinstance(text, str) else None


def end_of(value: Value, zone: tzinfo = UTC) -> int | None:
    """Returns the exclusive end of a valid Period in Unix ms, if any. Dates are in `zone`."""
    text = value.get("end") if isinstance(value, dict) else None
    if not isinstance(text, str) or text.startswith("9999"):
        return None
    return _range(text, zone).high


def _range(text: str, zone: tzinfo) -> DateRange:
    found = parse_date(text, zone)
    assert found is not None, "a validated resource must have valid dates"
    return found
