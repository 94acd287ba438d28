"""The route for supply chain alerts and attempts, which the staff of all members may read."""

from typing import Final

from client import endpoints
from client.models.supply_alerts import SupplyAlerts
from node.api.alerts.attempts import AttemptSearch, unannounced_receipts
from node.api.alerts.pages import alert_page
from node.api.alerts.viewer import Viewer
from node.api.auth.access import COMMON_DATA
from node.api.routes.recall_concerns import RecallConcerns
from node.api.routes.supply_parameters import ORGANIZATION, requested_organization
from node.api.server.calls import Call
from node.api.server.parameters import matching, named, number
from node.api.server.routing import Router
from storage.protocols import StateSnapshot
from supply.view.answers.stock import is_current
from supply.view.snapshot import Snapshot

ROUTES: Final = Router()
ALERTS_LISTED_MAX: Final = 1_000


@ROUTES.get(
    endpoints.SUPPLY_ALERTS,
    COMMON_DATA,
    number("from", 0, 2**63 - 1, "the first height to search for attempts (default: 30 days ago)"),
    named("after", matching("([0-9a-f]{2}){1,512}"), "the previous page's `next_alerts`"),
    ORGANIZATION,
    problems=(503,),
)
async def list_supply_alerts(call: Call) -> SupplyAlerts:
    """Lists an organization's open supply chain alerts, and all members' events that suggest
    counterfeit or misused goods."""
    member = await requested_organization(call)
    first, after = call.arguments["from"], bytes.fromhex(call.arguments["after"])

    def read(snapshot: Snapshot, state: StateSnapshot) -> SupplyAlerts:
        viewer = Viewer(
            snapshot,
            state,
            member,
            now_ms=call.next_block_ms(state),
            grace_ms=call.api.grace_ms,
            gtins_in=call.api.product_groups.gtins,
            concerns_in=RecallConcerns(call, snapshot, state, member).of,
        )
        search = AttemptSearch(viewer, call.backend.store, state.header.height)
        found = search.recent() if first is None else search.starting_at(first)
        alerts, cursor = alert_page(viewer, ALERTS_LISTED_MAX, after)
        if cursor is None:
            alerts += tuple(unannounced_receipts(viewer, found))
        return SupplyAlerts(
            organization=member,
            attempts=found.attempts,
            alerts=alerts,
            from_height=found.from_height,
            next=found.next,
            next_alerts=None if cursor is None else cursor.hex(),
            truncated=found.is_truncated,
            current=is_current(snapshot, member),
        )

    return await call.backend.read_goods(read)
