"""Finds a person at other hospitals (`Patient/$match`), and answers their questions."""
