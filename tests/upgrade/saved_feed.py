"""The HL7 v2 messages from which 0.1.0rc1 built the saved charts, and the script that sent them.

The script runs with that release, so this module imports only the public API.
"""

import json
import socket
import sys
import tarfile
import tempfile
import urllib.request
from pathlib import Path
from typing import Any, Final

from medlock import LocalNetwork

FOLDER: Final = Path(__file__).parent / "0.1.0rc1-feed"
HOSPITAL: Final = "hospital-a"
_END: Final = b"\x1c\r"


class Feed:
    """Writes the messages about one patient. Their times are hours from March 1, 2025, 00:00."""

    def __init__(self, number: str, offset: str = "+0000") -> None:
        self.number = number
        self._offset = offset

    def message(self, event: str, hour: int, *segments: str) -> str:
        application = "LABORATORY" if event == "ORU^R01" else "ADMISSIONS"
        sent = f"202503{1 + hour // 24:02}{hour % 24:02}0000{self._offset}"
        header = f"MSH|^~\\&|{application}||||{sent}||{event}|{hour}|P|2.5.1"
        patient = f"PID|1||{self.number}^^^HOSP^MR||{self.number}^Anna||19700517|F"
        return "\r".join((header, patient, *segments))

    def visit(self, trigger: str, hour: int, ward: str, *segments: str) -> str:
        visit = f"PV1|1|I|{ward}{'|' * 16}V-{self.number}"
        return self.message(f"ADT^{trigger}", hour, visit, *segments)

    def allergy(self, hour: int, action: str, reaction: str) -> str:
        allergy = f"IAM|1|DA|1191^Aspirin^RXNORM|SV|{reaction}|{action}"
        return self.message("ADT^A60", hour, allergy)

    def potassium(self, hour: int, status: str, value: str) -> str:
        report = f"OBR|1||K-{self.number}|24326-1^Electrolytes^LN|||202503010800{'|' * 18}{status}"
        result = f"OBX|1|NM|2823-3^Potassium^LN||{value}|mmol/L|3.5-5.1||||{status}|||202503010800"
        return self.message("ORU^R01", hour, report, result)

    def text(self, hour: int, status: str, kind: str, *lines: str, department: str = "") -> str:
        """Returns a report with one line in each OBX. Only lines of the `kind` TX are numbered."""
        order = f"OBR|1||{kind}-{self.number}|{kind}^Chest^L|||202503010900"
        segments = [f"{order}{'|' * 17}{department}|{status}"]
        for number, line in enumerate(lines, 1):
            sub_id = number if kind == "TX" else ""
            segments.append(f"OBX|{number}|{kind}|{kind}^Findings^L|{sub_id}|{line}||||||{status}")
        return self.message("ORU^R01", hour, *segments)

    def order(self, hour: int, control: str, dose: str) -> str:
        prescription = f"RXE||723^Amoxicillin^RXNORM|{dose}||mg"
        return self.message("RDE^O11", hour, f"ORC|{control}|O-{self.number}", prescription)

    def dose(self, hour: int, action: str, lot: str) -> str:
        given = f"RXA|0|1|20250301||141^Influenza^CVX|0.5|mL{'|' * 8}{lot}|||||CP|{action}"
        return self.message("VXU^V04", hour, f"ORC|RE||D-{self.number}", given)

    def document(self, trigger: str, hour: int, text: str) -> str:
        header = f"TXA|1|DS{'|' * 10}N-{self.number}|||||AU"
        return self.message(f"MDM^{trigger}", hour, header, f"OBX|1|TX|NOTE||{text}||||||F")

    def before_the_upgrade(self) -> list[str]:
        listed = ("AL1|1|DA|7980^Penicillin G^RXNORM|SV|Hives", "DG1|1||J18.9^Pneumonia^I10|||W")
        return [
            self.visit("A01", 10, "WARD3", *listed),
            self.allergy(11, "A", "Rash"),
            self.potassium(12, "F", "6.9"),
            self.potassium(14, "C", "4.4"),
            self.order(15, "NW", "500"),
            self.dose(16, "A", "LOT1"),
            self.document("T02", 17, "Recovering."),
            self.text(18, "P", "ST", "There is a", "possible mass", "in the left lobe."),
            self.text(19, "F", "TX", "There is a", "small effusion", "on the right."),
        ]


CONTINUED: Final = Feed("Continued")
LATE: Final = Feed("Late")
LOCAL: Final = Feed("Local", offset="")
FEEDS: Final = (CONTINUED, LATE, LOCAL)


def send(network: LocalNetwork, message: str) -> str:
    """Returns the code of a message's acknowledgment, followed by those of its problems."""
    with socket.create_connection(network.node(HOSPITAL).mllp_address, 60) as connection:
        connection.sendall(b"\x0b" + message.encode() + _END)
        frame = b""
        while not frame.endswith(_END):
            received = connection.recv(4_096)
            if not received:
                raise ConnectionError("the node closed the connection")
            frame += received
    segments = [line.split("|") for line in frame.decode().split("\r")]
    codes = [fields[5].partition("^")[0] for fields in segments if fields[0] == "ERR"]
    return " ".join((segments[1][1], *codes))


def get(network: LocalNetwork, path: str) -> Any:
    headers = {"Authorization": f"Bearer {network.token(HOSPITAL)}"}
    request = urllib.request.Request(network.node(HOSPITAL).api_url + path, headers=headers)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(request, timeout=60) as response:
        return json.load(response)


def chart(network: LocalNetwork, feed: Feed) -> dict[str, Any]:
    """Returns all resources of the feed's patient, by `Type/id`."""
    (found,) = get(network, f"/fhir/R4/Patient?identifier={feed.number}")["entry"]
    bundle = get(network, f"/fhir/R4/Patient/{found['resource']['id']}/$everything?_count=200")
    resources = (entry["resource"] for entry in bundle["entry"])
    return {
        f"{resource['resourceType']}/{resource['id']}": resource
        for resource in resources
        if resource["resourceType"] != "OperationOutcome"
    }


def make() -> None:
    FOLDER.mkdir()
    with tempfile.TemporaryDirectory() as path, LocalNetwork(1, path=path) as network:
        for feed in FEEDS:
            for message in feed.before_the_upgrade():
                assert send(network, message) == "AA", message
        charts = {feed.number: chart(network, feed) for feed in FEEDS}
        (FOLDER / "charts.json").write_text(json.dumps(charts) + "\n")
        network.run("stop", "--dir", network.path / HOSPITAL)
        for log in (*network.path.glob("*/log/*"), *network.path.rglob("LOG*")):
            log.unlink()  # Logs name paths on this machine.
        with tarfile.open(FOLDER / "network.tar.xz", "w:xz") as archive:
            archive.add(path, ".", filter=lambda member: None if member.isfifo() else member)
    sys.stdout.write(f"saved the network in {FOLDER}\n")


if __name__ == "__main__":
    make()
