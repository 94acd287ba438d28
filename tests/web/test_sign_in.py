"""Signing in with a wallet, and the messages for failed attempts."""

from pathlib import Path

import pytest
from playwright.sync_api import Browser, Route, expect

from client.wallets.wallet import load_wallet, new_wallet, save_wallet
from node.operator.keys import RANDOM_PASSPHRASE
from tests.support.randomness import random_bytes
from tests.web.checks import check, loaded, wait_until_cached
from tests.web.harness import Consortium, Devices
from tests.web.patients import open_file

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


def test_saved_key_opens_with_passphrase_or_passkey_until_removed(
    devices: Devices, consortium: Consortium, patient: str, file: Path
) -> None:
    page = devices.open(None, PAGE)
    tools = page.context.new_cdp_session(page)
    tools.send("WebAuthn.enable")
    tools.send("WebAuthn.addVirtualAuthenticator", {"options": PASSKEYS})
    open_file(page, file, consortium.passphrase)
    page.get_by_label("Your passphrase").fill(consortium.passphrase)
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
    error, is_newer_kept = devices.open(None).evaluate("""async () => {
        const { KeptWallet, keptWallets } = await import("./lib/device.js");
        const { withNewKeys } = await import("./lib/key-replacement.js");
        const { newWallet } = await import("./lib/wallet.js");
        const left = await KeptWallet.create(newWallet("patient"), "a passphrase");
        const used = await KeptWallet.unlock(left.entry, "a passphrase");
        await used.save(withNewKeys(used.wallet));
        const code = await left.save(left.wallet).catch((error) => error.code);
        const [{ file }] = await keptWallets();
        return [code, String(file) === String(used.entry.file)];
    }""")
    assert (error, is_newer_kept) == ("wallet.changed", True)


def test_explains_wrong_passphrases_and_keys(
    devices: Devices, consortium: Consortium, file: Path, tmp_path: Path
) -> None:
    foreign = tmp_path / "foreign.wallet"
    save_wallet(
        foreign,
        new_wallet("patient", None, random_bytes),
        b"elsewhere",
        random_bytes,
        RANDOM_PASSPHRASE,
    )
    page = devices.open(None)
    page.get_by_role("button", name="Open the file").click()
    expect(page.get_by_role("alert")).to_contain_text("Key file")
    for tried, passphrase, message in (
        (file, "a guess", "The passphrase is wrong"),
        (consortium.path / "genesis.json", "a guess", "This is not a Medlock key"),
        (foreign, "elsewhere", "It belongs to another network"),
    ):
        open_file(page, tried, passphrase)
        expect(page.get_by_role("alert")).to_contain_text(message)
    check(page)
    devices.proxy().is_down = True
    open_file(page, file, consortium.passphrase)
    expect(page.get_by_role("alert")).to_contain_text("The server cannot be reached")
    expect(page.get_by_text("You are offline")).to_be_visible()


def test_saved_key_opens_offline(devices: Devices, consortium: Consortium, file: Path) -> None:
    page = devices.open(None, PAGE, service_workers="allow")
    open_file(page, file, consortium.passphrase)
    wait_until_cached(page)
    devices.proxy().is_down = True
    page.reload()
    page.get_by_label("Your passphrase").fill(consortium.passphrase)
    page.keyboard.press("Enter")
    expect(page.get_by_text("Your key is kept on this device")).to_be_visible()


def test_key_in_a_link_is_removed_from_the_url_and_works_only_on_test_networks(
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


def test_expired_token_is_renewed_once_and_then_reported(devices: Devices, patient: str) -> None:
    def ended(route: Route) -> None:
        route.continue_(headers=route.request.headers | {"authorization": "Bearer ended"})

    page = devices.new()
    page.route("**/v1/organizations", ended, times=1)
    page.goto(devices.url(patient, PAGE))
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()
    page.route("**/v1/organizations", ended)
    page.reload()
    expect(page.get_by_role("alert")).to_contain_text("Your sign-in has expired")


def test_warns_when_the_node_is_behind(devices: Devices, patient: str) -> None:
    page = devices.new()
    behind = {"code": "node.not_ready", "reasons": [{"code": "chain.behind"}]}
    page.route("**/readyz", lambda route: route.fulfill(status=503, json=behind))
    page.goto(devices.url(patient, PAGE))
    expect(page.get_by_text("recent changes may be missing")).to_be_visible()


def test_signs_in_with_a_wrong_clock_and_signs_out_when_idle(
    devices: Devices, patient: str
) -> None:
    page = devices.new()
    page.clock.install(time="2020-01-01")
    page.goto(devices.url(patient, PAGE))
    expect(page.get_by_role("heading", name="Where is my key?")).to_be_visible()
    page.clock.run_for(1_000)
    page.clock.fast_forward("16:00")
    expect(page.get_by_label("Key file")).to_be_visible()


def test_harness_detects_forbidden_page_behavior(browser: Browser, consortium: Consortium) -> None:
    devices = Devices(browser, consortium)
    page = devices.open(None)
    loaded(page)
    page.evaluate("(secret) => fetch(`../healthz?${btoa('x' + secret)}`)", consortium.passphrase)
    with page.expect_event("pageerror"):
        page.evaluate("document.body.setAttribute('style', 'color: red')")
    page.goto(f"{consortium.base('hospital-b')}/app/files.json")
    devices.close()
    for fault in ("style-src", "requested http://127.0.0.1", "sent "):
        assert fault in "\n".join(devices.faults())
