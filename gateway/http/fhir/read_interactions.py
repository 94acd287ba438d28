"""Lists the read-only FHIR interactions, for use both as HTTP routes and inside bundles."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final, Literal

from gateway.fhir.names import Resource
from gateway.http.fhir import operations, reads, searches
from gateway.http.fhir.context import RequestContext
from gateway.repository.resources import FoundVersion


@dataclass(frozen=True, slots=True)
class ReadInteraction:
    """A read-only interaction at `path`, relative to the FHIR base.

    `permissions` lists the SMART permissions (such as `rs`) needed on `resource_type`, which
    defaults to the type in the path. If none are listed, the handler `work` checks scopes itself.
    """

    path: str
    name: str
    summary: str
    work: Callable[[RequestContext], Awaitable[Resource | FoundVersion]]
    permissions: str = ""
    resource_type: str | None = None
    method: Literal["GET", "POST"] = "GET"
    aliases: tuple[str, ...] = ()

    def arguments(self, path: str) -> dict[str, str] | None:
        """Returns the path parameters, or None if `path` does not match this interaction."""
        for pattern in (self.path, *self.aliases):
            if pattern.count("/") == path.count("/"):
                parts = list(zip(pattern.split("/"), path.split("/"), strict=True))
                if all(ours.startswith("{") or ours == theirs for ours, theirs in parts):
                    return {ours[1:-1]: theirs for ours, theirs in parts if ours.startswith("{")}
        return None


def _search(search: ReadInteraction) -> tuple[ReadInteraction, ReadInteraction]:
    """Returns two routes for a FHIR search: one for GET, and one to POST a form to `_search`."""
    path = f"{search.path.removesuffix('/*')}/_search"
    return (
        replace(search, name=f"{search.name}ByUrl", aliases=(path,)),
        replace(search, name=f"{search.name}ByForm", path=path, method="POST"),
    )


def _operation(operation: ReadInteraction) -> tuple[ReadInteraction, ReadInteraction]:
    """Returns two routes for a FHIR operation: one for GET, and one to POST Parameters."""
    return operation, replace(operation, name=f"{operation.name}ByPost", method="POST")


READ_INTERACTIONS: Final = (
    *_operation(
        ReadInteraction(
            "/Patient/{id}/$everything",
            "readEverything",
            "Get all of a patient's records that the caller may see",
            operations.patient_everything,
            "rs",
            "Patient",
        )
    ),
    *(
        interaction
        for path, name in (("/Patient/{id}", "readSummary"), ("/Patient", "findSummary"))
        for interaction in _operation(
            ReadInteraction(
                f"{path}/$summary",
                name,
                "Get a patient summary (IPS)",
                operations.patient_summary,
                "rs",
                "Patient",
            )
        )
    ),
    *_operation(
        ReadInteraction(
            "/DocumentReference/$docref",
            "findDocuments",
            "Find a patient's documents (US Core)",
            operations.docref,
            "s",
            "DocumentReference",
        )
    ),
    *_search(
        ReadInteraction("", "searchSystem", "Search across resource types", searches.search_system)
    ),
    *_search(
        ReadInteraction(
            "/Patient/{id}/*",
            "searchPatient",
            "Search a patient's resources across types",
            searches.search_compartment,
        )
    ),
    ReadInteraction(
        "/_history", "readSystemHistory", "Get the history of all resources", searches.type_history
    ),
    ReadInteraction(
        "/{type}/_history",
        "readTypeHistory",
        "Get the history of a type",
        searches.type_history,
        "s",
    ),
    *_search(
        ReadInteraction("/{type}", "search", "Search one resource type", searches.search_type, "s")
    ),
    ReadInteraction(
        "/{type}/$validate",
        "validateResource",
        "Validate a resource without storing it",
        operations.validate,
        "r",
        method="POST",
        aliases=("/{type}/{id}/$validate",),
    ),
    ReadInteraction("/{type}/{id}", "readResource", "Read a resource", reads.read, "r"),
    ReadInteraction(
        "/{type}/{id}/_history",
        "readHistory",
        "Get the history of a resource, newest first",
        searches.instance_history,
        "r",
    ),
    ReadInteraction(
        "/{type}/{id}/_history/{version}",
        "readVersion",
        "Read one version of a resource",
        reads.read,
        "r",
    ),
    *_search(
        ReadInteraction(
            "/{compartment}/{id}/{type}",
            "searchCompartment",
            "Search a patient's resources of one type",
            searches.search_compartment,
            "s",
        )
    ),
)
"""All read-only FHIR interactions. The first one whose path matches a request is used."""
