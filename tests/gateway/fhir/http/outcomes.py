"""Reads the warnings in a search result."""

from tests.gateway.http.harness import Reply


def warnings(reply: Reply) -> list[str]:
    return [
        issue["details"]["coding"][0]["code"]
        for entry in reply.document["entry"]
        if entry["search"]["mode"] == "outcome"
        for issue in entry["resource"]["issue"]
    ]


def causes(reply: Reply) -> list[str]:
    """Returns the cause of each `search.incomplete` in a search result."""
    assert reply.status == 200, reply.body
    return [
        coding["code"]
        for entry in reply.document.get("entry", ())
        if entry["search"]["mode"] == "outcome"
        for issue in entry["resource"]["issue"]
        for coding in issue["details"]["coding"]
        if coding["system"] == "urn:medlock:incomplete"
    ]
