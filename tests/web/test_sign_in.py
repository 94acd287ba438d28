"""Signing in with a wallet, and what people are told where that fails."""

import os
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, Route, expect

from client.wallets.wallet import load_wallet, new_wallet, save_wallet
from node.operator.keys import RANDOM_PASSPHRASE
from tests.web.checks import check, loaded, pages_kept
from tests.web.harness import Consortium, Devices

PAGE = "account/device"
PASSKEYS = {
    "protocol": "ctap2",
    "transport": "internal",
    "hasResidentKey": True,
    "hasUserVerification": True,
    "isUserVerified": True,
    "hasPrf": True,
}


@pytest.fixture(scope="module")
def patient(consortium: Consortium) -> str:
    return f"patient-{consortium.new_patient()}"


@pytest.fixture
def file(consortium: Consortium, devices: Devices, patient: str) -> Path:
    devices.guard(consortium.wallet(patient))
    return consortium.path / "wallets" / f"{patient}.wallet"


def open_file(page: Page, file: Path, passphrase: str) -> None:
    page.get_by_label("Key file").set_input_files(file)
    page.get_by_label("Passphrase of the file").fill(passphrase)
    page.get_by_label("keep the key").check()
    page.get_by_role("button", name="Open the file").click()


def test_a_kept_key_opens_by_passphrase_and_passkey_until_it_is_removed(
    devices: Devices, consortium: Consortium, patient: str, file: Path
) -> None:
    page = devices.open(None, PAGE)
    tools = page.context.new_cdp_session(page)
    tools.send("WebAuthn.enable")
    tools.send("WebAuthn.addVirtualAuthenticator", {"options": PASSKEYS})
    open_file(page, file, consortium.passphrase)
    page.get_by_role("button", name="Set up a passkey").click()
    expect(page.get_by_text("Your passkey unlocks your key")).to_be_visible()
    check(page)

    page.reload()
    check(page)
    page.get_by_role("button", name="Use my passkey").click()
    with page.expect_download() as copy:
        page.get_by_role("button", name="Save a key file").click()
    assert load_wallet(copy.value.path(), consortium.passphrase.encode()) == consortium.wallet(
        patient
    )

    page.reload()
    page.get_by_label("Your passphrase").fill(consortium.passphrase)
    page.keyboard.press("Enter")
    page.get_by_label("I have another way").check()
    page.get_by_role("button", name="Remove my key").click()
    expect(page.get_by_label("Key file")).to_be_visible()
    expect(page.get_by_label("Your passphrase")).to_have_count(0)


def test_a_tab_that_was_left_open_does_not_overwrite_a_newer_key(devices: Devices) -> None:
    refusal, is_newer_kept = devices.open(None).evaluate("""async () => {
        const { KeptWallet, keptWallets } = await import("./lib/device.js");
        const { withNewKeys } = await import("./lib/key-replacement.js");
        const { newWallet } = await import("./lib/wallet.js");
        const left = await KeptWallet.create(newWallet("patient"), "a passphrase");
        const used = await KeptWallet.unlock(left.entry, "a passphrase");
        await used.save(withNewKeys(used.wallet));
        const refusal = await left.save(left.wallet).catch((error) => error.code);
        const [{ file }] = await keptWallets();
        return [refusal, String(file) === String(used.entry.file)];
    }""")
    assert (refusal, is_newer_kept) == ("wallet.changed", True)


def test_a_key_that_does_not_fit_is_explained(
    devices: Devices, consortium: Consortium, file: Path, tmp_path: Path
) -> None:
    foreign = tmp_path / "foreign.wallet"
    save_wallet(
        foreign,
        new_wallet("patient", None, os.urandom),
        b"elsewhere",
        os.urandom,
        RANDOM_PASSPHRASE,
    )
    page = devices.open(None)
    page.get_by_role("button", name="Open the file").click()
    expect(page.get_by_role("alert")).to_contain_text("Key file")
    for tried, passphrase, said in (
        (file, "a guess", "The passphrase does not fit"),
        (consortium.path / "genesis.json", "a guess", "This is not a Medlock key"),
        (foreign, "elsewhere", "It belongs to another network"),
    ):
        open_file(page, tried, passphrase)
        expect(page.get_by_role("alert")).to_contain_text(said)
    check(page)
    devices.proxy().is_down = True
    open_file(page, file, consortium.passphrase)
    expect(page.get_by_role("alert")).to_contain_text("The server cannot be reached")
    expect(page.get_by_text("There is no connection")).to_be_visible()


def test_a_kept_key_opens_without_a_network(
    devices: Devices, consortium: Consortium, file: Path
) -> None:
    page = devices.open(None, PAGE, service_workers="allow")
    open_file(page, file, consortium.passphrase)
    pages_kept(page)
    devices.proxy().is_down = True
    page.reload()
    page.get_by_label("Your passphrase").fill(consortium.passphrase)
    page.keyboard.press("Enter")
    expect(page.get_by_text("Your key is kept on this device")).to_be_visible()


def test_a_key_in_a_link_leaves_the_address_and_works_on_test_networks_only(
    devices: Devices, patient: str
) -> None:
    page = devices.open(patient, PAGE)
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()
    assert page.url.endswith(f"#/{PAGE}")
    page.route(
        "**/v1/network",
        lambda route: route.fulfill(json=route.fetch().json() | {"development": False}),
    )
    page.reload()
    expect(page.get_by_role("alert")).to_contain_text("on test networks only")
    assert page.evaluate("sessionStorage.length") == 0


def test_an_ended_token_is_replaced_once_and_then_explained(devices: Devices, patient: str) -> None:
    def ended(route: Route) -> None:
        route.continue_(headers=route.request.headers | {"authorization": "Bearer ended"})

    page = devices.new()
    page.route("**/v1/organizations", ended, times=1)
    page.goto(devices.url(patient, PAGE))
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()
    page.route("**/v1/organizations", ended)
    page.reload()
    expect(page.get_by_role("alert")).to_contain_text("Your sign-in has expired")


def test_a_node_that_is_behind_is_mentioned(devices: Devices, patient: str) -> None:
    page = devices.new()
    behind = {"code": "node.not_ready", "reasons": [{"code": "chain.behind"}]}
    page.route("**/readyz", lambda route: route.fulfill(status=503, json=behind))
    page.goto(devices.url(patient, PAGE))
    expect(page.get_by_text("the latest changes may be missing")).to_be_visible()


def test_a_device_with_a_wrong_clock_signs_in_and_signs_out_when_left_alone(
    devices: Devices, patient: str
) -> None:
    page = devices.new()
    page.clock.install(time="2020-01-01")
    page.goto(devices.url(patient, PAGE))
    expect(page.get_by_role("heading", name="Where is my key?")).to_be_visible()
    page.clock.run_for(1_000)
    page.clock.fast_forward("16:00")
    expect(page.get_by_label("Key file")).to_be_visible()


def test_the_tests_notice_what_a_page_must_not_do(browser: Browser, consortium: Consortium) -> None:
    devices = Devices(browser, consortium)
    page = devices.open(None)
    loaded(page)
    page.evaluate("(secret) => fetch(`../healthz?${btoa('x' + secret)}`)", consortium.passphrase)
    with page.expect_event("pageerror"):
        page.evaluate("document.body.setAttribute('style', 'color: red')")
    page.goto(f"{consortium.base('hospital-b')}/app/files.json")
    devices.close()
    for fault in ("style-src", "asked http://127.0.0.1", "sent "):
        assert fault in "\n".join(devices.faults())
