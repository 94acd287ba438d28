"""The interactions that change nothing. Each is a route, and can be an entry of a bundle."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final, Literal

from gateway.fhir.http import docref, everything, history, operations, reads, searches
from gateway.fhir.http.context import RequestContext, Resource


@dataclass(frozen=True, slots=True)
class Reading:
    """One interaction at `path` below the base.

    It needs the letters `permissions` for `resource_type`, or else for the type in the path.
    Without letters, `work` checks the scopes.
    """

    path: str
    name: str
    summary: str
    work: Callable[[RequestContext], Awaitable[Resource | reads.FoundVersion]]
    permissions: str = ""
    resource_type: str | None = None
    method: Literal["GET", "POST"] = "GET"
    aliases: tuple[str, ...] = ()

    def arguments(self, path: str) -> dict[str, str] | None:
        """The values of the placeholders; None if `path` is not this interaction's."""
        for spelling in (self.path, *self.aliases):
            if spelling.count("/") == path.count("/"):
                parts = list(zip(spelling.split("/"), path.split("/"), strict=True))
                if all(ours.startswith("{") or ours == theirs for ours, theirs in parts):
                    return {ours[1:-1]: theirs for ours, theirs in parts if ours.startswith("{")}
        return None


def _search(search: Reading) -> tuple[Reading, Reading]:
    """By URL, and by a form that is posted to `_search`."""
    path = f"{search.path.removesuffix('/*')}/_search"
    return (
        replace(search, name=f"{search.name}ByUrl", aliases=(path,)),
        replace(search, name=f"{search.name}ByForm", path=path, method="POST"),
    )


def _operation(operation: Reading) -> tuple[Reading, Reading]:
    """By URL, and by a Parameters resource that is posted."""
    return operation, replace(operation, name=f"{operation.name}ByPost", method="POST")


READINGS: Final = (
    *_operation(
        Reading(
            "/Patient/{id}/$everything",
            "readEverything",
            "All that the caller may see of a patient",
            everything.everything,
            "rs",
            "Patient",
        )
    ),
    *_operation(
        Reading(
            "/DocumentReference/$docref",
            "findDocuments",
            "A patient's documents (US Core)",
            docref.docref,
            "s",
            "DocumentReference",
        )
    ),
    *_search(Reading("", "searchSystem", "Search in several types", searches.search_system)),
    *_search(
        Reading(
            "/Patient/{id}/*",
            "searchPatient",
            "Search in several types about a patient",
            searches.search_compartment,
        )
    ),
    Reading("/_history", "readSystemHistory", "The versions of all types", history.type_history),
    Reading(
        "/{type}/_history", "readTypeHistory", "The versions of a type", history.type_history, "s"
    ),
    *_search(Reading("/{type}", "search", "Search in one type", searches.search_type, "s")),
    Reading(
        "/{type}/$validate",
        "validateResource",
        "Judge a resource without storing it",
        operations.validate,
        "r",
        method="POST",
        aliases=("/{type}/{id}/$validate",),
    ),
    Reading("/{type}/{id}", "readResource", "The current version of a resource", reads.read, "r"),
    Reading(
        "/{type}/{id}/_history",
        "readHistory",
        "The versions of a resource, newest first",
        history.instance_history,
        "r",
    ),
    Reading(
        "/{type}/{id}/_history/{version}",
        "readVersion",
        "One version of a resource",
        reads.read,
        "r",
    ),
    *_search(
        Reading(
            "/{compartment}/{id}/{type}",
            "searchCompartment",
            "Search in one type about a patient",
            searches.search_compartment,
            "s",
        )
    ),
)
"""The first one whose path fits is taken."""
