"""Identifies the patient of a document Bundle (FHIR R4 §3.3). References in a document resolve only
within it, so only a patient number can tie it to a patient on this server."""

from collections.abc import Callable, Iterable
from typing import Final

from client.bundle import objects_at
from gateway.fhir.definitions import objects_in
from gateway.fhir.names import Resource
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.references import stated_type

_SUBJECT: Final = "entry[0].resource.subject"

Mentions = Callable[[Resource], Iterable[tuple[str, Resource, bool]]]
"""A function that yields (path, Reference, whether it is the resource's subject) for each element
of a resource that may name a patient."""
Numbered = Callable[[Resource], bool]
"""A function that returns whether a Reference's identifier is a patient number."""


def subject_of(
    bundle: Resource, where: str, mentions: Mentions, is_numbered: Numbered
) -> tuple[Resource, list[Resource]]:
    """Returns the Patient that a validated document Bundle is about, and the References to that
    patient. The Patient is `{}` if the document gives only an identifier. Raises `FhirProblem`
    unless `bundle` is a document about exactly one patient. `where` is its FHIRPath, for errors.
    `mentions` lists a resource's possible references to a patient, and `is_numbered` tells whether
    such a reference has a patient number."""
    if bundle.get("type") != "document":
        text, fix = "only documents are stored", "post a transaction or batch to the base URL"
        raise problem(400, "bundle.unsupported_type", text, f"{where}.type", fix=fix)
    objects, target = list(objects_in(bundle, where)), _resolver(bundle)
    resources = [inner for _, inner, element in objects if element.kind == "Resource"]
    subject = dict(objects_at(bundle, ("entry.resource.subject",))).get(_SUBJECT, {})
    own = target(subject)
    is_patient = isinstance(own, dict) and own["resourceType"] == "Patient"
    if not is_patient and (isinstance(own, dict) or "identifier" not in subject):
        text = "the Composition's subject is not a Patient in the document, and has no identifier"
        fix = "include the Patient, with a patient number, and make it the subject"
        raise problem(400, "bundle.no_patient", text, f"{where}.{_SUBJECT}", fix=fix)
    patient = own if isinstance(own, dict) else {}
    roles = {
        id(mention): is_subject
        for resource in resources
        for _, mention, is_subject in mentions(resource)
    }
    links = {id(link) for _, link in objects_at(patient, ("link.other",))}
    found = []
    for path, inner, element in objects:
        if inner.get("resourceType") == "Patient" and inner is not own:
            raise several_patients(path)
        if element.kind != "Reference" or id(inner) in links:
            continue
        other, kind = target(inner), stated_type(inner)
        is_subject = roles.get(id(inner), False) or element.targets == ("Patient",)
        must_be = kind == "Patient" or (kind is None and is_subject and _is_outside(other))
        # In other elements, a national number may just as well identify a Practitioner.
        may_be = must_be or (kind is None and (id(inner) in roles or not element.targets))
        if inner is subject or (other == own if other else may_be and is_numbered(inner)):
            found.append(inner)
        elif must_be and (other or _numbers(inner).isdisjoint(_numbers(patient))):
            raise several_patients(path)
    return patient, found


def _resolver(bundle: Resource) -> Callable[[Resource], Resource | str]:
    """Returns a function that resolves a Reference to a resource in `bundle`. If there is no such
    resource, the function returns the reference's URL."""
    named = {
        name: resource
        for _, entry in objects_at(bundle, ("entry",))
        for _, resource in objects_at(entry, ("resource",))
        for name in (entry.get("fullUrl"), f"{resource['resourceType']}/{resource.get('id')}")
        if name is not None
    }
    roots = {""} | {str(name).rsplit("/", 2)[0] + "/" for name in list(named)[:1]}

    def target(mention: Resource) -> Resource | str:
        text = str(mention.get("reference", "")).partition("/_history/")[0]
        return next((named[root + text] for root in sorted(roots) if root + text in named), text)

    return target


def several_patients(where: str) -> FhirProblem:
    cause, fix = "the resource is about several patients", "write one resource per patient"
    return problem(400, "bundle.several_patients", cause, where, code="business-rule", fix=fix)


def _numbers(value: Resource) -> set[tuple[object, object]]:
    found = objects_at(value, ("identifier",))
    return {
        (identifier.get("system"), identifier["value"])
        for _, identifier in found
        if "value" in identifier
    }


def _is_outside(target: Resource | str) -> bool:
    return isinstance(target, str) and not target.startswith("#")
