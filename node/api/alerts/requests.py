"""Alerts about what other members ask of this one: recalls, and requests to verify a pack."""

from collections.abc import Iterator, Mapping
from typing import Final

from client.models.supply_alerts import SupplyAlert, SupplyAlertKind
from ledger.schema.quality import RECALL
from ledger.schema.supply_fields import RecallClass
from ledger.supply import lookups
from node.api.alerts.viewer import DETAILS_MAX, Viewer
from supply.view.answers.progress import Concern

_KINDS: Final[Mapping[Concern, SupplyAlertKind]] = {
    "held": "recall.held",
    "incoming": "recall.incoming",
    "outgoing": "recall.outgoing",
    "dispensed": "recall.dispensed",
    "exported": "recall.exported",
    "unclear": "recall.unclear",
}


def recalls(recall_class: RecallClass, viewer: Viewer) -> Iterator[SupplyAlert]:
    for recall, entry in RECALL.scan(viewer.state):
        if entry.recall_class != recall_class:
            continue
        for concern, goods in viewer.concerns_in(recall, entry).items():
            details = tuple(goods[:DETAILS_MAX])
            yield SupplyAlert(_KINDS[concern], recall.hex(), entry.opened_ms, details)


def verifications(viewer: Viewer) -> Iterator[SupplyAlert]:
    """A successor also answers the requests to the members that it has taken over."""
    for member in viewer.members:
        for request, entry in lookups.open_verifications(viewer.state, member):
            details = (entry.item, entry.organization)
            yield SupplyAlert("verification", request.hex(), entry.requested_ms, details)
