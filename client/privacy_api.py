"""The calls of a privacy officer: what their organization has to judge, and what its staff has
read."""

from collections.abc import AsyncIterator

from client.accesses import ListedAccess, listed_access
from client.api import Client, Listed, listed_as
from client.responses import part
from ledger.schema.care import EmergencyEntry


class PrivacyApi:
    """One node, as `client.api.Client`."""

    def __init__(self, api: Client) -> None:
        self._api = api

    async def reviews_due(self, member: str) -> AsyncIterator[Listed[EmergencyEntry]]:
        """The emergencies that an organization has to review, the most urgent first."""
        async for each in self._api.pages(f"/v1/organizations/{member}/reviews", "emergencies"):
            yield listed_as(each, "emergency", EmergencyEntry)

    async def unreviewed_of(self, member: str) -> AsyncIterator[Listed[EmergencyEntry]]:
        """The emergencies that an organization has opened and nobody has reviewed."""
        async for each in self._api.pages(f"/v1/organizations/{member}/emergencies", "emergencies"):
            yield listed_as(each, "emergency", EmergencyEntry)

    async def disputes_open(self, member: str) -> AsyncIterator[ListedAccess]:
        """The disputed accesses that an organization has to judge."""
        async for each in self._api.pages(f"/v1/organizations/{member}/disputes", "accesses"):
            yield listed_access(each)

    async def staff_accesses(
        self, member: str, actor: bytes | None, from_ms: int, until_ms: int | None
    ) -> AsyncIterator[ListedAccess]:
        """What the staff of an organization, or `actor` alone, read from `from_ms` on and before
        `until_ms`, oldest first."""
        query = {"from": str(from_ms)}
        query |= {} if actor is None else {"actor": actor.hex()}
        query |= {} if until_ms is None else {"until": str(until_ms)}
        async for each in self._api.pages(
            f"/v1/organizations/{member}/accesses", "accesses", query
        ):
            yield listed_access(each)

    async def opened_note(self, patient: bytes, digest: bytes) -> str:
        """The text of a note, which the gateway of the caller's organization opens for them. For
        privacy officers, whose wallets have no key of their organization."""
        path = f"/v1/patients/{patient.hex()}/notes/{digest.hex()}"
        return str(part(await self._api.get_json(path), "text"))
