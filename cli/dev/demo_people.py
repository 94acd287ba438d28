"""The demo users for whom `medlock testnet up` prints sign-in links to the web app."""

import os
from typing import Final

from chain.types import PrincipalKind
from cli.connection import ConnectionOptions, resolve
from cli.session import Invocation, Session
from client.wallets.wallet import card, new_wallet, save_wallet
from node.operator.keys import RANDOM_PASSPHRASE
from testnet.creation import ADMINISTRATOR
from testnet.links import link
from testnet.state import PASSPHRASE, Testnet

HOSPITAL: Final = "hospital-a"
_STAFF: Final[dict[str, tuple[str, PrincipalKind, str]]] = {
    "goods/scan": ("demo-pharmacist", "clinician", "Sam Okafor"),
    "privacy/todo": ("demo-privacy-officer", "auditor", "Robin Weber"),
    "clinician/find": ("demo-doctor", "clinician", "Dr Alex Moreau"),
}
"""The wallet name, kind and display name of each staff user, by start page."""
_PATIENT_FILE: Final = "demo-patient"
"""The file that stores the sample patient's pseudonym."""


def enroll_people(network: Testnet, patient: str) -> None:
    """Enrolls the demo staff at hospital A and saves the demo patient's pseudonym."""
    from gateway.records.staff_names import STAFF_FILE  # noqa: PLC0415 - slow, and seldom needed

    passphrase = (network.wallets / PASSPHRASE).read_bytes().strip()

    async def enroll(session: Session) -> None:
        builder, names = session.builder(), []
        for file, kind, name in _STAFF.values():
            wallet = new_wallet(kind, HOSPITAL, os.urandom)
            save_wallet(
                network.wallets / f"{file}.wallet",
                wallet,
                passphrase,
                os.urandom,
                RANDOM_PASSPHRASE,
            )
            builder.enroll(card(wallet))
            names.append(f'{wallet.principal.hex()} = "{name}"\n')
        (network.directory(HOSPITAL).path / STAFF_FILE).write_text("".join(names), "utf-8")
        await session.commit(builder)

    Invocation(_options(network, HOSPITAL + ADMINISTRATOR)).run(enroll)
    (network.path / _PATIENT_FILE).write_text(patient, "utf-8")


def demo_links(network: Testnet) -> dict[str, str]:
    """Returns a sign-in link for each section of the web app that has a demo user."""
    wallets = {}
    if (file := network.path / _PATIENT_FILE).exists():
        wallets["patient/home"] = f"patient-{file.read_text('utf-8')}"
    wallets["network/now"] = HOSPITAL + ADMINISTRATOR
    wallets |= {page: name for page, (name, _, _) in _STAFF.items()}
    return {
        page.partition("/")[0]: link_as(network, name, page)
        for page, name in wallets.items()
        if network.wallet(name) is not None
    }


def link_as(network: Testnet, name: str, page: str = "") -> str:
    """Returns a link to `page` as demo wallet `name`, on its member's node or else hospital A's."""
    wallet = resolve(_options(network, name)).unlocked.wallet
    own = [node for node in network.nodes if node.org == wallet.organization]
    return link((own[0] if own else network.node(HOSPITAL)).api, wallet, page)


def _options(network: Testnet, wallet: str) -> ConnectionOptions:
    return ConnectionOptions(node=HOSPITAL, directory=network.path, wallet=wallet)
