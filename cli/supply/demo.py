"""`medlock testnet demo supply`: follows medicines from the manufacturer to a patient.

The demo includes a temperature excursion, a counterfeit, a recall and attempted fraud. Each step is
a command that a member would run, and every run uses new fictitious goods.
"""

import contextlib
import json
import os
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from cli.dev.demo_runner import DemoRunner, StepFailed, StepResult
from cli.records.bundle_submission import now_ms
from cli.supply.formatting import format_totals
from ledger.schema.policies import HOUR_MS
from node.operator.errors import Exit
from testnet.creation import ADMINISTRATOR
from testnet.goods import events, names
from testnet.state import Testnet

MANUFACTURER: Final = "manufacturer"
WHOLESALER: Final = "wholesaler"
HOSPITAL: Final = "hospital-a"
OTHER: Final = "hospital-b"
PRODUCT: Final = names.gtin(10_101)
BULK: Final = names.gtin(10_102)
LOT: Final = "A2611"
EXPIRED_LOT: Final = "E2610"
PATIENT: Final = "our patient 4711"


def run_supply_demo(
    network: Testnet, samples: Path, report: Callable[[StepResult], None]
) -> list[StepResult]:
    """Runs the demo with the EPCIS files in the folder `samples`, until a step fails. Passes each
    step's result to `report`, and returns all of the results."""
    with tempfile.TemporaryDirectory() as folder:
        runner = DemoRunner(network, Path(folder), report)
        with contextlib.suppress(StepFailed):
            _SupplyDemo(runner, samples, _Goods.fresh()).run()
        return runner.results


@dataclass(frozen=True, slots=True)
class _Goods:
    """The identifiers of the goods in one run of the supply demo. They are random, so that the demo
    can be repeated on the same network."""

    run: str
    number: int

    @staticmethod
    def fresh() -> "_Goods":
        run = os.urandom(4)
        return _Goods(run.hex().upper(), int.from_bytes(run, "big") % 9_999_000)

    def pack(self, number: int) -> str:
        return names.pack(PRODUCT, f"{self.run}{number:04}")

    def unit(self, number: int) -> str:
        return names.sscc(self.number * 100 + number)

    @property
    def lot(self) -> str:
        return names.lot(PRODUCT, LOT + self.run)

    @property
    def bulk(self) -> str:
        return names.lot(BULK, LOT + self.run)

    @property
    def logger(self) -> str:
        return names.asset(self.number)

    def renamed(self, text: str) -> str:
        """Replaces the pack, container and lot identifiers in the sample EPCIS document `text` with
        the random ones of this run of the demo."""
        for number in range(1, 13):
            old = names.link(names.pack(PRODUCT, f"S{number:04}"))
            text = text.replace(f'"{old}"', f'"{names.link(self.pack(number))}"')
        for number in (1, 2, 10):
            text = text.replace(names.sscc(110_000 + number), self.unit(number))
        return text.replace(f'"{LOT}"', f'"{LOT}{self.run}"')

    def barcode(self, number: int, *, lot: str | None = None) -> str:
        """Returns the GS1 barcode text of pack `number`, by default in the demo's own lot."""
        found = lot or LOT + self.run
        return f"(01){PRODUCT}(21){self.run}{number:04}(17)310630(10){found}"


@dataclass(frozen=True, slots=True)
class _SupplyDemo:
    runner: DemoRunner
    samples: Path
    goods: _Goods

    def run(self) -> None:
        self._register()
        self._make()
        self._to_wholesaler()
        self._to_hospital()
        self._dispense()
        self._cold_chain()
        self._counterfeit()
        self._expired()
        self._quantity()
        self._recall()
        self._audit()

    # Helpers.

    def _sample(self, name: str) -> str:
        text = (self.samples / f"{name}.json").read_text("utf-8")
        return self.runner.file(f"{name}.json", self.goods.renamed(text))

    def _event(self, name: str, *made: events.Event) -> str:
        return self.runner.file(f"{name}.json", json.dumps(events.document(made, now_ms())))

    def _capture(self, description: str, file: str, member: str, *more: str) -> Any:
        return self.runner.expect_success(
            description,
            *("supply", "capture", file, *more, "--as", member),
            outcome=lambda made: f"{_count(made['events'])} at height {made['height']}",
        )

    def _try(
        self, description: str, name: str, event: events.Event, member: str, code: str
    ) -> None:
        """Saves a fraudulent EPCIS event under the file name `name`, and captures it as `member`.
        The ledger must reject it with the error `code`."""
        more = ("--patient", PATIENT) if event["bizStep"] == "dispensing" else ()
        arguments = ("supply", "capture", self._event(name, event), *more, "--as", member)
        self.runner.expect_error(description, *arguments, code=code)

    # Steps.

    def _register(self) -> None:
        for member in (MANUFACTURER, WHOLESALER, HOSPITAL, OTHER):
            number = names.gln(member)
            if self._known("party", number, member):
                continue
            self.runner.expect_success(
                f"{member} registers its Global Location Number.",
                *("supply", "party", "register", number, "--as", member + ADMINISTRATOR),
                outcome=lambda made: f"registered at height {made['height']}",
            )
        for product, options in (
            (
                PRODUCT,
                (
                    "--name",
                    "Oxytocin 10 units/mL injection",
                    "--temperature",
                    "2",
                    "8",
                    "--excursion-hours",
                    "0.5",
                ),
            ),
            (BULK, ("--name", "Sodium chloride powder")),
        ):
            if not self._known("product", product, MANUFACTURER):
                self.runner.expect_success(
                    "The manufacturer registers a product and its limits.",
                    *("supply", "product", "register", product, *options),
                    *("--as", MANUFACTURER + ADMINISTRATOR),
                    outcome=lambda made: f"registered at height {made['height']}",
                )

    def _known(self, what: str, number: str, member: str) -> bool:
        result = self.runner.run("supply", what, "show", number, "--as", member)
        return result.exit_code == Exit.OK

    def _make(self) -> None:
        goods = self.goods
        self._capture(
            "The manufacturer commissions a lot of twelve packs.",
            self._sample("commissioning"),
            MANUFACTURER,
        )
        again = events.commissioning(
            MANUFACTURER, [goods.pack(1)], "COPY" + goods.run, "2031-06-30", now_ms()
        )
        self._try(
            "A serial number cannot be given to a second pack, so a copied label is useless.",
            "copied-label", again, MANUFACTURER, "supply.already_commissioned",
        )  # fmt: skip
        stranger = events.commissioning(
            WHOLESALER, [goods.pack(99)], LOT + goods.run, "2031-06-30", now_ms()
        )
        self._try(
            "Only the manufacturer can commission packs of its product.",
            "foreign-label", stranger, WHOLESALER, "supply.not_manufacturer",
        )  # fmt: skip
        self._capture(
            "The manufacturer puts the packs into two cases, and the cases onto a pallet.",
            self._sample("packing"),
            MANUFACTURER,
        )

    def _to_wholesaler(self) -> None:
        goods = self.goods
        pallet = goods.unit(10)
        stolen = events.shipping(OTHER, [pallet], WHOLESALER, now_ms())
        self._try(
            "Hospital B cannot ship goods that are not in its custody.",
            "stolen", stolen, OTHER, "supply.not_custodian",
        )  # fmt: skip
        self._capture(
            "The manufacturer ships the pallet with everything on it.",
            self._sample("shipping"),
            MANUFACTURER,
        )
        diverted = events.receiving(OTHER, [pallet], now_ms())
        self._try(
            "Only the named receiver can receive the pallet.",
            "diverted", diverted, OTHER, "supply.not_receiver",
        )  # fmt: skip
        self.runner.expect_success(
            "Hospital B locates a pack on the pallet.",
            *("supply", "locate", goods.barcode(1), "--as", OTHER),
            outcome=lambda found: (
                f"in transit to {found['shipment']['shipment']['receiver']}, inside "
                f"{len(found['containers'])} containers"
            ),
        )
        self._capture(
            "The wholesaler receives the pallet and unloads the cases.",
            self._sample("receiving"),
            WHOLESALER,
        )

    def _to_hospital(self) -> None:
        goods = self.goods
        name = f"logger-{goods.run.lower()}"
        card = self.runner.expect_success(
            "The wholesaler creates a wallet for a temperature logger.",
            *("wallet", "new", name, "--demo", "--kind", "device", "--org", WHOLESALER),
            *("--asset", goods.logger),
            outcome=lambda made: f"principal ID {made['card']['id']}",
        )["card"]
        file = self.runner.file(f"{name}.json", json.dumps(card))
        self.runner.expect_success(
            "The wholesaler's administrator enrolls the logger.",
            *("principal", "enroll", file, "--as", WHOLESALER + ADMINISTRATOR),
            outcome=lambda made: f"enrolled at height {made['height']}",
        )
        since_ms = now_ms() - 2 * HOUR_MS
        attached = events.attaching(WHOLESALER, goods.unit(2), goods.logger, since_ms)
        self._capture("The logger is attached to the second case.", self._event("logger", attached),
                      WHOLESALER)  # fmt: skip
        self._capture(
            "The wholesaler ships both cases to hospital A's pharmacy.",
            self._sample("shipping-on"),
            WHOLESALER,
        )

    def _dispense(self) -> None:
        goods = self.goods
        self._capture(
            "Hospital A receives both cases and opens the first.",
            self._sample("receiving-at-hospital"),
            HOSPITAL,
        )
        self.runner.expect_success(
            "The pharmacist scans a pack before dispensing it.",
            *("supply", "verify", goods.barcode(1), "--as", HOSPITAL),
            outcome=lambda result: (
                "dispensing is allowed" if result["dispensable"] else "dispensing is blocked"
            ),
        )
        self._capture(
            "The pharmacist dispenses the pack. Only the pharmacy can identify the patient.",
            self._sample("dispensing"),
            HOSPITAL,
            *("--patient", PATIENT),
        )
        twice = events.dispensing(HOSPITAL, [goods.pack(1)], now_ms())
        self._try("A pack cannot be dispensed twice.", "twice", twice, HOSPITAL, "supply.final")

    def _cold_chain(self) -> None:
        goods = self.goods
        case = goods.unit(2)
        end_ms = now_ms()
        warm = events.measuring(
            WHOLESALER, case, goods.logger, ("6.5", "11.5"), (end_ms - HOUR_MS, end_ms)
        )
        self._capture(
            "The logger's readings arrive: the second case was too warm for an hour.",
            self._event("readings", warm),
            WHOLESALER,
        )
        self._capture(
            "Hospital A opens the second case.",
            self._event("second-case", events.unpacking(HOSPITAL, case, now_ms())),
            HOSPITAL,
        )
        spoilt = events.dispensing(HOSPITAL, [goods.pack(7)], now_ms())
        self._try(
            "The packs from that case cannot be dispensed unless the manufacturer releases them.",
            "spoilt", spoilt, HOSPITAL, "supply.excursion",
        )  # fmt: skip
        self._expect_blocked("A scan shows the reason.", goods.barcode(7), HOSPITAL, "excursion")
        self.runner.expect_success(
            "The manufacturer's quality unit reviews the readings and orders a pack destroyed.",
            *("supply", "excursion", "dispose", goods.pack(7), "destroy"),
            *("--as", MANUFACTURER + ADMINISTRATOR),
            outcome=lambda made: f"{made['disposal']}, at height {made['height']}",
        )

    def _expect_blocked(self, description: str, scanned: str, member: str, code: str) -> None:
        result = self.runner.run("supply", "verify", scanned, "--as", member)
        found = result.printed or {}
        codes = [each["code"] for each in found.get("findings", ())]
        self.runner.check(
            f"{description} ($ medlock supply verify {scanned!r} --as {member})",
            result.exit_code == Exit.CHECK_FAILED and code in codes,
            f"exit {result.exit_code}: {', '.join(codes)}",
            f"exit {result.exit_code}: {result.error or codes}",
        )

    def _counterfeit(self) -> None:
        goods = self.goods
        false = goods.barcode(666)
        self._expect_blocked("Hospital B is offered a counterfeit pack.", false, OTHER, "unknown")
        invented = events.dispensing(OTHER, [goods.pack(666)], now_ms())
        self._try(
            "Hospital B cannot dispense the counterfeit.",
            "invented", invented, OTHER, "supply.unknown_item",
        )  # fmt: skip
        self.runner.expect_success(
            "Hospital B reports the pack.",
            *("supply", "suspect", "report", false, "--reason", "counterfeit", "--as", OTHER),
            outcome=lambda made: f"reported at height {made['height']}",
        )
        requested = self.runner.expect_success(
            "Hospital B asks the manufacturer whether the pack is genuine.",
            *("supply", "verification", "request", false, "--as", OTHER),
            outcome=lambda made: f"requested at height {made['height']}",
        )
        self.runner.expect_success(
            "The manufacturer responds to the verification request.",
            *("supply", "verification", "respond", requested["verification"], "counterfeit"),
            *("--as", MANUFACTURER),
            outcome=lambda made: f"{made['verdict']}, at height {made['height']}",
        )

    def _expired(self) -> None:
        goods = self.goods
        pack = goods.pack(50)
        yesterday = time.strftime("%Y-%m-%d", time.gmtime(now_ms() / 1_000 - 86_400))
        made = events.commissioning(
            MANUFACTURER, [pack], EXPIRED_LOT + goods.run, yesterday, now_ms()
        )
        sent = events.shipping(MANUFACTURER, [pack], HOSPITAL, now_ms()) | {
            "disposition": "disposed"
        }
        self._capture(
            "A pack that expired yesterday is sent to hospital A for destruction.",
            self._event("expired", made, sent),
            MANUFACTURER,
        )
        self._capture(
            "Hospital A receives the expired pack.",
            self._event("expired-arrives", events.receiving(HOSPITAL, [pack], now_ms())),
            HOSPITAL,
        )
        self._try(
            "The expired pack cannot be dispensed.",
            "expired-given", events.dispensing(HOSPITAL, [pack], now_ms()), HOSPITAL,
            "supply.expired",
        )  # fmt: skip

    def _quantity(self) -> None:
        goods = self.goods
        made = events.making(MANUFACTURER, goods.bulk, "100", "KGM", "2031-06-30", now_ms())
        self._capture(
            "The manufacturer produces 100 kg of a substance.",
            self._event("bulk", made),
            MANUFACTURER,
        )
        more = events.shipping_of_amount(
            MANUFACTURER, goods.bulk, "150", "KGM", WHOLESALER, now_ms()
        )
        self._try(
            "The manufacturer cannot ship 150 kg of the substance.",
            "conjured", more, MANUFACTURER, "supply.not_enough",
        )  # fmt: skip

    def _recall(self) -> None:
        goods = self.goods
        opened = self.runner.expect_success(
            "Months later, the manufacturer recalls the lot.",
            *("supply", "recall", "open", goods.lot, "--class", "I"),
            *("--as", MANUFACTURER + ADMINISTRATOR),
            outcome=lambda made: f"opened at height {made['height']}",
        )
        late = events.dispensing(HOSPITAL, [goods.pack(2)], now_ms())
        self._try(
            "Starting with the next block, no pack from the lot can be dispensed.",
            "recalled", late, HOSPITAL, "supply.recalled",
        )  # fmt: skip
        recall = opened["recall"]
        own = self.runner.file("patients.txt", f"our patient 4710\n{PATIENT}\n")
        found = self.runner.expect_success(
            "Hospital A uses its own patient list to find out who received recalled packs.",
            *("supply", "recall", "patients", recall, "--patients", own, "--as", HOSPITAL),
            outcome=lambda result: ", ".join(
                f"{' and '.join(each['items'])} went to "
                f"{each['patient'] or 'a patient who is not on the list'}"
                for each in result["given"]
            ),
        )
        counts = found["counts"]
        self.runner.expect_success(
            "Hospital A notifies the patient and reports its pack and patient counts.",
            *("supply", "recall", "acknowledge", recall, "--held", format_totals(counts["held"])),
            *("--dispensed", format_totals(counts["dispensed"])),
            *("--resolved", str(counts["resolved"])),
            *("--notified", str(counts["resolved"]), "--as", HOSPITAL),
            outcome=lambda made: f"acknowledged at height {made['height']}",
        )
        self.runner.expect_success(
            "The regulator follows the progress of the recall.",
            *("supply", "recall", "show", recall, "--as", "regulator"),
            outcome=lambda shown: "; ".join(
                (
                    f"{each['organization']} has {format_totals(each['held'])}, dispensed "
                    f"{format_totals(each['dispensed'])}, "
                )
                + ("has acknowledged" if each["acknowledgment"] else "has not acknowledged")
                for each in shown["progress"]
            ),
        )

    def _audit(self) -> None:
        goods = self.goods
        tried = {
            "supply.already_commissioned",
            "supply.not_manufacturer",
            "supply.not_custodian",
            "supply.not_receiver",
            "supply.final",
            "supply.excursion",
            "supply.unknown_item",
            "supply.expired",
            "supply.not_enough",
            "supply.recalled",
        }

        def summary(found: dict[str, Any]) -> str:
            missing = tried - {each["code"] for each in found["attempts"]}
            if missing:
                return f"missing: {', '.join(sorted(missing))}"
            return (
                f"{len(found['attempts'])} attempts; "
                f"the manufacturer has {len(found['alerts'])} alerts"
            )

        self.runner.wait_until(
            "All rejected attempts are on the chain, visible to every member.",
            *("supply", "alerts", "--of", MANUFACTURER, "--as", "regulator"),
            until=lambda found: tried <= {each["code"] for each in found["attempts"]},
            outcome=summary,
        )
        traced = self.runner.expect_success(
            "The regulator traces the dispensed pack from the production line to the patient.",
            *("supply", "trace", goods.barcode(1), "--documents", "--as", "regulator"),
            outcome=lambda found: " → ".join(
                each["event"]["step"] for each in found["trace"]["legs"][0]["steps"]
            ),
        )
        transaction = traced["trace"]["legs"][0]["steps"][-1]["event"]["transaction"]
        receipt = str(self.runner.folder / "receipt")
        self.runner.expect_success(
            "The regulator fetches the receipt of the last step.",
            *("receipt", "get", transaction, "-o", receipt, "--as", "regulator"),
            outcome=lambda _: "fetched",
        )
        self.runner.expect_success(
            "Anyone can verify the receipt offline.",
            *("receipt", "verify", receipt, "--genesis", str(self.runner.network.genesis)),
            outcome=lambda found: f"valid, at height {found['height']}",
        )


def _count(found: list[Any]) -> str:
    return f"{len(found)} event{'s' if len(found) > 1 else ''}"
