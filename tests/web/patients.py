"""A patient for one test, with helpers for actions that affect them."""

import json
from pathlib import Path
from typing import Any

from playwright.sync_api import Locator, Page, expect

from client.builder import ProxyScope, TransactionBuilder
from client.crypto.category import CategoryKey
from client.wallets.wallet import card, new_wallet, recipient, save_wallet
from node.operator.keys import RANDOM_PASSPHRASE
from tests.network.harness import in_half_an_hour_ms
from tests.support.randomness import random_bytes
from tests.web.harness import Consortium, Devices, wait

REQUEST = "Seen in our outpatient clinic; we need the last INR."
PLAINTEXTS = ("Vantongeren", "amoxicillin", "warfarin", "Coagulation", "Anticoagulation", REQUEST)


class Patient:
    """The tutorial's patient. The test fails if a browser sends any plaintext from the record."""

    def __init__(self, consortium: Consortium, devices: Devices) -> None:
        self.consortium = consortium
        self.id = consortium.new_patient()
        self.name = f"patient-{self.id}"
        self._devices = devices
        devices.secrets += [each.encode() for each in PLAINTEXTS]

    def open(self, page: str, **options: Any) -> Page:
        return self._devices.open(self.name, f"patient/{page}", **options)

    def do(self, *arguments: object) -> Any:
        """Runs a command as the patient."""
        return self.consortium.do(self.name, *arguments)

    def run_about(self, who: str, *arguments: object, note: str = "") -> Any:
        """Runs a command about the patient as `who`."""
        options = ("--patient", self.id, *(("--note-file", "-") if note else ()))
        return self.consortium.do(who, *arguments, *options, stdin=note)

    def ask(self) -> None:
        self.run_about("hospital-b", "access", "request", note=REQUEST)

    def builder(self, who: str) -> TransactionBuilder:
        return TransactionBuilder(
            self.consortium.network, self.consortium.wallet(who), random_bytes
        )

    def commit(self, builder: TransactionBuilder) -> None:
        async def submit() -> None:
            async with self.consortium.api("hospital-a") as api:
                built = builder.sign(in_half_an_hour_ms())
                assert (await api.submit(built.raw, built.attachments)).result.ok

        wait(submit())

    def new_category(self, builder: TransactionBuilder) -> CategoryKey:
        wallet = self.consortium.wallet(self.name)
        return builder.open_category(wallet.principal, (recipient(wallet),))

    def write(self, *contents: object) -> None:
        """Writes unvalidated bytes or JSON to a new category, as hospital A."""
        builder = self.builder("hospital-a")
        key = self.new_category(builder)
        for each in contents:
            builder.put(each if isinstance(each, bytes) else json.dumps(each).encode(), key)
        self.commit(builder)

    def appoint(self, scope: ProxyScope, known: str | None = None) -> str:
        """Appoints a new proxy, or the owner of the wallet `known`, and returns the wallet's
        name."""
        name = known or f"proxy-{random_bytes(4).hex()}"
        if known is None:
            path = self.consortium.path / "wallets" / f"{name}.wallet"
            made, passphrase = new_wallet("proxy", None, random_bytes), self.consortium.passphrase
            save_wallet(path, made, passphrase.encode(), random_bytes, RANDOM_PASSPHRASE)
        proxy, builder = self.consortium.wallet(name), self.builder(self.name)
        builder.appoint_proxy(card(proxy), proxy.signing_key, scope, new=known is None)
        self.commit(builder)
        return name


def enroll_app(consortium: Consortium, redirect_uri: str) -> str:
    """Registers the app Heart Diary at hospital A, and returns its client ID."""
    app = consortium.wallet(consortium.new_staff("app", "hospital-a")).principal.hex()
    with (consortium.path / "hospital-a" / "apps.toml").open("a") as file:
        file.write(f'[{app}]\nname = "Heart Diary"\nredirect_uris = ["{redirect_uri}"]\n')
    wait(consortium.wait_for_agreement())
    return app


def press(page: Page | Locator, button: str) -> None:
    page.get_by_role("button", name=button, exact=True).click()


def open_choices(within: Page | Locator) -> None:
    """Opens "What can I do?" for each read."""
    choices = within.locator("details", has_text="What can I do?")
    expect(choices.first).to_be_visible()
    choices.evaluate_all("(all) => all.forEach((details) => { details.open = true; })")


def go(page: Page, link: str) -> None:
    """Follows a link, and waits until the previous page is gone, so that it receives no input."""
    page.get_by_role("link", name=link, exact=True).click()
    page.wait_for_function("() => document.querySelector('main')?.dataset.address == location.hash")


def shows(page: Page, *texts: str) -> None:
    for text in texts:
        expect(page.get_by_role("main")).to_contain_text(text)


def open_file(page: Page, file: Path, passphrase: str) -> None:
    page.get_by_label("Key file").set_input_files(file)
    page.get_by_label("Passphrase of the file").fill(passphrase)
    page.get_by_label("keep the key").check()
    page.get_by_role("button", name="Open the file").click()


def link_on(screen: Page) -> str:
    return str(screen.locator(".step code").text_content())


def new_phone(devices: Devices, screen: Page) -> Page:
    """Returns a new device that has opened the link on `screen` and created its key."""
    phone = devices.new()
    phone.goto(link_on(screen))
    press(phone, "Create my key")
    return phone


def compare(screen: Page, phone: Page) -> str:
    shown = phone.locator(".fingerprint").inner_text()
    expect(screen.locator(".fingerprint")).to_have_text(shown)
    press(screen, "Yes, they are the same")
    return shown


CACHED_SIZES = """async () => (await import("/app/lib/database.js"))
    .stored("answers", (it) => it.getAll()).then((all) => all.map((each) => each.length))"""


def own_device(patient: Patient, devices: Devices, page: str, **options: str) -> Page:
    """Returns a device on which the patient's wallet is saved."""
    consortium = patient.consortium
    devices.guard(consortium.wallet(patient.name))
    tab = devices.open(None, page, **options)
    open_file(tab, consortium.path / "wallets" / f"{patient.name}.wallet", consortium.passphrase)
    return tab
