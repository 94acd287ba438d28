"""Recognizes the organization's patients, repairs their identities and notifies them."""
