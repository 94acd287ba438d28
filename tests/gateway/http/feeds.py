"""Helpers that write Patients as a hospital's feeds do."""

from typing import Any

from tests.gateway.http.harness import Harness, Reply

CORRECTION = {"Medlock-Correction": "true"}


def stub(*numbers: str) -> dict[str, Any]:
    identifiers = [{"system": "urn:hospital-a", "value": each} for each in numbers]
    return {"resourceType": "Patient", "identifier": identifiers}


def named(number: str, name: str, born: str = "1990-02-03", sex: str = "female") -> dict[str, Any]:
    *given, family = name.split()
    details = {"name": [{"family": family, "given": given}], "birthDate": born, "gender": sex}
    return stub(number) | details


def by(number: str) -> str:
    return f"Patient?identifier=urn:hospital-a|{number}"


def requesting(bundle: dict[str, Any], index: int, **request: str) -> dict[str, Any]:
    bundle["entry"][index]["request"] |= request
    return bundle


class Feed:
    """A service of hospital A."""

    def __init__(self, harness: Harness) -> None:
        self._hospital = harness.a

    async def send(self, method: str, path: str, body: Any = None, **headers: str) -> Reply:
        if method == "PATCH":
            headers["Content-Type"] = "application/merge-patch+json"
        headers["Prefer"] = "no-demo-wallet"
        url = path if "://" in path else f"/{path}".rstrip("/")
        sent = {} if body is None else {"resource": body}
        return await self._hospital.ask(method, url, who="service", headers=headers, **sent)

    async def create(self, resource: dict[str, Any]) -> str:
        reply = await self.send("POST", resource["resourceType"], resource)
        assert reply.status == 201, reply.body
        return f"{resource['resourceType']}/{reply.document['id']}"

    async def refused(self, method: str, path: str, body: Any, **headers: str) -> list[str]:
        """Asserts that a write is rejected as a mix-up, and returns the elements at fault."""
        reply = await self.send(method, path, body, **headers)
        assert reply.status == 409, reply.body
        assert reply.reason == "patient.another_person"
        return [each.removeprefix("Patient.") for each in reply.issue["expression"]]

    async def version(self, path: str) -> str:
        return str((await self.send("GET", path)).document["meta"]["versionId"])
