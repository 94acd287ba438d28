"""A test network with people in it, and their browsers."""

import asyncio
import base64
import json
import os
import shutil
import subprocess
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote_from_bytes

from playwright.sync_api import Browser, BrowserContext, Page, Playwright

from client.wallets.wallet import Wallet
from testnet.links import link
from tests.network.harness import Testnet
from tests.support import zygote
from tests.support.waiting import TIMEOUT_S
from tests.web.proxy import Proxy

T = TypeVar("T")
ROOT = Path(__file__).parents[2]
STORY = ROOT / "configs" / "samples" / "patient"
CHROMIUM = shutil.which("chromium-headless-shell") or shutil.which("chromium")
"""The full browser builds its own user interface for each context, which takes about a second."""
REPORT_VIOLATIONS = """addEventListener("securitypolicyviolation", (event) =>
    reportError(new Error(`${event.violatedDirective} refused ${event.blockedURI}`)))"""


def wait(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine; in another thread, because Playwright has the event loop of this one."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, work).result()


def launch(playwright: Playwright, *flags: str) -> Browser:
    """The system's Chromium."""
    return playwright.chromium.launch(
        executable_path=CHROMIUM, args=["--disable-gpu", "--disable-quic", *flags]
    )


class Consortium(Testnet):
    """A running test network. `program` is the command line."""

    def __init__(self, path: Path, program: Path | None = None) -> None:
        super().__init__(path)
        self._program = program or zygote.program()

    @property
    def passphrase(self) -> str:
        """Of all demo wallets."""
        return (self.path / "wallets" / "passphrase").read_text("utf-8").strip()

    def do(self, who: str | None, *arguments: object, stdin: str = "") -> Any:
        """Runs a command with the demo wallet `who`; its JSON document."""
        done = subprocess.run(
            [
                self._program,
                *map(str, arguments),
                *(("--as", who) if who else ()),
                "--json",
                "--dir",
                self.path,
            ],
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
            timeout=2 * TIMEOUT_S,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    def new_staff(self, kind: str, member: str) -> str:
        """Enrols somebody; the name of their wallet."""
        name = f"{kind}-{os.urandom(4).hex()}"
        card = self.do(None, "wallet", "new", name, "--demo", "--kind", kind, "--org", member)
        self.do(f"{member}-administrator", "principal", "enroll", "-", stdin=json.dumps(card))
        return name

    def new_patient(self) -> str:
        """Registers a copy of the tutorial's patient at hospital A, with five records and an
        emergency summary; their pseudonym. Their wallet is `patient-PSEUDONYM`."""
        first = json.loads((STORY / "patient.json").read_bytes())["entry"][0]["resource"]
        number, another = first["identifier"][0]["value"], os.urandom(6).hex()
        file = self.path.parent / "bundle.json"
        for name, options in (
            ("patient", ()),
            ("emergency-summary", ("--category", "emergency-summary")),
        ):
            file.write_text(
                (STORY / f"{name}.json").read_text("utf-8").replace(number, another), "utf-8"
            )
            put = self.do("hospital-a", "record", "put", file, *options)
        return str(put["records"][0]["id"][:32])


class Devices:
    """The browsers of one test. `faults` lists what none may do: fail in a script, violate the
    content security policy, ask a host that is not in `origins`, or send any of `secrets`."""

    def __init__(self, browser: Browser, consortium: Consortium) -> None:
        self.secrets = [consortium.passphrase.encode()]
        self.origins: list[str] = []
        self._browser = browser
        self._consortium = consortium
        self._proxies: dict[str, Proxy] = {}
        self._contexts: list[BrowserContext] = []
        self._errors: list[str] = []
        self._urls: list[str] = []

    def proxy(self, node: str = "hospital-a") -> Proxy:
        if node not in self._proxies:
            self._proxies[node] = Proxy(self._consortium.base(node))
            self.origins.append(self._proxies[node].url)
        return self._proxies[node]

    def new(self, **options: Any) -> Page:
        """An empty tab on a new device; `options` are those of a browser context. Service workers
        have to be allowed, because requests that they answer cannot be intercepted."""
        context = self._browser.new_context(
            **{"locale": "en-GB", "service_workers": "block"} | options
        )
        self._contexts.append(context)
        context.add_init_script(REPORT_VIOLATIONS)
        context.on(
            "weberror", lambda event: self._errors.append(event.error.stack or str(event.error))
        )
        context.on("request", lambda request: self._urls.append(request.url))
        return context.new_page()

    def url(self, who: str | None, page: str = "", node: str | None = None) -> str:
        """Opens `page` as the owner of the demo wallet `who`, by default at their own node."""
        if who is None:
            return f"{self.proxy(node or 'hospital-a').url}/app/#/{page}"
        wallet = self._consortium.wallet(who)
        self.guard(wallet)
        return link(self.proxy(node or wallet.organization or "hospital-a").url, wallet, page)

    def open(
        self, who: str | None, page: str = "", node: str | None = None, **options: Any
    ) -> Page:
        """A new device that shows `page`."""
        tab = self.new(**options)
        tab.goto(self.url(who, page, node))
        return tab

    def guard(self, wallet: Wallet) -> None:
        """Adds the wallet's private keys to `secrets`."""
        self.secrets += [wallet.signing_seed, *(key.secret for _, key in wallet.keyring())]

    def faults(self) -> list[str]:
        allowed = tuple(f"{scheme}{origin}/" for origin in self.origins for scheme in ("", "blob:"))
        sent = b"\n".join(each for proxy in self._proxies.values() for each in proxy.sent)
        return [
            *self._errors,
            *(f"asked {url}" for url in self._urls if not url.startswith(allowed)),
            *(
                f"sent {secret!r}"
                for secret in self.secrets
                if any(each in sent for each in spellings(secret))
            ),
        ]

    def close(self) -> None:
        for each in (*self._contexts, *self._proxies.values()):
            each.close()


def spellings(secret: bytes) -> set[bytes]:
    """How `secret` could stand in a request; in base64, at any offset of what was encoded."""
    quoted = quote_from_bytes(secret).encode()
    found = {secret, secret.hex().encode(), quoted, quoted.replace(b"%20", b"+")}
    for start in range(3):
        whole = secret[start : len(secret) - (len(secret) - start) % 3]
        if len(whole) >= 6:  # anything shorter turns up by chance
            found |= {base64.b64encode(whole), base64.urlsafe_b64encode(whole)}
    return found
