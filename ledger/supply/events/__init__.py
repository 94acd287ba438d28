"""The effects of EPCIS events on the ledger."""
