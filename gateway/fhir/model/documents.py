"""Finds out whom a document Bundle (FHIR R4 §3.3) is about. References in a document resolve only
within it, so only a patient number can tie it to a patient on this server."""

from collections.abc import Callable, Iterable, Iterator

from client.bundle import objects_at
from gateway.fhir.model.names import Resource
from gateway.fhir.model.outcome import FhirProblem, problem
from gateway.fhir.model.references import type_of

Mentions = Callable[[Resource], Iterable[tuple[str, Resource, bool]]]
"""A function that yields (path, Reference, is_subject) for each element that may name a patient."""


def subject_of(bundle: Resource, where: str, mentions: Mentions) -> tuple[Resource, list[Resource]]:
    """Returns the Patient in a validated document, which may be empty, and the References to that
    patient. Raises `FhirProblem` unless it is a document about one patient."""
    if bundle.get("type") != "document":
        text, fix = "only documents are stored", "post a transaction or batch to the base URL"
        raise problem(400, "bundle.unsupported_type", text, f"{where}.type", fix=fix)
    resources = list(_resources(bundle, where))
    named = {
        name: each
        for _, entry in objects_at(bundle, ("entry",))
        for _, each in objects_at(entry, ("resource",))
        for name in (entry.get("fullUrl"), f"{each['resourceType']}/{each.get('id')}")
        if name is not None
    }
    roots = {""} | {str(name).rsplit("/", 2)[0] + "/" for name in list(named)[:1]}

    def target(mention: Resource) -> Resource | str:
        """Returns the entry that a Reference points to, or else its literal text."""
        text = str(mention.get("reference", "")).partition("/_history/")[0]
        return next((named[root + text] for root in sorted(roots) if root + text in named), text)

    subject = dict(objects_at(resources[0][1], ("subject",))).get("subject", {})
    own = target(subject)
    is_patient = isinstance(own, dict) and own["resourceType"] == "Patient"
    if not is_patient and (isinstance(own, dict) or "identifier" not in subject):
        text = "the Composition's subject is not a Patient in the document, and has no identifier"
        fix = "include the Patient, with a patient number, and make it the subject"
        raise problem(400, "bundle.no_patient", text, f"{resources[0][0]}.subject", fix=fix)
    found = []
    for place, resource in resources:
        if resource["resourceType"] == "Patient" and resource is not own:
            raise several_patients(place)
        for path, mention, is_subject in mentions(resource):
            other = target(mention)
            if other in ("", own):
                found.append(mention)
            elif isinstance(other, str) and _may_be_patient(other, is_subject=is_subject):
                raise several_patients(f"{place}.{path}")
    return own if isinstance(own, dict) else {}, found


def several_patients(where: str) -> FhirProblem:
    cause, fix = "the resource is about several patients", "write one resource per patient"
    return problem(400, "bundle.several_patients", cause, where, code="business-rule", fix=fix)


def _may_be_patient(reference: str, *, is_subject: bool) -> bool:
    kind = type_of(reference)
    return kind == "Patient" or (kind is None and is_subject and not reference.startswith("#"))


def _resources(resource: Resource, where: str) -> Iterator[tuple[str, Resource]]:
    """Yields the resources inside `resource`, at any depth, with their FHIRPaths."""
    for path, each in objects_at(resource, ("entry.resource", "parameter.resource", "contained")):
        yield f"{where}.{path}", each
        yield from _resources(each, f"{where}.{path}")
