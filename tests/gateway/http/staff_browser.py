"""A staff member's browser, which signs in through OpenID Connect."""

from msgspec.structs import replace

from client.wallets.wallet import new_wallet
from tests.gateway.http.harness import Harness, Hospital, Reply
from tests.support.identity_provider import (
    IdentityProvider,
)
from tests.support.randomness import random_bytes


class Browser:
    """Performs the web app's sign-in steps at hospital A."""

    def __init__(self, harness: Harness, provider: IdentityProvider) -> None:
        self._harness, self._provider = harness, provider
        self.wallet = new_wallet("clinician", "hospital-a", random_bytes)
        self.session = ""

    async def post(self, step: str, **body: str) -> Reply:
        url = f"{self._harness.a.runner.url}/auth/oidc/{step}"
        return await self._harness.a.ask("POST", url, who=None, json=body or None)

    async def come_back(self, user: str = "ada") -> dict[str, str]:
        begun = (await self.post("begin")).document
        own = {"ticket": begun["ticket"], "signing_key": self.wallet.signing_key.public.hex()}
        return own | self._provider.authorize(begun["url"], user)

    async def finish(self, back: dict[str, str] | None = None) -> str:
        document = (await self.post("finish", **(back or await self.come_back()))).document
        self.session = document.get("session", "")
        return str(document.get("code", "ok"))

    async def renew(self, kind: str = "clinician") -> str:
        document = (await self.post("renew", session=self.session, kind=kind)).document
        if "principal" in document:
            self.wallet = replace(self.wallet, principal=bytes.fromhex(document["principal"]))
        return str(document.get("code", "ok"))

    async def sign_in(self) -> None:
        assert (await self.finish(), await self.renew()) == ("ok", "ok")

    async def get(self, hospital: Hospital, path: str = "/v1/members") -> int:
        hospital.staff = {**hospital.staff, "browser": self.wallet}
        return (await hospital.get(hospital.runner.url + path, who="browser")).status
