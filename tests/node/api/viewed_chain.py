"""A supply chain in memory with its view, for tests of stock lists and alerts."""

from chain.types import DAY_MS
from ledger.schema.goods import PRODUCT
from node.api.alerts.pages import alert_page
from node.api.alerts.viewer import Viewer
from node.api.routes.stock_list import product_stocks, stock_rows
from supply.view.answers.stock import Shelves
from supply.view.conversion import ACTIONS, committed_facts
from supply.view.facts import BlockFacts
from supply.view.view import View
from tests.ledger.harness import person
from tests.ledger.supply.harness import SupplyHarness
from tests.ledger.supply.stock_harness import SMALL, register_group


class ViewedChain(SupplyHarness):
    """Its clock starts just after midnight, and it has a group of two products."""

    def __init__(self):
        self.view = View(None)
        self.grace_ms = 0
        super().__init__()
        self.pass_time(DAY_MS - self.timestamp_ms % DAY_MS)
        register_group(self)

    def submit(self, sender, *actions, approvals=()):
        prepared = self.prepared(sender, *actions, approvals=approvals)
        (result,) = self.commit(prepared).results
        facts = []
        for index, action in enumerate(actions):
            if result.ok and isinstance(action, ACTIONS):
                about = (prepared.id, index, person(sender), action, self.timestamp_ms)
                facts += committed_facts(self.state, *about)
        self.view.add([BlockFacts(self.height, b"", tuple(facts))])
        if self.view.has_parked:
            self.view.catch_up()
        return result

    def sent(self, who, step, *items, **fields):
        """Captures an object event, and returns it."""
        event = self.event("object", fields.pop("action", "OBSERVE"), step, items, **fields)
        result = self.capture(who, event)
        assert result.ok, result
        return event

    def count(self, who, goods):
        return self.sent(who, "stock_taking", disposition="completeness_verified", quantities=goods)

    def gtins_in(self, group):
        products = PRODUCT.scan(self.state)
        return tuple(gtin.decode() for gtin, entry in products if entry.group == group)

    def rows(self, who, now_ms=None):
        with self.view.snapshot() as snapshot:
            shelves = Shelves(snapshot, who, now_ms or self.timestamp_ms)
            return stock_rows(shelves, product_stocks(self.state, shelves), details=True)

    def row(self, who, name=f"01/{SMALL}", unit=""):
        (row,) = (row for row in self.rows(who) if (row.id, row.unit) == (name, unit))
        return row

    def page(self, who, limit=1_000, after=b""):
        """Returns a page of alerts, without those of recalls."""
        with self.view.snapshot() as snapshot:
            about = (who, self.timestamp_ms, self.grace_ms, self.gtins_in, lambda *_: {})
            return alert_page(Viewer(snapshot, self.state, *about), limit, after)

    def alerts(self, who, *kinds):
        """Returns (kind, subject, details...) for the alerts that start with one of `kinds`."""
        found = [alert for alert in self.page(who).alerts if alert.kind.startswith(kinds)]
        return [(alert.kind, alert.subject, *alert.details) for alert in found]
