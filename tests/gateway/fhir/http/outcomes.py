"""Reads the warnings in a search result."""

from tests.gateway.http.harness import Reply


def warnings(reply: Reply) -> list[str]:
    return [
        issue["details"]["coding"][0]["code"]
        for entry in reply.document["entry"]
        if entry["search"]["mode"] == "outcome"
        for issue in entry["resource"]["issue"]
    ]
