"""Staff sign in with their work account and replace stolen keys in the web app."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, Route, expect

from client.builder import TransactionBuilder
from client.files import write_atomically
from client.wallets.wallet import load_wallet
from ledger.schema.identity import KeyLease
from node.operator.directory import Directory
from tests.network.harness import in_half_an_hour_ms
from tests.network.reconfigured import restart
from tests.support.identity_provider import (
    CLIENT_ID,
    CLIENT_SECRET,
    IdentityProvider,
    identity_provider,
)
from tests.support.randomness import random_bytes
from tests.web.checks import check
from tests.web.harness import Consortium, Devices, wait

ADMINISTRATOR = "hospital-b-administrator"


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """A separate network, because hospital A gets an identity provider and hospital B new keys."""
    own = Consortium(tmp_path_factory.mktemp("staff") / "testnet")
    own.up()
    yield own
    own.down()


@pytest.fixture
def provider(consortium: Consortium, devices: Devices) -> Iterator[IdentityProvider]:
    folder = consortium.path / "hospital-a"
    before = (folder / "node.toml").read_text("utf-8")
    with identity_provider() as provider:
        devices.origins.append(provider.issuer)
        write_atomically(folder / "secret", CLIENT_SECRET.encode() + b"\n")
        settings = before.replace("[api]", f'[api]\npublic_url = "{devices.proxy().url}"')
        settings += f"""[oidc]
            issuer = "{provider.issuer}"
            client_id = "{CLIENT_ID}"
            client_secret_file = "secret"
            clinician_roles = ["doctors"]
            administrator_roles = ["it"]"""
        (folder / "node.toml").write_text(settings, "utf-8")
        restart(Directory(folder))
        yield provider
    (folder / "node.toml").write_text(before, "utf-8")
    # The next test's provider has another address, which the node would refuse as a change.
    (folder / "staff-ids.json").unlink(missing_ok=True)
    restart(Directory(folder))


def click(page: Page, name: str) -> None:
    page.get_by_role("button", name=name).click()


def log_in(page: Page, user: str) -> None:
    click(page, "Sign in with my work account")
    page.get_by_label("User").fill(user)
    click(page, "Log in")


def is_accepted(consortium: Consortium, who: str) -> bool:
    try:
        consortium.do(who, "consortium", "organization", "list")
    except AssertionError as error:
        if "auth.not_verified" not in str(error):
            raise
        return False
    return True


def block(page: Page, principal: bytes, outcome: str = "Access is blocked") -> None:
    page.get_by_role("combobox").select_option(principal.hex())
    page.get_by_label("never work again").check()
    click(page, "Block access")
    expect(page.get_by_text(outcome)).to_be_visible()


def save_new_file(page: Page, devices: Devices, consortium: Consortium, name: str) -> Path:
    """Saves the new wallet as the demo wallet `name`."""
    for label in ("New passphrase", "Repeat the passphrase"):
        page.get_by_label(label).fill(consortium.passphrase)
    check(page)
    with page.expect_download() as saved:
        click(page, "Save a new key file")
    path = consortium.path / "wallets" / f"{name}.wallet"
    saved.value.save_as(path)
    devices.guard(load_wallet(path, consortium.passphrase.encode()))
    return path


def test_work_account_has_access_only_while_the_provider_accepts_it(
    devices: Devices, consortium: Consortium, provider: IdentityProvider
) -> None:
    provider.accounts = {
        "cook": {"roles": ["cooks"]},
        "ada": {"name": "Dr Ada Blum", "roles": ["doctors", "it"]},
    }
    sensor = consortium.new_staff("device", "hospital-a")
    page = devices.open(None, "account/devices")
    for user, message in (("nobody", "was not accepted"), ("cook", "does not have access")):
        log_in(page, user)
        expect(page.get_by_role("alert")).to_contain_text(message)
    log_in(page, "ada")
    click(page, "Administrator")
    expect(page.get_by_role("alert")).to_contain_text("not yet allowed for your role")
    check(page)
    consortium.do("hospital-a-administrator", "gateway", "allow-sign-in", "administrator")
    click(page, "Administrator")
    block(page, consortium.wallet(sensor).principal, "cannot be done with a work account")
    assert page.url.endswith("/app/#/account/devices")
    assert is_accepted(consortium, sensor)
    staff = consortium.do("hospital-a-administrator", "principal", "list")["staff"]
    (ada,) = (each for each in staff if each["name"] == "Dr Ada Blum")

    def keys() -> list[dict[str, Any]]:
        return list(
            consortium.do("wholesaler", "principal", "show", ada["id"])["principal"]["signing_keys"]
        )

    def end_lease() -> None:
        """Ends the lease early, to simulate its expiry."""
        builder = TransactionBuilder(
            consortium.network, consortium.wallet("hospital-a"), random_bytes
        )
        key = bytes.fromhex(keys()[-1]["public_key"])
        builder.add(KeyLease(bytes.fromhex(ada["id"]), "administrator", key, 0))

        async def submit() -> None:
            async with consortium.api("wholesaler", "hospital-a") as api:
                await api.submit(builder.sign(in_half_an_hour_ms()).raw)

        wait(submit())
        consortium.new_staff("device", "hospital-a")  # By now, hospital A has the block.

    with page.expect_response(lambda response: "/logout" in response.url):
        click(page, "Sign out")
    assert provider.signed_out == ["ada"]
    provider.accounts["ada"]["roles"] = ["it"]
    expect(page.get_by_label("Key file")).to_be_visible()
    assert [each["valid_until_ms"] for each in keys()] == [0]
    log_in(page, "ada")
    page.get_by_role("link", name="Keys").click()
    end_lease()
    page.get_by_role("link", name="Devices").click()
    expect(page.get_by_role("combobox")).to_be_visible()
    del provider.accounts["ada"]
    end_lease()
    page.get_by_role("link", name="Staff").click()
    expect(page.get_by_role("alert")).to_contain_text("Your sign-in has ended")


def test_a_work_account_gets_its_draft_back_after_a_reload(
    devices: Devices, consortium: Consortium, provider: IdentityProvider
) -> None:
    consortium.do("hospital-a-administrator", "gateway", "allow-sign-in", "clinician")
    provider.accounts = {"ida": {"name": "Dr Ida Roth", "roles": ["doctors"]}}
    page = devices.open(None, "clinician/desk")
    log_in(page, "ida")
    page.locator("form[data-draft] [name=family]").fill("Vantongeren")
    page.wait_for_function("() => Object.keys(sessionStorage).some((key) => key.length === 32)")
    page.reload()
    log_in(page, "ida")
    expect(page.locator("[name=family]")).to_have_value("Vantongeren")


def test_saved_key_is_replaced_even_if_the_response_is_lost(
    devices: Devices, consortium: Consortium
) -> None:
    def lose_answer(route: Route) -> None:
        route.fetch()
        route.abort()

    doctor = consortium.new_staff("clinician", "hospital-b")
    page = devices.open(doctor, "account/replace")
    page.route("**/v1/transactions?*", lose_answer)
    click(page, "Replace my key")
    expect(page.get_by_role("main")).to_contain_text("has not been confirmed")
    assert not is_accepted(consortium, doctor)
    page.reload()
    page.unroute_all(behavior="ignoreErrors")
    click(page, "Replace my key")
    expect(page.get_by_text("You have a new key")).to_be_visible()
    page.reload()
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()


def test_a_key_file_is_replaced_once_the_new_one_is_on_disk(
    devices: Devices, consortium: Consortium
) -> None:
    doctor = consortium.new_staff("clinician", "hospital-b")
    old = consortium.path / "wallets" / f"{doctor}.wallet"
    page = devices.open(None, "account/replace", "hospital-b")
    page.get_by_label("Key file").set_input_files(old)
    page.get_by_label("Passphrase of the file").fill(consortium.passphrase)
    click(page, "Open the file")
    page.get_by_label("Your passphrase").fill(consortium.passphrase)
    click(page, "Unlock")
    new = save_new_file(page, devices, consortium, f"{doctor}-new")
    for file, message in ((old, "not the file that was just saved"), (new, "You have a new key")):
        assert is_accepted(consortium, doctor)
        page.get_by_label("The new key file").set_input_files(file)
        click(page, "Replace my key")
        expect(page.get_by_text(message)).to_be_visible()
    assert (is_accepted(consortium, doctor), is_accepted(consortium, new.stem)) == (False, True)


@pytest.mark.parametrize(
    ("kind", "name"), [("clinician", "staff"), ("device", "devices"), ("service", "services")]
)
def test_an_administrator_blocks_a_lost_key_and_activates_a_new_one(
    devices: Devices, consortium: Consortium, tmp_path: Path, kind: str, name: str
) -> None:
    lost = consortium.new_staff(kind, "hospital-b")
    page = devices.open(ADMINISTRATOR, f"account/{name}")
    block(page, consortium.wallet(lost).principal)
    assert not is_accepted(consortium, lost)
    check(page)
    theirs = devices.new()
    theirs.goto(page.get_by_role("link", name="new-key").inner_text())
    new = save_new_file(theirs, devices, consortium, f"{lost}-new")
    with theirs.expect_download() as card:
        click(theirs, "Save the card file")
    another = tmp_path / "another.json"
    another.write_text(json.dumps(consortium.do(ADMINISTRATOR, "wallet", "show")), "utf-8")
    earlier = tmp_path / "earlier.json"
    earlier.write_text(json.dumps(consortium.do(lost, "wallet", "show")), "utf-8")
    page.get_by_label("I have confirmed").check()
    for file, message in (
        (new, "This is not a card file"),
        (another, "belongs to someone else"),
        (earlier, "so they are still blocked. To end the block, have them create a new key"),
        (card.value.path(), "The new key works"),
    ):
        page.get_by_label("Card file").set_input_files(file)
        click(page, "Activate the key")
        expect(page.get_by_text(message)).to_be_visible()
    assert is_accepted(consortium, new.stem)


def test_the_keys_of_the_gateway_and_the_organization_are_replaced(
    devices: Devices, consortium: Consortium
) -> None:
    page = devices.open(ADMINISTRATOR, "account/services")
    page.get_by_role("combobox").select_option(consortium.wallet("hospital-b").principal.hex())
    click(page, "Replace the gateway's key")
    expect(page.get_by_text("The gateway has a new key")).to_be_visible()
    assert not is_accepted(consortium, "hospital-b")
    page.get_by_role("link", name="replace the organization's key").click()
    page.get_by_label("The intruder").check()
    check(page)
    click(page, "Replace the organization's key")
    expect(page.get_by_text("Yes, the new key is in use")).to_be_visible()
    click(page, "Deutsch")
    expect(page.get_by_text("Ja, der neue Schlüssel")).to_be_visible()
    check(page)
    keys = consortium.do(None, "status", "--node", "hospital-b")["gateway"]["keys"]
    assert (keys["has_service_key"], keys["has_organization_key"], keys["overlap"]) == (True,) * 3
