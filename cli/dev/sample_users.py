"""The sample users of a test network, and the API sessions in which they load the sample data."""

from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import urlencode

from chain.types import PrincipalKind
from cli.connection import ConnectionOptions, resolve
from cli.session import Invocation, Session
from client.builder import TransactionBuilder
from client.wallets.wallet import card
from client.wire import to_base64url
from node.operator.directory import Directory
from testnet.links import link
from testnet.state import Testnet

MANUFACTURER: Final = "manufacturer"
HOSPITAL: Final = "hospital-a"
OTHER: Final = "hospital-b"
STAFF: Final[dict[str, dict[str, tuple[PrincipalKind, str]]]] = {
    HOSPITAL: {
        "demo-doctor": ("clinician", "Dr Alex Moreau"),
        "demo-pharmacist": ("clinician", "Sam Okafor"),
        "demo-privacy-officer": ("auditor", "Robin Weber"),
        "demo-refrigerator": ("device", "Pharmacy refrigerator"),
    },
    OTHER: {
        "demo-cardiologist": ("clinician", "Dr Bo Lind"),
        "demo-emergency-doctor": ("clinician", "Dr Noor Aziz"),
    },
}
"""The sample staff of each hospital, as {demo wallet name: (principal kind, display name)}."""
_APP: Final = "demo-app"
_DEVELOPER_URI: Final = "http://localhost:3000/"
"""A second redirect URI of the sample app, so that developers can test an app of their own."""


@dataclass(frozen=True, slots=True)
class Users:
    """Signs sample users in to a test network. Closing the exit `stack` ends their sessions."""

    network: Testnet
    stack: AsyncExitStack
    _open: dict[ConnectionOptions, Session] = field(default_factory=dict)

    async def session(self, wallet: str, node: str = HOSPITAL) -> Session:
        """Returns a session at `node` for the demo wallet named `wallet`. All users default to the
        same node, so that each sees what the others have committed."""
        options = ConnectionOptions(node=node, directory=self.network.path, wallet=wallet)
        if options not in self._open:
            opening = Invocation(options).session(resolve(options))
            self._open[options] = await self.stack.enter_async_context(opening)
        return self._open[options]

    def enroll_staff(self, builder: TransactionBuilder, member: str) -> None:
        """Adds actions to `builder` that enroll the sample staff of the hospital `member`, and
        gives their names to its gateway."""
        lines = []
        for file, (kind, name) in STAFF[member].items():
            wallet = self.network.new_wallet(file, kind, member)
            builder.enroll(card(wallet))
            lines.append(f'{wallet.principal.hex()} = "{name}"\n')
        Directory(self.network.path / member).staff_path.write_text("".join(lines), "utf-8")

    def enroll_app(self, builder: TransactionBuilder) -> None:
        """Adds an action to `builder` that enrolls the sample patient app at hospital A, and adds
        the app to that gateway's list of apps."""
        wallet = self.network.new_wallet(_APP, "app", HOSPITAL)
        builder.enroll(card(wallet))
        uris = f'["{self.network.node(HOSPITAL).api}/app/", "{_DEVELOPER_URI}"]'
        entry = f'[{wallet.principal.hex()}]\nname = "Heart Diary"\nredirect_uris = {uris}\n'
        Directory(self.network.path / HOSPITAL).apps_path.write_text(entry, "utf-8")


def app_request(network: Testnet) -> str:
    """Returns a SMART authorization request from the sample app, encoded for the web page on which
    a patient approves it.

    Approving it gives nobody a token, because nobody knows the secret behind its PKCE code
    challenge.
    """
    api = network.node(HOSPITAL).api
    types = ("Condition", "MedicationRequest", "Observation", "Patient")
    query = {
        "response_type": "code",
        "client_id": network.load_wallet(_APP).principal.hex(),
        "redirect_uri": f"{api}/app/",
        "scope": " ".join(
            ("offline_access", *(f"patient/{resource_type}.rs" for resource_type in types))
        ),
        "state": "sample",
        "aud": f"{api}/fhir/R4",
        "code_challenge": "A" * 43,
        "code_challenge_method": "S256",
    }
    return to_base64url(urlencode(query).encode())


def link_as(network: Testnet, name: str) -> str:
    """Returns a web app link that signs in with the demo wallet `name`."""
    wallet = network.load_wallet(name)
    own = [node for node in network.nodes if node.org == wallet.organization]
    return link((own[0] if own else network.node(HOSPITAL)).api, wallet)
