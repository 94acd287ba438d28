"""The FHIR search index, in the gateway's database (ADR 0044).

`tables` says which rows a resource has, `index` writes them, `conditions` translates criteria to
SQL, `matches` finds a page of matches, and `search` answers requests. Every statement of a search
includes the reader's permissions. Must not know the ledger's state or HTTP.
"""
